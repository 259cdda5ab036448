// A persistent AVL tree. A change copies one path, and shares all other nodes with the previous tree.

/**
 * @template V
 * @typedef {{key: string, value: V, left: Tree<V>, right: Tree<V>, height: number, size: number}} Node
 */

/**
 * @template V
 * @typedef {Node<V> | null} Tree
 */

/** @param {Tree<unknown>} tree */
const height = (tree) => tree?.height ?? 0;

/**
 * Returns a node with the key and value of `item`.
 * @template V
 * @param {Tree<V>} left
 * @param {{key: string, value: V}} item
 * @param {Tree<V>} right
 * @returns {Node<V>}
 */
function node(left, { key, value }, right) {
  const size = (left?.size ?? 0) + 1 + (right?.size ?? 0);
  return { key, value, left, right, height: Math.max(height(left), height(right)) + 1, size };
}

/**
 * Like `node`, for subtrees whose heights differ by up to two.
 * @template V
 * @param {Tree<V>} left
 * @param {Node<V>} item
 * @param {Tree<V>} right
 * @returns {Node<V>}
 */
function balance(left, item, right) {
  if (left && left.height > height(right) + 1) {
    const { left: outer, right: inner } = left;
    if (!inner || inner.height <= height(outer)) return node(outer, left, node(inner, item, right));
    return node(node(outer, left, inner.left), inner, node(inner.right, item, right));
  }
  if (right && right.height > height(left) + 1) {
    const { left: inner, right: outer } = right;
    if (!inner || inner.height <= height(outer)) return node(node(left, item, inner), right, outer);
    return node(node(left, item, inner.left), inner, node(inner.right, right, outer));
  }
  return node(left, item, right);
}

/**
 * @template V
 * @param {Tree<V>} tree
 * @param {string} key
 * @param {V} value
 * @returns {Node<V>}
 */
export function insert(tree, key, value) {
  if (!tree || key === tree.key) return node(tree?.left ?? null, { key, value }, tree?.right ?? null);
  if (key < tree.key) return balance(insert(tree.left, key, value), tree, tree.right);
  return balance(tree.left, tree, insert(tree.right, key, value));
}

/**
 * @template V
 * @param {Tree<V>} tree
 * @param {string} key
 * @returns {Tree<V>}
 */
export function remove(tree, key) {
  if (!tree) return null;
  if (key < tree.key) return balance(remove(tree.left, key), tree, tree.right);
  if (key > tree.key) return balance(tree.left, tree, remove(tree.right, key));
  if (!tree.right) return tree.left;
  let next = tree.right;
  while (next.left) next = next.left;
  return balance(tree.left, next, remove(tree.right, next.key));
}

/**
 * Shows a tree as an immutable map, in the order in which JavaScript compares strings.
 * @template V
 * @implements {ReadonlyMap<string, V>}
 */
export class TreeMap {
  #root;

  /** @param {Tree<V>} root */
  constructor(root) {
    this.#root = root;
    /** @readonly */
    this.size = root?.size ?? 0;
    Object.freeze(this);
  }

  /** @param {string} key */
  get(key) {
    return this.#find(key)?.value;
  }

  /** @param {string} key */
  has(key) {
    return this.#find(key) !== null;
  }

  keys() {
    return this.#walk(({ key }) => key);
  }

  values() {
    return this.#walk(({ value }) => value);
  }

  entries() {
    return this.#walk(({ key, value }) => /** @type {[string, V]} */ ([key, value]));
  }

  [Symbol.iterator]() {
    return this.entries();
  }

  /**
   * @param {(value: V, key: string, map: ReadonlyMap<string, V>) => void} visit
   * @param {unknown} [thisArgument]
   */
  forEach(visit, thisArgument) {
    for (const [key, value] of this) visit.call(thisArgument, value, key, this);
  }

  /** @param {string} key */
  #find(key) {
    let tree = this.#root;
    while (tree && tree.key !== key) tree = key < tree.key ? tree.left : tree.right;
    return tree;
  }

  /**
   * @template T
   * @param {(node: Node<V>) => T} select
   * @returns {Generator<T, undefined, unknown>}
   */
  *#walk(select) {
    const ancestors = [];
    for (let tree = this.#root; ; ) {
      for (; tree; tree = tree.left) ancestors.push(tree);
      const next = ancestors.pop();
      if (!next) return;
      yield select(next);
      tree = next.right;
    }
  }
}

// Node.js hides private fields, so `console.log` would show only the size.
Object.defineProperty(TreeMap.prototype, Symbol.for("nodejs.util.inspect.custom"), {
  /** @this {TreeMap<unknown>} */
  value() {
    return new Map(this);
  },
});
