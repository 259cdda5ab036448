// The client, the user's token, and what that token allows.

import { Client } from "./javascript/src/index.js";

/** @import { Grant, Identity } from "./javascript/src/index.js" */

// The API is beside the page's directory, whatever prefix a proxy adds.
// `fetch` refuses a URL with a password, which a bookmark can have.
const GATEWAY = Object.assign(new URL("..", import.meta.url), { username: "", password: "" }).href;
// One origin can serve several clusters, which must not get each other's tokens.
const TOKEN = `scatter-token ${GATEWAY}`;
const TIMEOUT_MS = 15_000;
/** @type {Grant} */
const ALL_KEYS = { prefix: "", read: true, write: true, singleKey: false };

export const client = new Client({
  servers: GATEWAY,
  token: () => sessionStorage.getItem(TOKEN) ?? "",
  // The login form asks the user before it accepts a token without TLS.
  allowPlaintextToken: true,
  timeoutMs: TIMEOUT_MS,
  // Without TLS, and behind a proxy that replaces `Host`, only this header tells the page from another site.
  fetch: (url, init) => fetch(url, { ...init, headers: { ...init.headers, "Scatter-Same-Origin": "1" } }),
});

/** @type {Identity | null} */
export let user = null;

export function hasToken() {
  return sessionStorage.getItem(TOKEN) !== null;
}

/**
 * Keeps a token for the life of the tab, or forgets it.
 * @param {string | null} token
 */
export function setToken(token) {
  if (token === null) sessionStorage.removeItem(TOKEN);
  else sessionStorage.setItem(TOKEN, token);
}

/** @param {AbortSignal} [signal] */
export async function loadUser(signal) {
  user = await client.identity({ signal });
  return user;
}

/** Returns the user's prefixes. A server that does not enforce roles allows all keys besides. */
export function grants() {
  const own = user?.prefixes ?? [];
  return user?.mode === "on" ? own : [ALL_KEYS, ...own.filter(({ prefix }) => prefix !== "")];
}

/** @param {string} key */
function grantsOf(key) {
  return grants().filter(({ prefix, singleKey }) => (singleKey ? key === prefix : key.startsWith(prefix)));
}

/**
 * The server decides. This function and the following ones only hide the controls that it would refuse.
 * @param {string} key
 */
export function mayRead(key) {
  return grantsOf(key).some(({ read }) => read);
}

/** @param {string} key */
export function mayWrite(key) {
  return grantsOf(key).some(({ write }) => write);
}

/** @param {string} start The beginning of a key. */
export function mayCreateBelow(start) {
  return grants().some(({ prefix, write, singleKey }) => write && !singleKey && start.startsWith(prefix));
}

/** @param {string} start The beginning of a key. Without a slash, a scan needs the permission to read all keys. */
export function mayList(start) {
  const covers = (/** @type {string} */ prefix) => (start.includes("/") ? start.startsWith(prefix) : prefix === "");
  return grants().some(({ prefix, read, singleKey }) => read && !singleKey && covers(prefix));
}
