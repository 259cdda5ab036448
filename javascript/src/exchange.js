// One HTTP request and its response, with a time limit for each step.

import { concatenate } from "./bytes.js";
import { now } from "./clock.js";
import { Scope } from "./signals.js";

/** @import { Bytes } from "./bytes.js" */

/** @typedef {(url: string, init: RequestInit) => Promise<Response>} Fetch */

/**
 * @typedef {object} Reply
 * @property {number} status
 * @property {Headers} headers
 * @property {Bytes} body
 * @property {number} sentAt The time just before the request was sent.
 */

// The largest reply is a snapshot of 32 MiB, and JSON can need six characters for a byte.
const MAX_REPLY_BYTES = 256 << 20;

/** An exchange must be closed. */
export class Exchange {
  #scope;
  #sentAt = now();
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader;
  #isComplete = false;

  /** @param {readonly AbortSignal[]} signals */
  constructor(signals) {
    this.#scope = new Scope(signals);
  }

  /**
   * Sends the request, and waits for the head of the response.
   * @param {Fetch} fetch
   * @param {string} url
   * @param {RequestInit} init
   * @param {number} timeoutMs
   */
  async send(fetch, url, init, timeoutMs) {
    const { signal } = this.#scope;
    // A cache could serve an old value. A redirect could change the method, or send the value elsewhere.
    const response = await this.#within(
      timeoutMs,
      fetch(url, { ...init, signal, cache: "no-store", redirect: "manual" }),
    );
    this.#reader = response.body?.getReader();
    return response;
  }

  /**
   * Returns the next part of the body, or null at its end.
   * @param {number} timeoutMs
   */
  async read(timeoutMs) {
    const chunk = this.#reader && (await this.#within(timeoutMs, this.#reader.read())).value;
    this.#isComplete = !chunk;
    return chunk ?? null;
  }

  /**
   * Reads the whole body.
   * @param {Response} response
   * @param {number} silenceMs The time limit for each part.
   * @param {number} deadline
   * @returns {Promise<Reply>}
   */
  async reply({ status, headers }, silenceMs, deadline) {
    const chunks = [];
    for (let size = 0; size <= MAX_REPLY_BYTES; ) {
      const chunk = await this.read(Math.min(silenceMs, deadline - now()));
      if (!chunk) return { status, headers, body: concatenate(chunks), sentAt: this.#sentAt };
      chunks.push(chunk);
      size += chunk.length;
    }
    throw new Error(`the reply has more than ${MAX_REPLY_BYTES} bytes`);
  }

  close() {
    this.#scope.close();
    if (this.#isComplete) return;
    this.#scope.abort();
    this.#reader?.cancel().catch(() => {});
  }

  /**
   * @template T
   * @param {number} timeoutMs
   * @param {Promise<T>} step
   */
  async #within(timeoutMs, step) {
    const silence = () => new Error(`the server was silent for ${Math.max(0, Math.round(timeoutMs))} ms`);
    this.#scope.abortAt(now() + timeoutMs, silence);
    try {
      return await this.#scope.race(step);
    } finally {
      this.#scope.abortAt(Infinity, silence);
    }
  }
}
