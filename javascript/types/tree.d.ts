/**
 * @template V
 * @param {Tree<V>} tree
 * @param {string} key
 * @param {V} value
 * @returns {Node<V>}
 */
export function insert<V>(tree: Tree<V>, key: string, value: V): Node<V>;
/**
 * @template V
 * @param {Tree<V>} tree
 * @param {string} key
 * @returns {Tree<V>}
 */
export function remove<V>(tree: Tree<V>, key: string): Tree<V>;
/**
 * Shows a tree as an immutable map, in the order in which JavaScript compares strings.
 * @template V
 * @implements {ReadonlyMap<string, V>}
 */
export class TreeMap<V> implements ReadonlyMap<string, V> {
    /** @param {Tree<V>} root */
    constructor(root: Tree<V>);
    /** @readonly */
    readonly size: number;
    /** @param {string} key */
    get(key: string): V | undefined;
    /** @param {string} key */
    has(key: string): boolean;
    keys(): Generator<string, undefined, unknown>;
    values(): Generator<V, undefined, unknown>;
    entries(): Generator<[string, V], undefined, unknown>;
    /**
     * @param {(value: V, key: string, map: ReadonlyMap<string, V>) => void} visit
     * @param {unknown} [thisArgument]
     */
    forEach(visit: (value: V, key: string, map: ReadonlyMap<string, V>) => void, thisArgument?: unknown): void;
    [Symbol.iterator](): Generator<[string, V], undefined, unknown>;
    #private;
}
export type Node<V> = {
    key: string;
    value: V;
    left: Tree<V>;
    right: Tree<V>;
    height: number;
    size: number;
};
export type Tree<V> = Node<V> | null;
