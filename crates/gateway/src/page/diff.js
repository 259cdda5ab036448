// Shows the difference between two values, line by line.

import { make } from "./dom.js";
import { count, plural } from "./format.js";
import { decode, ESCAPED, encodingOf } from "./text.js";

/** @typedef {{sign: " " | "-" | "+", text: string}} Line */

// Two larger blocks of changed lines are not searched for common lines.
const MAX_COMPARISONS = 4_000_000;
const MAX_ROWS = 500;
const CONTEXT_LINES = 3;
const CONTEXT_CHARACTERS = 200;
const MAX_CHANGED_CHARACTERS = 2000;

/**
 * @param {Uint8Array} before
 * @param {Uint8Array} after
 */
export function difference(before, after) {
  const [first, second] = [encodingOf(before), encodingOf(after)];
  // Escapes reveal a change of the line ends or of the byte order mark.
  const isAlike = before.length === 0 || after.length === 0 || JSON.stringify(first) === JSON.stringify(second);
  const split = (/** @type {Uint8Array} */ value, /** @type {typeof first} */ encoding) =>
    value.length === 0 ? [] : decode(value, isAlike ? encoding : ESCAPED).split("\n");
  const lines = compare(split(before, first), split(after, second));
  // A final line feed ends a line, and does not begin another.
  if (lines.at(-1)?.sign === " " && lines.at(-1)?.text === "") lines.pop();
  const total = (/** @type {string} */ sign) => lines.filter((line) => line.sign === sign).length;
  const summary = `${plural(total("+"), "line")} added${total("-") ? `, ${count(total("-"))} removed` : ""}`;
  const rows = make("div", { class: "diff", tabindex: "0", role: "region", "aria-label": "Difference" }, render(lines));
  return make("figure", {}, rows, make("figcaption", {}, summary));
}

/**
 * Returns the lengths of the common beginning and of the common end, which do not overlap.
 * @param {ArrayLike<string>} first
 * @param {ArrayLike<string>} second
 */
function commonEnds(first, second) {
  const shortest = Math.min(first.length, second.length);
  let [head, tail] = [0, 0];
  while (head < shortest && first[head] === second[head]) head++;
  while (head + tail < shortest && first[first.length - 1 - tail] === second[second.length - 1 - tail]) tail++;
  return { head, tail };
}

/**
 * @param {string[]} before
 * @param {string[]} after
 * @returns {Line[]}
 */
function compare(before, after) {
  const { head, tail } = commonEnds(before, after);
  const [old, fresh] = [before.slice(head, before.length - tail), after.slice(head, after.length - tail)];
  const signed = (/** @type {Line["sign"]} */ sign, /** @type {string[]} */ texts) =>
    texts.map((text) => ({ sign, text }));
  const isSmall = old.length * fresh.length <= MAX_COMPARISONS;
  const middle = isSmall ? align(old, fresh) : signed("-", old).concat(signed("+", fresh));
  return signed(" ", before.slice(0, head)).concat(middle, signed(" ", before.slice(before.length - tail)));
}

/**
 * Keeps a longest common subsequence of the lines.
 * @param {string[]} old
 * @param {string[]} fresh
 */
function align(old, fresh) {
  const width = fresh.length + 1;
  const lengths = new Uint16Array((old.length + 1) * width);
  const common = (/** @type {number} */ i, /** @type {number} */ j) => lengths[i * width + j] ?? 0;
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = fresh.length - 1; j >= 0; j--) {
      const isEqual = old[i] === fresh[j];
      lengths[i * width + j] = isEqual ? common(i + 1, j + 1) + 1 : Math.max(common(i + 1, j), common(i, j + 1));
    }
  }
  /** @type {Line[]} */
  const lines = [];
  for (let i = 0, j = 0; i < old.length || j < fresh.length; ) {
    const isRemoved = j === fresh.length || (i < old.length && common(i + 1, j) >= common(i, j + 1));
    const sign = old[i] === fresh[j] ? " " : isRemoved ? "-" : "+";
    lines.push({ sign, text: (sign === "+" ? fresh[j] : old[i]) ?? "" });
    if (sign !== "+") i++;
    if (sign !== "-") j++;
  }
  return lines;
}

/** @param {Line[]} lines */
function render(lines) {
  const rows = [];
  let skipped = 0;
  const gap = (/** @type {string} */ text) => make("div", { class: "gap" }, text);
  for (const [index, { sign, text }] of lines.entries()) {
    if (rows.length >= MAX_ROWS) return [...rows, gap(`${plural(lines.length - index, "further line")} not shown`)];
    const near = lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1);
    if (near.every((line) => line.sign === " ")) {
      skipped++;
      continue;
    }
    if (skipped > 0) rows.push(gap(plural(skipped, "unchanged line")));
    skipped = 0;
    if (sign === " ") rows.push(make("div", {}, shorten(text, CONTEXT_CHARACTERS)));
    else rows.push(make(sign === "-" ? "del" : "ins", {}, highlight(text, counterpart(lines, index))));
  }
  return skipped > 0 ? [...rows, gap(plural(skipped, "unchanged line"))] : rows;
}

/**
 * Returns the other version of a changed line: the line at the same place in the adjacent run with the other sign.
 * @param {Line[]} lines
 * @param {number} index
 */
function counterpart(lines, index) {
  const sign = lines[index]?.sign;
  let [start, end] = [index, index];
  while (lines[start - 1]?.sign === sign) start--;
  while (sign === "-" && lines[end]?.sign === sign && end < index + MAX_ROWS) end++;
  let removed = start;
  while (sign === "+" && lines[removed - 1]?.sign === "-") removed--;
  const other = lines[(sign === "-" ? end : removed) + index - start];
  return other && other.sign !== " " && other.sign !== sign ? other.text : null;
}

/**
 * Marks the changed part of a line, and shortens the rest, so that a change is visible even in a very long line.
 * @param {string} text
 * @param {string | null} other
 */
function highlight(text, other) {
  if (other === null) return [shorten(text, MAX_CHANGED_CHARACTERS)];
  const characters = [...text];
  const { head, tail } = commonEnds(characters, [...other]);
  const part = (/** @type {number} */ start, /** @type {number} */ end) => characters.slice(start, end).join("");
  const end = characters.length - tail;
  return [
    (head > CONTEXT_CHARACTERS ? "…" : "") + part(Math.max(0, head - CONTEXT_CHARACTERS), head),
    make("mark", {}, shorten(part(head, end), MAX_CHANGED_CHARACTERS)),
    shorten(part(end, characters.length), CONTEXT_CHARACTERS),
  ];
}

/**
 * @param {string} text
 * @param {number} limit
 */
function shorten(text, limit) {
  return text.length > limit ? `${text.slice(0, limit)}… (${count(text.length - limit)} more characters)` : text;
}
