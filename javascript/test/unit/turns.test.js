import assert from "node:assert/strict";
import { test } from "node:test";
import { ConflictError } from "../../src/index.js";
import { Turns } from "../../src/turns.js";
import { connect, ok, rejected, stepsOf, written } from "./fake.js";
import { advance, finish } from "./time.js";

/** @import { ClientOptions, Transaction } from "../../src/index.js" */

/**
 * Connects to a store with one key, whose requests take 1 ms.
 * @param {ClientOptions} options
 */
function connectToKey(options = {}) {
  let version = 1;
  return connect(async (request) => {
    await delay(1);
    const [[condition], [step]] = [stepsOf(request, "if"), stepsOf(request, "then")];
    if (condition && condition.version !== version) return rejected(request);
    if (step.op === "get") return ok({ succeeded: true, results: [{ key: "a", version, value: "" }] })(request);
    version++;
    return written(request);
  }, options).client;
}

/** @param {number} duration */
const delay = (duration) => new Promise((resolve) => setTimeout(resolve, duration));

/** @param {number} duration */
const update = (duration) => async (/** @type {Transaction} */ txn) => {
  await txn.get("a");
  await delay(duration);
  txn.put("a", "");
};

test("competing calls commit in order, with two runs each, and a newcomer does not overtake", async () => {
  const client = connectToKey();
  /** @type {number[]} */
  const order = [];
  let runs = 0;
  const call = async (/** @type {number} */ index) => {
    await client.transact((txn) => {
      runs++;
      return update(index === 8 ? 1 : 10)(txn);
    });
    order.push(index);
  };
  await finish(Promise.all([...[0, 1, 2, 3, 4, 5, 6, 7].map(call), delay(30).then(() => call(8))]));
  assert.deepEqual([order.join(""), runs], ["012345678", 17]);
});

test("a run that a later read stops before its write also gets a turn", async () => {
  const client = connectToKey({ timeoutMs: 1000 });
  let isDone = false;
  const compete = async () => {
    while (!isDone) await client.transact(update(1));
  };
  const slow = client.transact(async (txn) => {
    await txn.get("a");
    await delay(20);
    await txn.get("b");
    txn.put("a", "");
  });
  await finish(Promise.all([compete(), slow.finally(() => (isDone = true))]));
});

test("functions that outlast their turns still commit", async () => {
  const client = connectToKey();
  await finish(Promise.all([1500, 1500, 1500].map((duration) => client.transact(update(duration)))));
});

test("a call that times out in the queue reports a conflict", async () => {
  const client = connectToKey({ timeoutMs: 1000 });
  const calls = await finish(Promise.allSettled([600, 600, 600].map((duration) => client.transact(update(duration)))));
  assert.deepEqual(
    calls.map((call) => call.status === "fulfilled" || call.reason.constructor),
    [true, true, ConflictError],
  );
});

test("the pause after a conflict does not grow", async () => {
  const absent = ok({ succeeded: true, results: [null] });
  const { client, requests } = connect([...Array(20).fill([absent, rejected]).flat(), absent, written]);
  await finish(client.transact(async (txn) => txn.put("b", (await txn.get("a"))?.text ?? "")));
  assert.ok((requests[41]?.at ?? Infinity) - (requests[0]?.at ?? 0) <= 20 * 11);
});

test("a turn ends after a second, a cancelled call leaves the queue, and an empty queue is deleted", async () => {
  const [turns, cancelled, { signal }] = [new Turns(), new AbortController(), new AbortController()];
  const first = await turns.take("a", signal);
  const [second, third] = [turns.take("a", cancelled.signal), turns.take("a", signal)];
  cancelled.abort();
  await assert.rejects(second, { name: "AbortError" });
  await advance(999);
  assert.ok(!first.isOver);
  const turn = await finish(third);
  first.end();
  await advance(1);
  assert.ok(turns.isTaken("a"));
  turn.end();
  await advance(1);
  assert.ok(!turns.isTaken("a"));
});
