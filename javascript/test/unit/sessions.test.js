import assert from "node:assert/strict";
import { test } from "node:test";
import { If, LockLostError, LockTakenError, SessionLostError, UnknownOutcomeError } from "../../src/index.js";
import { connect, hang, keysOf, lose, ok, refuse, rejected, respond, unreachable, written } from "./fake.js";
import { advance, finish, pause, stepWallClock } from "./time.js";

/** @import { Answer, Sent } from "./fake.js" */

const alive = ok({ id: "0".repeat(32) });
const granted = ok("", { ETag: '"9"' });

/** @param {Sent} request */
function kindOf({ method, path, headers }) {
  if (path.startsWith("/v1/kv")) return "lock";
  if (path === "/v1/txn") return headers["Idempotency-Key"] ? "write" : "verify";
  return method === "POST" ? "create" : method === "PUT" ? "keepAlive" : "end";
}

/** Connects to a working cluster. A test changes `answers` to break it. */
function cluster(options = {}) {
  const verify = ok({ succeeded: true, results: [] });
  const answers = { create: alive, keepAlive: alive, end: ok(""), lock: granted, write: written, verify };
  const { client, requests } = connect((request) => answers[kindOf(request)](request), options);
  const sent = (/** @type {string} */ kind) => requests.filter((request) => kindOf(request) === kind);
  return { client, answers, sent };
}

/** Like `cluster`, with a session of 10 s that holds a lock. */
async function holder(options = {}) {
  const fixture = cluster(options);
  const session = await fixture.client.session({ ttlMs: 10_000 });
  return { ...fixture, session, lock: await session.lock("lock") };
}

/**
 * @param {Answer[]} answers The last is repeated.
 * @returns {Answer}
 */
function inTurn(...answers) {
  return (request) => /** @type {Answer} */ (answers.length > 1 ? answers.shift() : answers[0])(request);
}

