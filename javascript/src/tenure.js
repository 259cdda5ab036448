// What a client knows about one acquisition of a lock.

import { LockLostError, messageOf } from "./errors.js";
import { selfCheckingController } from "./signals.js";

export class Tenure {
  #controller;
  /**
   * Why the lock may have been lost before its release.
   * @type {LockLostError | null}
   */
  loss = null;

  /**
   * @param {string} key
   * @param {bigint} token
   * @param {AbortSignal} session The session's signal. The session calls `lose` when that aborts.
   */
  constructor(key, token, session) {
    this.key = key;
    this.token = token;
    this.#controller = selfCheckingController(() => session.aborted);
  }

  get signal() {
    return this.#controller.signal;
  }

  /**
   * Records that the lock is lost, and returns the error that says so.
   * @param {unknown} [cause] The loss of the session. Without it, the key was deleted or replaced.
   */
  lose(cause) {
    const name = `the lock ${JSON.stringify(this.key)}`;
    this.loss ??= cause
      ? new LockLostError(`${name} is lost, because ${messageOf(cause)}`, { cause })
      : new LockLostError(`${name} was deleted or replaced`);
    this.interrupt(this.loss);
    return this.loss;
  }

  /**
   * Stops the work under the lock.
   * @param {unknown} reason
   */
  interrupt(reason) {
    this.#controller.abort(reason);
  }
}
