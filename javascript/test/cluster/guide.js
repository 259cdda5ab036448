// Installs the package outside the checkout, without a network, and runs the examples of the manual.

import assert from "node:assert/strict";
import { cpSync, existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { Client } from "../../src/index.js";
import { blocks, newDirectory, start, TIMEOUT_MS, TOP, until } from "./programs.js";

/** @import { TestContext } from "node:test" */

const GUIDE = "docs/how-to/javascript.md";
const ELECTION = String(readFileSync(`${TOP}javascript/examples/elect.js`));
const NPM = [String(process.env.NPM), "--offline", "--no-audit", "--no-fund", "--no-update-notifier"];

/**
 * Each function fills an empty directory, and returns the argument for `npm install`.
 * @type {Record<string, (context: TestContext, directory: string) => Promise<string>>}
 */
const SOURCES = {
  async "its package"(context, directory) {
    return `${directory}/${(await start(context, [...NPM, "pack", `${TOP}javascript`], directory).wait()).trim()}`;
  },
  async "a git URL"(context, directory) {
    for (const name of ["package.json", "javascript"]) cpSync(TOP + name, `${directory}/${name}`, { recursive: true });
    const commit = "git init -q && git add . && git -c user.name=Test -c user.email=test@example.com commit -qm Add";
    await start(context, ["sh", "-c", commit], directory).wait();
    return `git+file://${directory}`;
  },
};

/**
 * @param {TestContext} context
 * @param {string} gateway
 */
export async function testGuide(context, gateway) {
  const client = new Client({ servers: gateway, token: "", timeoutMs: TIMEOUT_MS });
  let project = "";
  /**
   * @param {TestContext} context
   * @param {string} code
   * @param {string[]} words
   */
  const run = (context, code, ...words) => {
    const file = `${project}/${readdirSync(project).length}.mjs`;
    writeFileSync(file, code);
    return start(context, [process.execPath, file, ...words], project, { SCATTER_GATEWAY: gateway });
  };

  for (const [name, prepare] of Object.entries(SOURCES)) {
    await context.test(`the client installs from ${name}, and runs its guide`, async (context) => {
      project = newDirectory();
      writeFileSync(`${project}/package.json`, "{}");
      await start(context, [...NPM, "install", await prepare(context, newDirectory())], project).wait();
      const installed = `${project}/node_modules/scatter-client`;
      assert.ok(existsSync(`${installed}/${JSON.parse(readFileSync(`${installed}/package.json`)).exports.types}`));
      const paths = String(readFileSync(TOP + GUIDE)).match(/node_modules\/[\w/-]+\.js/g);
      assert.ok(
        paths?.some((path) => existsSync(`${project}/${path}`)),
        "the guide names a file for browsers",
      );
      await client.deletePrefix("reports/");
      // The program must exit by itself, and without warnings.
      const guide = run(context, blocks(GUIDE, "js").join("\n").replace(ELECTION, ""));
      await guide.wait();
      assert.deepEqual([guide.output.stderr, (await client.get("reports/today"))?.text], ["", "done"]);
    });
  }

  await context.test("the README and the page on clients are correct", async (context) => {
    await run(context, blocks("javascript/README.md", "js").join("\n")).wait();
    const [[code = ""], [printed]] = [blocks("docs/how-to/clients.md", "js"), blocks("docs/how-to/clients.md", "text")];
    assert.equal(await run(context, code).wait(), printed);
  });

  await context.test("the election follows its configuration, and a deposed leader exits", async (context) => {
    const first = run(context, ELECTION, "first");
    await first.expect("leading");
    const second = run(context, ELECTION, "second");
    await client.put("config/step", "1000000");
    await first.expect("the step is 1000000");
    await until(async () => Number((await client.get("ticks"))?.text) >= 1_000_000, "a large step");
    assert.ok(!second.output.stdout.includes("leading"));
    await client.delete("leaders/clock");
    await second.expect("leading");
    await first.wait(1);
    assert.match(first.output.stderr, /LockLostError/);
  });
}
