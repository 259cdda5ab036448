// Acquires and releases locks.

import { query } from "./arguments.js";
import { now } from "./clock.js";
import { isRefusal, LockLostError, LockTakenError, UnknownOutcomeError } from "./errors.js";
import { commit } from "./requests.js";
import { versionOf } from "./rows.js";
import { Attempts } from "./servers.js";
import { isAbortReason } from "./signals.js";
import { createFence, If, Op } from "./steps.js";
import { Store } from "./store.js";
import { Tenure } from "./tenure.js";
import { idempotencyKey } from "./transport.js";

/** @import { Bytes } from "./bytes.js" */
/** @import { Lease } from "./lease.js" */
/** @import { Limits } from "./transport.js" */

// A waiter joins the lock's queue again after this time.
const MAX_WAIT_MS = 30_000;

/**
 * An acquired lock. Its methods read and write any keys, as those of the client do, but every write is fenced: it is
 * applied only while this lock is held. Once the lock is lost, they throw `LockLostError`.
 */
export class Lock extends Store {
  #lease;
  #tenure;
  /** @type {Promise<boolean> | undefined} */
  #release;

  /**
   * @param {Lease} lease
   * @param {Tenure} tenure
   */
  constructor(lease, tenure) {
    const fence = createFence(tenure);
    super(lease.transport, [fence]);
    this.#lease = lease;
    this.#tenure = tenure;
    /** @readonly */
    this.key = tenure.key;
    /** The fencing token for other systems, which is higher for each new holder. @readonly */
    this.token = tenure.token;
    /** The condition that this lock is held, for a write that needs several locks. @readonly */
    this.fence = fence;
    /** Aborts when the lock is released, or may be lost. @readonly */
    this.signal = tenure.signal;
  }

  /**
   * Releases the lock, and returns false if it may have been lost before. It never throws: if the release fails, the
   * client gives up the session, so that the lock expires.
   * @returns {Promise<boolean>}
   */
  release() {
    this.#release ??= this.#releaseOnce();
    return this.#release;
  }

  async #releaseOnce() {
    const [lease, tenure] = [this.#lease, this.#tenure];
    lease.forget(tenure);
    tenure.interrupt(new LockLostError(`the lock ${JSON.stringify(this.key)} was released`));
    await lease.cleanUp(async (limits) => {
      if (!(await remove(lease, this.key, this.token, limits))) tenure.lose();
    });
    return tenure.loss === null;
  }
}

/**
 * Deletes a lock's key, and returns whether it still had this token.
 * @param {Lease} lease
 * @param {string} key
 * @param {bigint} token
 * @param {Limits} limits
 */
async function remove(lease, key, token, limits) {
  return (await commit(lease.transport, [Op.delete(key)], [If.version(key, token)], limits)).failed === null;
}

/**
 * Returns a function that requests the lock, and returns its token or else null. All its calls have one idempotency key
 * and thus one outcome, even if the first request arrives last.
 * @param {Lease} lease
 * @param {string} key
 * @param {Bytes} value
 * @returns {(limits: Limits, attempts?: Attempts) => Promise<bigint | null>}
 */
function prepareRequest(lease, key, value) {
  const path = `/v1/kv/?${query({ key, session: lease.id })}`;
  const headers = { ...idempotencyKey(), "If-None-Match": "*" };
  const request = { method: "PUT", path, headers, body: value, isWrite: true, decode: versionOf };
  return async (limits, attempts) => {
    try {
      return await lease.transport.call(request, limits, attempts);
    } catch (error) {
      if (isRefusal(error, "condition-failed")) return null;
      const cause = error instanceof UnknownOutcomeError ? error.cause : error;
      if (isRefusal(cause, "session-not-found") && !isAbortReason(cause, limits.signals)) {
        lease.lose("the cluster has ended it", cause);
      }
      throw error;
    }
  };
}

/**
 * Waits for a lock. After an error, the session does not keep the lock.
 * @param {Lease} lease
 * @param {string} key
 * @param {Bytes} value
 * @param {number} timeoutMs
 * @param {readonly AbortSignal[]} cancellations
 */
export async function acquire(lease, key, value, timeoutMs, cancellations) {
  const { transport } = lease;
  const [deadline, signals] = [now() + timeoutMs, [lease.signal, ...cancellations]];
  do {
    // A refusal is recorded under its idempotency key, so each wait needs a new one.
    const [request, attempts] = [prepareRequest(lease, key, value), new Attempts()];
    const waitUntil = Math.min(deadline, now() + MAX_WAIT_MS);
    // After the deadline, the time of one attempt remains to learn the outcome, from up to two servers.
    const timeoutMs = Math.min(transport.timeoutMs, deadline - waitUntil + transport.attemptTimeoutMs);
    const limits = { signals, timeoutMs, attemptTimeoutMs: timeoutMs / 2, waitUntil, isUrgent: true };
    let token;
    try {
      token = await request(limits, attempts);
    } catch (error) {
      // The request may have won, or may still win. Repeating it without the wait settles that.
      if (attempts.isInDoubt && !lease.signal.aborted) {
        void lease.cleanUp(async (limits) => {
          const won = await request(limits);
          if (won !== null) await remove(lease, key, won, limits);
        });
      }
      const aborted = signals.find((signal) => signal.aborted);
      throw aborted ? aborted.reason : error;
    }
    lease.signal.throwIfAborted();
    if (token !== null) {
      const tenure = new Tenure(key, token, lease.signal);
      lease.guard(tenure);
      return { tenure, lock: new Lock(lease, tenure) };
    }
  } while (now() < deadline);
  throw new LockTakenError(`the lock ${JSON.stringify(key)} is taken`);
}
