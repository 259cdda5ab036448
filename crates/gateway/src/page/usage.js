// Shows the size of a prefix, and how much of its quota is used.

import { client } from "./account.js";
import { make, update } from "./dom.js";
import { count, plural, size } from "./format.js";
import { reasonOf } from "./problems.js";

// The alert for quotas fires at the same share.
const NEARLY_FULL = 0.8;

/**
 * Measures a prefix that ends in a slash. A failure appears in place of the result.
 * @param {HTMLElement} element
 * @param {string} prefix
 * @param {AbortSignal} signal
 */
export async function showUsage(element, prefix, signal) {
  try {
    const { keys, bytes, exact, limit, exceeded } = await client.usage(prefix, { signal });
    update(
      element,
      make("p", {}, `${exact ? "" : "About "}${plural(keys, "key")} · ${size(bytes)}`),
      limit.keys !== null && meter(keys, limit.keys, `${count(keys)} of ${plural(limit.keys, "key")}`),
      limit.bytes !== null && meter(bytes, limit.bytes, `${size(bytes)} of ${size(limit.bytes)}`),
      exceeded && make("p", { class: "full" }, "The quota is reached, so the prefix cannot grow. Deletes still work."),
    );
  } catch (error) {
    if (!signal.aborted) update(element, make("p", { title: reasonOf(error) }, "The usage is unavailable."));
  }
}

/**
 * @param {number} used
 * @param {number} limit
 * @param {string} text
 */
function meter(used, limit, text) {
  const level = used >= limit ? "down" : used >= NEARLY_FULL * limit ? "warn" : "";
  const bar = make("progress", { class: level, max: String(limit), value: String(used) });
  return make("label", { class: "quota" }, bar, `${text} (${Math.floor((100 * used) / limit)} %)`);
}
