// Chooses the server for each attempt. The client uses one server until it fails, and then the next.

import { UnavailableError } from "./errors.js";

/** @import { Failure } from "./failure.js" */

// A request tries the next server after this many refusals by a busy one.
const MAX_REFUSALS = 2;

/** The attempts of one request. */
export class Attempts {
  failures = 0;
  refusals = 0;
  maxRefusals = MAX_REFUSALS;
  /** @type {Set<string>} */
  untrusted = new Set();
  /**
   * The server that only this request uses, because the client's server is busy.
   * @type {string | null}
   */
  detour = null;
  /** Whether a failed attempt may have been applied, apart from copies that a browser may have resent. */
  mayHaveApplied = false;
  /** Whether a failed attempt, or a resent copy of it, may have been applied. */
  isInDoubt = false;
  /**
   * The latest failure. Its message names the server.
   * @type {Error | undefined}
   */
  lastError;
}

export class Servers {
  #urls;
  #index = 0;
  #departure = new AbortController();

  /** @param {readonly string[]} urls */
  constructor(urls) {
    this.#urls = urls;
  }

  get count() {
    return this.#urls.length;
  }

  get current() {
    return this.#at(this.#index);
  }

  /** Aborts when the client leaves the current server. */
  get departure() {
    return this.#departure.signal;
  }

  /**
   * Chooses the server for the next attempt. Throws if a retry cannot help.
   * @param {string} server
   * @param {Failure} failure
   * @param {Attempts} attempts
   */
  failOver(server, failure, attempts) {
    if (!failure.isRetryable) throw failure.error;
    attempts.failures++;
    attempts.lastError = new Error(`${server}: ${failure.error.message}`, { cause: failure.error });
    const next = this.#urls.indexOf(server) + 1;
    if (failure.isBackpressure) {
      if (++attempts.refusals % attempts.maxRefusals === 0) attempts.detour = this.#at(next);
    } else if (server === this.current) {
      attempts.detour = null;
      this.#moveTo(next);
    } else if (attempts.detour) {
      attempts.detour = this.#at(next);
    }
    if (failure.isUntrusted && attempts.untrusted.add(server).size === this.count) {
      const message = `${server} is not trusted; check NODE_EXTRA_CA_CERTS: ${failure.error.message}`;
      throw new UnavailableError(message, { cause: failure.error });
    }
  }

  /** @param {number} index */
  #at(index) {
    return /** @type {string} */ (this.#urls[index % this.count]);
  }

  /** @param {number} index */
  #moveTo(index) {
    if (this.count === 1) return;
    const departure = this.#departure;
    this.#index = index;
    this.#departure = new AbortController();
    departure.abort(new Error("another request has failed at this server"));
  }
}
