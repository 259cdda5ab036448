// Replaces the clocks and timers, so that no test depends on timing.

import assert from "node:assert/strict";
import { afterEach } from "node:test";
import { setImmediate } from "node:timers/promises";

// A test fails if it still waits after this much simulated time.
const MAX_WAIT_MS = 3_600_000;

let steady = 0;
let wallClockLead = 1_800_000_000_000;
/** @type {Set<{callback: () => void, at: number, period: number | null}>} */
const timers = new Set();

/** @param {boolean} repeats */
const schedule = (repeats) => (/** @type {() => void} */ callback, /** @type {number} */ delay) => {
  const timer = { callback, at: steady + Math.max(1, delay), period: repeats ? delay : null };
  timers.add(timer);
  return timer;
};
const clear = timers.delete.bind(timers);
Object.assign(globalThis, { setTimeout: schedule(false), setInterval: schedule(true) });
Object.assign(globalThis, { clearTimeout: clear, clearInterval: clear });
performance.now = () => steady;
Date.now = () => steady + wallClockLead;

afterEach(async () => {
  await setImmediate();
  const leaked = timers.size;
  timers.clear();
  assert.equal(leaked, 0, "the client has left timers behind");
});

/**
 * Runs the next timer that is due by `limit`, and returns false if there is none.
 * @param {number} limit
 */
function step(limit) {
  const [timer] = [...timers].sort((first, second) => first.at - second.at);
  if (!timer || timer.at > limit) return false;
  steady = Math.max(steady, timer.at);
  if (timer.period === null) timers.delete(timer);
  else timer.at = steady + timer.period;
  timer.callback();
  return true;
}

/** @param {number} duration */
export async function advance(duration) {
  const end = steady + duration;
  do await setImmediate();
  while (step(end));
  steady = end;
}

/**
 * Lets time pass until the promise settles.
 * @template T
 * @param {Promise<T>} promise
 */
export async function finish(promise) {
  let isSettled = false;
  Promise.allSettled([promise]).then(() => {
    isSettled = true;
  });
  for (const end = steady + MAX_WAIT_MS; ; ) {
    await setImmediate();
    if (isSettled) return promise;
    assert.ok(step(end), "the call never ends");
  }
}

/**
 * Lets time pass without running timers, as in a paused process or a throttled tab.
 * @param {number} duration
 */
export function pause(duration) {
  steady += duration;
}

/**
 * Moves only the wall clock, as a suspension of the host does.
 * @param {number} duration
 */
export function stepWallClock(duration) {
  wallClockLead += duration;
}
