// Keeps a session alive, and knows for how long it can be trusted.

import { alarm, backoff, now } from "./clock.js";
import { isRefusal, messageOf, SessionLostError } from "./errors.js";
import { commit, MAX_STEPS } from "./requests.js";
import { parseJson } from "./rows.js";
import { Attempts } from "./servers.js";
import { onAbort, selfCheckingController, sleep } from "./signals.js";
import { If } from "./steps.js";

/** @import { Reply } from "./exchange.js" */
/** @import { Tenure } from "./tenure.js" */
/** @import { Limits, Transport } from "./transport.js" */

// A session is trusted for this share of the TTL, counted from sending the last successful keep-alive.
const TRUSTED_SHARE = 0.9;
// Even a lost session gets this long for a release, which spares the next holder the wait for the expiry.
const MIN_CLEANUP_MS = 1000;

/**
 * Decodes the reply to a creation or a keep-alive.
 * @param {Reply} reply
 * @returns {{id: string, sentAt: number}}
 */
function toRenewal({ body, sentAt }) {
  const { id } = parseJson(body);
  if (!/^[\da-f]{32}$/.test(id)) throw new Error("the session's ID is missing");
  return { id, sentAt };
}

/**
 * Creates a session.
 * @param {Transport} transport
 * @param {number} ttlMs
 * @param {readonly AbortSignal[]} signals
 */
export async function openLease(transport, ttlMs, signals) {
  // Each attempt creates its own session, and those whose reply is lost expire. A late reply would leave no trust.
  const request = { method: "POST", path: `/v1/sessions?ttl=${ttlMs}ms`, decode: toRenewal };
  const { id, sentAt } = await transport.call(request, { signals, attemptTimeoutMs: ttlMs / 2 });
  const lease = new Lease(transport, id, ttlMs, sentAt);
  if (transport.closed.aborted) {
    await lease.end();
    throw transport.closed.reason;
  }
  return lease;
}

export class Lease {
  #ttlMs;
  #path;
  #renewedAt;
  #isLost = false;
  #controller = selfCheckingController(() => now() >= this.#trustedUntil && this.#expire());
  #cancelExpiry = () => {};
  /** @type {Set<Tenure>} */
  #tenures = new Set();
  /** @type {Promise<void> | undefined} */
  #end;
  /** The attempts of the current keep-alive. */
  #attempts = new Attempts();

  /**
   * @param {Transport} transport
   * @param {string} id
   * @param {number} ttlMs
   * @param {number} sentAt The time at which the successful creation was sent.
   */
  constructor(transport, id, ttlMs, sentAt) {
    this.transport = transport;
    this.id = id;
    this.#ttlMs = ttlMs;
    this.#path = `/v1/sessions/${id}`;
    this.#renewedAt = sentAt;
    transport.sessions.add(this);
    // This is the first listener, so the application's listeners find the locks lost too.
    onAbort(this.signal, () => {
      for (const tenure of this.#tenures) tenure.lose(this.signal.reason);
    });
    this.#renew(sentAt);
    // The loop ends only by the loss of the session.
    this.#keepAlive().catch((error) => this.lose(messageOf(error), error));
  }

  get signal() {
    return this.#controller.signal;
  }

  get #trustedUntil() {
    return this.#renewedAt + this.#ttlMs * TRUSTED_SHARE;
  }

