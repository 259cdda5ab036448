// One page of the keys and folders below a prefix.

import { client, mayCreateBelow } from "./account.js";
import { ask, button, heading, icon, input, make, notice, toast, update } from "./dom.js";
import { count, plural } from "./format.js";
import { compareKeys } from "./javascript/src/bytes.js";
import { UnknownOutcomeError } from "./javascript/src/index.js";
import { folderOf, linkTo } from "./links.js";
import { Listing } from "./listing.js";
import { reload } from "./live.js";
import { explain, reasonOf } from "./problems.js";
import { fromVisible, toVisible } from "./text.js";
import { showUsage } from "./usage.js";

/** @import { KeyInfo } from "./javascript/src/index.js" */
/** @import { View } from "./live.js" */

/**
 * The position in a listing. The browser's history keeps it, so that Back returns to the same page.
 * @typedef {object} Position
 * @property {boolean} [isReversed]
 * @property {number} number
 * @property {string[]} cursors The cursors of the latest pages, ending with this one. The first page has none.
 */

const PAGE_ROWS = 50;
// A reply ends at the boundary of a group, so a page can need several requests.
const MAX_REQUESTS = 16;
const MAX_CURSORS = 200;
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

  const isWholeFolder = folder !== "" && folder === prefix;
  const listing = new Listing(folder);
  const [usage, summary] = [make("div", { class: "usage data" }), make("p", { role: "status" })];
  const problem = make("div", { id: "folder-problem", role: "alert" });
  const previous = button("Previous", "previous", () => {
    const cursors = position.cursors.slice(0, -1);
    turnTo(cursors.length > 0 ? { number: position.number - 1, cursors } : FIRST);
  });
  const next = button("Next", "next", () => {
    if (nextCursor === null) return;
    turnTo({ number: position.number + 1, cursors: [...position.cursors, nextCursor].slice(-MAX_CURSORS) });
  });
  const pager = make("div", { class: "actions", hidden: true }, previous, next);
  const create = mayCreateBelow(prefix) && make("a", { class: "button", href: linkTo("new", prefix) }, "New key");

  const reverse = button("Reverse order", "reverse", () => turnTo({ ...FIRST, isReversed: !position.isReversed }));
  reverse.ariaPressed = String(position.isReversed === true);
  const remove = button("Delete folder", "delete-folder", removeFolder, "quiet danger");

  /** @param {Position} target It keeps the current order unless it has its own. */
  function turnTo(target) {
    [position, nextCursor] = [{ ...position, ...target }, null];
    reverse.ariaPressed = String(position.isReversed === true);
    history.replaceState(position, "");
    reload();
  }

  async function removeFolder() {
    if (remove.ariaDisabled === "true") return;
    update(problem);
    const isConfirmed = await ask(
      { title: "Delete this folder?", label: "Delete all its keys", isDestructive: true },
      make("p", { class: "name" }, title),
      make("p", {}, usage.firstElementChild?.textContent),
      notice("warn", "This includes all subfolders and locks", "Keys that were added since you looked go too."),
      make("p", {}, "The keys are not deleted at one moment. Scatter keeps no old versions, so you cannot undo this."),
    );
    if (!isConfirmed) return;
    remove.ariaDisabled = "true";
    try {
      toast(`Deleted ${plural(await client.deletePrefix(folder), "key")}.`);
    } catch (error) {
      const doubt = error instanceof UnknownOutcomeError && reasonOf(error.cause ?? error);
      const title = "The folder may be partly deleted";
      update(problem, doubt ? notice("warn", title, doubt) : explain(error, "Nothing was deleted."));
      if (!problem.isConnected) toast(`${title}.`);
    }
    remove.ariaDisabled = "false";
    if (problem.isConnected) turnTo(FIRST);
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
        make("div", { class: "actions" }, filter(folder, prefix), reverse, create, create && isWholeFolder && remove),
      ),
      problem,
      usage,
      make("div", { class: "data" }, listing.element, make("div", { id: "paging" }, summary, pager)),
    ),
    async load(signal) {
      const { folders, keys, cursor } = await readPage(prefix, position, signal);
      await listing.show(folders, keys, signal);
      nextCursor = cursor;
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
    async measure(signal) {
      await Promise.all([isWholeFolder && showUsage(usage, folder, signal), listing.measure(signal)]);
    },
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
 * @param {Position} position
 * @param {AbortSignal} signal
 */
async function readPage(prefix, { cursors, isReversed = false }, signal) {
  /** @type {{folders: string[], keys: KeyInfo[], cursor: string | null}} */
  const all = { folders: [], keys: [], cursor: cursors.at(-1) ?? null };
  for (let requests = 0, room = PAGE_ROWS; room > 0 && requests < MAX_REQUESTS; requests++) {
    const options = { delimiter: "/", pageSize: room, reverse: isReversed, cursor: all.cursor, signal };
    const { prefixes, entries, cursor } = await client.page(prefix, { ...options, keysOnly: true });
    all.folders.push(...prefixes);
    all.keys.push(...entries);
    all.cursor = cursor;
    room = cursor === null ? 0 : room - prefixes.length - entries.length;
  }
  // Partitions arrive in ring order.
  const direction = isReversed ? -1 : 1;
  all.folders.sort((first, second) => direction * compareKeys(first, second));
  all.keys.sort((first, second) => direction * compareKeys(first.key, second.key));
  return all;
}
