/**
 * Returns whether the operation gives this key a new value.
 * @param {Op} operation
 * @param {Data} key
 */
export function isRewrite(operation: Op, key: Data): boolean;
/**
 * Copies a list of conditions or operations. It must be an array, because an iterator would be empty at its second use.
 * @template {If | Op} T
 * @param {readonly T[]} steps
 * @param {typeof If | typeof Op} type
 * @param {string} name
 * @returns {T[]}
 */
export function checkSteps<T extends If | Op>(steps: readonly T[], type: typeof If | typeof Op, name: string): T[];
/** @import { KeyRange } from "./arguments.js" */
/** @import { Data } from "./bytes.js" */
/** @import { OnEnd } from "./rows.js" */
/** @import { Tenure } from "./tenure.js" */
/**
 * @typedef {object} PutOptions
 * @property {number | null | undefined} [ttlMs] Deletes the key after this time.
 * @property {{readonly id: string} | string | null | undefined} [session] Binds the key to a session, which may be
 *   given by its ID. "retain" keeps the key's current session.
 * @property {OnEnd | null | undefined} [onEnd] What the end of that session does to the key. The default is "delete".
 * @property {Data | undefined} [meta] Up to 255 bytes of metadata. A put without it removes the key's metadata.
 */
/**
 * @typedef {object} AddOptions
 * @property {number | null | undefined} [ttlMs] Applies only if the add creates the key.
 */
export const PUT_OPTIONS: string[];
/** @type {(tenure: Tenure) => If} */
export let createFence: (tenure: Tenure) => If;
/** @type {(condition: If) => {json: string, tenure: Tenure | null}} */
export let openCondition: (condition: If) => {
    json: string;
    tenure: Tenure | null;
};
/** @type {(operation: Op) => string} */
export let openOperation: (operation: Op) => string;
/** A condition on a key or a range. The static methods create one. */
export class If {
    /**
     * The key exists.
     * @param {Data} key
     */
    static exists(key: Data): If;
    /**
     * The key does not exist.
     * @param {Data} key
     */
    static absent(key: Data): If;
    /**
     * The key exists with this version.
     * @param {Data} key
     * @param {bigint} version
     */
    static version(key: Data, version: bigint): If;
    /**
     * The key exists with this value.
     * @param {Data} key
     * @param {Data} value
     */
    static value(key: Data, value: Data): If;
    /**
     * The key has this metadata. An absent key has empty metadata.
     * @param {Data} key
     * @param {Data} meta
     */
    static meta(key: Data, meta: Data): If;
    /**
     * The counter is at least `bound`. An absent key counts as 0.
     * @param {Data} key
     * @param {bigint | number} bound
     */
    static atLeast(key: Data, bound: bigint | number): If;
    /**
     * The counter is at most `bound`. An absent key counts as 0.
     * @param {Data} key
     * @param {bigint | number} bound
     */
    static atMost(key: Data, bound: bigint | number): If;
    /**
     * The range has no key. It must lie in one partition.
     * @param {KeyRange} range
     */
    static empty(range: KeyRange): If;
    /**
     * The part of a range that a page covered still has the same keys and versions.
     * @param {string | null} seen From a page that was read with `seen: true`.
     */
    static unchanged(seen: string | null): If;
    /**
     * @private
     * @param {string} json
     * @param {Tenure | null} tenure
     */
    private constructor();
    #private;
}
/** A write of one key. The static methods create one. */
export class Op {
    /**
     * Stores a value. This replaces the key's TTL, session and metadata.
     * @param {Data} key
     * @param {Data} value
     * @param {PutOptions} options
     */
    static put(key: Data, value: Data, options?: PutOptions): Op;
    /**
     * Deletes the key if it exists.
     * @param {Data} key
     */
    static delete(key: Data): Op;
    /**
     * Adds to a signed 64-bit counter. An absent key counts as 0.
     * @param {Data} key
     * @param {bigint | number} amount
     * @param {AddOptions} options
     */
    static add(key: Data, amount: bigint | number, options?: AddOptions): Op;
    /**
     * @private
     * @param {string} json
     */
    private constructor();
    #private;
}
export type PutOptions = {
    /**
     * Deletes the key after this time.
     */
    ttlMs?: number | null | undefined;
    /**
     * Binds the key to a session, which may be
     * given by its ID. "retain" keeps the key's current session.
     */
    session?: {
        readonly id: string;
    } | string | null | undefined;
    /**
     * What the end of that session does to the key. The default is "delete".
     */
    onEnd?: OnEnd | null | undefined;
    /**
     * Up to 255 bytes of metadata. A put without it removes the key's metadata.
     */
    meta?: Data | undefined;
};
export type AddOptions = {
    /**
     * Applies only if the add creates the key.
     */
    ttlMs?: number | null | undefined;
};
import type { Data } from "./bytes.js";
import type { Tenure } from "./tenure.js";
import type { KeyRange } from "./arguments.js";
import type { OnEnd } from "./rows.js";
