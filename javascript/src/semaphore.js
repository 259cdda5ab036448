// Limits how many tasks run at the same time.

import { onAbort } from "./signals.js";

export class Semaphore {
  #free;
  /**
   * The waiters in order of arrival. A waiter leaves when its signal aborts.
   * @type {Set<() => void>}
   */
  #waiters = new Set();

  /** @param {number} permits */
  constructor(permits) {
    this.#free = permits;
  }

  /**
   * Runs the task when it is its turn. Throws if the signal aborts first.
   * @template T
   * @param {AbortSignal} signal
   * @param {() => Promise<T>} task
   */
  async run(signal, task) {
    if (this.#free > 0) this.#free--;
    else await this.#wait(signal);
    try {
      return await task();
    } finally {
      const [next] = this.#waiters;
      if (next) next();
      else this.#free++;
    }
  }

  /**
   * @param {AbortSignal} signal
   * @returns {Promise<void>}
   */
  #wait(signal) {
    return new Promise((resolve, reject) => {
      const admit = () => {
        this.#waiters.delete(admit);
        unsubscribe();
        resolve();
      };
      this.#waiters.add(admit);
      const unsubscribe = onAbort(signal, () => {
        this.#waiters.delete(admit);
        reject(signal.reason);
      });
    });
  }
}
