/**
 * Waits for a lock. After an error, the session does not keep the lock.
 * @param {Lease} lease
 * @param {string} key
 * @param {Bytes} value
 * @param {number} timeoutMs
 * @param {readonly AbortSignal[]} cancellations
 */
export function acquire(lease: Lease, key: string, value: Bytes, timeoutMs: number, cancellations: readonly AbortSignal[]): Promise<{
    tenure: Tenure;
    lock: Lock;
}>;
/**
 * An acquired lock. Its methods read and write any keys, as those of the client do, but every write is fenced: it is
 * applied only while this lock is held. Once the lock is lost, they throw `LockLostError`.
 */
export class Lock extends Store {
    /**
     * @param {Lease} lease
     * @param {Tenure} tenure
     */
    constructor(lease: Lease, tenure: Tenure);
    /** @readonly */
    readonly key: string;
    /** The fencing token for other systems, which is higher for each new holder. @readonly */
    readonly token: bigint;
    /** The condition that this lock is held, for a write that needs several locks. @readonly */
    readonly fence: If;
    /** Aborts when the lock is released, or may be lost. @readonly */
    readonly signal: AbortSignal;
    /**
     * Releases the lock, and returns false if it may have been lost before. It never throws: if the release fails, the
     * client gives up the session, so that the lock expires.
     * @returns {Promise<boolean>}
     */
    release(): Promise<boolean>;
    #private;
}
import type { Lease } from "./lease.js";
import type { Bytes } from "./bytes.js";
import { Tenure } from "./tenure.js";
import { Store } from "./store.js";
import { If } from "./steps.js";
