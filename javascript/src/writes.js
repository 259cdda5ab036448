// The writes that a transaction buffers, and their effect on its reads.

import { toBytes, toText } from "./bytes.js";
import { now } from "./clock.js";
import { RefusedError } from "./errors.js";
import { Op } from "./steps.js";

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
export function toState(value, ttlMs) {
  const seenAt = now();
  return { value, ttlMs: () => (ttlMs === null ? null : Math.max(0, seenAt + ttlMs - now())) };
}

export const ABSENT = toState(null, null);

/**
 * Returns the state of a key after a write.
 * @param {State} stored
 * @param {Write | undefined} write
 * @returns {State}
 */
export function afterWrite(stored, write) {
  return typeof write === "bigint" ? plus(stored, write) : (write ?? stored);
}

/**
 * Combines a write with a later add.
 * @param {Write | undefined} write
 * @param {bigint} amount
 * @returns {Write}
 */
export function withAdd(write, amount) {
  return typeof write === "object" ? plus(write, amount) : checkCounter((write ?? 0n) + amount);
}

/**
 * @param {Bytes} key
 * @param {Write} write
 * @param {number | undefined} addTtlMs The TTL of a key that an add creates.
 */
export function toOperation(key, write, addTtlMs) {
  if (typeof write === "bigint") return Op.add(key, write, { ttlMs: addTtlMs });
  const ttlMs = write.keepsTtl ? write.ttlMs() : write.options.ttlMs;
  // Keys outlast their TTL by a moment, so frequent puts with a tiny TTL would keep a key for ever.
  return write.value && ttlMs !== 0 ? Op.put(key, write.value, { ...write.options, ttlMs }) : Op.delete(key);
}

/**
 * @template {State} T
 * @param {T} state
 * @param {bigint} amount
 * @returns {T}
 */
function plus(state, amount) {
  const text = state.value ? toText(state.value) : "0";
  if (!/^[+-]?\d+$/.test(text)) throw addFailed("the value is not an integer");
  return { ...state, value: toBytes(String(checkCounter(checkCounter(BigInt(text)) + amount))) };
}

/** @param {bigint} number */
function checkCounter(number) {
  if (BigInt.asIntN(64, number) === number) return number;
  throw addFailed("the number does not fit into 64 bits");
}

/**
 * Returns the error that a server would give, so that callers need not know where an add was evaluated.
 * @param {string} detail
 */
function addFailed(detail) {
  return new RefusedError({ status: 409, kind: "add-failed", detail, requestId: null });
}
