// One key: its attributes and its value, with the actions on it.

import { client, mayList, mayWrite, user } from "./account.js";
import { ask, button, heading, icon, make, notice, toast, update } from "./dom.js";
import { Edit, isEditable } from "./edit.js";
import { deleteKey, readKey } from "./entries.js";
import { count, countdown, duration, moment, size } from "./format.js";
import { ConditionFailedError } from "./javascript/src/index.js";
import { formatJson, isJsonDocument } from "./json.js";
import { folderOf, linkTo } from "./links.js";
import { explain, hasStatus } from "./problems.js";
import { beginning, decode, describeEncoding, encodingOf, hexDump, isBinary, toVisible } from "./text.js";

/** @import { Content } from "./dom.js" */
/** @import { Stored } from "./entries.js" */
/** @import { View } from "./live.js" */

const MAX_SHOWN_TEXT_BYTES = 64 << 10;
const MAX_SHOWN_BINARY_BYTES = 4 << 10;
// The browser has started a download by then.
const DOWNLOAD_MS = 60_000;

/**
 * @param {string} key
 * @returns {View}
 */
export function keyView(key) {
  /** @type {Stored | null} */
  let stored = null;
  /** @type {Edit | null} */
  let edit = null;
  let isFormatted = true;

  const title = heading(icon("key"), make("span", { class: "name" }, toVisible(key)));
  const [actions, facts] = [make("div", { class: "actions data" }), make("dl", { id: "facts", class: "data" })];
  const [problem, body] = [make("div", { id: "key-problem", role: "alert" }), make("div", { id: "value" })];

  /** @param {() => Promise<void>} action */
  const attempt = (action) => async () => {
    update(problem);
    await action().catch((error) => update(problem, explain(error, "Nothing was changed.")));
  };
  const editButton = button("Edit", "edit", beginEdit, "");
  const downloadButton = button("Download", "download", attempt(download));
  const deleteButton = button("Delete", "delete", attempt(remove), "quiet danger");
  const previewButton = button("Show its beginning", "preview", attempt(loadValue));
  const rawButton = button("As stored", "raw", () => {
    isFormatted = !isFormatted;
    show();
  });

  function show() {
    const isWritable = mayWrite(key);
    const isEditOffered = stored && isWritable && isEditable(stored);
    const json = stored?.value ? reformatted(stored.value) : null;
    rawButton.ariaPressed = String(!isFormatted);
    const buttons = [isEditOffered && editButton, json && rawButton, downloadButton, isWritable && deleteButton];
    update(actions, stored && !edit && buttons);
    if (edit) return;
    if (!stored) return update(body, absence(key));
    const large = ["The value is large, so it is read only on request.", previewButton];
    if (!stored.value) return update(body, make("p", { class: "empty data" }, large));
    update(body, preview(stored, stored.value, isFormatted ? json : null));
  }

  function beginEdit() {
    if (!stored || !isEditable(stored)) return;
    edit = new Edit(stored, () => {
      edit = null;
      show();
      title.focus();
    });
    update(problem);
    show();
    body.replaceChildren(edit.form.element);
    edit.form.focus();
  }

  async function loadValue() {
    const found = await client.get(key);
    if (stored && found?.version === stored.version) stored = { ...stored, value: found.value };
    show();
  }

  async function download() {
    const value = stored?.value ?? (await client.get(key))?.value;
    if (!value) return;
    // This type keeps the browser from displaying the value as a document of this origin.
    const href = URL.createObjectURL(new Blob([value], { type: "application/octet-stream" }));
    make("a", { href, download: toVisible(key.slice(folderOf(key).length)) || "value" }).click();
    setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
  }

  async function remove() {
    const base = stored;
    if (!base) return;
    const isConfirmed = await ask(
      { title: "Delete this key?", label: "Delete", isDestructive: true },
      make("p", { class: "name" }, toVisible(key)),
      base.session && notice("warn", "A session holds this key", "If it is a lock, another client can then take it."),
      make("p", {}, `Its value has ${size(base.size)}. Scatter keeps no old versions, so you cannot undo this.`),
    );
    if (!isConfirmed) return;
    try {
      await deleteKey(base);
    } catch (error) {
      if (!(error instanceof ConditionFailedError)) throw error;
      return update(problem, notice("warn", "Nothing was deleted", "The key has changed. Check it, and try again."));
    }
    toast("The key was deleted.");
    if (body.isConnected) location.assign(mayList(folderOf(key)) ? linkTo("list", folderOf(key)) : "#/");
  }

  return {
    title: toVisible(key),
    range: { key },
    element: make("section", { class: "card" }, make("div", { class: "head" }, title, actions), problem, facts, body),
    async load(signal) {
      const current = await readKey(key, signal);
      const holder = current?.session ? await describeSession(current.session, signal) : null;
      signal.throwIfAborted();
      // A large value that the user has asked for stays until it changes.
      if (current && stored?.version === current.version) current.value ??= stored.value;
      stored = current;
      update(facts, stored && factsOf(stored, holder));
      edit?.noteCurrent(stored);
      show();
    },
    hasEdit: () => edit?.form.isChanged ?? false,
  };
}

