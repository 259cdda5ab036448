// The rows of a folder's page, with the previews of values and the sizes of folders.

import { client } from "./account.js";
import { icon, make, update } from "./dom.js";
import { countdown, moment, plural, size } from "./format.js";
import { linkTo } from "./links.js";
import { toExcerpt, toVisible } from "./text.js";

/** @import { Entry, KeyInfo } from "./javascript/src/index.js" */

/** @typedef {{row: HTMLElement, keys: HTMLElement, bytes: HTMLElement}} FolderRow */

const COLUMNS = ["Name", "Value", "Lifetime", "Size", "Modified"];
// The API cannot read a part of a value, so a longer value has no preview.
const MAX_PREVIEWED_BYTES = 2048;
// The value of a lock usually names its holder. A longer value is shown as a preview.
const MAX_HOLDER_BYTES = 100;
// Each size is a request, and the nodes count a folder when it is first measured.
const MAX_MEASURED_FOLDERS = 20;

export class Listing {
  #folder;
  #body = make("tbody");
  /** @type {Map<string, Entry>} */
  #values = new Map();
  /** @type {Map<string, FolderRow>} */
  #folderRows = new Map();

  /** @param {string} folder */
  constructor(folder) {
    this.#folder = folder;
    const columns = COLUMNS.map((name) => make("th", { scope: "col" }, name));
    this.element = make("table", { id: "rows", hidden: true }, make("thead", {}, make("tr", {}, columns)), this.#body);
  }

  /**
   * Shows a page. The sizes of its new folders follow later.
   * @param {string[]} folders
   * @param {KeyInfo[]} keys
   * @param {AbortSignal} signal
   */
  async show(folders, keys, signal) {
    const values = await readValues(keys, this.#values, signal);
    signal.throwIfAborted();
    const known = this.#folderRows;
    this.#values = values;
    this.#folderRows = new Map(folders.map((path) => [path, known.get(path) ?? folderRow(this.#folder, path)]));
    update(
      this.#body,
      Array.from(this.#folderRows.values(), ({ row }) => row),
      keys.map((info) => keyRow(this.#folder, info, values.get(info.key))),
    );
    this.element.hidden = this.#body.childElementCount === 0;
    this.measure(signal, known);
  }

  /**
   * Shows the sizes of the first folders. A size that cannot be measured is left out.
   * @param {AbortSignal} signal
   * @param {Map<string, FolderRow>} [skipped]
   */
  async measure(signal, skipped) {
    for (const [path, cells] of [...this.#folderRows].slice(0, MAX_MEASURED_FOLDERS)) {
      if (skipped?.has(path) || !this.#folderRows.has(path)) continue;
      const usage = await client.usage(path, { signal }).catch(() => null);
      if (signal.aborted) return;
      update(cells.keys, usage && `${usage.exact ? "" : "About "}${plural(usage.keys, "key")}`);
      update(cells.bytes, usage && size(usage.bytes));
    }
  }
}

/**
 * Returns the short values of keys. Only those that have changed are read again.
 * @param {KeyInfo[]} keys
 * @param {Map<string, Entry>} known
 * @param {AbortSignal} signal
 */
async function readValues(keys, known, signal) {
  const short = keys.filter(({ size }) => size > 0 && size <= MAX_PREVIEWED_BYTES);
  const missing = short.filter(({ key, version }) => known.get(key)?.version !== version).map(({ key }) => key);
  // The names are useful without their values.
  const read = await client.getMany(missing, { signal }).catch(() => []);
  /** @type {Map<string, Entry>} */
  const values = new Map();
  // A value can be newer than its row, so that a key which changes all the time still has a preview.
  for (const entry of [...short.map(({ key }) => known.get(key)), ...read]) {
    if (entry && entry.size <= MAX_PREVIEWED_BYTES) values.set(entry.key, entry);
  }
  return values;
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
 * @returns {FolderRow}
 */
function folderRow(folder, path) {
  const [keys, bytes] = [make("td"), make("td")];
  return { row: make("tr", {}, nameCell("folder", folder, path), keys, make("td"), bytes, make("td")), keys, bytes };
}

/**
 * @param {string} folder
 * @param {KeyInfo} info
 * @param {Entry | undefined} entry
 */
function keyRow(folder, info, entry) {
  const { key, version, session, ttlMs, modified } = info;
  const isLock = session !== null && entry?.version === version && entry.size <= MAX_HOLDER_BYTES;
  const holder = isLock ? make("span", { class: "name" }, toVisible(entry.text)) : `session ${session?.slice(0, 8)}`;
  const excerpt = entry && !isLock && (toExcerpt(entry.value) ?? make("i", {}, "Binary data"));
  return make(
    "tr",
    {},
    nameCell("key", folder, key),
    make("td", {}, excerpt && make("span", { class: "name excerpt" }, excerpt)),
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
