// Keeps the keys of a prefix in memory, and publishes the states that contain only whole transactions.

import { toBytes, toText } from "./bytes.js";
import { toOnEnd } from "./events.js";
import { textField, toKeyInfo } from "./rows.js";
import { insert, remove, TreeMap } from "./tree.js";

/** @import { Bytes } from "./bytes.js" */
/** @import { FeedEvent } from "./events.js" */
/** @import { Entry, Json } from "./rows.js" */
/** @import { Tree } from "./tree.js" */

/** An `Entry` that creates its byte array and its date on demand, because they take more memory than all the rest. */
class LeanEntry {
  #modifiedMs;
  /** @type {Bytes | undefined} */
  #value;

  /** @param {Json} row */
  constructor(row) {
    const { key, version, created, size, modified, meta, session, ttlMs } = toKeyInfo(row);
    this.key = key;
    this.version = version;
    this.created = created;
    this.size = size;
    this.meta = meta;
    this.session = session;
    this.ttlMs = ttlMs;
    this.onEnd = toOnEnd(row);
    this.text = textField(row, "value");
    this.#modifiedMs = modified.getTime();
    Object.freeze(Object.defineProperties(this, LeanEntry.#accessors));
  }

  // Unlike those of a prototype, these survive `{ ...entry }`. All entries share the functions.
  static #accessors = {
    value: {
      enumerable: true,
      /** @this {LeanEntry} */
      get() {
        this.#value ??= toBytes(this.text);
        return this.#value;
      },
    },
    modified: {
      enumerable: true,
      /** @this {LeanEntry} */
      get() {
        return new Date(this.#modifiedMs);
      },
    },
  };
}

/**
 * Decodes a change for `mirror`. The entry is null for a delete.
 * @param {Json} row
 * @returns {{key: string, entry: Entry | null}}
 */
export function toMirrored(row) {
  const entry = row.deleted ? null : /** @type {LeanEntry & Entry} */ (new LeanEntry(row));
  return { key: entry?.key ?? textField(row, "key"), entry };
}

/**
 * Yields the keys of a prefix whenever they are whole and may have changed.
 * @param {AsyncIterable<FeedEvent<ReturnType<typeof toMirrored>>>} events From a watch with `whole`.
 * @param {Bytes} prefix
 * @returns {AsyncGenerator<ReadonlyMap<string, Entry>, void, undefined>}
 */
export async function* mirror(events, prefix) {
  /** @type {Tree<Entry>} */
  let tree = null;
  let isPublished = false;
  for await (const { kind, changes } of events) {
    if (kind === "reset") tree = null;
    if (kind === "reset" || changes.length > 0) isPublished = false;
    for (const { key, entry } of changes) {
      const name = toText(toBytes(key).subarray(prefix.length));
      tree = entry ? insert(tree, name, entry) : remove(tree, name);
    }
    if ((kind === "live" || kind === "whole") && !isPublished) {
      isPublished = true;
      yield new TreeMap(tree);
    }
  }
}
