// Keeps the open view current, and shows whether it is.
//
// A view is loaded when its watch goes live, and the watch is closed at its first change. However busy a prefix is, it
// therefore costs one load per pause, and the page never reads a stream of its changes.

import { client } from "./account.js";
import { byId, update } from "./dom.js";
import { moment } from "./format.js";
import { RefusedError } from "./javascript/src/index.js";
import { explain, hasStatus, reasonOf } from "./problems.js";

/**
 * @typedef {object} View
 * @property {string} title
 * @property {HTMLElement} element
 * @property {string | {key: string} | null} range The keys to watch. Without a range, the view is polled.
 * @property {(signal: AbortSignal) => Promise<unknown>} load Reads and shows the data.
 * @property {(signal: AbortSignal) => Promise<void>} [measure] Shows data that no watch reports. It never fails.
 * @property {() => boolean} [hasEdit] Whether leaving the view would lose the user's input.
 */

const MIN_PAUSE_MS = 1000;
// A view spends at most a third of the time on loading.
const PAUSE_PER_LOAD = 2;
const RETRY_MS = 3000;
const POLL_MS = 10_000;
const STALENESS_CHECK_MS = 1000;

/** @typedef {{view: View, onUnauthenticated: (error: unknown) => void}} Followed */

/** @type {Followed | null} */
let followed = null;
let running = new AbortController();

/**
 * Follows a view instead of the previous one.
 * @param {Followed | null} next
 */
export function follow(next) {
  followed = next;
  showProblem(null);
  showState("", next ? "Loading …" : "");
  reload();
}

/** Loads the view now. */
export function reload() {
  running.abort();
  running = new AbortController();
  if (!followed) return;
  // A browser opens only six connections to a server, so a hidden tab gives its watch up.
  if (document.hidden) return showState("", "Paused");
  const { view, onUnauthenticated } = followed;
  new Follower(view, running.signal).run().catch(onUnauthenticated);
  measure(view, running.signal);
}

document.addEventListener("visibilitychange", reload);

/**
 * @param {"" | "live" | "warn" | "down"} level
 * @param {string} text
 */
export function showState(level, text, reason = "") {
  const state = byId("state", HTMLElement);
  update(state, text);
  state.className = level;
  state.title = reason;
  document.body.classList.toggle("stale", level === "down");
}

/** @param {unknown} error */
export function showProblem(error) {
  update(byId("problem", HTMLElement), error !== null && explain(error));
  document.body.classList.toggle("refused", error instanceof RefusedError);
}

/**
 * Waits until the time has passed or the signal aborts.
 * @param {number} ms
 * @param {AbortSignal} signal
 */
function sleep(ms, signal) {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", end);
      resolve(undefined);
    };
    const timer = setTimeout(end, signal.aborted ? 0 : ms);
    signal.addEventListener("abort", end);
  });
}

/**
 * @param {View} view
 * @param {AbortSignal} signal
 */
async function measure(view, signal) {
  while (view.measure && !signal.aborted) {
    await view.measure(signal);
    await sleep(POLL_MS, signal);
  }
}

class Follower {
  #view;
  #signal;
  #isLoaded = false;
  #nextLoadAt = 0;
  /** @type {Date | null} */
  #currentAt = null;

  /**
   * @param {View} view
   * @param {AbortSignal} signal
   */
  constructor(view, signal) {
    this.#view = view;
    this.#signal = signal;
  }

  /** Runs until the signal aborts. Throws if the token is refused. */
  async run() {
    while (!this.#signal.aborted) {
      try {
        await sleep(await this.#round(), this.#signal);
      } catch (error) {
        if (this.#signal.aborted) return;
        if (hasStatus(error, 401)) throw error;
        this.#isLoaded = false;
        showProblem(error);
        if (error instanceof RefusedError) showState("warn", "Not live", reasonOf(error));
        else this.#showDisconnected(reasonOf(error));
        await sleep(error instanceof RefusedError ? POLL_MS : RETRY_MS, this.#signal);
      }
    }
  }

  /** Returns the pause before the next round. */
  async #round() {
    const { range } = this.#view;
    // The first load does not wait for a watch, which a limit or a proxy can hold up.
    if (!this.#isLoaded || range === null) await this.#load();
    if (range === null) {
      showState("", `Updated ${moment(new Date())}`);
      return POLL_MS;
    }
    try {
      await this.#untilChange(range);
      return this.#nextLoadAt - performance.now();
    } catch (error) {
      if (!(error instanceof RefusedError)) throw error;
      // The view may be readable although it cannot be watched, for example if it spans too many groups.
      await this.#load();
      showState("warn", `Not live · updated ${moment(new Date())}`, reasonOf(error));
      return POLL_MS;
    }
  }

  async #load() {
    const started = performance.now();
    await this.#view.load(this.#signal);
    this.#signal.throwIfAborted();
    this.#isLoaded = true;
    this.#currentAt = new Date();
    this.#nextLoadAt = performance.now() + Math.max(MIN_PAUSE_MS, PAUSE_PER_LOAD * (performance.now() - started));
    showProblem(null);
  }

  /** @param {string | {key: string}} range */
  async #untilChange(range) {
    const onRetry = (/** @type {Error} */ error) => {
      // Other clients can hold all watches for hours, so the view is polled instead of waiting for one.
      if (error instanceof RefusedError && (error.status === 429 || error.kind === "overloaded")) throw error;
      this.#showDisconnected(reasonOf(error));
    };
    const watch = client.watch(range, { from: "now", keysOnly: true, onRetry, signal: this.#signal });
    let isLive = false;
    const check = () => isLive && watch.stale && this.#showDisconnected("The watch has stalled.");
    const timer = setInterval(check, STALENESS_CHECK_MS);
    try {
      for await (const { kind } of watch) {
        if (kind === "changes" || kind === "reset") return;
        if (kind === "live") await this.#load();
        isLive ||= kind === "live";
        if (!isLive) continue;
        this.#currentAt = new Date();
        showState("live", "Live");
      }
    } finally {
      clearInterval(timer);
    }
  }

  /** @param {string} reason */
  #showDisconnected(reason) {
    if (this.#signal.aborted) return;
    showState("down", `Disconnected${this.#currentAt ? ` · data from ${moment(this.#currentAt)}` : ""}`, reason);
  }
}
