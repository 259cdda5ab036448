/**
 * Returns a function that gets and validates the current token.
 * @param {string | TokenSource} source
 * @returns {() => Promise<string>}
 */
export function tokenSource(source?: string | TokenSource): () => Promise<string>;
/**
 * Returns the base URLs of the servers, without a final slash.
 * @param {string | readonly string[] | undefined} servers
 */
export function parseServers(servers: string | readonly string[] | undefined): string[];
export type TokenSource = () => string | Promise<string>;
