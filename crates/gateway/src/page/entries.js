// Reads and writes one key. Every write is conditional on what the user has seen.

import { client } from "./account.js";
import { ConditionFailedError, If, UnavailableError } from "./javascript/src/index.js";
import { hasStatus } from "./problems.js";

/** @import { KeyInfo } from "./javascript/src/index.js" */

/**
 * A key. Its value is null if it is too large to be read without being asked for.
 * @typedef {KeyInfo & {value: Uint8Array<ArrayBuffer> | null}} Stored
 */

const DESCRIBE_TIMEOUT_MS = 15_000;

/**
 * Returns null if the key does not exist.
 * @param {string} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<Stored | null>}
 */
export async function readKey(key, signal) {
  try {
    return (await client.getMany([key], { signal }))[0] ?? null;
  } catch (error) {
    if (!hasStatus(error, 413)) throw error;
    return describe(key, signal);
  }
}

/**
 * Reads a key without its value. Unlike a scan, a watch can select any single key.
 * @param {string} key
 * @param {AbortSignal} [cancellation]
 */
async function describe(key, cancellation) {
  const timeout = AbortSignal.timeout(DESCRIBE_TIMEOUT_MS);
  const signal = cancellation ? AbortSignal.any([cancellation, timeout]) : timeout;
  /** @type {Stored | null} */
  let stored = null;
  try {
    for await (const { kind, changes } of client.watch({ key }, { keysOnly: true, signal })) {
      if (kind === "live") break;
      if (kind === "reset") stored = null;
      for (const change of changes) stored = change.deleted ? null : { ...change, value: null };
    }
  } catch (error) {
    throw timeout.aborted ? new UnavailableError("the key was not described in time") : error;
  }
  return stored;
}

/**
 * Replaces a value, and keeps the key's metadata, expiry and session. Throws `ConditionFailedError` if the key no
 * longer has the version of `base`.
 * @param {Stored} base
 * @param {Uint8Array} value
 */
export async function replaceValue({ key, version, meta, ttlMs }, value) {
  const when = [If.version(key, version)];
  if (ttlMs === null) return client.put(key, value, { meta, session: "retain", when });
  // A put takes the remaining time, which has shrunk during the edit.
  const current = await readKey(key);
  if (current?.version !== version) throw new ConditionFailedError(0);
  return client.put(key, value, { meta, ttlMs: Math.max(1, current.ttlMs ?? ttlMs), when });
}

/**
 * Throws `ConditionFailedError` if the key exists.
 * @param {string} key
 * @param {Uint8Array} value
 * @param {{meta: string, ttlMs: number | null}} attributes
 */
export function createKey(key, value, attributes) {
  return client.put(key, value, { ...attributes, when: [If.absent(key)] });
}

/**
 * Throws `ConditionFailedError` if the key no longer has the version of `base`.
 * @param {Stored} base
 */
export function deleteKey({ key, version }) {
  return client.delete(key, { when: [If.version(key, version)] });
}
