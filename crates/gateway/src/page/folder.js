// One page of the keys and folders below a prefix.

import { client, mayCreateBelow } from "./account.js";
import { button, heading, icon, input, make, update } from "./dom.js";
import { count, countdown, moment, plural, size } from "./format.js";
import { compareKeys } from "./javascript/src/bytes.js";
import { folderOf, linkTo } from "./links.js";
import { reload } from "./live.js";
import { reasonOf } from "./problems.js";
import { fromVisible, toVisible } from "./text.js";
import { showUsage } from "./usage.js";

/** @import { Entry, KeyInfo } from "./javascript/src/index.js" */
/** @import { View } from "./live.js" */

/**
 * The position in a listing. The browser's history keeps it, so that Back returns to the same page.
 * @typedef {object} Position
 * @property {number} number
 * @property {string[]} cursors The cursors of the latest pages, ending with this one. The first page has none.
 */

const PAGE_ROWS = 50;
// A reply ends at the boundary of a group, so a page can need several requests.
const MAX_REQUESTS = 16;
const MAX_CURSORS = 200;
// The value of a lock usually names its holder. A longer value is not read.
const MAX_HOLDER_BYTES = 100;
/** @type {Position} */
const FIRST = { number: 1, cursors: [] };

/**
 * @param {string} prefix A folder, and optionally the beginning of a name in it.
 * @returns {View}
 */
export function folderView(prefix) {
  const folder = folderOf(prefix);
  const title = folder ? toVisible(folder) : "All keys";
  /** @type {Position} */
  let position = history.state ?? FIRST;
  /** @type {string | null} */
  let nextCursor = null;
  /** @type {Entry[]} */
  let locks = [];

  const [usage, rows, summary] = [make("div", { class: "usage data" }), make("tbody"), make("p", { role: "status" })];
  const previous = button("Previous", "previous", () => {
    const cursors = position.cursors.slice(0, -1);
    turnTo(cursors.length > 0 ? { number: position.number - 1, cursors } : FIRST);
  });
  const next = button("Next", "next", () => {
    if (nextCursor === null) return;
    turnTo({ number: position.number + 1, cursors: [...position.cursors, nextCursor].slice(-MAX_CURSORS) });
  });
  const pager = make("div", { class: "actions", hidden: true }, previous, next);
  const columns = ["Name", "Lifetime", "Size", "Modified"].map((name) => make("th", { scope: "col" }, name));
  const table = make("table", { id: "rows", hidden: true }, make("thead", {}, make("tr", {}, columns)), rows);
  const create = mayCreateBelow(prefix) && make("a", { class: "button", href: linkTo("new", prefix) }, "New key");

  /** @param {Position} target */
  function turnTo(target) {
    [position, nextCursor] = [target, null];
    history.replaceState(position, "");
    reload();
  }

  return {
    title,
    range: prefix,
    element: make(
      "section",
      { class: "card" },
      make(
        "div",
        { class: "head" },
        heading(icon("folder"), make("span", { class: "name" }, title)),
        make("div", { class: "actions" }, filter(folder, prefix), create),
      ),
      usage,
      make("div", { class: "data" }, table, make("div", { id: "paging" }, summary, pager)),
    ),
    async load(signal) {
      const { folders, keys, cursor } = await readPage(prefix, position.cursors.at(-1) ?? null, signal);
      locks = await readLocks(keys, locks, signal);
      signal.throwIfAborted();
      nextCursor = cursor;
      update(
        rows,
        folders.map((path) => folderRow(folder, path)),
        keys.map((key) => keyRow(folder, key, locks)),
      );
      table.hidden = rows.childElementCount === 0;
      pager.hidden = position.number === 1 && cursor === null;
      // A disabled button would lose the focus.
      previous.ariaDisabled = String(position.number === 1);
      next.ariaDisabled = String(cursor === null);
      const counts = [folders.length && plural(folders.length, "folder"), keys.length && plural(keys.length, "key")];
      const none = pager.hidden ? `No key begins with “${toVisible(prefix)}”.` : "no keys";
      const page = pager.hidden ? "" : `Page ${count(position.number)}: `;
      const order = folder || pager.hidden ? "" : ". Partitions are not in alphabetical order across pages.";
      update(summary, page + (counts.filter(Boolean).join(" and ") || (prefix ? none : "No keys.")) + order);
    },
    measure: async (signal) => (folder && folder === prefix ? showUsage(usage, folder, signal) : undefined),
  };
}

