import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

/** @param {string} path From the top of the repository. */
const read = (path) => String(readFileSync(new URL(`../../../${path}`, import.meta.url)));

test("both manifests describe the same package, with the workspace's version and licence", () => {
  const [inner, outer] = [JSON.parse(read("javascript/package.json")), JSON.parse(read("package.json"))];
  assert.equal(inner.version, /^\[workspace\.package\][^[]*^version = "(.*)"/m.exec(read("Cargo.toml"))?.[1]);
  for (const field of ["name", "version", "license", "engines"]) assert.deepEqual(outer[field], inner[field]);
  assert.equal(JSON.stringify(outer.exports), JSON.stringify(inner.exports).replaceAll("./", "./javascript/"));
  assert.equal(read("javascript/LICENSE"), read("LICENSE"));
});

test("the guide shows the election, which takes at most 25 lines", () => {
  const election = read("javascript/examples/elect.js");
  assert.ok(election.trimEnd().split("\n").length <= 25);
  assert.ok(read("docs/how-to/javascript.md").includes(`\`\`\`js\n${election}\`\`\``));
});
