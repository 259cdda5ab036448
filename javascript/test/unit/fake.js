// A client whose `fetch` answers from a script.

import "./time.js";
import { Client } from "../../src/index.js";

/**
 * @typedef {object} Sent
 * @property {string} server
 * @property {string} method
 * @property {string} path
 * @property {Record<string, string>} headers
 * @property {RequestInit} init
 * @property {number} at
 */

/** @typedef {(request: Sent) => Response | Promise<Response>} Answer */

/**
 * @param {Answer[] | Answer} answers One for each request, of which the last is repeated.
 * @param {import("../../src/index.js").ClientOptions} options
 */
export function connect(answers, options = {}) {
  const script = [answers].flat();
  /** @type {Sent[]} */
  const requests = [];
  const fetch = async (/** @type {string} */ url, /** @type {RequestInit} */ init) => {
    const { host: server, pathname, search } = new URL(url);
    const [method, headers] = [init.method ?? "GET", /** @type {Record<string, string>} */ (init.headers)];
    const request = { server, method, path: pathname + search, headers, init, at: performance.now() };
    const answer = /** @type {Answer} */ (script[Math.min(requests.push(request), script.length) - 1]);
    return answer(request);
  };
  return { client: new Client({ servers: "a,b", token: "", allowPlaintextToken: true, fetch, ...options }), requests };
}

/** @param {string | object} body */
export const ok = (body, headers = {}) => /** @type {Answer} */ (() => respond(200, body, headers));

/**
 * @param {number} status
 * @param {string | object} body
 */
export function respond(status, body, headers = {}) {
  return new Response(typeof body === "string" ? body : JSON.stringify(body), { status, headers });
}

/**
 * @param {number} status
 * @param {string} kind
 */
export function problem(status, kind, fields = {}) {
  const retryable = status === 429 || status === 503;
  return { type: `urn:scatter:problem:${kind}`, status, detail: "why", retryable, outcome: "not_applied", ...fields };
}

/**
 * @param {number} status
 * @param {string} kind
 * @returns {Answer}
 */
export function refuse(status, kind, fields = {}, headers = {}) {
  return () => respond(status, problem(status, kind, fields), headers);
}

/** @param {object} cause */
export const fail = (cause) => /** @type {Answer} */ (() => Promise.reject(new TypeError("fetch failed", { cause })));

/** @type {Answer} */
export const hang = () => new Promise(() => {});
export const lose = fail({ code: "UND_ERR_SOCKET", message: "other side closed" });
export const unreachable = fail({ code: "ECONNREFUSED", syscall: "connect" });
export const written = ok({ succeeded: true, version: 7, results: [{}] });
export const rejected = ok({ succeeded: false, failed: 0, results: [] });

/** @param {string[]} keys */
export const rows = (keys) => keys.map((key) => ({ key, version: 1, value: "1" }));

/**
 * @param {string[]} keys
 * @param {string} seen
 * @param {string} [cursor]
 */
export const page = (keys, seen, cursor) => ok({ keys: rows(keys), seen, cursor });

/**
 * Returns a transaction's conditions or operations.
 * @param {Sent | undefined} request
 * @param {"if" | "then"} list
 * @returns {any[]}
 */
export const stepsOf = (request, list) => JSON.parse(String(request?.init.body))[list];

/**
 * @param {Sent | undefined} request
 * @param {"if" | "then"} list
 */
export const keysOf = (request, list) => stepsOf(request, list).map((step) => atob(step.key_base64));
