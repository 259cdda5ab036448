/**
 * Applies the operations if all conditions hold.
 * @param {Transport} transport
 * @param {readonly Op[]} operations
 * @param {readonly If[]} when
 * @param {Limits} limits
 * @returns {Promise<Outcome<Committed["results"][number]>>}
 */
export function commit(transport: Transport, operations: readonly Op[], when: readonly If[], limits: Limits): Promise<Outcome<Committed["results"][number]>>;
/**
 * Reads keys at one moment at which all conditions hold.
 * @param {Transport} transport
 * @param {readonly string[]} keys The keys in base64.
 * @param {readonly If[]} when
 * @param {Limits} limits
 * @returns {Promise<Outcome<Entry | null>>}
 */
export function read(transport: Transport, keys: readonly string[], when: readonly If[], limits: Limits): Promise<Outcome<Entry | null>>;
/**
 * @param {Transport} transport
 * @param {Data} key
 * @param {Limits} limits
 */
export function get(transport: Transport, key: Data, limits: Limits): Promise<import("./rows.js").Found | null>;
/**
 * @param {Transport} transport
 * @param {Data} prefix
 * @param {readonly AbortSignal[]} signals
 */
export function deletePrefix(transport: Transport, prefix: Data, signals: readonly AbortSignal[]): Promise<number>;
/** @import { Data } from "./bytes.js" */
/** @import { Reply } from "./exchange.js" */
/** @import { Entry, Json } from "./rows.js" */
/** @import { If, Op } from "./steps.js" */
/** @import { Limits, Request, Transport } from "./transport.js" */
/**
 * @typedef {object} Committed
 * @property {bigint} version The version of all writes, or 0 if there were none.
 * @property {{deleted?: boolean, number?: bigint}[]} results For each operation: whether a delete found its key, or
 *   the new value of a counter.
 */
/**
 * @template T
 * @typedef {object} Outcome
 * @property {number | null} failed The index of the first false condition.
 * @property {bigint} version
 * @property {T[]} results
 */
/** The server's limit for the conditions and operations of one request. */
export const MAX_STEPS: 1000;
export type Committed = {
    /**
     * The version of all writes, or 0 if there were none.
     */
    version: bigint;
    /**
     * For each operation: whether a delete found its key, or
     * the new value of a counter.
     */
    results: {
        deleted?: boolean;
        number?: bigint;
    }[];
};
export type Outcome<T> = {
    /**
     * The index of the first false condition.
     */
    failed: number | null;
    version: bigint;
    results: T[];
};
import type { Transport } from "./transport.js";
import type { Op } from "./steps.js";
import type { If } from "./steps.js";
import type { Limits } from "./transport.js";
import type { Entry } from "./rows.js";
import type { Data } from "./bytes.js";
