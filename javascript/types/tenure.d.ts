export class Tenure {
    /**
     * @param {string} key
     * @param {bigint} token
     * @param {AbortSignal} session The session's signal. The session calls `lose` when that aborts.
     */
    constructor(key: string, token: bigint, session: AbortSignal);
    /**
     * Why the lock may have been lost before its release.
     * @type {LockLostError | null}
     */
    loss: LockLostError | null;
    key: string;
    token: bigint;
    get signal(): AbortSignal;
    /**
     * Records that the lock is lost, and returns the error that says so.
     * @param {unknown} [cause] The loss of the session. Without it, the key was deleted or replaced.
     */
    lose(cause?: unknown): LockLostError;
    /**
     * Stops the work under the lock.
     * @param {unknown} reason
     */
    interrupt(reason: unknown): void;
    #private;
}
import { LockLostError } from "./errors.js";
