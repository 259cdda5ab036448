// Tests the calls that the fault suite in conformance/ does not make.

import assert from "node:assert/strict";
import { Client, If, LockTakenError, Op, StorageQuotaError, toBytes, UnknownOutcomeError } from "../../src/index.js";
import { imitateBrowser } from "../navigator.js";
import { TIMEOUT_MS, until } from "./programs.js";

/**
 * @param {import("node:test").TestContext} context
 * @param {string} gateway
 */
export async function testCalls(context, gateway) {
  const client = new Client({ servers: gateway, token: "", timeoutMs: TIMEOUT_MS });
  const ttlMs = 600_000;

  await context.test("reads show metadata, TTLs and sessions, and a put can keep them", async () => {
    const [session, meta] = [await client.session({ ttlMs }), "a b+%\udcff"];
    const version = await client.put("meta/bound", "1", { meta, session, onEnd: 5000 });
    await client.put("meta/bound", "22", { meta, session: "retain", when: [If.version("meta/bound", version)] });
    await client.put("meta/timed", "", { ttlMs, when: [If.meta("meta/bound", meta)] });
    const [bound, timed] = await client.getMany(["meta/bound", "meta/timed"]);
    assert.ok(bound && timed?.ttlMs && timed.ttlMs <= ttlMs + 1000 && timed.meta === "" && timed.session === null);
    for (const entry of [bound, await client.get("meta/bound"), ...(await client.snapshot("meta/b"))]) {
      const fields = [entry?.key, entry?.version, entry?.text, entry?.size, entry?.meta, entry?.session];
      assert.deepEqual(fields, ["meta/bound", bound.version, "22", 2, meta, session.id]);
      assert.ok(Number(entry?.modified) > 0 && entry?.created === version);
    }
    for await (const { changes } of client.watch({ key: "meta/bound" })) {
      if (!changes[0]) continue;
      assert.equal(changes[0].deleted ?? changes[0].onEnd, 5000);
      break;
    }
    assert.equal((await client.inspectSession(session.id))?.ttlMs, ttlMs);
    await session.end();
    assert.equal(await client.inspectSession(session.id), null);
  });

  await context.test("pages have cursors and folders", async () => {
    const folders = ["tree/a/", "tree/\udcc3/", "tree/€/"];
    for (const key of ["tree/0", ...folders.flatMap((folder) => [`${folder}1`, `${folder}2`])])
      await client.put(key, "");
    for (const pageSize of [1, 100]) {
      /** @type {string | null} */
      let cursor = null;
      const names = [];
      do {
        /** @type {import("../../src/index.js").Page<import("../../src/index.js").KeyInfo>} */
        const page = await client.page("tree/", { delimiter: "/", keysOnly: true, pageSize, cursor });
        names.push(...page.entries.map(({ key }) => key), ...page.prefixes);
        cursor = page.cursor;
      } while (cursor);
      assert.deepEqual(names, ["tree/0", ...folders]);
    }
  });

  await context.test("a prefix reports its usage, and a token its user", async () => {
    await client.put("used/a", "value");
    await until(async () => (await client.usage("used/")).keys === 1, "the usage");
    const { prefix, bytes, exact, limit, exceeded } = await client.usage("used/");
    assert.deepEqual([prefix, limit, exceeded], ["used/", { keys: null, bytes: null }, false]);
    assert.ok(bytes >= 5 && typeof exact === "boolean");
    const { mode, prefixes } = await client.identity();
    assert.deepEqual([mode, prefixes], ["off", [{ prefix: "", read: true, write: true, singleKey: false }]]);
  });

  await context.test("a watch can start now, and omit values", async () => {
    await client.put("now/old", "");
    const seen = [];
    for await (const { kind, changes } of client.watch("now/", { from: "now", keysOnly: true })) {
      if (kind === "live") await client.put("now/new", toBytes("abc"), { ttlMs: 1 });
      seen.push(...changes.map((change) => [change.key, change.deleted ?? change.size, "value" in change]));
      if (seen.length >= 2) break;
    }
    assert.deepEqual(seen, [
      ["now/new", 3, false],
      ["now/new", "expired", false],
    ]);
  });

  await context.test("a limited wait for a lock ends", async () => {
    await client.withLock("locks/limited", { ttlMs }, async () => {
      for (const timeoutMs of [0, 100]) {
        await assert.rejects(
          client.withLock("locks/limited", { ttlMs, timeoutMs }, () => {}),
          LockTakenError,
        );
      }
    });
    assert.equal(await client.get("locks/limited"), null);
  });

  await context.test(
    "in a browser, a full prefix is reported only if no copy of the write applies",
    async (context) => {
      context.after(imitateBrowser());
      const type = "urn:scatter:problem:storage-quota";
      const full = JSON.stringify({ type, status: 507, prefix: "", retryable: false, outcome: "not_applied" });
      const keys = ["copy-a/key", "copy-b/key", "copy-c/key"];
      for (const isLate of [true, false]) {
        for (const key of keys) {
          await client.put(key, "old");
          /** @type {(() => Promise<Response>) | undefined} */
          let sendCopy;
          const resend = async (/** @type {string} */ url, /** @type {RequestInit} */ init) => {
            if (sendCopy) return fetch(url, init);
            sendCopy = () => fetch(url, { ...init, signal: null });
            if (!isLate) await sendCopy();
            return new Response(full, { status: 507 });
          };
          const browser = new Client({ servers: gateway, token: "", timeoutMs: TIMEOUT_MS, fetch: resend });
          const write = browser.commit([Op.put(key, "new")], { when: keys.map((other) => If.meta(other, "")) });
          await assert.rejects(write, isLate ? StorageQuotaError : UnknownOutcomeError);
          if (isLate) assert.equal((await sendCopy?.())?.status, 422);
          assert.equal((await client.get(key))?.text, isLate ? "old" : "new");
        }
      }
    },
  );

  await client.close();
}
