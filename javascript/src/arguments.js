// Validates the arguments of public calls, because not every caller has a type checker.

import { percentEncode, toBase64 } from "./bytes.js";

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
export function checkOptions(options, names) {
  const prototype = typeof options === "object" && options !== null ? Object.getPrototypeOf(options) : undefined;
  // `Object.prototype` has no prototype, whichever realm it belongs to.
  if (prototype === undefined || (prototype !== null && Object.getPrototypeOf(prototype) !== null)) {
    throw new TypeError(`the options must be a plain object with any of: ${names.join(", ")}`);
  }
  for (const name of Object.keys(options)) {
    if (!names.includes(name)) throw new TypeError(`the option "${name}" is unknown; expected: ${names.join(", ")}`);
  }
}

/**
 * Checks options that have a `signal` besides `names`, and returns that signal as a list.
 * @param {Abortable} options
 * @param {readonly string[]} names
 * @returns {AbortSignal[]}
 */
export function checkCallOptions(options, names = []) {
  checkOptions(options, [...names, "signal"]);
  const { signal } = options;
  if (signal === undefined) return [];
  if (typeof signal?.addEventListener !== "function") throw new TypeError("`signal` must be an AbortSignal");
  return [signal];
}

/**
 * Returns a positive duration as a whole number.
 * @param {number} duration
 * @param {string} name
 */
export function milliseconds(duration, name) {
  if (typeof duration === "number" && duration > 0 && duration <= Number.MAX_SAFE_INTEGER) return Math.ceil(duration);
  throw new RangeError(`\`${name}\` must be a positive number of milliseconds`);
}

/**
 * @template {Function} T
 * @param {T} value
 * @param {string} name
 */
export function callback(value, name) {
  if (typeof value === "function") return value;
  throw new TypeError(`\`${name}\` must be a function`);
}

/**
 * Rejects a number that may have been rounded.
 * @param {bigint | number} value
 * @param {string} name
 */
export function integer(value, name) {
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return BigInt(value);
  throw new TypeError(`${name} must be a bigint, or a number that is a safe integer`);
}

/**
 * Returns the keys in base64, which identifies a key whether it was given as text or as bytes.
 * @param {Iterable<Data>} keys
 */
export function encodeKeys(keys) {
  if (isData(keys) || !keys?.[Symbol.iterator]) throw new TypeError("expected a list of keys");
  return Array.from(keys, toBase64);
}

/**
 * @param {unknown} value
 * @returns {value is Data}
 */
function isData(value) {
  return typeof value === "string" || ArrayBuffer.isView(value);
}

/**
 * Returns the query parameters that select a range.
 * @param {Data | Record<string, Data | undefined>} range
 * @param {readonly string[]} names The fields that the range may have.
 * @returns {Record<string, Data | undefined>}
 */
export function rangeParameters(range, names = ["start", "end"]) {
  if (isData(range)) return { prefix: range };
  if (typeof range !== "object" || range === null || names.every((name) => range[name] === undefined)) {
    throw new TypeError(`expected a prefix, or an object with any of: ${names.join(", ")}`);
  }
  checkOptions(range, names);
  return range;
}

/**
 * Encodes the parameters that are neither undefined nor false. Keys always travel in the query, because `fetch` and
 * proxies resolve dot segments in a path.
 * @param {Record<string, Data | number | boolean | undefined>} parameters
 */
export function query(parameters) {
  return Object.entries(parameters)
    .flatMap(([name, value]) => {
      if (value === undefined || value === false) return [];
      return [`${name}=${percentEncode(value === true || typeof value === "number" ? String(value) : value)}`];
    })
    .join("&");
}
