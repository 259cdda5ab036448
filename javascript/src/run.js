// One run of a transaction's function: its reads, its buffered writes, and their commit.

import { checkOptions, encodeKeys, integer, query, rangeParameters } from "./arguments.js";
import { fromBase64, toBase64, toBytes } from "./bytes.js";
import { ConflictError, isRefusal, RefusedError } from "./errors.js";
import { Overlay } from "./overlay.js";
import { commit, get, read } from "./requests.js";
import { withValue } from "./rows.js";
import { readPage } from "./scans.js";
import { If, Op, PUT_OPTIONS } from "./steps.js";
import { ABSENT, afterWrite, toOperation, toState, withAdd } from "./writes.js";

/** @import { KeyRange } from "./arguments.js" */
/** @import { Bytes, Data } from "./bytes.js" */
/** @import { Conditions } from "./conditions.js" */
/** @import { RangeOptions } from "./overlay.js" */
/** @import { Entry, Page, Value } from "./rows.js" */
/** @import { PutOptions } from "./steps.js" */
/** @import { Limits, Transport } from "./transport.js" */
/** @import { State, Write } from "./writes.js" */

/**
 * @template {boolean} KeysOnly
 * @typedef {KeysOnly extends true ? {key: string} : {key: string} & Value} Row
 */

/** @typedef {<K extends boolean = false>(range: KeyRange, options?: RangeOptions<K>) => Promise<Row<K>[]>} Scan */

/**
 * The reads and the buffered writes of one run of a function. The first eight reads show one moment. Later reads can
 * mix moments, but such a run never commits, and is stopped before its number of reads has doubled.
 * @typedef {object} Transaction
 * @property {(key: Data) => Promise<Value | null>} get Returns a value, including this run's own writes.
 * @property {(keys: Iterable<Data>) => Promise<(Value | null)[]>} getMany Like `get` for each key, but counts as one
 *   read.
 * @property {Scan} scan Returns the keys of a range in one partition, including this run's own writes. The run commits
 *   only if no key has been written, created or deleted in the part that it has read. Each page counts as one read.
 * @property {(key: Data) => Promise<number | null>} ttlMs Returns the approximate time until a key expires.
 * @property {(key: Data, value: Data, options?: PutOptions & {keepTtl?: boolean | undefined}) => void} put Stores a
 *   value at the commit. With `keepTtl`, a key that this run has read keeps its expiry, and `ttlMs` applies only if the
 *   key is absent.
 * @property {(key: Data) => void} delete Deletes a key at the commit.
 * @property {(key: Data, amount?: bigint | number, options?: {ttlMs?: number | undefined}) => void} add Adds to a
 *   counter at the commit. It reads nothing, so it causes no conflict unless this run also reads the key. `ttlMs`
 *   applies only if this add creates the key.
 */

/**
 * The condition that a read is still current, and the keys that this read returned.
 * @typedef {{condition: If, ids: string[]}} Guard
 */

/** @typedef {{version: bigint | null, state: State}} Observation */

// Checking all earlier reads with every read would have a quadratic cost.
const MAX_CHECKED_READS = 8;
// The server's limits for the range conditions of one transaction.
const MAX_PAGES = 100;
const MAX_SCANNED_KEYS = 10_000;

/**
 * @param {string} id
 * @param {bigint | null} version
 * @returns {Guard}
 */
function guardKey(id, version) {
  const key = fromBase64(id);
  return { condition: version === null ? If.absent(key) : If.version(key, version), ids: [id] };
}

/** @param {readonly Guard[]} guards */
const conditionsOf = (guards) => guards.map(({ condition }) => condition);

/** One run of the function. Keys are identified by their base64. */
export class Run {
  #transport;
  #limits;
  /**
   * The stored state of each key whose value this run has fetched.
   * @type {Map<string, State>}
   */
  #observed = new Map();
  /** @type {Map<string, Write>} */
  #writes = new Map();
  /**
   * The TTL of each add that was its key's first write.
   * @type {Map<string, number | undefined>}
   */
  #addTtls = new Map();
  /** @type {Guard[]} */
  #guards = [];
  /**
   * The guard that turned out to be false.
   * @type {Guard | undefined}
   */
  #broken;
  /** A read found the conflict, so the run's writes are unknown. */
  #wasStopped = false;
  #reads = 0;
  #pages = 0;
  #scannedKeys = 0;
  #isConsistent = true;
  /** @type {Promise<unknown>} */
  #lastRead = Promise.resolve();
  hasEnded = false;

  /**
   * @param {Transport} transport
   * @param {Limits} limits
   */
  constructor(transport, limits) {
    this.#transport = transport;
    this.#limits = limits;
  }

  get hasConflict() {
    return this.#broken !== undefined;
  }

  /** The keys that this run has both read and written. */
  get updated() {
    return this.#guards.flatMap(({ ids }) => ids.filter((id) => this.#writes.has(id)));
  }

