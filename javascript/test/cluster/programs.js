// Starts programs, and ends them with their test.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { Client } from "../../src/index.js";

/** @import { TestContext } from "node:test" */

/** @type {string} */
export const TOP = fileURLToPath(new URL("../../..", import.meta.url));
export const TIMEOUT_MS = 90_000;

// npm needs Node.js on the PATH.
const PATH = `${dirname(process.execPath)}:${process.env.PATH}`;
const SCRATCH = mkdtempSync(`${tmpdir()}/scatter-javascript-`);
process.on("exit", () => rmSync(SCRATCH, { recursive: true, force: true, maxRetries: 5 }));

/** @returns {string} */
export const newDirectory = () => mkdtempSync(`${SCRATCH}/`);

/**
 * @param {() => unknown} condition
 * @param {string} goal
 */
export async function until(condition, goal) {
  for (const deadline = Date.now() + TIMEOUT_MS; !(await condition()); await sleep(50)) {
    assert.ok(Date.now() < deadline, `timed out waiting for ${goal}`);
  }
}

/**
 * Starts a program without the caller's settings for Scatter or npm.
 * @param {TestContext} context
 * @param {string[]} command
 * @param {string} cwd
 */
export function start(context, [program, ...words], cwd, variables = {}) {
  const child = spawn(program, words, { cwd, env: { PATH, HOME: SCRATCH, ...variables } });
  const output = { stdout: "", stderr: "" };
  for (const name of /** @type {const} */ (["stdout", "stderr"])) {
    child[name].setEncoding("utf8").on("data", (/** @type {string} */ text) => {
      output[name] += text;
    });
  }
  let hasEnded = false;
  const ended = once(child, "close").finally(() => {
    hasEnded = true;
  });
  context.after(() => {
    child.kill();
    return ended;
  });
  return {
    output,
    /** @param {string} text */
    async expect(text) {
      await until(() => hasEnded || output.stdout.includes(text), text);
      assert.ok(output.stdout.includes(text), `${program} ended without "${text}": ${output.stderr}`);
    },
    /** Waits until the program ends by itself, and returns its output. */
    async wait(code = 0) {
      await until(() => hasEnded, `the end of ${program}`);
      assert.equal(child.exitCode, code, output.stderr);
      return output.stdout;
    },
  };
}

/**
 * Returns the code blocks of a page in one language.
 * @param {string} page
 * @param {string} language
 */
export function blocks(page, language) {
  const text = String(readFileSync(TOP + page));
  return Array.from(text.matchAll(new RegExp(`\`\`\`${language}\\n(.*?)\`\`\``, "gs")), ([, code = ""]) => code);
}

/**
 * Starts a cluster that allows the pages of an origin, and returns its gateway's URL.
 * @param {TestContext} context
 * @param {string} origin
 */
export async function startCluster(context, origin) {
  const offset = Number(execFileSync(`${TOP}scripts/free-offset.py`));
  const command = [`${process.env.SCATTER_PROGRAMS}/scatterctl`, "dev", "--ports", String(offset)];
  const cluster = start(context, command, newDirectory(), { SCATTER_HTTP__CORS_ORIGINS: origin });
  await cluster.expect("Scatter is ready");
  const gateway = `http://127.0.0.1:${8080 + offset}`;
  // A new cluster enables its features after a delay.
  await new Client({ servers: gateway, token: "", timeoutMs: TIMEOUT_MS }).snapshot("ready/");
  return gateway;
}
