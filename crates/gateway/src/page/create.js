// The form for a new key.

import { loadUser, mayList, mayRead } from "./account.js";
import { difference } from "./diff.js";
import { ask, heading, icon, input, make, notice, toast } from "./dom.js";
import { createKey } from "./entries.js";
import { ValueForm } from "./form.js";
import { duration } from "./format.js";
import { ConditionFailedError, toBytes, UnknownOutcomeError } from "./javascript/src/index.js";
import { folderOf, linkTo } from "./links.js";
import { fromVisible, hasStrayBlank, PLAIN, toVisible } from "./text.js";

/** @import { View } from "./live.js" */

const MAX_KEY_BYTES = 4096;
const UNIT_MS = new Map(Object.entries({ ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }));

/**
 * @param {string} start The beginning of the key.
 * @returns {View}
 */
export function createView(start) {
  const name = input({ id: "new-key", class: "name", required: true, value: toVisible(start), "data-focus": true });
  const ttl = input({ id: "new-ttl", placeholder: "None, or 30s, 15m, 12h, 7d" });
  const meta = input({ id: "new-meta", placeholder: "None, or up to 255 bytes" });
  const back = mayList(folderOf(start)) ? linkTo("list", folderOf(start)) : "#/";
  name.setSelectionRange(name.value.length, name.value.length);
  let isSaved = false;
  // The last key whose creation had an unknown outcome.
  let doubted = "";

  /** @type {ValueForm} */
  const form = new ValueForm({
    text: "",
    encoding: PLAIN,
    fields: make(
      "div",
      { class: "fields" },
      make("label", {}, "Key", name),
      make("label", {}, "Time to live", ttl),
      make("label", {}, "Metadata", meta),
    ),
    cancel: make("a", { class: "button quiet", href: back }, "Cancel"),
    async onSubmit() {
      const [key, value, ttlMs] = [fromVisible(name.value), form.value, parseTtl(ttl.value.trim())];
      if (toBytes(key).length > MAX_KEY_BYTES) throw new RangeError(`a key has at most ${MAX_KEY_BYTES} bytes`);
      const attributes = { meta: fromVisible(meta.value), ttlMs };
      const isConfirmed = await ask(
        { title: "Create this key?", label: "Create" },
        make("p", { class: "name" }, toVisible(key)),
        hasStrayBlank(key) &&
          notice("warn", "The name has a stray blank", "It is shown as an escape above, and is part of the key."),
        value.length > 0 && difference(new Uint8Array(), value),
        make(
          "p",
          {},
          value.length === 0 && "The value is empty. ",
          ttlMs === null ? "The key does not expire." : `The key expires after ${duration(ttlMs)}.`,
        ),
      );
      if (!isConfirmed) return;
      try {
        await createKey(key, value, attributes);
      } catch (error) {
        if (error instanceof UnknownOutcomeError) doubted = key;
        if (!(error instanceof ConditionFailedError)) throw error;
        const link = make("a", { href: linkTo("key", key) }, "open the existing key");
        const advice =
          key === doubted ? "Your earlier attempt may have created it, so " : "It was not changed. Rename yours, or ";
        return form.report(notice("warn", "The key already exists", advice, link, "."));
      }
      isSaved = true;
      toast("The key was created.");
      if (form.element.isConnected) location.replace(mayRead(key) ? linkTo("key", key) : back);
    },
  });

  return {
    title: "New key",
    element: make(
      "section",
      { class: "card" },
      make("div", { class: "head" }, heading(icon("key"), "New key")),
      form.element,
    ),
    range: null,
    // The form has no data, but it shows a lost connection and an expired token.
    load: loadUser,
    hasEdit: () =>
      !isSaved && (form.isChanged || [name, ttl, meta].some((field) => field.value !== field.defaultValue)),
  };
}

/** @param {string} text */
function parseTtl(text) {
  if (text === "") return null;
  const [, digits, unit = ""] = /^(\d{1,13}) ?([a-z]+)$/.exec(text) ?? [];
  const ms = Number(digits) * (UNIT_MS.get(unit) ?? 0);
  if (ms > 0) return ms;
  throw new RangeError("the time to live must be a positive integer with the unit ms, s, m, h or d, such as 30s");
}
