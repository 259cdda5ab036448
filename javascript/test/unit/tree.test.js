import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { insert, remove, TreeMap } from "../../src/tree.js";

/** @typedef {import("../../src/tree.js").Tree<number>} Tree */

/**
 * @param {Tree} tree
 * @returns {NonNullable<Tree>[]}
 */
const nodes = (tree) => (tree ? [tree, ...nodes(tree.left), ...nodes(tree.right)] : []);

test("every version of a tree keeps its contents and its balance, and shares all but one path", () => {
  /** @type {Tree} */
  let tree = null;
  /** @type {Map<string, number>} */
  const model = new Map();
  const versions = [];
  for (let step = 0, random = 1; step < 1000; step++) {
    random = (random * 48271) % 2147483647;
    const [key, isDelete] = [String(random % 200), step % 3 === 2];
    const before = new Set(nodes(tree));
    tree = isDelete ? remove(tree, key) : insert(tree, key, step);
    if (isDelete) model.delete(key);
    else model.set(key, step);
    assert.ok(nodes(tree).filter((node) => !before.has(node)).length <= 16);
    assert.ok(nodes(tree).every(({ left, right }) => Math.abs((left?.height ?? 0) - (right?.height ?? 0)) <= 1));
    versions.push({ map: new TreeMap(tree), expected: [...model].sort(([a], [b]) => (a < b ? -1 : 1)) });
  }
  for (const { map, expected } of versions) assert.equal(`${map.size} ${[...map]}`, `${expected.length} ${expected}`);
});

test("a tree has the read interface of a map", () => {
  const map = new TreeMap(insert(insert(null, "b", 2), "a", 1));
  assert.deepEqual([map.get("a"), map.get("c"), map.has("b"), map.has("")], [1, undefined, true, false]);
  assert.deepEqual([...map.keys(), ...map.values()], ["a", "b", 1, 2]);
  assert.deepEqual(Object.fromEntries(map.entries()), { a: 1, b: 2 });
  /** @type {unknown[]} */
  const calls = [];
  map.forEach((value, key, self) => void calls.push(value, key, self === map));
  assert.deepEqual(calls, [1, "a", true, 2, "b", true]);
  assert.equal(inspect(map), "Map(2) { 'a' => 1, 'b' => 2 }");
});
