// Merges the buffered writes of a transaction into the pages of a scan.

import { fromBase64, toBase64, toText } from "./bytes.js";
import { withValue } from "./rows.js";
import { ABSENT, afterWrite } from "./writes.js";

/** @import { Data } from "./bytes.js" */
/** @import { Value } from "./rows.js" */
/** @import { State, Write } from "./writes.js" */

/**
 * @template {boolean} [KeysOnly=false]
 * @typedef {object} RangeOptions
 * @property {number | undefined} [limit] The maximum number of rows.
 * @property {boolean | undefined} [reverse] Returns the last key first.
 * @property {KeysOnly | undefined} [keysOnly] Omits the values.
 */

const MAX_PAGE_SIZE = 10_000;

/**
 * Returns a test for the keys of a range. It takes a key as one character for each byte.
 * @param {Record<string, Data | undefined>} range
 * @returns {(key: string) => boolean}
 */
function membership(range) {
  const [prefix, start, end] = [range.prefix, range.start, range.end].map((bound) =>
    bound === undefined ? undefined : atob(toBase64(bound)),
  );
  if (prefix !== undefined) return (key) => key.startsWith(prefix);
  const partition = `${(start || end || "").split("/", 1)[0]}/`;
  return (key) => key.startsWith(partition) && key >= (start ?? "") && (!end || key < end);
}

/** The rows of one scan. Keys are identified by their base64. */
export class Overlay {
  #limit;
  #direction;
  #keysOnly;
  /**
   * The writes in the part of the range that no page has covered yet.
   * @type {Map<string, Write>}
   */
  #writes;
  /** @type {({key: string} & Partial<Value>)[]} */
  rows = [];

  /**
   * @param {Record<string, Data | undefined>} range
   * @param {RangeOptions<boolean>} options
   * @param {ReadonlyMap<string, Write>} writes Later changes of this map have no effect.
   */
  constructor(range, { limit = Infinity, reverse, keysOnly }, writes) {
    if (limit !== Infinity && !(Number.isInteger(limit) && limit > 0)) {
      throw new RangeError("`limit` must be a positive integer");
    }
    const contains = membership(range);
    this.#limit = limit;
    this.#direction = reverse ? -1 : 1;
    this.#keysOnly = keysOnly;
    this.#writes = new Map([...writes].filter(([id]) => contains(atob(id))));
  }

  get isFull() {
    return this.rows.length >= this.#limit;
  }

  /** The number of stored keys that reach the limit even if each buffered delete hides one. */
  get pageSize() {
    const deletes = [...this.#writes.values()].filter((write) => typeof write === "object" && !write.value);
    return Math.min(MAX_PAGE_SIZE, this.#limit - this.rows.length + deletes.length);
  }

  /**
   * @param {ReadonlyMap<string, State>} page The stored keys, in the order of the scan.
   * @param {boolean} isLast
   */
  append(page, isLast) {
    const last = [...page.keys()].at(-1);
    // A write beyond the page's last key must wait, because a stored key may precede it.
    const isCovered = (/** @type {string} */ id) => isLast || (last !== undefined && this.#compare(id, last) <= 0);
    const ids = [...new Set([...page.keys(), ...[...this.#writes.keys()].filter(isCovered)])];
    for (const id of ids.sort((first, second) => this.#compare(first, second))) {
      if (this.isFull) return;
      const [key, write] = [toText(fromBase64(id)), this.#writes.get(id)];
      this.#writes.delete(id);
      // Without values, it only matters that an add creates its key.
      const stored = this.#keysOnly && write !== undefined ? ABSENT : (page.get(id) ?? ABSENT);
      const { value } = afterWrite(stored, write);
      if (value) this.rows.push(this.#keysOnly ? { key } : withValue({ key }, value.slice()));
    }
  }

  /**
   * @param {string} first
   * @param {string} second
   */
  #compare(first, second) {
    return first === second ? 0 : atob(first) < atob(second) ? -this.#direction : this.#direction;
  }
}
