/** @import { Data } from "./bytes.js" */
/**
 * @typedef {object} Abortable
 * @property {AbortSignal | undefined} [signal] Cancels the call.
 */
/**
 * A prefix, or the keys from `start` up to but excluding `end` within one partition. The prefix "" selects all keys.
 * @typedef {Data | {start?: Data | undefined, end?: Data | undefined}} KeyRange
 */
/**
 * Rejects unknown options, because a misspelt or misplaced condition would turn a write into an unconditional one.
 * @param {object} options
 * @param {readonly string[]} names
 */
export function checkOptions(options: object, names: readonly string[]): void;
/**
 * Checks options that have a `signal` besides `names`, and returns that signal as a list.
 * @param {Abortable} options
 * @param {readonly string[]} names
 * @returns {AbortSignal[]}
 */
export function checkCallOptions(options: Abortable, names?: readonly string[]): AbortSignal[];
/**
 * Returns a positive duration as a whole number.
 * @param {number} duration
 * @param {string} name
 */
export function milliseconds(duration: number, name: string): number;
/**
 * @template {Function} T
 * @param {T} value
 * @param {string} name
 */
export function callback<T extends Function>(value: T, name: string): T;
/**
 * Rejects a number that may have been rounded.
 * @param {bigint | number} value
 * @param {string} name
 */
export function integer(value: bigint | number, name: string): bigint;
/**
 * Returns the keys in base64, which identifies a key whether it was given as text or as bytes.
 * @param {Iterable<Data>} keys
 */
export function encodeKeys(keys: Iterable<Data>): string[];
/**
 * Returns the query parameters that select a range.
 * @param {Data | Record<string, Data | undefined>} range
 * @param {readonly string[]} names The fields that the range may have.
 * @returns {Record<string, Data | undefined>}
 */
export function rangeParameters(range: Data | Record<string, Data | undefined>, names?: readonly string[]): Record<string, Data | undefined>;
/**
 * Encodes the parameters that are neither undefined nor false. Keys always travel in the query, because `fetch` and
 * proxies resolve dot segments in a path.
 * @param {Record<string, Data | number | boolean | undefined>} parameters
 */
export function query(parameters: Record<string, Data | number | boolean | undefined>): string;
export type Abortable = {
    /**
     * Cancels the call.
     */
    signal?: AbortSignal | undefined;
};
/**
 * A prefix, or the keys from `start` up to but excluding `end` within one partition. The prefix "" selects all keys.
 */
export type KeyRange = Data | {
    start?: Data | undefined;
    end?: Data | undefined;
};
import type { Data } from "./bytes.js";