/**
 * Describes the owner of a session, as far as the user may know it.
 * @param {string} id
 * @param {AbortSignal} signal
 */
async function describeSession(id, signal) {
  const session = await client.inspectSession(id, { signal }).catch((error) => {
    if (hasStatus(error, 403)) return null;
    throw error;
  });
  if (!session) return "The session has just ended, or belongs to another user.";
  const owner = session.user === undefined ? user?.name : session.user;
  return `User ${owner ?? "anyone"}. The session ends ${duration(session.ttlMs)} after its last keep-alive.`;
}

/**
 * @param {Stored} stored
 * @param {string | null} holder
 */
function factsOf(stored, holder) {
  const { version, modified, ttlMs, meta, session } = stored;
  const fact = (/** @type {string} */ name, /** @type {Content} */ value, style = "") =>
    make("div", { class: style }, make("dt", {}, name), make("dd", {}, value));
  const held = [icon("lock"), "Session ", make("span", { class: "name" }, session)];
  return [
    fact("Size", make("span", { title: `${count(stored.size)} bytes` }, size(stored.size))),
    fact("Modified", moment(modified)),
    fact("Version", String(version)),
    fact("Lifetime", ttlMs !== null ? countdown(ttlMs) : session ? "Bound to a session" : "Does not expire"),
    meta && fact("Metadata", make("span", { class: "name" }, toVisible(meta))),
    session && fact("Held by", [make("span", { class: "badge held" }, held), make("small", {}, holder)], "wide"),
  ];
}

/**
 * Returns a JSON document with formatting, or null if the value is none, is too large, or has that form already.
 * @param {Uint8Array} value
 */
function reformatted(value) {
  if (value.length > MAX_SHOWN_TEXT_BYTES) return null;
  const encoding = encodingOf(value);
  const text = decode(value, encoding);
  const formatted = !encoding.isEscaped && isJsonDocument(text) ? formatJson(text) : null;
  return formatted === text ? null : formatted;
}

/**
 * @param {Stored} stored
 * @param {Uint8Array} value
 * @param {string | null} json The formatted text that is shown instead of the value.
 */
function preview(stored, value, json) {
  if (value.length === 0) return make("p", { class: "empty data" }, "The value is empty.");
  const start = beginning(value, MAX_SHOWN_TEXT_BYTES);
  const isHex = isBinary(start);
  const [shown, encoding] = [isHex ? start.subarray(0, MAX_SHOWN_BINARY_BYTES) : start, encodingOf(start)];
  const notes = [
    isHex ? "Binary data" : describeEncoding(encoding),
    json && "JSON, formatted for display",
    shown.length < value.length && `The first ${size(shown.length)} of ${size(value.length)}`,
    !isEditable(stored) && "Too large to edit here",
  ];
  const attributes = { class: isHex ? "hex" : "", tabindex: "0", role: "region", "aria-label": "Value" };
  return make(
    "figure",
    { class: "data" },
    make("pre", attributes, isHex ? hexDump(shown) : (json ?? decode(shown, encoding))),
    make("figcaption", {}, notes.filter(Boolean).join(" · ")),
  );
}

/** @param {string} key */
function absence(key) {
  return make(
    "p",
    { class: "empty data" },
    "This key does not exist.",
    mayWrite(key) && make("a", { class: "button", href: linkTo("new", key) }, "Create it"),
    mayList(`${key}/`) && make("a", { class: "button quiet", href: linkTo("list", `${key}/`) }, "Open as a folder"),
  );
}