test("trust lasts for 90 % of the TTL from sending the last successful keep-alive", async () => {
  const { answers, session, sent } = await holder();
  const slow = /** @type {Answer} */ ((request) => new Promise((done) => setTimeout(() => done(alive(request)), 1500)));
  answers.keepAlive = inTurn(slow, unreachable);
  const lostAt = await finish(
    new Promise((done) => session.signal.addEventListener("abort", () => done(performance.now()))),
  );
  assert.equal(Math.round((lostAt - (sent("keepAlive")[0]?.at ?? 0)) / 10), 900);
  assert.match(String(session.signal.reason), /^SessionLostError.*no keep-alive succeeded in time \(http/);
});

test("the signals know of a pause before any timer runs, and no fenced write leaves", async () => {
  for (const interruption of [pause, stepWallClock]) {
    const { lock, sent } = await holder();
    const { signal } = lock;
    interruption(9000);
    assert.throws(() => signal.throwIfAborted(), LockLostError);
    assert.ok(signal.reason.cause instanceof SessionLostError);
    await assert.rejects(lock.put("a", "b"), LockLostError);
    assert.deepEqual(sent("write"), []);
  }
});

test("listeners learn of a suspension at once, although the timers stood still", async () => {
  const { session } = await holder();
  let isLost = false;
  session.signal.addEventListener("abort", () => {
    isLost = true;
  });
  stepWallClock(60_000);
  await advance(500);
  assert.ok(isLost);
});

test("a clock that is set back extends no trust", async () => {
  const { session } = await holder();
  stepWallClock(-60_000);
  assert.ok(!session.signal.aborted);
  stepWallClock(9000);
  assert.ok(session.signal.aborted);
});

test("keep-alives survive every error except the session's end", async () => {
  let isTokenMissing = false;
  const token = async () => (isTokenMissing ? Promise.reject(new Error("no token")) : "");
  const { answers, session } = await holder({ token });
  const busy = refuse(503, "overloaded", {}, { "Retry-After": "60" });
  for (const error of [hang, busy, refuse(401, "unauthenticated"), () => respond(404, "nginx"), ok("<html>")]) {
    answers.keepAlive = inTurn(error, alive);
    await advance(10_000);
  }
  isTokenMissing = true;
  await advance(4000);
  isTokenMissing = false;
  await advance(10_000);
  assert.ok(!session.signal.aborted);
  answers.keepAlive = refuse(404, "session-not-found");
  await advance(3400);
  assert.match(String(session.signal.reason), /the cluster has ended it/);
});

test("every write through a lock has its fence first", async () => {
  const { client, answers, lock, sent } = await holder();
  await lock.put("a", "b", { when: [If.exists("a")] });
  await lock.delete("a");
  await lock.add("a");
  await lock.transact((txn) => txn.delete("a"));
  assert.equal(
    sent("write")
      .map((request) => keysOf(request, "if").join("+"))
      .join(),
    "lock+a,lock,lock,lock",
  );
  answers.write = ok({ succeeded: false, failed: 1, results: [] });
  await assert.rejects(lock.put("a", "b", { when: [If.exists("a")] }), { name: "ConditionFailedError", index: 0 });
  assert.ok(!lock.signal.aborted);
  answers.write = rejected;
  await assert.rejects(client.put("a", "b", { when: [lock.fence] }), LockLostError);
  assert.ok(lock.signal.aborted);
  await client.close();
});

test("a fenced write ends in doubt when the trust does", async () => {
  const { answers, lock } = await holder();
  answers.write = answers.keepAlive = hang;
  const start = performance.now();
  await assert.rejects(finish(lock.put("a", "b")), UnknownOutcomeError);
  assert.ok(performance.now() - start <= 9001);
});

test("a keep-alive finds a replaced lock, and the session continues", async () => {
  const { answers, session, lock } = await holder();
  answers.verify = rejected;
  await advance(3400);
  assert.deepEqual([lock.signal.aborted, session.signal.aborted, await lock.release()], [true, false, false]);
  await session.end();
});

test("a lock request keeps its idempotency key after a lost reply, but not after a refusal", async () => {
  const { client, answers, sent } = cluster();
  answers.lock = inTurn(lose, refuse(412, "condition-failed"), granted);
  assert.equal(await finish(client.withLock("lock", {}, (lock) => lock.token)), 9n);
  const [first, retry, next] = sent("lock").map(({ headers }) => headers["Idempotency-Key"]);
  assert.ok(first === retry && retry !== next);
  assert.equal(sent("end").length, 1);
});

test("a lock that stays taken ends the wait and the session", async () => {
  const { client, answers, sent } = cluster();
  answers.lock = refuse(412, "condition-failed");
  await assert.rejects(finish(client.withLock("lock", { timeoutMs: 0 }, () => {})), LockTakenError);
  assert.equal(sent("end").length, 1);
});

test("a waiter follows the keep-alives away from a silent server", async () => {
  const { client, answers, sent } = cluster();
  answers.lock = inTurn(hang, granted);
  answers.keepAlive = inTurn(hang, alive);
  await finish(client.withLock("lock", { ttlMs: 10_000 }, () => {}));
  const [first, second] = sent("lock");
  assert.ok(first && second?.server === "b" && second.at - first.at < 6000);
});

test("a cancelled wait releases a lock that it has won", async () => {
  const { client, answers, sent } = cluster();
  const [session, controller] = [await client.session(), new AbortController()];
  answers.lock = inTurn(hang, granted);
  const wait = session.lock("lock", { signal: controller.signal });
  await advance(1);
  controller.abort();
  await assert.rejects(wait, { name: "AbortError" });
  await advance(1);
  const [first, repeat] = sent("lock");
  assert.equal(first?.headers["Idempotency-Key"], repeat?.headers["Idempotency-Key"]);
  assert.deepEqual([keysOf(sent("write")[0], "then"), session.signal.aborted], [["lock"], false]);
  await session.end();
});

test("an abort with the error of another session does not end this one", async () => {
  const { client, answers } = cluster();
  const [session, controller] = [await client.session(), new AbortController()];
  const { signal } = controller;
  answers.lock = inTurn(hang, refuse(412, "condition-failed"));
  answers.write = refuse(404, "session-not-found");
  const wait = session.lock("lock", { signal });
  await advance(1);
  await client.put("a", "b", { session: "1".repeat(32) }).catch((error) => controller.abort(error));
  await assert.rejects(wait, { kind: "session-not-found" });
  assert.ok(!session.signal.aborted);
  await session.end();
});

test("only a server's refusal means that a session has ended", async () => {
  const [{ client }, id] = [connect(refuse(404, "session-not-found")), "0".repeat(32)];
  assert.equal(await client.inspectSession(id), null);
  const reason = await client.put("a", "b", { session: id }).catch((error) => error);
  await assert.rejects(client.inspectSession(id, { signal: AbortSignal.abort(reason) }), reason);
  const fixture = await holder();
  fixture.answers.lock = inTurn(lose, refuse(404, "session-not-found"));
  await assert.rejects(finish(fixture.session.lock("other")), SessionLostError);
});

test("a fenced write cannot replace its own lock with a key that nobody releases", async () => {
  const { client, lock, sent } = await holder();
  const writes = [
    lock.put("lock", "address"),
    lock.add("lock"),
    lock.transact((txn) => txn.put("lock", "address")),
    client.put("lock", "address", { when: [lock.fence] }),
  ];
  const outcomes = (await Promise.allSettled(writes)).map((write) => write.status === "rejected" && write.reason.name);
  assert.deepEqual([outcomes, sent("write")], [Array(4).fill("TypeError"), []]);
  await lock.put("lock/address", "address");
  await lock.delete("lock");
  await client.close();
});

test("a release that fails gives up the session", async () => {
  const { answers, session, lock } = await holder();
  answers.write = unreachable;
  assert.ok(await finish(lock.release()));
  assert.match(String(session.signal.reason), /could not be released/);
});

test("withLock reports a lock that was lost during the work", async () => {
  await assert.rejects(finish(cluster().client.withLock("lock", {}, () => pause(60_000))), LockLostError);
  const { client, answers } = cluster();
  answers.write = rejected;
  await assert.rejects(finish(client.withLock("lock", {}, () => {})), /deleted or replaced/);
});

test("the signal of withLock stops the work, which keeps the lock until it returns", async () => {
  const [{ client, sent }, controller] = [cluster(), new AbortController()];
  const result = await client.withLock("lock", { signal: controller.signal }, async (lock) => {
    controller.abort("enough");
    await advance(60_000);
    return [lock.signal.reason, sent("write").length, sent("end").length];
  });
  assert.deepEqual(result, ["enough", 0, 0]);
});

test("closing the client ends its sessions, even during an outage", async () => {
  const { client, answers, lock, sent } = await holder();
  answers.end = hang;
  const closing = client.close();
  assert.ok(lock.signal.aborted);
  await finish(closing);
  assert.ok(sent("end").length > 0);
});
