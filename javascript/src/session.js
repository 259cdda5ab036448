// The public side of a session.

import { checkCallOptions } from "./arguments.js";
import { toBytes, toText } from "./bytes.js";
import { acquire } from "./lock.js";
import { onAbort } from "./signals.js";

/** @import { Data } from "./bytes.js" */
/** @import { Lease } from "./lease.js" */
/** @import { Lock } from "./lock.js" */

/**
 * @typedef {object} LockOptions
 * @property {Data | undefined} [value] The value of the lock's key, such as the holder's name.
 * @property {number | undefined} [timeoutMs] Limits the wait, and 0 only tries. The default is no limit.
 * @property {AbortSignal | undefined} [signal] Cancels the wait.
 */

export const LOCK_OPTIONS = ["value", "timeoutMs"];

/** A lease from `Client.session`. It sends keep-alives until it is ended or lost, which keeps Node.js running. */
export class Session {
  #lease;

  /** @param {Lease} lease */
  constructor(lease) {
    this.#lease = lease;
    /** @readonly */
    this.id = lease.id;
    /**
     * Aborts with a `SessionLostError` once the session may have ended. Reading `aborted` checks the clock, so the
     * answer is correct even right after a pause of the process.
     * @readonly
     */
    this.signal = lease.signal;
  }

  /**
   * Waits for a lock, which is not reentrant. Throws `LockTakenError` after `timeoutMs`, and `SessionLostError` if the
   * session is lost first. After any error, the client withdraws its request, and releases the lock if it has won.
   * @param {Data} key
   * @param {LockOptions} options
   * @returns {Promise<Lock>}
   */
  async lock(key, options = {}) {
    const signals = checkCallOptions(options, LOCK_OPTIONS);
    return (await acquire(this.#lease, ...lockArguments(key, options), signals)).lock;
  }

  /**
   * Ends the session, which releases its locks and deletes its keys. It never throws: if the request fails, the session
   * expires.
   * @returns {Promise<void>}
   */
  end() {
    return this.#lease.end();
  }
}

/**
 * @param {Data} key
 * @param {LockOptions} options
 */
export function lockArguments(key, { value = "", timeoutMs = Infinity }) {
  if (typeof timeoutMs !== "number" || !(timeoutMs >= 0)) throw new RangeError("`timeoutMs` must be 0 or more");
  return /** @type {const} */ ([toText(toBytes(key)), toBytes(value), timeoutMs]);
}

/**
 * Runs `work` under a lock, and then ends the lock's session.
 * @template T
 * @param {Lease} lease
 * @param {ReturnType<typeof lockArguments>} request
 * @param {readonly AbortSignal[]} signals
 * @param {(lock: Lock) => T | Promise<T>} work
 * @returns {Promise<T>}
 */
export async function holdLock(lease, request, signals, work) {
  /** @type {(() => void)[]} */
  let subscriptions = [];
  try {
    const { lock, tenure } = await acquire(lease, ...request, signals);
    subscriptions = signals.map((signal) => onAbort(signal, () => tenure.interrupt(signal.reason)));
    lock.signal.throwIfAborted();
    const result = await work(lock);
    // Unlike the end of the session, a release finds out whether the key was replaced.
    if (!(await lock.release())) throw tenure.loss;
    return result;
  } finally {
    for (const unsubscribe of subscriptions) unsubscribe();
    await lease.end();
  }
}
