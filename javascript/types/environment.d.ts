/** Returns whether `fetch` may resend a request unnoticed, as browsers do after a reused connection breaks. */
export function mayResend(): boolean;
/**
 * Returns a function that gets and validates the current token.
 * @param {string | TokenSource} source
 * @param {string} [exposed] A server that must not get a token.
 * @returns {() => Promise<string>}
 */
export function tokenSource(source?: string | TokenSource, exposed?: string): () => Promise<string>;
/**
 * Returns whether requests to a server cross the network unencrypted.
 * @param {string} url
 */
export function isExposed(url: string): boolean;
/**
 * Returns the base URLs of the servers, without a final slash.
 * @param {string | readonly string[] | undefined} servers
 */
export function parseServers(servers: string | readonly string[] | undefined): string[];
export type TokenSource = () => string | Promise<string>;
