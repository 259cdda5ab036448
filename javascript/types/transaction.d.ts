/**
 * @template T
 * @param {Transport} transport
 * @param {(transaction: Transaction) => T | Promise<T>} work
 * @param {Conditions} when
 * @param {Limits} limits
 * @returns {Promise<T>}
 */
export function transact<T>(transport: Transport, work: (transaction: Transaction) => T | Promise<T>, when: Conditions, limits: Limits): Promise<T>;
/**
 * The reads and the buffered writes of one run of a function. The first eight reads show one moment. Later reads can
 * mix moments, but such a run never commits, and is stopped before its number of reads has doubled.
 */
export type Transaction = {
    /**
     * Returns a value, including this run's own writes.
     */
    get: (key: Data) => Promise<Value | null>;
    /**
     * Like `get` for each key, but counts as one
     * read.
     */
    getMany: (keys: Iterable<Data>) => Promise<(Value | null)[]>;
    /**
     * Returns the approximate time until a key expires.
     */
    ttlMs: (key: Data) => Promise<number | null>;
    /**
     * Stores a
     * value at the commit. With `keepTtl`, a key that this run has read keeps its expiry, and `ttlMs` applies only if the
     * key is absent.
     */
    put: (key: Data, value: Data, options?: PutOptions & {
        keepTtl?: boolean | undefined;
    }) => void;
    /**
     * Deletes a key at the commit.
     */
    delete: (key: Data) => void;
};
/**
 * A key as this run sees it.
 */
export type State = {
    value: Bytes | null;
    /**
     * Throws if the value is too large for a transaction to read its TTL.
     */
    ttlMs: () => number | null;
};
export type Observation = {
    version: bigint | null;
    state: State;
};
import type { Transport } from "./transport.js";
import type { Conditions } from "./conditions.js";
import type { Limits } from "./transport.js";
import type { Data } from "./bytes.js";
import type { Value } from "./rows.js";
import type { PutOptions } from "./steps.js";
import type { Bytes } from "./bytes.js";
