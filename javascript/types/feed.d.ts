/** @template C */
export class Feed<C> {
    /**
     * @param {Transport} transport
     * @param {string} path
     * @param {string} after The ID of the event to resume after, or "".
     * @param {(row: Json) => C} toChange
     */
    constructor(transport: Transport, path: string, after: string, toChange: (row: Json) => C);
    get isStale(): boolean;
    /**
     * Yields events until a signal aborts, or until an error that a retry cannot overcome.
     * @param {readonly AbortSignal[]} signals
     * @param {(error: Error) => void} onRetry
     * @returns {AsyncGenerator<FeedEvent<C>, never, undefined>}
     */
    events(signals: readonly AbortSignal[], onRetry: (error: Error) => void): AsyncGenerator<FeedEvent<C>, never, undefined>;
    #private;
}
import type { FeedEvent } from "./events.js";
import type { Transport } from "./transport.js";
import type { Json } from "./rows.js";
