// The events of a watch, and the parser of their stream.

import { textField, toListed } from "./rows.js";

/** @import { Entry, Json, KeyInfo, Listed, OnEnd } from "./rows.js" */

/**
 * @typedef {object} Deletion
 * @property {string} key
 * @property {bigint} version
 * @property {"request" | "expired" | "session"} deleted The cause.
 */

/**
 * A put, or a delete if `deleted` is set. `onEnd` is null if the key is not bound to a session.
 * @template {KeyInfo} [T=Entry]
 * @typedef {(T & {onEnd: OnEnd | null, deleted?: undefined}) | Deletion} Change
 */

/**
 * @template C
 * @typedef {object} FeedEvent
 * @property {"reset" | "changes" | "live" | "whole" | "progress"} kind After "reset", forget all keys: the current ones
 *   follow as "changes" until "live". With `whole`, the changes up to "live" or "whole" are whole transactions.
 * @property {string} id Resumes a watch after this event.
 * @property {C[]} changes
 */

/**
 * @template {KeyInfo} [T=Entry]
 * @typedef {FeedEvent<Change<T>>} WatchEvent
 */

/** @typedef {{event: string, id: string, data: string}} Message */

// A line can hold a value of 8 MiB, and JSON can need six characters for a byte.
const MAX_LINE_LENGTH = 64 << 20;

/**
 * @template {boolean} KeysOnly
 * @param {Json} row
 * @param {KeysOnly | undefined} keysOnly
 * @returns {Change<Listed<KeysOnly>>}
 */
export function toChange(row, keysOnly) {
  if (row.deleted) return { key: textField(row, "key"), version: BigInt(row.version), deleted: row.deleted };
  return /** @type {Change<Listed<KeysOnly>>} */ (Object.assign(toListed(row, keysOnly), { onEnd: toOnEnd(row) }));
}

/**
 * @param {Json} row
 * @returns {OnEnd | null}
 */
export function toOnEnd(row) {
  return row.on_end?.endsWith("ms") ? Number.parseInt(row.on_end, 10) : (row.on_end ?? null);
}

/** Splits a stream into server-sent events. It never returns an incomplete one. */
export class EventParser {
  #decoder = new TextDecoder();
  #partialLine = "";
  /** @type {Message} */
  #message = { event: "", id: "", data: "" };
  /** The number of comments since the last event. */
  comments = 0;

  /**
   * Returns the events that this part of the stream completes.
   * @param {Uint8Array} chunk
   */
  feed(chunk) {
    const lines = this.#decoder.decode(chunk, { stream: true }).split("\n");
    lines[0] = this.#partialLine + lines[0];
    this.#partialLine = lines.pop() ?? "";
    if (this.#partialLine.length > MAX_LINE_LENGTH) throw new Error(`a line exceeds ${MAX_LINE_LENGTH} characters`);
    /** @type {Message[]} */
    const messages = [];
    for (const line of lines) {
      const name = line.slice(0, Math.max(0, line.indexOf(":")));
      if (line.startsWith(":")) {
        this.comments++;
      } else if (name === "event" || name === "id" || name === "data") {
        this.#message[name] = line.slice(name.length + 1).trim();
      } else if (line.trim() === "" && this.#message.data) {
        messages.push(this.#message);
        this.#message = { event: "", id: "", data: "" };
        this.comments = 0;
      }
    }
    return messages;
  }
}