  /** A key whose read was outdated, and that this run has written or might have written later. */
  get lostKey() {
    const ids = this.#broken?.ids ?? [];
    return this.#wasStopped && ids.length === 1 ? ids[0] : ids.find((id) => this.#writes.has(id));
  }

  /** @returns {Transaction} */
  handle() {
    const getMany = async (/** @type {Iterable<Data>} */ keys) =>
      (await this.#read(encodeKeys(keys))).map(({ value }) => value && withValue({}, value.slice()));
    return {
      getMany,
      get: async (key) => (await getMany([key]))[0] ?? null,
      scan: /** @type {Scan} */ ((range, options = {}) => this.#scan(range, options)),
      ttlMs: async (key) => (await this.#read([toBase64(key)]))[0]?.ttlMs() ?? null,
      put: (key, value, options = {}) => this.#put(toBytes(key), toBytes(value), options),
      delete: (key, /** @type {unknown} */ options = undefined) => {
        // Unlike the client's method, this one has no `when`. `forEach` passes an index.
        if (typeof options === "object") throw new TypeError("pass the conditions of a transaction to `transact`");
        this.#write(toBase64(key), { ...ABSENT, options: {} });
      },
      add: (key, amount = 1, options = {}) => this.#add(toBytes(key), integer(amount, "an amount"), options),
    };
  }

  /**
   * Applies the writes. Returns false after a conflict, and throws if a condition of the caller is false.
   * @param {Conditions} when
   */
  async commit(when) {
    if (this.#writes.size + when.all.length === 0) return this.validate();
    const operations = [...this.#writes].map(([id, write]) =>
      toOperation(fromBase64(id), write, this.#addTtls.get(id)),
    );
    when.checkWrites(operations);
    const conditions = [...when.all, ...conditionsOf(this.#guards)];
    const { failed } = await commit(this.#transport, operations, conditions, this.#limits);
    if (failed === null) return true;
    if (failed < when.all.length) throw when.failure(failed);
    this.#broken = this.#guards[failed - when.all.length];
    return false;
  }

  /** Returns whether the reads show one moment. */
  async validate() {
    // A single page is atomic.
    if (this.#pages === 1 && this.#guards.length === 1) return true;
    const { failed } = await read(this.#transport, [], conditionsOf(this.#guards), this.#limits);
    if (failed !== null) this.#broken = this.#guards[failed];
    return failed === null;
  }

  /**
   * @param {Bytes} key
   * @param {Bytes} value
   * @param {PutOptions & {keepTtl?: boolean | undefined}} settings
   */
  #put(key, value, settings) {
    checkOptions(settings, [...PUT_OPTIONS, "keepTtl"]);
    const { keepTtl, ...rest } = settings;
    const [id, options] = [toBase64(key), { ...rest, meta: toBytes(rest.meta ?? "") }];
    // The operation is built at the commit, but invalid options must throw here.
    Op.put(key, "", options);
    if (keepTtl) {
      const [stored, write] = [this.#observed.get(id), this.#writes.get(id)];
      if ((!stored && typeof write !== "object") || options.session) {
        throw new TypeError("`keepTtl` needs an earlier read of the key, and no session");
      }
      const before = this.#view(id, write);
      if (before.value) return this.#write(id, { ttlMs: before.ttlMs, value, options, keepsTtl: true });
    }
    this.#write(id, { ...toState(value, options.ttlMs ?? null), options });
  }

  /**
   * @param {Bytes} key
   * @param {bigint} amount
   * @param {{ttlMs?: number | undefined}} options
   */
  #add(key, amount, options) {
    // The operation is built at the commit, but invalid options must throw here.
    Op.add(key, amount, options);
    const [id, { ttlMs }] = [toBase64(key), options];
    const write = this.#writes.get(id);
    if (write === undefined) this.#addTtls.set(id, ttlMs);
    const isDeleted = typeof write === "object" && !write.value;
    this.#write(id, withAdd(isDeleted ? { ...toState(null, ttlMs ?? null), options: { ttlMs } } : write, amount));
  }

  /**
   * Returns the state of a key after a write.
   * @param {string} id
   * @param {Write | undefined} write
   */
  #view(id, write) {
    const stored = this.#observed.get(id);
    if (stored?.value || write === undefined) return afterWrite(stored ?? ABSENT, write);
    return afterWrite(toState(null, this.#addTtls.get(id) ?? null), write);
  }

  /**
   * @param {string} id
   * @param {Write} write
   */
  #write(id, write) {
    this.#checkOpen();
    this.#writes.set(id, write);
  }

  /**
   * Concurrent reads run one after another, so that a check covers all earlier ones.
   * @template T
   * @param {() => Promise<T>} task
   */
  #enqueue(task) {
    const result = this.#lastRead.then(task);
    this.#lastRead = result.catch(() => {});
    return result;
  }

  /** Counts a read, and returns whether it must check the earlier ones. */
  #beginRead() {
    this.#checkOpen();
    const reads = ++this.#reads;
    return reads <= MAX_CHECKED_READS || (reads & (reads - 1)) === 0;
  }

  /** @param {string[]} ids */
  async #read(ids) {
    // A read must not see a write that the function makes while the read waits.
    const writes = ids.map((id) => this.#writes.get(id));
    await this.#enqueue(() => this.#observe(ids.filter((_, index) => typeof writes[index] !== "object")));
    return ids.map((id, index) => this.#view(id, writes[index]));
  }

  /**
   * @param {KeyRange} range
   * @param {RangeOptions<boolean>} options
   */
  async #scan(range, options) {
    checkOptions(options, ["limit", "reverse", "keysOnly"]);
    const { reverse, keysOnly } = options;
    const bounds = rangeParameters(range);
    const [keys, overlay] = [query(bounds), new Overlay(bounds, options, this.#writes)];
    return this.#enqueue(async () => {
      /** @type {string | null} */
      let cursor = null;
      do {
        const mustCheck = this.#beginRead();
        const request = { reverse, keysOnly, pageSize: overlay.pageSize, seen: true, cursor };
        const page = /** @type {Page<Entry>} */ (await readPage(this.#transport, keys, request, this.#limits));
        overlay.append(await this.#observePage(page, mustCheck), !page.cursor);
        cursor = page.cursor;
      } while (cursor && !overlay.isFull);
      return overlay.rows;
    });
  }

  /**
   * Returns the stored states of a page's keys. Without values, they are empty.
   * @param {Page<Omit<Entry, keyof Value> & Partial<Value>>} page
   * @param {boolean} mustCheck
   */
  async #observePage({ entries, seen }, mustCheck) {
    if (this.#pages === MAX_PAGES || this.#scannedKeys + entries.length > MAX_SCANNED_KEYS) {
      const detail = `a transaction can scan at most ${MAX_PAGES} pages and ${MAX_SCANNED_KEYS} keys`;
      throw new RefusedError({ status: 413, kind: "too-large", detail, requestId: null });
    }
    /** @type {Map<string, State>} */
    const states = new Map();
    for (const { key, value, ttlMs } of entries) {
      const [id, state] = [toBase64(key), toState(value ?? new Uint8Array(), ttlMs)];
      states.set(id, state);
      if (value && !this.#observed.has(id)) this.#observed.set(id, state);
    }
    this.#guards.push({ condition: If.unchanged(seen ?? ""), ids: [...states.keys()] });
    this.#pages++;
    this.#scannedKeys += entries.length;
    if (mustCheck && this.#guards.length > 1) await this.#readUnchanged([], this.#guards);
    this.#isConsistent = mustCheck;
    return states;
  }

  /** @param {string[]} ids */
  async #observe(ids) {
    const mustCheck = this.#beginRead();
    const missing = [...new Set(ids)].filter((id) => !this.#observed.has(id));
    // Cached reads count too, because inconsistent values can send the function into an endless loop.
    if (missing.length > 0 || (mustCheck && !this.#isConsistent)) {
      const found = await this.#fetch(missing, mustCheck ? this.#guards : []);
      this.#isConsistent = mustCheck;
      for (const [index, id] of missing.entries()) {
        const { version, state } = /** @type {Observation} */ (found[index]);
        this.#observed.set(id, state);
        this.#guards.push(guardKey(id, version));
      }
    }
  }

  /**
   * @param {string[]} ids
   * @param {Guard[]} guards
   * @returns {Promise<Observation[]>}
   */
  async #fetch(ids, guards) {
    try {
      return (await this.#readUnchanged(ids, guards)).map((entry) => ({
        version: entry?.version ?? null,
        state: toState(entry?.value ?? null, entry?.ttlMs ?? null),
      }));
    } catch (error) {
      const [id] = ids;
      if (!isRefusal(error, "too-large") || id === undefined || ids.length > 1) throw error;
      // A plain read has no limit on the value's size, but does not report the TTL.
      const found = await get(this.#transport, fromBase64(id), this.#limits);
      const version = found?.version ?? null;
      if (guards.length > 0) await this.#readUnchanged([], [...guards, guardKey(id, version)]);
      const ttlMs = () => {
        throw error;
      };
      return [{ version, state: found ? { value: found.value, ttlMs } : ABSENT }];
    }
  }

  /**
   * @param {string[]} ids
   * @param {Guard[]} guards
   */
  async #readUnchanged(ids, guards) {
    const { failed, results } = await read(this.#transport, ids, conditionsOf(guards), this.#limits);
    if (failed === null) return results;
    this.#broken = guards[failed];
    this.#wasStopped = true;
    throw new ConflictError("a key that the transaction read has changed");
  }

  #checkOpen() {
    if (this.hasEnded) throw new TypeError("the transaction ended when its function returned");
  }
}
