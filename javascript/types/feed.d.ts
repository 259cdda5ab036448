/** @template {boolean} KeysOnly */
export class Feed<KeysOnly extends boolean> {
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {string} after The ID of the event to resume after, or "".
     * @param {KeysOnly | undefined} keysOnly
     */
    constructor(transport: Transport, path: string, after: string, keysOnly: KeysOnly | undefined);
    get isStale(): boolean;
    /**
     * Yields events until a signal aborts, or until an error that a retry cannot overcome.
     * @param {readonly AbortSignal[]} signals
     * @param {(error: Error) => void} onRetry
     * @returns {AsyncGenerator<WatchEvent<Listed<KeysOnly>>, never, undefined>}
     */
    events(signals: readonly AbortSignal[], onRetry: (error: Error) => void): AsyncGenerator<WatchEvent<Listed<KeysOnly>>, never, undefined>;
    #private;
}
import type { Listed } from "./rows.js";
import type { WatchEvent } from "./events.js";
import type { Transport } from "./transport.js";
