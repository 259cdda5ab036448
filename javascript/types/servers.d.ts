/** The attempts of one request. */
export class Attempts {
    failures: number;
    refusals: number;
    maxRefusals: number;
    /** @type {Set<string>} */
    untrusted: Set<string>;
    /**
     * The server that only this request uses, because the client's server is busy.
     * @type {string | null}
     */
    detour: string | null;
    /** Whether a failed attempt may have been applied, apart from copies that a browser may have resent. */
    mayHaveApplied: boolean;
    /** Whether a failed attempt, or a resent copy of it, may have been applied. */
    isInDoubt: boolean;
    /**
     * The latest failure. Its message names the server.
     * @type {Error | undefined}
     */
    lastError: Error | undefined;
}
export class Servers {
    /** @param {readonly string[]} urls */
    constructor(urls: readonly string[]);
    get count(): number;
    get current(): string;
    /** Aborts when the client leaves the current server. */
    get departure(): AbortSignal;
    /**
     * Chooses the server for the next attempt. Throws if a retry cannot help.
     * @param {string} server
     * @param {Failure} failure
     * @param {Attempts} attempts
     */
    failOver(server: string, failure: Failure, attempts: Attempts): void;
    #private;
}
import type { Failure } from "./failure.js";