/**
 * @param {string} folder
 * @param {string} prefix
 */
function filter(folder, prefix) {
  const label = "Name begins with";
  const value = toVisible(prefix.slice(folder.length));
  const field = input({ id: "filter", type: "search", "aria-label": label, placeholder: `${label} …`, value });
  const form = make("form", { role: "search" }, field);
  onKeyEntered(form, field, (start) => location.assign(linkTo("list", folder + start)));
  return form;
}

/**
 * Handles the submission of a key with escapes.
 * @param {HTMLFormElement} form
 * @param {HTMLInputElement} field
 * @param {(key: string) => void} action
 */
export function onKeyEntered(form, field, action) {
  field.addEventListener("input", () => field.setCustomValidity(""));
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    try {
      action(fromVisible(field.value));
    } catch (error) {
      field.setCustomValidity(reasonOf(error));
      field.reportValidity();
    }
  });
}

/**
 * @param {string} prefix
 * @param {string | null} start
 * @param {AbortSignal} signal
 */
async function readPage(prefix, start, signal) {
  /** @type {{folders: string[], keys: KeyInfo[], cursor: string | null}} */
  const all = { folders: [], keys: [], cursor: start };
  for (let requests = 0, room = PAGE_ROWS; room > 0 && requests < MAX_REQUESTS; requests++) {
    const options = { delimiter: "/", pageSize: room, cursor: all.cursor, signal };
    const { prefixes, entries, cursor } = await client.page(prefix, { ...options, keysOnly: true });
    all.folders.push(...prefixes);
    all.keys.push(...entries);
    all.cursor = cursor;
    room = cursor === null ? 0 : room - prefixes.length - entries.length;
  }
  // Partitions arrive in ring order.
  all.folders.sort(compareKeys);
  all.keys.sort((first, second) => compareKeys(first.key, second.key));
  return all;
}

/**
 * Returns the short values of the keys that are bound to a session. Only those that have changed are read again.
 * @param {KeyInfo[]} keys
 * @param {Entry[]} known
 * @param {AbortSignal} signal
 */
async function readLocks(keys, known, signal) {
  const bound = keys.filter(({ session, size }) => session !== null && size > 0 && size <= MAX_HOLDER_BYTES);
  const kept = known.filter((lock) => bound.some(({ key, version }) => key === lock.key && version === lock.version));
  const missing = bound.map(({ key }) => key).filter((key) => !kept.some((lock) => lock.key === key));
  return [...kept, ...(await client.getMany(missing, { signal })).filter((entry) => entry !== null)];
}

/**
 * @param {"folder" | "key"} kind
 * @param {string} folder
 * @param {string} path
 */
function nameCell(kind, folder, path) {
  // A key can have the name of its folder.
  const name = make("span", { class: "name" }, toVisible(path.slice(folder.length) || path));
  return make("td", {}, make("a", { href: linkTo(kind === "key" ? "key" : "list", path) }, icon(kind), name));
}

/**
 * @param {string} folder
 * @param {string} path
 */
function folderRow(folder, path) {
  return make("tr", {}, nameCell("folder", folder, path), make("td", { colspan: "3" }));
}

/**
 * @param {string} folder
 * @param {KeyInfo} info
 * @param {Entry[]} locks
 */
function keyRow(folder, info, locks) {
  const { key, version, session, ttlMs, modified } = info;
  const lock = locks.find((lock) => lock.key === key && lock.version === version);
  const holder = lock ? make("span", { class: "name" }, toVisible(lock.text)) : `session ${session?.slice(0, 8)}`;
  return make(
    "tr",
    {},
    nameCell("key", folder, key),
    make(
      "td",
      {},
      session && make("span", { class: "badge held", title: `Session ${session}` }, icon("lock"), "Held by ", holder),
      ttlMs !== null && countdown(ttlMs),
    ),
    make("td", {}, size(info.size)),
    make("td", {}, moment(modified)),
  );
}
