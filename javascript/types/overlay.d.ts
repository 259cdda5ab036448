/** The rows of one scan. Keys are identified by their base64. */
export class Overlay {
    /**
     * @param {Record<string, Data | undefined>} range
     * @param {RangeOptions<boolean>} options
     * @param {ReadonlyMap<string, Write>} writes Later changes of this map have no effect.
     */
    constructor(range: Record<string, Data | undefined>, { limit, reverse, keysOnly }: RangeOptions<boolean>, writes: ReadonlyMap<string, Write>);
    /** @type {({key: string} & Partial<Value>)[]} */
    rows: ({
        key: string;
    } & Partial<Value>)[];
    get isFull(): boolean;
    /** The number of stored keys that reach the limit even if each buffered delete hides one. */
    get pageSize(): number;
    /**
     * @param {ReadonlyMap<string, State>} page The stored keys, in the order of the scan.
     * @param {boolean} isLast
     */
    append(page: ReadonlyMap<string, State>, isLast: boolean): void;
    #private;
}
export type RangeOptions<KeysOnly extends boolean = false> = {
    /**
     * The maximum number of rows.
     */
    limit?: number | undefined;
    /**
     * Returns the last key first.
     */
    reverse?: boolean | undefined;
    /**
     * Omits the values.
     */
    keysOnly?: KeysOnly | undefined;
};
import type { Value } from "./rows.js";
import type { State } from "./writes.js";
import type { Data } from "./bytes.js";
import type { Write } from "./writes.js";
