// Validates and formats JSON. Formatting changes only the white space between tokens, so numbers of any size, escapes,
// the order of keys and duplicate keys stay as they are.

import { toText } from "./javascript/src/index.js";

// The indentation of deeply nested values grows with the square of their depth.
const MAX_FORMATTED_CHARACTERS = 1 << 20;
const INDENT = "  ";
// A string, an empty object or array, a punctuation mark, or a number or literal.
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{}:,]|[^\s"[\]{}:,]+/g;

/**
 * Returns true if a text begins like an object or array. A lone number or word is rarely meant as JSON.
 * @param {string} text
 */
export function looksLikeJson(text) {
  return /^\s*[[{]/.test(text);
}

/**
 * Returns the reason why a text is not JSON, or null if it is.
 * @param {string} text
 */
export function jsonError(text) {
  if (/\p{Cs}/u.test(text)) return "The value is not UTF-8";
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

/**
 * Returns true for a valid object or array.
 * @param {string} text
 */
export function isJsonDocument(text) {
  return looksLikeJson(text) && jsonError(text) === null;
}

/**
 * Returns the reason why a change turns a JSON document into something that is not JSON, or null if it does not.
 * @param {Uint8Array} before
 * @param {Uint8Array} after
 */
export function jsonDamage(before, after) {
  const withoutBom = (/** @type {Uint8Array} */ value) => toText(value).replace(/^\ufeff/, "");
  return isJsonDocument(withoutBom(before)) ? jsonError(withoutBom(after)) : null;
}

/**
 * Puts each member on a line of its own, and keeps a final line end. Returns null if the result is too large.
 * @param {string} text Valid JSON.
 */
export function formatJson(text) {
  let [formatted, depth] = ["", 0];
  for (const [token] of text.matchAll(TOKEN)) {
    if (token === "{" || token === "[") formatted += `${token}\n${INDENT.repeat(++depth)}`;
    else if (token === "}" || token === "]") formatted += `\n${INDENT.repeat(--depth)}${token}`;
    else if (token === ",") formatted += `,\n${INDENT.repeat(depth)}`;
    else if (token === ":") formatted += ": ";
    else formatted += token.startsWith('"') ? token : token.replace(/\s+/, "");
    if (formatted.length > MAX_FORMATTED_CHARACTERS) return null;
  }
  return text.endsWith("\n") ? `${formatted}\n` : formatted;
}
