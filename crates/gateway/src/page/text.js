// Converts between bytes and the text that the user sees or types. Only an excerpt cannot be reversed exactly.

import { toBytes, toText } from "./javascript/src/index.js";

/**
 * How a value appears in a text area, which would turn every carriage return into a line feed.
 * @typedef {object} Encoding
 * @property {boolean} isEscaped The value is not plain text, so it appears with escapes.
 * @property {boolean} hasBom
 * @property {boolean} hasCrlf
 */

/** @type {Encoding} */
export const PLAIN = { isEscaped: false, hasBom: false, hasCrlf: false };
/** @type {Encoding} */
export const ESCAPED = { ...PLAIN, isEscaped: true };

const BOM = "\ufeff";
// These characters are invisible, reorder their neighbours, or stand for bytes that are not UTF-8.
const HIDDEN = /[\\\p{C}\p{Zl}\p{Zp}]/gu;
// A space is easily missed at either end of a name, and other blanks look like a space.
const STRAY_BLANK = /(?<=^|\/) | (?=\/|$)|(?! )\p{Zs}/gu;
const NOT_PLAIN = /(?![\t\n])[\p{Cc}\p{Cs}]/u;
const SHORT_ESCAPES = new Map(Object.entries({ "\\": "\\\\", "\n": "\\n", "\r": "\\r", "\t": "\\t" }));
const [LINE_FEED, CARRIAGE_RETURN] = [10, 13];
const HEX_ROW_BYTES = 16;
const EXCERPT_CHARACTERS = 100;

/** @param {number} byte */
function hex(byte) {
  return byte.toString(16).padStart(2, "0");
}

/** @param {string} character */
function escapeCharacter(character) {
  return SHORT_ESCAPES.get(character) ?? Array.from(toBytes(character), (byte) => `\\x${hex(byte)}`).join("");
}

/** @param {string} text */
function escapeHidden(text) {
  return text.replace(HIDDEN, escapeCharacter);
}

/**
 * Returns a key or metadata as one line in which every byte is visible.
 * @param {string} text
 */
export function toVisible(text) {
  return escapeHidden(text).replace(STRAY_BLANK, escapeCharacter);
}

/** @param {string} key */
export function hasStrayBlank(key) {
  return key.search(STRAY_BLANK) >= 0;
}

/**
 * Returns the beginning of a value as one line, or null if the value is binary.
 * @param {Uint8Array} value
 */
export function toExcerpt(value) {
  if (isBinary(value)) return null;
  const characters = [...toText(value).replace(/\s+/g, " ").replace(/\p{C}/gu, "\ufffd")];
  return characters.slice(0, EXCERPT_CHARACTERS).join("") + (characters.length > EXCERPT_CHARACTERS ? "…" : "");
}

/**
 * Reverses `toVisible`.
 * @param {string} visible
 */
export function fromVisible(visible) {
  const text = visible.replace(/\\(?:x([\da-fA-F]{2})|.?)/gs, (sequence, digits) => {
    if (digits) return toText(Uint8Array.of(Number.parseInt(digits, 16)));
    for (const [character, short] of SHORT_ESCAPES) if (short === sequence) return character;
    throw new RangeError(`${sequence} is not an escape; write a backslash as \\\\, and a byte as \\x00 to \\xff`);
  });
  // Adjacent bytes may form a character.
  return toText(toBytes(text));
}

/**
 * @param {Uint8Array} value
 * @returns {Encoding}
 */
export function encodingOf(value) {
  const text = toText(value);
  const hasCrlf = text.includes("\r\n") && !/(?<!\r)\n/.test(text);
  if (NOT_PLAIN.test(hasCrlf ? text.replaceAll("\r\n", "\n") : text)) return ESCAPED;
  return { isEscaped: false, hasBom: text.startsWith(BOM), hasCrlf };
}

/**
 * @param {Uint8Array} value
 * @param {Encoding} encoding The value's own encoding, or `ESCAPED`.
 */
export function decode(value, { isEscaped, hasBom, hasCrlf }) {
  const text = toText(value);
  if (isEscaped) return text.split("\n").map(escapeHidden).join("\n");
  return (hasCrlf ? text.replaceAll("\r\n", "\n") : text).slice(hasBom ? BOM.length : 0);
}

/**
 * Reverses `decode`.
 * @param {string} text
 * @param {Encoding} encoding
 */
export function encode(text, { isEscaped, hasBom, hasCrlf }) {
  if (isEscaped) return toBytes(fromVisible(text));
  return toBytes((hasBom ? BOM : "") + (hasCrlf ? text.replaceAll("\n", "\r\n") : text));
}

/** @param {Encoding} encoding */
export function describeEncoding({ isEscaped, hasBom, hasCrlf }) {
  if (isEscaped) return "Text with escapes: \\xff is a byte, \\r a carriage return, and \\\\ a backslash";
  return ["UTF-8 text", hasBom && "byte order mark", hasCrlf && "CRLF line ends"].filter(Boolean).join(", ");
}

/** @param {Uint8Array} value */
export function isBinary(value) {
  return value.includes(0) || /\p{Cs}/u.test(toText(value));
}

/**
 * Returns the first bytes of a value, without the beginning of a divided character or line end.
 * @param {Uint8Array} value
 * @param {number} limit
 */
export function beginning(value, limit) {
  let end = limit;
  while (end > limit - 3 && (value[end] ?? 0) >> 6 === 2) end--;
  return value.subarray(0, value[end] === LINE_FEED && value[end - 1] === CARRIAGE_RETURN ? end - 1 : end);
}

/** @param {Uint8Array} value */
export function hexDump(value) {
  const rows = [];
  for (let start = 0; start < value.length; start += HEX_ROW_BYTES) {
    const bytes = [...value.subarray(start, start + HEX_ROW_BYTES)];
    const digits = bytes.map(hex).join(" ");
    const letters = String.fromCharCode(...bytes).replace(/[^ -~]/g, ".");
    rows.push(`${start.toString(16).padStart(4, "0")}  ${digits.padEnd(3 * HEX_ROW_BYTES)} ${letters}`);
  }
  return rows.join("\n");
}

/**
 * @param {Uint8Array} first
 * @param {Uint8Array | null | undefined} second
 */
export function isSame(first, second) {
  return first.length === second?.length && first.every((byte, index) => byte === second[index]);
}
