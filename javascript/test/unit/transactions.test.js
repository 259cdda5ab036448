import assert from "node:assert/strict";
import { test } from "node:test";
import { ConditionFailedError, ConflictError, If, UnavailableError, UnknownOutcomeError } from "../../src/index.js";
import { connect, keysOf, ok, page, refuse, rejected, stepsOf, written } from "./fake.js";
import { advance, finish } from "./time.js";

/** @param {string} value */
const found = (value, ttl_ms = /** @type {number | null} */ (null)) =>
  ok({ succeeded: true, results: [{ key: "a", version: 1, value, ttl_ms }] });

const holds = ok({ succeeded: true, results: [] });

test("a conflict runs the function again, until the timeout", async () => {
  /** @param {import("../../src/index.js").Transaction} txn */
  const double = async (txn) => {
    txn.put("a", (await txn.get("a"))?.text.repeat(2) ?? "");
    return (await txn.get("a"))?.text;
  };
  assert.equal(await finish(connect([found("x"), rejected, found("y"), written]).client.transact(double)), "yy");
  const { client } = connect((request) => (request.headers["Idempotency-Key"] ? rejected : found("x"))(request), {
    timeoutMs: 1500,
  });
  await assert.rejects(finish(client.transact(double)), ConflictError);
});

test("a false condition of the caller is not a conflict", async () => {
  const write = connect(rejected).client.transact((txn) => txn.delete("a"), { when: [If.exists("b")] });
  await assert.rejects(finish(write), { name: "ConditionFailedError", index: 0 });
});

test("an exception counts only if the reads are still current", async () => {
  const { client } = connect([found("outdated"), rejected, found("current"), holds]);
  const work = client.transact(async (txn) => Promise.reject(new Error((await txn.get("a"))?.text)));
  await assert.rejects(finish(work), { message: "current" });
});

test("a refused read counts only if the earlier reads are still current", async () => {
  const forbidden = refuse(403, "forbidden");
  const { client, requests } = connect([found("outdated"), forbidden, rejected, found("current"), forbidden, holds]);
  const work = client.transact(async (txn) => txn.get((await txn.get("a"))?.text ?? ""));
  await assert.rejects(finish(work), { kind: "forbidden" });
  assert.equal(requests.length, 6);
});

test("every error of the client is validated, except for an outage", async () => {
  for (const [error, expected] of /** @type {const} */ ([
    [new ConditionFailedError(0), 4],
    [new ConflictError(), 4],
    [new UnavailableError(), 1],
    [new UnknownOutcomeError(), 1],
  ])) {
    const { client, requests } = connect([found("outdated"), rejected, found("current"), holds]);
    const work = client.transact((txn) => txn.get("a").then(() => Promise.reject(error)));
    await assert.rejects(finish(work), error);
    assert.equal(requests.length, expected);
  }
});

