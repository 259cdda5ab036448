/** An exchange must be closed. */
export class Exchange {
    /** @param {readonly AbortSignal[]} signals */
    constructor(signals: readonly AbortSignal[]);
    /**
     * Sends the request, and waits for the head of the response.
     * @param {Fetch} fetch
     * @param {string} url
     * @param {RequestInit} init
     * @param {number} timeoutMs
     */
    send(fetch: Fetch, url: string, init: RequestInit, timeoutMs: number): Promise<Response>;
    /**
     * Returns the next part of the body, or null at its end.
     * @param {number} timeoutMs
     */
    read(timeoutMs: number): Promise<Uint8Array<ArrayBufferLike> | null>;
    /**
     * Reads the whole body.
     * @param {Response} response
     * @param {number} silenceMs The time limit for each part.
     * @param {number} deadline
     * @returns {Promise<Reply>}
     */
    reply({ status, headers }: Response, silenceMs: number, deadline: number): Promise<Reply>;
    close(): void;
    #private;
}
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;
export type Reply = {
    status: number;
    headers: Headers;
    body: Bytes;
    /**
     * The time just before the request was sent.
     */
    sentAt: number;
};
import type { Bytes } from "./bytes.js";
