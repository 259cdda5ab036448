/** One run of the function. Keys are identified by their base64. */
export class Run {
    /**
     * @param {Transport} transport
     * @param {Limits} limits
     */
    constructor(transport: Transport, limits: Limits);
    hasEnded: boolean;
    get hasConflict(): boolean;
    /** The keys that this run has both read and written. */
    get updated(): string[];
    /** A key whose read was outdated, and that this run has written or might have written later. */
    get lostKey(): string | undefined;
    /** @returns {Transaction} */
    handle(): Transaction;
    /**
     * Applies the writes. Returns false after a conflict, and throws if a condition of the caller is false.
     * @param {Conditions} when
     */
    commit(when: Conditions): Promise<boolean>;
    /** Returns whether the reads show one moment. */
    validate(): Promise<boolean>;
    #private;
}
export type Row<KeysOnly extends boolean> = KeysOnly extends true ? {
    key: string;
} : {
    key: string;
} & Value;
export type Scan = <K extends boolean = false>(range: KeyRange, options?: RangeOptions<K>) => Promise<Row<K>[]>;
/**
 * The reads and the buffered writes of one run of a function. The first eight reads show one moment. Later reads can
 * mix moments, but such a run never commits, and is stopped before its number of reads has doubled.
 */
export type Transaction = {
    /**
     * Returns a value, including this run's own writes.
     */
    get: (key: Data) => Promise<Value | null>;
    /**
     * Like `get` for each key, but counts as one
     * read.
     */
    getMany: (keys: Iterable<Data>) => Promise<(Value | null)[]>;
    /**
     * Returns the keys of a range in one partition, including this run's own writes. The run commits
     * only if no key has been written, created or deleted in the part that it has read. Each page counts as one read.
     */
    scan: Scan;
    /**
     * Returns the approximate time until a key expires.
     */
    ttlMs: (key: Data) => Promise<number | null>;
    /**
     * Stores a
     * value at the commit. With `keepTtl`, a key that this run has read keeps its expiry, and `ttlMs` applies only if the
     * key is absent.
     */
    put: (key: Data, value: Data, options?: PutOptions & {
        keepTtl?: boolean | undefined;
    }) => void;
    /**
     * Deletes a key at the commit.
     */
    delete: (key: Data) => void;
    /**
     * Adds to a
     * counter at the commit. It reads nothing, so it causes no conflict unless this run also reads the key. `ttlMs`
     * applies only if this add creates the key.
     */
    add: (key: Data, amount?: bigint | number, options?: {
        ttlMs?: number | undefined;
    }) => void;
};
/**
 * The condition that a read is still current, and the keys that this read returned.
 */
export type Guard = {
    condition: If;
    ids: string[];
};
export type Observation = {
    version: bigint | null;
    state: State;
};
import type { Conditions } from "./conditions.js";
import type { Transport } from "./transport.js";
import type { Limits } from "./transport.js";
import type { Value } from "./rows.js";
import type { KeyRange } from "./arguments.js";
import type { RangeOptions } from "./overlay.js";
import type { Data } from "./bytes.js";
import type { PutOptions } from "./steps.js";
import { If } from "./steps.js";
import type { State } from "./writes.js";
