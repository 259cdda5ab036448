import assert from "node:assert/strict";
import { test } from "node:test";
import { ConflictError, If } from "../../src/index.js";
import { connect, keysOf, ok, refuse, rejected, written } from "./fake.js";
import { advance, finish } from "./time.js";

/** @param {string} value */
const found = (value, ttl_ms = /** @type {number | null} */ (null)) =>
  ok({ succeeded: true, results: [{ key: "a", version: 1, value, ttl_ms }] });

test("a conflict runs the function again, until the timeout", async () => {
  /** @param {import("../../src/index.js").Transaction} txn */
  const double = async (txn) => {
    txn.put("a", (await txn.get("a"))?.text.repeat(2) ?? "");
    return (await txn.get("a"))?.text;
  };
  assert.equal(await finish(connect([found("x"), rejected, found("y"), written]).client.transact(double)), "yy");
  const { client } = connect((request) => (request.headers["Idempotency-Key"] ? rejected : found("x"))(request));
  await assert.rejects(finish(client.transact(double)), ConflictError);
});

test("a false condition of the caller is not a conflict", async () => {
  const write = connect(rejected).client.transact((txn) => txn.delete("a"), { when: [If.exists("b")] });
  await assert.rejects(finish(write), { name: "ConditionFailedError", index: 0 });
});

test("an exception counts only if the reads are still current", async () => {
  const unchanged = ok({ succeeded: true, results: [] });
  const { client } = connect([found("outdated"), rejected, found("current"), unchanged]);
  const work = client.transact(async (txn) => Promise.reject(new Error((await txn.get("a"))?.text)));
  await assert.rejects(finish(work), { message: "current" });
});

test("concurrent reads check each other, and do not see later writes", async () => {
  const { client, requests } = connect([found("1"), found("2"), written]);
  const values = await client.transact((txn) => {
    const reads = Promise.all([txn.get("a"), txn.get("b")]);
    txn.put("b", "new");
    return reads;
  });
  assert.equal(values.map((value) => value?.text).join(), "1,2");
  assert.deepEqual(
    requests.map((request) => keysOf(request, "if")),
    [[], ["a"], ["a", "b"]],
  );
});

test("a function that loops on values from different moments is stopped", async () => {
  const { client } = connect([...Array(9).fill(found("x")), rejected]);
  let runs = 0;
  const work = client.transact(async (txn) => {
    if (++runs > 1) return "again";
    for (let index = 0; index < 32; index++) await txn.get(String(index % 9));
    return "unchecked";
  });
  assert.equal(await finish(work), "again");
});

test("keepTtl writes the time that is left, or deletes a key that has none", async () => {
  for (const [elapsed, step] of /** @type {const} */ ([
    [400, /"ttl_ms":600/],
    [1000, /"op":"delete"/],
  ])) {
    const { client, requests } = connect([found("x", 1000), written]);
    await client.transact(async (txn) => {
      await txn.get("a");
      txn.put("a", "y", { keepTtl: true, ttlMs: 9000 });
      await advance(elapsed);
    });
    assert.match(String(requests[1]?.init.body), step);
  }
});

test("a value that is too large for a transaction is read alone", async () => {
  const { client, requests } = connect([refuse(413, "too-large"), ok("large", { ETag: '"5"' }), written]);
  await client.transact(async (txn) => txn.put("b", (await txn.get("a"))?.text ?? ""));
  assert.match(String(requests[2]?.init.body), /"version":5/);
});

test("a write after the function's end is an error", async () => {
  const txn = await connect(written).client.transact((txn) => txn);
  assert.throws(() => txn.delete("a"), /ended/);
});

test("a delete within a transaction does not drop a condition", async () => {
  const { client } = connect(written);
  const work = client.transact((/** @type {any} */ txn) => txn.delete("a", { when: [If.exists("b")] }));
  await assert.rejects(finish(work), TypeError);
  await client.transact((txn) => ["a"].forEach(txn.delete));
});
