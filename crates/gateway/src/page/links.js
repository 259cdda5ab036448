// The addresses of views. They are in the URL's fragment, which the browser sends to no server.

import { percentDecode, percentEncode, toText } from "./javascript/src/bytes.js";

/** @typedef {"list" | "key" | "new"} Kind */

/**
 * @param {Kind} kind
 * @param {string} key A key or a prefix.
 */
export function linkTo(kind, key) {
  return `#/${kind}/${percentEncode(key).replaceAll("%2F", "/")}`;
}

/**
 * Returns null for the start page.
 * @param {string} fragment
 */
export function parseLink(fragment) {
  const [, kind, encoded = ""] = /^#\/(list|key|new)\/(.*)$/s.exec(fragment) ?? [];
  if (!kind || (kind === "key" && !encoded)) return null;
  return { kind: /** @type {Kind} */ (kind), key: toText(percentDecode(encoded)) };
}

/**
 * Returns the part of a key up to and including its last slash.
 * @param {string} key
 */
export function folderOf(key) {
  return key.slice(0, key.lastIndexOf("/") + 1);
}