  get #timeToRenewal() {
    return this.#renewedAt + this.#ttlMs / 3 - now();
  }

  /**
   * Stops the keep-alives for good. The session is left to expire, because work under its locks may still be stopping.
   * @param {string} reason
   * @param {unknown} [cause]
   */
  lose(reason, cause) {
    if (this.#isLost) return;
    this.#isLost = true;
    this.#cancelExpiry();
    if (!this.#end) this.transport.sessions.delete(this);
    this.#controller.abort(new SessionLostError(`session ${this.id} is lost: ${reason}`, cause ? { cause } : {}));
  }

  /**
   * Tells the tenure when its lock is lost.
   * @param {Tenure} tenure
   */
  guard(tenure) {
    this.#tenures.add(tenure);
    if (this.signal.aborted) tenure.lose(this.signal.reason);
  }

  /** @param {Tenure} tenure */
  forget(tenure) {
    // Asking the signal first reports a loss that no timer has noticed yet.
    if (this.signal.aborted) tenure.lose(this.signal.reason);
    this.#tenures.delete(tenure);
  }

  /**
   * Runs a release for as long as the session is trusted. If it fails, the session expires with all its locks.
   * @param {(limits: Limits) => Promise<void>} release
   */
  async cleanUp(release) {
    if (this.#end) return this.#end;
    const attemptTimeoutMs = Math.max(MIN_CLEANUP_MS, this.#ttlMs / 5);
    const limits = this.signal.aborted
      ? { signals: [], timeoutMs: MIN_CLEANUP_MS }
      : { signals: [this.signal], attemptTimeoutMs };
    try {
      await release({ ...limits, isUrgent: true });
    } catch (error) {
      this.lose(`a lock could not be released: ${messageOf(error)}`, error);
    }
  }

  /** Ends the session in the cluster. If that fails, the session expires. */
  end() {
    if (!this.#end) {
      const trustedMs = this.signal.aborted ? 0 : this.#trustedUntil - now();
      // The request follows the abort, whose listeners may call this method again.
      this.#end = Promise.resolve().then(() => this.#delete(trustedMs));
      this.lose("it was ended");
    }
    return this.#end;
  }

  /** @param {number} trustedMs */
  async #delete(trustedMs) {
    const timeoutMs = Math.max(MIN_CLEANUP_MS, Math.min(trustedMs, this.transport.timeoutMs));
    const limits = {
      signals: [],
      timeoutMs,
      attemptTimeoutMs: Math.max(MIN_CLEANUP_MS, timeoutMs / 2),
      isUrgent: true,
    };
    await this.transport.call({ method: "DELETE", path: this.#path, decode() {} }, limits).catch(() => {});
    this.transport.sessions.delete(this);
  }

  #expire() {
    const { lastError } = this.#attempts;
    this.lose(`no keep-alive succeeded in time${lastError ? ` (${lastError.message})` : ""}`, lastError?.cause);
  }

  /** @param {number} sentAt */
  #renew(sentAt) {
    // A reply that arrives after the trust has ended restores nothing.
    if (this.signal.aborted) return;
    this.#renewedAt = sentAt;
    this.#attempts = new Attempts();
    this.#attempts.maxRefusals = 1;
    this.#cancelExpiry();
    this.#cancelExpiry = alarm(this.#trustedUntil, () => this.#expire());
  }

  async #keepAlive() {
    const request = { method: "PUT", path: this.#path, isKeepAlive: true, decode: toRenewal };
    // Short attempts leave time to replace a server that hangs or is busy.
    const limits = { signals: [this.signal], timeoutMs: Infinity, attemptTimeoutMs: this.#ttlMs / 5, isUrgent: true };
    for (let failures = 0; ; ) {
      await sleep(failures ? backoff(failures) : this.#timeToRenewal, limits.signals);
      try {
        this.#renew((await this.transport.call(request, limits, this.#attempts)).sentAt);
        failures = 0;
      } catch (error) {
        if (isRefusal(error, "session-not-found")) return this.lose("the cluster has ended it", error);
        // The token function may recover in time.
        this.#attempts.lastError = new Error(messageOf(error), { cause: error });
        failures++;
        continue;
      }
      await this.#verifyLocks(limits).catch(() => {});
    }
  }

  /**
   * Finds the locks whose keys were deleted or replaced. It stops when the next keep-alive is due.
   * @param {Limits} limits
   */
  async #verifyLocks(limits) {
    const tenures = [...this.#tenures].filter((tenure) => !tenure.loss);
    while (tenures.length > 0 && this.#timeToRenewal > 0) {
      const when = tenures.slice(0, MAX_STEPS).map(({ key, token }) => If.version(key, token));
      const { failed } = await commit(this.transport, [], when, { ...limits, timeoutMs: this.#timeToRenewal });
      const lost = failed === null ? undefined : tenures[failed];
      // The application may have released the lock in the meantime.
      if (lost && this.#tenures.delete(lost)) lost.lose();
      tenures.splice(0, failed === null ? MAX_STEPS : failed + 1);
    }
  }
}
