// The requests that list a range page by page: at different moments, or from a cut.

import { query } from "./arguments.js";
import { percentEncode } from "./bytes.js";
import { now } from "./clock.js";
import { parseJson, toPage } from "./rows.js";

/** @import { PageOptions, ScanOptions } from "./client.js" */
/** @import { Reply } from "./exchange.js" */
/** @import { Json, Listed, Page } from "./rows.js" */
/** @import { Limits, Transport } from "./transport.js" */

// A cut lasts five minutes after its last renewal.
const RENEWAL_INTERVAL_MS = 60_000;
// A cut that is not freed expires, so the caller is not kept waiting for that.
const FREE_LIMITS = { signals: [], timeoutMs: 1000, isUrgent: true, hasOneAttempt: true };

/**
 * @template {boolean} KeysOnly
 * @param {Transport} transport
 * @param {string} range The query that selects the keys.
 * @param {ScanOptions<KeysOnly> & PageOptions} options
 * @param {Limits} limits
 * @returns {Promise<Page<Listed<KeysOnly>>>}
 */
export function readPage(transport, range, options, limits) {
  const { keysOnly, reverse, pageSize, cursor, delimiter, seen } = options;
  const rest = query({ keys_only: keysOnly, reverse, limit: pageSize, delimiter, seen, cursor: cursor ?? undefined });
  const decode = (/** @type {Reply} */ reply) => toPage(reply, options);
  return transport.call({ method: "GET", path: `/v1/kv?${range}${rest && `&${rest}`}`, decode }, limits);
}

/**
 * Yields the pages of a range, each from its own moment.
 * @template {boolean} KeysOnly
 * @param {Transport} transport
 * @param {string} range
 * @param {ScanOptions<KeysOnly>} options
 * @param {Limits} limits
 * @returns {AsyncGenerator<Listed<KeysOnly>[], void, undefined>}
 */
export async function* currentPages(transport, range, options, limits) {
  /** @type {string | null} */
  let cursor = null;
  do {
    /** @type {Page<Listed<KeysOnly>>} */
    const page = await readPage(transport, range, { ...options, cursor }, limits);
    yield page.entries;
    cursor = page.cursor;
  } while (cursor);
}

/**
 * Yields the pages of a range at one moment. It frees its cut however the iteration ends.
 * @template {boolean} KeysOnly
 * @param {Transport} transport
 * @param {string} range
 * @param {ScanOptions<KeysOnly>} options
 * @param {Limits} limits
 * @returns {AsyncGenerator<Listed<KeysOnly>[], void, undefined>}
 */
export async function* snapshotPages(transport, range, options, limits) {
  const cut = await transport.call({ method: "POST", path: `/v1/cuts?${range}`, decode: toCut }, limits);
  const path = `/v1/cuts/${cut.id}?${range}`;
  let renewedAt = cut.sentAt;
  const sentAt = (/** @type {Reply} */ reply) => reply.sentAt;
  const decode = (/** @type {Reply} */ reply) => ({ ...toPage(reply, options), cursor: cursorOf(reply) });
  try {
    for (let cursor of cut.cursors) {
      while (cursor) {
        if (now() - renewedAt >= RENEWAL_INTERVAL_MS) {
          renewedAt = await transport.call({ method: "PUT", path, decode: sentAt }, limits);
        }
        const rest = query({ cursor, limit: options.pageSize, keys_only: options.keysOnly });
        const page = await transport.call({ method: "GET", path: `${path}&${rest}`, decode }, limits);
        yield page.entries;
        cursor = page.cursor;
      }
    }
  } finally {
    await transport.call({ method: "DELETE", path, decode: sentAt }, FREE_LIMITS).catch(() => {});
  }
}

/** @param {Reply} reply */
function toCut({ body, sentAt }) {
  const { id, parts } = parseJson(body);
  /** @type {string[]} */
  const cursors = parts.map((/** @type {Json} */ part) => part.cursor);
  if (!cursors.every(Boolean)) throw new Error("a part has no cursor");
  return { id: percentEncode(id), cursors, sentAt };
}

/**
 * Returns "" at the end of a part. A proxy that drops the headers must not shorten the snapshot.
 * @param {Reply} reply
 */
function cursorOf({ headers }) {
  const cursor = headers.get("Scatter-Cursor") ?? "";
  if (Boolean(cursor) === (headers.get("Scatter-End") === "true")) throw new Error("the page needs a cursor or an end");
  return cursor;
}
