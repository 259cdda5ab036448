/** @import { Bytes } from "./bytes.js" */
/** @import { PutOptions } from "./steps.js" */
/**
 * A key as a run sees it.
 * @typedef {object} State
 * @property {Bytes | null} value
 * @property {() => number | null} ttlMs Throws if the value is too large for a transaction to read its TTL.
 */
/**
 * A put, or a delete if the value is null. With `keepsTtl`, the put gets the time that `ttlMs` returns at the commit.
 * @typedef {State & {options: PutOptions, keepsTtl?: boolean}} Replacement
 */
/**
 * The combined writes of one key. A bigint is an amount to add to the stored value.
 * @typedef {Replacement | bigint} Write
 */
/**
 * @param {Bytes | null} value
 * @param {number | null} ttlMs
 * @returns {State}
 */
export function toState(value: Bytes | null, ttlMs: number | null): State;
/**
 * Returns the state of a key after a write.
 * @param {State} stored
 * @param {Write | undefined} write
 * @returns {State}
 */
export function afterWrite(stored: State, write: Write | undefined): State;
/**
 * Combines a write with a later add.
 * @param {Write | undefined} write
 * @param {bigint} amount
 * @returns {Write}
 */
export function withAdd(write: Write | undefined, amount: bigint): Write;
/**
 * @param {Bytes} key
 * @param {Write} write
 * @param {number | undefined} addTtlMs The TTL of a key that an add creates.
 */
export function toOperation(key: Bytes, write: Write, addTtlMs: number | undefined): Op;
export namespace ABSENT {
    let value: Bytes | null;
    let ttlMs: () => number | null;
}
/**
 * A key as a run sees it.
 */
export type State = {
    value: Bytes | null;
    /**
     * Throws if the value is too large for a transaction to read its TTL.
     */
    ttlMs: () => number | null;
};
/**
 * A put, or a delete if the value is null. With `keepsTtl`, the put gets the time that `ttlMs` returns at the commit.
 */
export type Replacement = State & {
    options: PutOptions;
    keepsTtl?: boolean;
};
/**
 * The combined writes of one key. A bigint is an amount to add to the stored value.
 */
export type Write = Replacement | bigint;
import type { Bytes } from "./bytes.js";
import { Op } from "./steps.js";
import type { PutOptions } from "./steps.js";
