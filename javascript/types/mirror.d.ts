/**
 * Decodes a change for `mirror`. The entry is null for a delete.
 * @param {Json} row
 * @returns {{key: string, entry: Entry | null}}
 */
export function toMirrored(row: Json): {
    key: string;
    entry: Entry | null;
};
/**
 * Yields the keys of a prefix whenever they are whole and may have changed.
 * @param {AsyncIterable<FeedEvent<ReturnType<typeof toMirrored>>>} events From a watch with `whole`.
 * @param {Bytes} prefix
 * @returns {AsyncGenerator<ReadonlyMap<string, Entry>, void, undefined>}
 */
export function mirror(events: AsyncIterable<FeedEvent<ReturnType<typeof toMirrored>>>, prefix: Bytes): AsyncGenerator<ReadonlyMap<string, Entry>, void, undefined>;
import type { Json } from "./rows.js";
import type { Entry } from "./rows.js";
import type { FeedEvent } from "./events.js";
import type { Bytes } from "./bytes.js";
