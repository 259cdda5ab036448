// Optimistic transactions: a function's writes are committed if none of its reads has changed.

import { checkOptions, encodeKeys } from "./arguments.js";
import { fromBase64, toBase64, toBytes } from "./bytes.js";
import { backoff, now } from "./clock.js";
import { ConflictError, isRefusal, ScatterError } from "./errors.js";
import { commit, get, read } from "./requests.js";
import { withValue } from "./rows.js";
import { sleep } from "./signals.js";
import { If, Op, PUT_OPTIONS } from "./steps.js";

/** @import { Bytes, Data } from "./bytes.js" */
/** @import { Conditions } from "./conditions.js" */
/** @import { Value } from "./rows.js" */
/** @import { PutOptions } from "./steps.js" */
/** @import { Limits, Transport } from "./transport.js" */

/**
 * The reads and the buffered writes of one run of a function. The first eight reads show one moment. Later reads can
 * mix moments, but such a run never commits, and is stopped before its number of reads has doubled.
 * @typedef {object} Transaction
 * @property {(key: Data) => Promise<Value | null>} get Returns a value, including this run's own writes.
 * @property {(keys: Iterable<Data>) => Promise<(Value | null)[]>} getMany Like `get` for each key, but counts as one
 *   read.
 * @property {(key: Data) => Promise<number | null>} ttlMs Returns the approximate time until a key expires.
 * @property {(key: Data, value: Data, options?: PutOptions & {keepTtl?: boolean | undefined}) => void} put Stores a
 *   value at the commit. With `keepTtl`, a key that this run has read keeps its expiry, and `ttlMs` applies only if the
 *   key is absent.
 * @property {(key: Data) => void} delete Deletes a key at the commit.
 */

/**
 * A key as this run sees it.
 * @typedef {object} State
 * @property {Bytes | null} value
 * @property {() => number | null} ttlMs Throws if the value is too large for a transaction to read its TTL.
 */

/** @typedef {{version: bigint | null, state: State}} Observation */

// Checking all earlier reads with every read would have a quadratic cost.
const MAX_CHECKED_READS = 8;

/**
 * @param {Bytes | null} value
 * @param {number | null} ttlMs
 * @returns {State}
 */
function toState(value, ttlMs) {
  const seenAt = now();
  return { value, ttlMs: () => (ttlMs === null ? null : Math.max(0, seenAt + ttlMs - now())) };
}

/**
 * @param {string} id
 * @param {bigint | null} version
 */
function isUnchanged(id, version) {
  return version === null ? If.absent(fromBase64(id)) : If.version(fromBase64(id), version);
}

/** One run of the function. Keys are identified by their base64. */
class Run {
  #transport;
  #limits;
  /**
   * The stored state of each key that this run has fetched.
   * @type {Map<string, State>}
   */
  #observed = new Map();
  /**
   * The same, with this run's own writes.
   * @type {Map<string, State>}
   */
  #states = new Map();
  #reads = 0;
  #isConsistent = true;
  /** @type {Promise<unknown>} */
  #lastRead = Promise.resolve();
  /**
   * The operations are built at the commit, because the time that a key has left keeps shrinking.
   * @type {Map<string, () => Op>}
   */
  writes = new Map();
  /** @type {If[]} */
  unchanged = [];
  hasEnded = false;
  hasConflict = false;

  /**
   * @param {Transport} transport
   * @param {Limits} limits
   */
  constructor(transport, limits) {
    this.#transport = transport;
    this.#limits = limits;
  }

