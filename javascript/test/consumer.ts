// A TypeScript program that uses the declarations in types/. It is only compiled.

import {
  Client,
  ConditionFailedError,
  type Entry,
  If,
  LockLostError,
  NotAppliedError,
  Op,
  type Page,
  StorageQuotaError,
  type Transaction,
  UnknownOutcomeError,
} from "scatter-client";

// Compiles only if the argument has the type `T`, and is not `any`.
declare function expect<T>(): <U extends T>(value: 0 extends 1 & U ? never : U) => void;

const client = new Client({ servers: ["https://a", "https://b"], token: async () => "token", fetch });

expect<bigint>()(await client.put("a", new Uint8Array(1), { ttlMs: 1, when: [If.absent("a")] }));
expect<bigint>()(await client.add("a", 1n));
expect<string | undefined>()((await client.get("a"))?.text);
expect<Page>()(await client.page("a/", { delimiter: "/", cursor: null }));
expect<bigint>()((await client.commit([Op.delete("a")])).version);
expect<number>()(await client.transact(async (txn: Transaction) => (await txn.get("a"))?.value.length ?? 0));
expect<bigint>()(await client.withLock("lock", {}, (lock) => lock.add("a", 1, { signal: lock.signal })));
expect<boolean | undefined>()((await client.identity()).prefixes[0]?.write);
await client.transact(async (txn) => {
  expect<string | undefined>()((await txn.scan("a/", { limit: 1 }))[0]?.text);
  // @ts-expect-error The scan has no values.
  (await txn.scan("a/", { keysOnly: true }))[0]?.text;
  txn.add("a", 1n);
});
await client.commit([], { when: [If.empty("b/"), If.unchanged((await client.page("a/", { seen: true })).seen)] });

for await (const entry of client.scan({ start: "a/1" })) new Blob([entry.value]);
for await (const state of client.mirror("a/")) expect<ReadonlyMap<string, Entry>>()(state);
for await (const { changes } of client.watch({ key: "a" })) {
  for (const change of changes) expect<string>()(change.deleted ? change.deleted : change.text);
}

try {
  await client.put("a", "b", { session: await client.session({ ttlMs: 5000 }), onEnd: "keep" });
} catch (error) {
  if (error instanceof UnknownOutcomeError || error instanceof LockLostError) expect<string>()(error.message);
  else if (error instanceof ConditionFailedError) expect<number>()(error.index);
  else if (error instanceof StorageQuotaError) expect<number | null>()(error.limit.bytes);
  else if (error instanceof NotAppliedError) expect<string>()(error.message);
}

// @ts-expect-error A version is never a number, which could be rounded.
If.version("a", 1);
// @ts-expect-error A misspelt option would drop the condition.
await client.put("a", "b", { if: [If.exists("a")] });
// @ts-expect-error A prefix delete cannot have conditions.
await client.deletePrefix("a/", { when: [] });
// @ts-expect-error An operation is not a condition.
await client.delete("a", { when: [Op.delete("a")] });
// @ts-expect-error A plain read does not report the TTL.
(await client.get("a"))?.ttlMs;
// @ts-expect-error The scan has no values.
for await (const entry of client.scan("a/", { keysOnly: true })) entry.value;
// @ts-expect-error A mirror's state is immutable.
for await (const state of client.mirror("a/")) state.delete("a");
// @ts-expect-error A change may be a delete.
for await (const { changes } of client.watch("a/")) changes[0]?.text;
