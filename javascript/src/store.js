// The calls on named keys, which a client and a lock share.

import { checkCallOptions, encodeKeys } from "./arguments.js";
import { Conditions } from "./conditions.js";
import { commit, get, read } from "./requests.js";
import { checkSteps, Op, PUT_OPTIONS } from "./steps.js";
import { transact } from "./transaction.js";

/** @import { Abortable } from "./arguments.js" */
/** @import { Data } from "./bytes.js" */
/** @import { Committed } from "./requests.js" */
/** @import { Entry, Found } from "./rows.js" */
/** @import { AddOptions, If, PutOptions } from "./steps.js" */
/** @import { Transaction } from "./run.js" */
/** @import { Transport } from "./transport.js" */

/**
 * @typedef {object} WriteOptions
 * @property {readonly If[] | undefined} [when] The write is applied only if all these conditions hold. Otherwise the
 *   call throws `ConditionFailedError`, or `LockLostError` for a fence.
 * @property {AbortSignal | undefined} [signal] Cancels the call. It throws the signal's reason if nothing was written,
 *   and otherwise `UnknownOutcomeError`.
 */

/** Reads and writes keys. A write is applied at most once, and throws `UnknownOutcomeError` if it may have been. */
export class Store {
  #transport;
  #fences;

  /**
   * @param {Transport} transport
   * @param {readonly If[]} fences The conditions of every write.
   */
  constructor(transport, fences) {
    this.#transport = transport;
    this.#fences = fences;
  }

  /**
   * Reads a key linearizably. Returns null if it is absent. Unlike `getMany`, it does not report the key's TTL.
   * @param {Data} key
   * @param {Abortable} options
   * @returns {Promise<Found | null>}
   */
  async get(key, options = {}) {
    return get(this.#transport, key, this.#prepare(options, []).limits);
  }

  /**
   * Reads up to 1,000 keys and 4 MiB at one moment. Returns an entry or null for each key, in order.
   * @param {Iterable<Data>} keys
   * @param {Abortable} options
   * @returns {Promise<(Entry | null)[]>}
   */
  async getMany(keys, options = {}) {
    return (await read(this.#transport, encodeKeys(keys), [], this.#prepare(options, []).limits)).results;
  }

  /**
   * Returns the approximate time until a key expires, or null if it is absent or has no TTL.
   * @param {Data} key
   * @param {Abortable} options
   * @returns {Promise<number | null>}
   */
  async ttlMs(key, options = {}) {
    return (await this.getMany([key], options))[0]?.ttlMs ?? null;
  }

  /**
   * Stores a value, and returns its version. This replaces the key's TTL, session and metadata.
   * @param {Data} key
   * @param {Data} value
   * @param {PutOptions & WriteOptions} options
   * @returns {Promise<bigint>}
   */
  async put(key, value, options = {}) {
    checkCallOptions(options, [...PUT_OPTIONS, "when"]);
    const { when, signal, ...rest } = options;
    return (await this.commit([Op.put(key, value, rest)], { when, signal })).version;
  }

  /**
   * Deletes a key, and returns whether it existed.
   * @param {Data} key
   * @param {WriteOptions} options
   * @returns {Promise<boolean>}
   */
  async delete(key, options = {}) {
    return (await this.commit([Op.delete(key)], options)).results[0]?.deleted === true;
  }

  /**
   * Adds to a signed 64-bit counter, and returns its new value. An absent key counts as 0.
   * @param {Data} key
   * @param {bigint | number} amount
   * @param {AddOptions & WriteOptions} options
   * @returns {Promise<bigint>}
   */
  async add(key, amount = 1, options = {}) {
    checkCallOptions(options, ["ttlMs", "when"]);
    const { when, signal, ...rest } = options;
    const { results } = await this.commit([Op.add(key, amount, rest)], { when, signal });
    return /** @type {bigint} */ (results[0]?.number);
  }

  /**
   * Applies the operations atomically. Without operations, it only tests the conditions.
   * @param {readonly Op[]} operations
   * @param {WriteOptions} options
   * @returns {Promise<Committed>}
   */
  async commit(operations, options = {}) {
    const { conditions, limits } = this.#prepare(options, ["when"]);
    const steps = checkSteps(operations, Op, "the operations");
    conditions.checkWrites(steps);
    const { failed, version, results } = await commit(this.#transport, steps, conditions.all, limits);
    if (failed !== null) throw conditions.failure(failed);
    return { version, results };
  }

  /**
   * Runs `work`, commits its writes, and returns its result. An exception discards the writes.
   *
   * If a key or range that it read has changed, `work` runs again, so it should have no side effects. At most one run
   * commits. Calls of one client that compete for a key take turns.
   * Throws `ConflictError` after the client's timeout.
   * @template T
   * @param {(transaction: Transaction) => T | Promise<T>} work
   * @param {WriteOptions} options
   * @returns {Promise<T>}
   */
  async transact(work, options = {}) {
    const { conditions, limits } = this.#prepare(options, ["when"]);
    return transact(this.#transport, work, conditions, limits);
  }

  /**
   * @param {WriteOptions} options
   * @param {string[]} names
   */
  #prepare(options, names) {
    const signals = checkCallOptions(options, names);
    const conditions = new Conditions(this.#fences, options.when);
    return { conditions, limits: { signals: [...conditions.signals, ...signals] } };
  }
}
