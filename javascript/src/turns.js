// Lets the transactions of one client that compete for a key run in order of arrival.

import { alarm, now } from "./clock.js";
import { Semaphore } from "./semaphore.js";

/**
 * @typedef {object} Turn
 * @property {string} id The key in base64.
 * @property {boolean} isOver
 * @property {() => void} end Admits the next call. A second call has no effect.
 */

// A turn ends by itself, because its function may be slow, or may wait for a call that queues behind it.
const MAX_TURN_MS = 1000;

export class Turns {
  /**
   * The keys whose turn is taken. `calls` counts the holder and the waiters.
   * @type {Map<string, {semaphore: Semaphore, calls: number}>}
   */
  #queues = new Map();

  /** @param {string} id */
  isTaken(id) {
    return this.#queues.has(id);
  }

  /**
   * Waits for a key's turn. Leaves the queue and throws if the signal aborts first.
   * @param {string} id
   * @param {AbortSignal} signal
   * @returns {Promise<Turn>}
   */
  take(id, signal) {
    const queue = this.#queues.get(id) ?? { semaphore: new Semaphore(1), calls: 0 };
    this.#queues.set(id, queue);
    queue.calls++;
    return new Promise((resolve, reject) => {
      const hold = () => new Promise((release) => resolve(beginTurn(id, () => release(undefined))));
      const leave = () => --queue.calls === 0 && this.#queues.delete(id);
      queue.semaphore.run(signal, hold).catch(reject).finally(leave);
    });
  }
}

/**
 * @param {string} id
 * @param {() => void} release
 * @returns {Turn}
 */
function beginTurn(id, release) {
  const end = () => {
    cancelAlarm();
    turn.isOver = true;
    release();
  };
  const turn = { id, isOver: false, end };
  const cancelAlarm = alarm(now() + MAX_TURN_MS, end);
  return turn;
}
