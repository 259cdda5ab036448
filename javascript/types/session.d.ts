/**
 * @param {Data} key
 * @param {LockOptions} options
 */
export function lockArguments(key: Data, { value, timeoutMs }: LockOptions): readonly [string, import("./bytes.js").Bytes, number];
/**
 * Runs `work` under a lock, and then ends the lock's session.
 * @template T
 * @param {Lease} lease
 * @param {ReturnType<typeof lockArguments>} request
 * @param {readonly AbortSignal[]} signals
 * @param {(lock: Lock) => T | Promise<T>} work
 * @returns {Promise<T>}
 */
export function holdLock<T>(lease: Lease, request: ReturnType<typeof lockArguments>, signals: readonly AbortSignal[], work: (lock: Lock) => T | Promise<T>): Promise<T>;
/** @import { Data } from "./bytes.js" */
/** @import { Lease } from "./lease.js" */
/** @import { Lock } from "./lock.js" */
/**
 * @typedef {object} LockOptions
 * @property {Data | undefined} [value] The value of the lock's key, such as the holder's name.
 * @property {number | undefined} [timeoutMs] Limits the wait, and 0 only tries. The default is no limit.
 * @property {AbortSignal | undefined} [signal] Cancels the wait.
 */
export const LOCK_OPTIONS: string[];
/** A lease from `Client.session`. It sends keep-alives until it is ended or lost, which keeps Node.js running. */
export class Session {
    /** @param {Lease} lease */
    constructor(lease: Lease);
    /** @readonly */
    readonly id: string;
    /**
     * Aborts with a `SessionLostError` once the session may have ended. Reading `aborted` checks the clock, so the
     * answer is correct even right after a pause of the process.
     * @readonly
     */
    readonly signal: AbortSignal;
    /**
     * Waits for a lock, which is not reentrant. Throws `LockTakenError` after `timeoutMs`, and `SessionLostError` if the
     * session is lost first. After any error, the client withdraws its request, and releases the lock if it has won.
     * @param {Data} key
     * @param {LockOptions} options
     * @returns {Promise<Lock>}
     */
    lock(key: Data, options?: LockOptions): Promise<Lock>;
    /**
     * Ends the session, which releases its locks and deletes its keys. It never throws: if the request fails, the session
     * expires.
     * @returns {Promise<void>}
     */
    end(): Promise<void>;
    #private;
}
export type LockOptions = {
    /**
     * The value of the lock's key, such as the holder's name.
     */
    value?: Data | undefined;
    /**
     * Limits the wait, and 0 only tries. The default is no limit.
     */
    timeoutMs?: number | undefined;
    /**
     * Cancels the wait.
     */
    signal?: AbortSignal | undefined;
};
import type { Data } from "./bytes.js";
import type { Lease } from "./lease.js";
import type { Lock } from "./lock.js";
