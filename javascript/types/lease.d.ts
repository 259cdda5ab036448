/**
 * Creates a session.
 * @param {Transport} transport
 * @param {number} ttlMs
 * @param {readonly AbortSignal[]} signals
 */
export function openLease(transport: Transport, ttlMs: number, signals: readonly AbortSignal[]): Promise<Lease>;
export class Lease {
    /**
     * @param {Transport} transport
     * @param {string} id
     * @param {number} ttlMs
     * @param {number} sentAt The time at which the successful creation was sent.
     */
    constructor(transport: Transport, id: string, ttlMs: number, sentAt: number);
    transport: Transport;
    id: string;
    get signal(): AbortSignal;
    /**
     * Stops the keep-alives for good. The session is left to expire, because work under its locks may still be stopping.
     * @param {string} reason
     * @param {unknown} [cause]
     */
    lose(reason: string, cause?: unknown): void;
    /**
     * Tells the tenure when its lock is lost.
     * @param {Tenure} tenure
     */
    guard(tenure: Tenure): void;
    /** @param {Tenure} tenure */
    forget(tenure: Tenure): void;
    /**
     * Runs a release for as long as the session is trusted. If it fails, the session expires with all its locks.
     * @param {(limits: Limits) => Promise<void>} release
     */
    cleanUp(release: (limits: Limits) => Promise<void>): Promise<void>;
    /** Ends the session in the cluster. If that fails, the session expires. */
    end(): Promise<void>;
    #private;
}
import type { Transport } from "./transport.js";
import type { Tenure } from "./tenure.js";
import type { Limits } from "./transport.js";
