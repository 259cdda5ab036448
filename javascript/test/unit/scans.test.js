import assert from "node:assert/strict";
import { test } from "node:test";
import { If, StorageQuotaError, UnavailableError } from "../../src/index.js";
import { imitateBrowser } from "../navigator.js";
import { connect, hang, lose, ok, page, refuse, rejected, rows, stepsOf, written } from "./fake.js";
import { finish, pause } from "./time.js";

const cut = ok({ id: "7", parts: [{ cursor: "first" }, { cursor: "second" }] });
const done = () => new Response(null, { status: 204 });
/** @param {string[]} keys */
const end = (...keys) => ok({ keys: rows(keys) }, { "Scatter-End": "true" });

test("a paged snapshot reads all parts, renews its cut after a minute, and frees it", async () => {
  const empty = ok({ keys: [] }, { "Scatter-Cursor": "more" });
  const { client, requests } = connect([refuse(429, "too-many-cuts"), cut, empty, end("a"), done, end("b"), done]);
  const entries = client.scan("", { snapshot: true, keysOnly: true, pageSize: 5 });
  assert.equal((await finish(entries.next())).value?.key, "a");
  pause(60_000);
  assert.equal((await entries.next()).value?.key, "b");
  assert.ok((await entries.next()).done);
  const get = (/** @type {string} */ cursor) => `GET /v1/cuts/7?prefix=&cursor=${cursor}&limit=5&keys_only=true`;
  const [create, renew, free] = ["POST /v1/cuts?prefix=", "PUT /v1/cuts/7?prefix=", "DELETE /v1/cuts/7?prefix="];
  assert.deepEqual(
    requests.map(({ method, path }) => `${method} ${path}`),
    [create, create, get("first"), get("more"), renew, get("second"), free],
  );
});

test("a paged snapshot makes one attempt to free its cut, however it ends", async () => {
  for (const how of ["break", "abort", "close", "lost"]) {
    const controller = new AbortController();
    const next = how === "lost" ? [refuse(410, "cut-lost")] : [];
    const { client, requests } = connect([cut, end("a"), ...next, how === "break" ? hang : lose]);
    const entries = client.scan("", { snapshot: true, signal: controller.signal });
    await entries.next();
    if (how === "abort") controller.abort();
    if (how === "close") await client.close();
    if (how === "break") await finish(entries.return());
    else await assert.rejects(finish(entries.next()), /abort|closed|cut-lost/);
    assert.equal(requests.filter(({ method }) => method === "DELETE").length, 1);
  }
});

test("a page of a snapshot without a cursor or an end is not an answer", async () => {
  const entries = connect([cut, ok({ keys: [] })]).client.scan("", { snapshot: true });
  await assert.rejects(finish(entries.next()), UnavailableError);
  await assert.rejects(connect(cut).client.scan("", { snapshot: true, reverse: true }).next(), TypeError);
});

test("folders can begin at a key, and an entry has its creation version", async () => {
  const body =
    '{"keys":[{"key":"a/m","version":9007199254740995,"created":9007199254740993},{"key":"a/n","version":4}]}';
  const { client, requests } = connect(ok(body));
  const { entries } = await client.page({ prefix: "a/", start: "a/m" }, { delimiter: "/" });
  assert.equal(entries.map(({ created }) => created).join(), "9007199254740993,4");
  assert.equal(requests[0]?.path, "/v1/kv?prefix=a%2F&start=a%2Fm&delimiter=%2F");
});

test("range conditions reach the server, also when a browser revokes the write", async (context) => {
  context.after(imitateBrowser());
  const { client, requests } = connect([page([], "token"), refuse(507, "storage-quota", { prefix: "" }), rejected]);
  const { seen } = await client.page("a/", { seen: true });
  const when = [If.unchanged(seen), If.empty("a/"), If.empty({ start: undefined, end: "a/" })];
  await assert.rejects(finish(client.put("b", "", { when })), StorageQuotaError);
  const sent = [
    { unchanged: "token" },
    { prefix_base64: "YS8=", exists: false },
    { end_base64: "YS8=", exists: false },
  ];
  assert.deepEqual([stepsOf(requests[1], "if"), stepsOf(requests[2], "if").slice(2)], [sent, sent]);
  assert.throws(() => If.unchanged(null), TypeError);
  await assert.rejects(
    connect(written).client.transact((txn) => txn.scan("a/", { limit: 0 })),
    RangeError,
  );
});