test("an endless scan is refused, and its pages are validated", async () => {
  const { client, requests } = connect((request) => (request.method === "GET" ? page([], "x", "c") : holds)(request));
  await assert.rejects(finish(client.transact((txn) => txn.scan("a/"))), { kind: "too-large" });
  assert.equal(stepsOf(requests.at(-1), "if").length, 100);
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

/** @type {import("./fake.js").Answer} */
const commits = (request) => ok({ succeeded: true, results: stepsOf(request, "then").map(() => ({})) })(request);

/** @param {{key: string, text?: string}[]} rows */
const show = (rows) => rows.map(({ key, text }) => (text === undefined ? key : `${key}=${text}`)).join(" ");

test("a scan merges the run's earlier writes, and each page becomes a condition", async () => {
  const pages = [page(["a/1", "a/3"], "x", "c"), page([], "y", "d"), holds, page(["a/4", "a/6"], "z")];
  const { client, requests } = connect([...pages, commits]);
  const rows = await client.transact((txn) => {
    for (const key of ["a/2", "a/5", "a/\udcff", "a/€", "a", "b/1"]) txn.put(key, "new");
    txn.delete("a/3");
    txn.add("a/4", 2);
    txn.add("a/7", 2);
    const rows = txn.scan("a/");
    txn.delete("a/1");
    return rows;
  });
  assert.equal(show(rows), "a/1=1 a/2=new a/4=3 a/5=new a/6=1 a/7=2 a/€=new a/\udcff=new");
  assert.deepEqual(stepsOf(requests.at(-1), "if"), [{ unchanged: "x" }, { unchanged: "y" }, { unchanged: "z" }]);
});

test("a limited scan fetches only the rows that it needs, but covers the last one", async () => {
  const { client, requests } = connect([page(["a/8", "a/7"], "x", "c"), page(["a/5"], "y", "d"), commits]);
  const rows = await client.transact((txn) => {
    for (const key of ["a/6", "a/1", "a/9", "0/7"]) txn.put(key, "");
    txn.delete("a/8");
    txn.add("a/7");
    return txn.scan({ end: "a/9" }, { limit: 2, reverse: true, keysOnly: true });
  });
  assert.equal(show(rows), "a/7 a/6");
  const path = "/v1/kv?end=a%2F9&keys_only=true&reverse=true";
  assert.deepEqual(
    [requests[0]?.path, requests[1]?.path],
    [`${path}&limit=3&seen=true`, `${path}&limit=1&seen=true&cursor=c`],
  );
  assert.equal(requests.filter(({ method }) => method === "GET").length, 2);
});

test("a scan with one bound stays in its partition", async () => {
  const rows = await connect([page([], "x"), page([], "y"), commits]).client.transact(async (txn) => {
    for (const key of ["a", "a/1", "a/2", "a0", "b/3"]) txn.put(key, "");
    return [await txn.scan({ start: "a/2" }), await txn.scan({ end: "a/2" })];
  });
  assert.deepEqual(rows.map(show), ["a/2=", "a/1="]);
});

test("an empty bound of a scan counts as missing", async () => {
  const rows = await connect([page([], "x"), commits]).client.transact((txn) => {
    for (const key of ["/1", "a/1"]) txn.put(key, "");
    return txn.scan({ start: "", end: "a/2" });
  });
  assert.equal(show(rows), "a/1=");
});

test("a run that only scans is validated, unless it has read a single page", async () => {
  const single = connect(page(["a/1"], "x"));
  await single.client.transact(async (txn) => [await txn.scan("a/"), await txn.get("a/1")]);
  assert.equal(single.requests.length, 1);
  for (const fails of [false, true]) {
    const { client } = connect([page([], "x", "c"), page([], "y"), holds, rejected, page(["a/1"], "z")]);
    const work = client.transact(async (txn) => {
      const rows = await txn.scan("a/");
      if (fails && rows.length === 0) throw new Error("outdated");
      return show(rows);
    });
    assert.equal(await finish(work), "a/1=1");
  }
});

test("adds read nothing, combine, and fold into a put or a delete", async () => {
  const { client, requests } = connect(commits);
  await client.transact((txn) => {
    txn.put("b", "5", { ttlMs: 9 });
    txn.delete("c");
    for (const key of ["a", "a", "b", "c", "d"]) txn.add(key, 2);
    txn.delete("d");
  });
  const steps = stepsOf(requests[0], "then").map((step) => [
    step.op,
    step.by ?? atob(step.value_base64 ?? ""),
    step.ttl_ms,
  ]);
  assert.equal(steps.join(" "), "put,7,9 put,2, add,4, delete,,");
  assert.deepEqual([requests.length, keysOf(requests[0], "if")], [1, []]);
});

test("a read of a key with an add shows the sum, and is validated", async () => {
  const { client, requests } = connect([found("40"), written]);
  const sum = await client.transact((txn) => {
    txn.add("a", 2);
    return txn.get("a");
  });
  assert.deepEqual([sum?.text, keysOf(requests[1], "if"), stepsOf(requests[1], "then")[0].by], ["42", ["a"], 2]);
  for (const value of ["", "1\n", "0x1", String(2n ** 63n - 1n)]) {
    const work = connect([found(value), holds]).client.transact((txn) => {
      txn.add("a");
      return txn.get("a");
    });
    await assert.rejects(work, { name: "RefusedError", kind: "add-failed" });
  }
});

test("the TTL of an add applies only if that add creates the key", async () => {
  const { client, requests } = connect([ok({ succeeded: true, results: [null] }), commits]);
  const ttlMs = await client.transact((txn) => {
    txn.put("b", "5");
    txn.delete("c");
    for (const ttlMs of [7000, 9000]) for (const key of "abc") txn.add(key, 1, { ttlMs });
    assert.throws(() => txn.add("a", 1, /** @type {any} */ ({ when: [] })), TypeError);
    return txn.ttlMs("a");
  });
  assert.deepEqual([ttlMs, ...stepsOf(requests[1], "then").map((step) => step.ttl_ms)], [7000, undefined, 7000, 7000]);
});