  /** @returns {Transaction} */
  handle() {
    const getMany = async (/** @type {Iterable<Data>} */ keys) =>
      (await this.#read(encodeKeys(keys))).map(({ value }) => value && withValue({}, value.slice()));
    return {
      getMany,
      get: async (key) => (await getMany([key]))[0] ?? null,
      ttlMs: async (key) => (await this.#read([toBase64(key)]))[0]?.ttlMs() ?? null,
      put: (key, value, options = {}) => this.#put(toBytes(key), toBytes(value), options),
      delete: (key, /** @type {unknown} */ options = undefined) => {
        // Unlike the client's method, this one has no `when`. `forEach` passes an index.
        if (typeof options === "object") throw new TypeError("pass the conditions of a transaction to `transact`");
        const operation = Op.delete(key);
        this.#write(toBase64(key), toState(null, null), () => operation);
      },
    };
  }

  /**
   * @param {Bytes} key
   * @param {Bytes} value
   * @param {PutOptions & {keepTtl?: boolean | undefined}} options
   */
  #put(key, value, options) {
    checkOptions(options, [...PUT_OPTIONS, "keepTtl"]);
    const { keepTtl, ...rest } = options;
    const [id, operation] = [toBase64(key), Op.put(key, value, rest)];
    const before = this.#states.get(id);
    if (keepTtl && (!before || rest.session)) {
      throw new TypeError("`keepTtl` needs an earlier read of the key, and no session");
    }
    if (!keepTtl || !before?.value) return this.#write(id, toState(value, rest.ttlMs ?? null), () => operation);
    this.#write(id, { ...before, value }, () => {
      const ttlMs = before.ttlMs();
      // Keys outlast their TTL by a moment, so frequent puts with a tiny TTL would keep a key for ever.
      return ttlMs === 0 ? Op.delete(key) : Op.put(key, value, { ...rest, ttlMs });
    });
  }

  /**
   * @param {string} id
   * @param {State} state
   * @param {() => Op} operation
   */
  #write(id, state, operation) {
    this.#checkOpen();
    this.#states.set(id, state);
    this.writes.set(id, operation);
  }

  /**
   * Concurrent reads take turns, so that a check covers all earlier ones.
   * @param {string[]} ids
   */
  #read(ids) {
    // A read must not see a write that the function makes while the read waits for its turn.
    const known = ids.map((id) => this.#states.get(id));
    const turn = this.#lastRead.then(() => this.#observe(ids.filter((_, index) => !known[index])));
    this.#lastRead = turn.catch(() => {});
    return turn.then((seen) => ids.map((id, index) => known[index] ?? /** @type {State} */ (seen.get(id))));
  }

  /** @param {string[]} ids */
  async #observe(ids) {
    this.#checkOpen();
    const reads = ++this.#reads;
    const mustCheck = reads <= MAX_CHECKED_READS || (reads & (reads - 1)) === 0;
    const missing = [...new Set(ids)].filter((id) => !this.#observed.has(id));
    // Cached reads count too, because inconsistent values can send the function into an endless loop.
    if (missing.length > 0 || (mustCheck && !this.#isConsistent)) {
      const found = await this.#fetch(missing, mustCheck ? this.unchanged : []);
      this.#isConsistent = mustCheck;
      for (const [index, id] of missing.entries()) {
        const { version, state } = /** @type {Observation} */ (found[index]);
        this.#observed.set(id, state);
        if (!this.#states.has(id)) this.#states.set(id, state);
        this.unchanged.push(isUnchanged(id, version));
      }
    }
    return this.#observed;
  }

  /**
   * @param {string[]} ids
   * @param {If[]} unchanged
   * @returns {Promise<Observation[]>}
   */
  async #fetch(ids, unchanged) {
    try {
      return (await this.#readUnchanged(ids, unchanged)).map((entry) => ({
        version: entry?.version ?? null,
        state: toState(entry?.value ?? null, entry?.ttlMs ?? null),
      }));
    } catch (error) {
      const [id] = ids;
      if (!isRefusal(error, "too-large") || id === undefined || ids.length > 1) throw error;
      // A plain read has no limit on the value's size, but does not report the TTL.
      const found = await get(this.#transport, fromBase64(id), this.#limits);
      const version = found?.version ?? null;
      if (unchanged.length > 0) await this.#readUnchanged([], [...unchanged, isUnchanged(id, version)]);
      const ttlMs = () => {
        throw error;
      };
      return [{ version, state: found ? { value: found.value, ttlMs } : toState(null, null) }];
    }
  }

  /**
   * @param {string[]} ids
   * @param {If[]} unchanged
   */
  async #readUnchanged(ids, unchanged) {
    const { failed, results } = await read(this.#transport, ids, unchanged, this.#limits);
    if (failed === null) return results;
    this.hasConflict = true;
    throw new ConflictError("a key that the transaction read has changed");
  }

  #checkOpen() {
    if (this.hasEnded) throw new TypeError("the transaction ended when its function returned");
  }
}

/**
 * @template T
 * @param {Transport} transport
 * @param {(transaction: Transaction) => T | Promise<T>} work
 * @param {Conditions} when
 * @param {Limits} limits
 * @returns {Promise<T>}
 */
export async function transact(transport, work, when, limits) {
  const deadline = now() + transport.timeoutMs;
  for (let runs = 1; ; runs++) {
    for (const signal of limits.signals) if (signal.aborted) throw signal.reason;
    const run = new Run(transport, limits);
    const [result] = await Promise.allSettled([(async () => work(run.handle()))()]);
    run.hasEnded = true;
    if (!run.hasConflict && result.status === "fulfilled") {
      const operations = Array.from(run.writes.values(), (operation) => operation());
      when.checkWrites(operations);
      const { failed } = await commit(transport, operations, [...when.all, ...run.unchanged], limits);
      if (failed === null) return result.value;
      if (failed < when.all.length) throw when.failure(failed);
    } else if (!run.hasConflict && result.status === "rejected") {
      if (result.reason instanceof ScatterError) throw result.reason;
      // Values from different moments can cause an exception that no real state would cause.
      if ((await commit(transport, [], run.unchanged, limits)).failed === null) throw result.reason;
    }
    await sleep(backoff(runs - 1), [...limits.signals, transport.closed]);
    if (now() >= deadline) throw new ConflictError(`other clients changed the transaction's keys in all ${runs} runs`);
  }
}
