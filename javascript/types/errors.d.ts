/**
 * @param {unknown} error
 * @param {...string} kinds
 */
export function isRefusal(error: unknown, ...kinds: string[]): boolean;
/** @param {unknown} error */
export function messageOf(error: unknown): string;
/** The base class of this package's errors. An invalid argument causes a `TypeError` or `RangeError` instead. */
export class ScatterError extends Error {
}
/** The write may have been applied, or may be applied later. Repeating the call can apply it twice. */
export class UnknownOutcomeError extends ScatterError {
}
/** The session has ended or may have ended, so others may hold its locks. */
export class SessionLostError extends ScatterError {
}
/** The call wrote nothing. */
export class NotAppliedError extends ScatterError {
}
/** No attempt succeeded within the timeout, or no server's certificate is trusted. */
export class UnavailableError extends NotAppliedError {
}
/** Other clients kept changing the keys of a transaction until the timeout. */
export class ConflictError extends NotAppliedError {
}
/** A lock stayed taken until the timeout. */
export class LockTakenError extends NotAppliedError {
}
/**
 * The lock was released, deleted or replaced, or its session is lost. In the last case, `cause` is a
 * `SessionLostError`. This is not a `ConditionFailedError`, so that a compare-and-swap loop does not retry it.
 */
export class LockLostError extends NotAppliedError {
}
/** A condition of the write is false. */
export class ConditionFailedError extends NotAppliedError {
    /** @param {number} index */
    constructor(index: number);
    /** The position of the first false condition in `when`. @readonly */
    readonly index: number;
}
/** A server has refused the request. */
export class RefusedError extends NotAppliedError {
    /** @param {{status: number, kind: string, detail: string, requestId: string | null}} problem */
    constructor({ status, kind, detail, requestId }: {
        status: number;
        kind: string;
        detail: string;
        requestId: string | null;
    });
    /** The HTTP status. @readonly */
    readonly status: number;
    /** The problem's type, such as "forbidden". It is empty if a proxy answered. @readonly */
    readonly kind: string;
    /** @readonly */
    readonly detail: string;
    /** The ID of the request in the server's logs and traces. @readonly */
    readonly requestId: string | null;
}
/**
 * The storage quota of a prefix. A limit that is not set is null.
 * @typedef {{keys: number | null, bytes: number | null}} Quota
 */
/** The prefix is over its storage quota. Reads and deletes still work. */
export class StorageQuotaError extends RefusedError {
    /**
     * @param {ConstructorParameters<typeof RefusedError>[0]} problem
     * @param {{prefix: string, usage: {keys: number, bytes: number}, limit: Quota}} quota
     */
    constructor(problem: ConstructorParameters<typeof RefusedError>[0], { prefix, usage, limit }: {
        prefix: string;
        usage: {
            keys: number;
            bytes: number;
        };
        limit: Quota;
    });
    /** @readonly */
    readonly prefix: string;
    /** @readonly */
    readonly usage: {
        keys: number;
        bytes: number;
    };
    /** @readonly */
    readonly limit: Quota;
}
/**
 * The storage quota of a prefix. A limit that is not set is null.
 */
export type Quota = {
    keys: number | null;
    bytes: number | null;
};
