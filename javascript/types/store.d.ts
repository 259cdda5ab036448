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
    /**
     * @param {Transport} transport
     * @param {readonly If[]} fences The conditions of every write.
     */
    constructor(transport: Transport, fences: readonly If[]);
    /**
     * Reads a key linearizably. Returns null if it is absent. Unlike `getMany`, it does not report the key's TTL.
     * @param {Data} key
     * @param {Abortable} options
     * @returns {Promise<Found | null>}
     */
    get(key: Data, options?: Abortable): Promise<Found | null>;
    /**
     * Reads up to 1,000 keys and 4 MiB at one moment. Returns an entry or null for each key, in order.
     * @param {Iterable<Data>} keys
     * @param {Abortable} options
     * @returns {Promise<(Entry | null)[]>}
     */
    getMany(keys: Iterable<Data>, options?: Abortable): Promise<(Entry | null)[]>;
    /**
     * Returns the approximate time until a key expires, or null if it is absent or has no TTL.
     * @param {Data} key
     * @param {Abortable} options
     * @returns {Promise<number | null>}
     */
    ttlMs(key: Data, options?: Abortable): Promise<number | null>;
    /**
     * Stores a value, and returns its version. This replaces the key's TTL, session and metadata.
     * @param {Data} key
     * @param {Data} value
     * @param {PutOptions & WriteOptions} options
     * @returns {Promise<bigint>}
     */
    put(key: Data, value: Data, options?: PutOptions & WriteOptions): Promise<bigint>;
    /**
     * Deletes a key, and returns whether it existed.
     * @param {Data} key
     * @param {WriteOptions} options
     * @returns {Promise<boolean>}
     */
    delete(key: Data, options?: WriteOptions): Promise<boolean>;
    /**
     * Adds to a signed 64-bit counter, and returns its new value. An absent key counts as 0.
     * @param {Data} key
     * @param {bigint | number} amount
     * @param {AddOptions & WriteOptions} options
     * @returns {Promise<bigint>}
     */
    add(key: Data, amount?: bigint | number, options?: AddOptions & WriteOptions): Promise<bigint>;
    /**
     * Applies the operations atomically. Without operations, it only tests the conditions.
     * @param {readonly Op[]} operations
     * @param {WriteOptions} options
     * @returns {Promise<Committed>}
     */
    commit(operations: readonly Op[], options?: WriteOptions): Promise<Committed>;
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
    transact<T>(work: (transaction: Transaction) => T | Promise<T>, options?: WriteOptions): Promise<T>;
    #private;
}
export type WriteOptions = {
    /**
     * The write is applied only if all these conditions hold. Otherwise the
     * call throws `ConditionFailedError`, or `LockLostError` for a fence.
     */
    when?: readonly If[] | undefined;
    /**
     * Cancels the call. It throws the signal's reason if nothing was written,
     * and otherwise `UnknownOutcomeError`.
     */
    signal?: AbortSignal | undefined;
};
import type { Data } from "./bytes.js";
import type { Abortable } from "./arguments.js";
import type { Found } from "./rows.js";
import type { Entry } from "./rows.js";
import type { PutOptions } from "./steps.js";
import type { AddOptions } from "./steps.js";
import { Op } from "./steps.js";
import type { Committed } from "./requests.js";
import type { Transaction } from "./run.js";
import type { Transport } from "./transport.js";
import type { If } from "./steps.js";
