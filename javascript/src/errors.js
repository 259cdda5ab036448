// The errors, grouped by what the caller may conclude.

/** The base class of this package's errors. An invalid argument causes a `TypeError` or `RangeError` instead. */
export class ScatterError extends Error {
  /** @override */
  name = "ScatterError";
}

/** The write may have been applied, or may be applied later. Repeating the call can apply it twice. */
export class UnknownOutcomeError extends ScatterError {
  /** @override */
  name = "UnknownOutcomeError";
}

/** The session has ended or may have ended, so others may hold its locks. */
export class SessionLostError extends ScatterError {
  /** @override */
  name = "SessionLostError";
}

/** The call wrote nothing. */
export class NotAppliedError extends ScatterError {
  /** @override */
  name = "NotAppliedError";
}

/** No attempt succeeded within the timeout, or no server's certificate is trusted. */
export class UnavailableError extends NotAppliedError {
  /** @override */
  name = "UnavailableError";
}

/** Other clients kept changing the keys of a transaction until the timeout. */
export class ConflictError extends NotAppliedError {
  /** @override */
  name = "ConflictError";
}

/** A lock stayed taken until the timeout. */
export class LockTakenError extends NotAppliedError {
  /** @override */
  name = "LockTakenError";
}

/**
 * The lock was released, deleted or replaced, or its session is lost. In the last case, `cause` is a
 * `SessionLostError`. This is not a `ConditionFailedError`, so that a compare-and-swap loop does not retry it.
 */
export class LockLostError extends NotAppliedError {
  /** @override */
  name = "LockLostError";
}

/** A condition of the write is false. */
export class ConditionFailedError extends NotAppliedError {
  /** @override */
  name = "ConditionFailedError";

  /** @param {number} index */
  constructor(index) {
    super(`when[${index}] is false`);
    /** The position of the first false condition in `when`. @readonly */
    this.index = index;
  }
}

/** A server has refused the request. */
export class RefusedError extends NotAppliedError {
  /** @override */
  name = "RefusedError";

  /** @param {{status: number, kind: string, detail: string, requestId: string | null}} problem */
  constructor({ status, kind, detail, requestId }) {
    super(`${status} ${kind || "error"}: ${detail}`);
    /** The HTTP status. @readonly */
    this.status = status;
    /** The problem's type, such as "forbidden". It is empty if a proxy answered. @readonly */
    this.kind = kind;
    /** @readonly */
    this.detail = detail;
    /** The ID of the request in the server's logs and traces. @readonly */
    this.requestId = requestId;
  }
}

/**
 * The storage quota of a prefix. A limit that is not set is null.
 * @typedef {{keys: number | null, bytes: number | null}} Quota
 */

/** The prefix is over its storage quota. Reads and deletes still work. */
export class StorageQuotaError extends RefusedError {
  /** @override */
  name = "StorageQuotaError";

  /**
   * @param {ConstructorParameters<typeof RefusedError>[0]} problem
   * @param {{prefix: string, usage: {keys: number, bytes: number}, limit: Quota}} quota
   */
  constructor(problem, { prefix, usage, limit }) {
    super(problem);
    /** @readonly */
    this.prefix = prefix;
    /** @readonly */
    this.usage = usage;
    /** @readonly */
    this.limit = limit;
  }
}

/**
 * @param {unknown} error
 * @param {...string} kinds
 */
export function isRefusal(error, ...kinds) {
  return error instanceof RefusedError && kinds.includes(error.kind);
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}
