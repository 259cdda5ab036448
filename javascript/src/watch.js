// The iterators of watches and mirrors.

/**
 * An iterator from `Client.watch` or `Client.mirror`. It has its own connection, which opens at the first read, and
 * works only while it is read. Leaving a `for await` loop closes it.
 * @template T
 */
export class Watch {
  #closing = new AbortController();
  #feed;
  #ends;
  #signals;
  #items;

  /**
   * @param {{readonly isStale: boolean}} feed
   * @param {(signals: AbortSignal[]) => AsyncIterable<T>} open
   * @param {AbortSignal} clientClosed
   * @param {readonly AbortSignal[]} cancellations
   */
  constructor(feed, open, clientClosed, cancellations) {
    this.#feed = feed;
    this.#ends = [this.#closing.signal, clientClosed];
    this.#signals = [...this.#ends, ...cancellations];
    this.#items = this.#untilClosed(open(this.#signals));
  }

  /**
   * True until the watch has caught up, while it is disconnected, and after 15 s without a confirmation from the
   * cluster or with a backlog of events.
   */
  get stale() {
    return this.#feed.isStale || this.#signals.some((signal) => signal.aborted);
  }

  /** Ends the iteration without an error, even while a read is waiting. */
  close() {
    this.#closing.abort();
  }

  /** @returns {Promise<IteratorResult<T, undefined>>} */
  next() {
    return this.#items.next();
  }

  /** @returns {Promise<IteratorResult<T, undefined>>} */
  return() {
    this.close();
    return this.#items.return(undefined);
  }

  [Symbol.asyncIterator]() {
    return this;
  }

  /**
   * @param {AsyncIterable<T>} items
   * @returns {AsyncGenerator<T, undefined, undefined>}
   */
  async *#untilClosed(items) {
    try {
      yield* items;
    } catch (error) {
      if (!this.#ends.some((signal) => signal.aborted)) throw error;
    }
  }
}
