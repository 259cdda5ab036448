// Explains errors: what happened, whether anything was written, and what to do.

import { make, notice } from "./dom.js";
import { plural, size } from "./format.js";
import { RefusedError, StorageQuotaError, UnavailableError, UnknownOutcomeError } from "./javascript/src/index.js";
import { toVisible } from "./text.js";

/**
 * @param {unknown} error
 * @param {number} status
 */
export function hasStatus(error, status) {
  return error instanceof RefusedError && error.status === status;
}

/**
 * Returns the cause of an error as a sentence.
 * @param {unknown} error
 */
export function reasonOf(error) {
  const text = error instanceof RefusedError ? error.detail : error instanceof Error ? error.message : String(error);
  return `${text.replace(/^./, (first) => first.toUpperCase()).replace(/\.$/, "")}.`;
}

/**
 * @param {unknown} error
 * @param {string} effect What the failure means for the user's data, unless the outcome is unknown.
 */
export function explain(error, effect = "") {
  if (error instanceof UnknownOutcomeError && [401, 403, 507].some((status) => hasStatus(error.cause, status))) {
    const [title, advice] = describe(error.cause);
    const doubt = "If the change was sent twice, the first copy may have been applied.";
    return notice("down", title, `${advice} ${doubt}`, requestOf(error.cause));
  }
  if (error instanceof UnknownOutcomeError) {
    const advice =
      "No reply confirmed the change, so it may have been applied, or may be applied later. " +
      "It is safe to try again: the change applies only if the key is still as you saw it.";
    return notice("warn", "The outcome is unknown", advice, make("small", {}, reasonOf(error.cause ?? error)));
  }
  const [title, advice] = describe(error);
  return notice("down", title, `${effect} ${advice}`.trim(), requestOf(error));
}

/** @param {unknown} error */
function requestOf(error) {
  const id = error instanceof RefusedError && error.requestId;
  return id && make("small", {}, `Request ${id}`);
}

/**
 * @param {unknown} error
 * @returns {[string, string]}
 */
function describe(error) {
  if (error instanceof StorageQuotaError) {
    const { prefix, usage, limit } = error;
    const limits = [limit.keys !== null && plural(limit.keys, "key"), limit.bytes !== null && size(limit.bytes)];
    return [
      `${toVisible(prefix)} has reached its storage quota`,
      `It holds ${plural(usage.keys, "key")} and ${size(usage.bytes)}, and its quota is ` +
        `${limits.filter(Boolean).join(" and ")}. Delete keys, or ask an operator for a larger quota.`,
    ];
  }
  if (hasStatus(error, 401)) return ["Your token is not accepted", reasonOf(error)];
  if (error instanceof RefusedError && error.status === 403) {
    return ["You lack the permission", `Ask an operator for it. The gateway reports: ${error.detail}.`];
  }
  if (error instanceof RefusedError) return ["The gateway refused the request", reasonOf(error)];
  if (error instanceof UnavailableError) return ["The cluster is unreachable", reasonOf(error)];
  return [error instanceof RangeError ? "The input is invalid" : "The request failed", reasonOf(error)];
}
