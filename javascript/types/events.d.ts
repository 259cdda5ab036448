/**
 * @template {boolean} KeysOnly
 * @param {Json} row
 * @param {KeysOnly | undefined} keysOnly
 * @returns {Change<Listed<KeysOnly>>}
 */
export function toChange<KeysOnly extends boolean>(row: Json, keysOnly: KeysOnly | undefined): Change<Listed<KeysOnly>>;
/**
 * @param {Json} row
 * @returns {OnEnd | null}
 */
export function toOnEnd(row: Json): OnEnd | null;
/** Splits a stream into server-sent events. It never returns an incomplete one. */
export class EventParser {
    /** The number of comments since the last event. */
    comments: number;
    /**
     * Returns the events that this part of the stream completes.
     * @param {Uint8Array} chunk
     */
    feed(chunk: Uint8Array): Message[];
    #private;
}
export type Deletion = {
    key: string;
    version: bigint;
    /**
     * The cause.
     */
    deleted: "request" | "expired" | "session";
};
/**
 * A put, or a delete if `deleted` is set. `onEnd` is null if the key is not bound to a session.
 */
export type Change<T extends KeyInfo = Entry> = (T & {
    onEnd: OnEnd | null;
    deleted?: undefined;
}) | Deletion;
export type FeedEvent<C> = {
    /**
     * After "reset", forget all keys: the current ones
     * follow as "changes" until "live". With `whole`, the changes up to "live" or "whole" are whole transactions.
     */
    kind: "reset" | "changes" | "live" | "whole" | "progress";
    /**
     * Resumes a watch after this event.
     */
    id: string;
    changes: C[];
};
export type WatchEvent<T extends KeyInfo = Entry> = FeedEvent<Change<T>>;
export type Message = {
    event: string;
    id: string;
    data: string;
};
import type { Json } from "./rows.js";
import type { Listed } from "./rows.js";
import type { OnEnd } from "./rows.js";
import type { KeyInfo } from "./rows.js";
import type { Entry } from "./rows.js";
