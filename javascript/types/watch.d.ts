/**
 * An iterator from `Client.watch` or `Client.mirror`. It has its own connection, which opens at the first read, and
 * works only while it is read. Leaving a `for await` loop closes it.
 * @template T
 */
export class Watch<T> {
    /**
     * @param {{readonly isStale: boolean}} feed
     * @param {(signals: AbortSignal[]) => AsyncIterable<T>} open
     * @param {AbortSignal} clientClosed
     * @param {readonly AbortSignal[]} cancellations
     */
    constructor(feed: {
        readonly isStale: boolean;
    }, open: (signals: AbortSignal[]) => AsyncIterable<T>, clientClosed: AbortSignal, cancellations: readonly AbortSignal[]);
    /**
     * True until the watch has caught up, while it is disconnected, and after 15 s without a confirmation from the
     * cluster or with a backlog of events.
     */
    get stale(): boolean;
    /** Ends the iteration without an error, even while a read is waiting. */
    close(): void;
    /** @returns {Promise<IteratorResult<T, undefined>>} */
    next(): Promise<IteratorResult<T, undefined>>;
    /** @returns {Promise<IteratorResult<T, undefined>>} */
    return(): Promise<IteratorResult<T, undefined>>;
    [Symbol.asyncIterator](): this;
    #private;
}
