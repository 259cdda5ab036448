// The driver of the fault suite. conformance/README.md describes its protocol.

import { Buffer } from "node:buffer";
import { createInterface } from "node:readline";
import * as scatter from "../src/index.js";

const { Client, If, Op, toBytes } = scatter;

/** @typedef {Record<string, any>} Command */

const BYTES_FIELDS = ["key", "value", "prefix", "start", "end"];
const ERROR_KINDS = Object.entries({
  unknown: scatter.UnknownOutcomeError,
  session_lost: scatter.SessionLostError,
  lock_lost: scatter.LockLostError,
  condition_failed: scatter.ConditionFailedError,
  conflict: scatter.ConflictError,
  quota: scatter.StorageQuotaError,
  unavailable: scatter.UnavailableError,
  refused: scatter.RefusedError,
});

/** @type {scatter.Client} */
let client;
/** @type {Map<number, AbortController>} */
const running = new Map();
/** The sessions and locks, by the ID of the command that created them. */
const objects = new Map();

/** @param {string} text */
const decode = (text) => Buffer.from(text, "base64");
/** @param {scatter.Data} data */
const encode = (data) => Buffer.from(toBytes(data)).toString("base64");

/** @param {object} message */
function send(message) {
  console.log(JSON.stringify(message, (_, value) => (typeof value === "bigint" ? String(value) : value)));
}

/** @param {{key: string, version: bigint, value?: Uint8Array} | null} entry */
function toRow(entry) {
  return entry && { key: encode(entry.key), version: entry.version, value: entry.value ? encode(entry.value) : null };
}

/** @param {Command} condition */
function toCondition({ key, exists, version, value, at_least, at_most }) {
  if (exists !== undefined) return exists ? If.exists(key) : If.absent(key);
  if (version !== undefined) return If.version(key, BigInt(version));
  if (value !== undefined) return If.value(key, value);
  return at_least !== undefined ? If.atLeast(key, BigInt(at_least)) : If.atMost(key, BigInt(at_most));
}

/** @param {Command} step */
function toOperation({ op, key, value, by, ttl_ms: ttlMs, session }) {
  if (op === "put") return Op.put(key, value, { ttlMs, session: objects.get(session) });
  return op === "add" ? Op.add(key, BigInt(by), { ttlMs }) : Op.delete(key);
}

/**
 * A fenced write goes through its lock.
 * @param {Command} command
 * @returns {scatter.Store}
 */
const store = ({ fence }) => (fence === undefined ? client : objects.get(fence));
/** @param {Command} command */
const guards = ({ when, signal }) => ({ when: when?.map(toCondition), signal });

/** @type {Record<string, (command: Command) => Promise<unknown>>} */
const commands = {
  async connect({ servers, allow_plaintext_token, timeout_ms: timeoutMs, attempt_timeout_ms: attemptTimeoutMs }) {
    client = new Client({ servers, allowPlaintextToken: allow_plaintext_token, timeoutMs, attemptTimeoutMs });
  },
  async cancel({ target }) {
    running.get(target)?.abort();
  },
  get: async ({ key, signal }) => ({ entry: toRow(await client.get(key, { signal })) }),
  get_many: async ({ keys, signal }) => ({ entries: (await client.getMany(keys.map(decode), { signal })).map(toRow) }),
  ttl: async ({ key, signal }) => ({ ttl_ms: await client.ttlMs(key, { signal }) }),
  async scan({ prefix, start, end, reverse, keys_only: keysOnly, page_size: pageSize, signal }) {
    const range = start || end ? { start, end } : (prefix ?? "");
    const entries = [];
    for await (const entry of client.scan(range, { reverse, keysOnly, pageSize, signal })) entries.push(toRow(entry));
    return { entries };
  },
  snapshot: async ({ prefix, signal }) => ({ entries: (await client.snapshot(prefix, { signal })).map(toRow) }),
  async usage({ prefix, signal }) {
    const { keys, bytes, exceeded } = await client.usage(prefix, { signal });
    return { usage: { keys: String(keys), bytes: String(bytes), exceeded } };
  },
  async put(command) {
    const options = { ...guards(command), ttlMs: command.ttl_ms, session: objects.get(command.session) };
    return { version: await store(command).put(command.key, command.value, options) };
  },
  delete: async (command) => ({ deleted: await store(command).delete(command.key, guards(command)) }),
  async add(command) {
    const options = { ...guards(command), ttlMs: command.ttl_ms };
    return { number: await store(command).add(command.key, BigInt(command.by), options) };
  },
  delete_prefix: async ({ prefix, signal }) => ({ deleted: await client.deletePrefix(prefix, { signal }) }),
  async commit(command) {
    return { version: (await store(command).commit(command.ops.map(toOperation), guards(command))).version };
  },
  async transact(command) {
    let runs = 0;
    await store(command).transact(async (txn) => {
      runs++;
      for (const { key, by } of command.ops) txn.put(key, String(BigInt((await txn.get(key))?.text ?? 0) + BigInt(by)));
    }, guards(command));
    return { runs };
  },
  async watch({ id, prefix, key, after, signal }) {
    for await (const event of client.watch(key ? { key } : prefix, { after, signal })) {
      send({ id, item: { ...event, changes: event.changes.map(toRow) } });
    }
  },
  async mirror({ id, prefix, signal }) {
    for await (const state of client.mirror(prefix, { signal })) {
      send({ id, item: { entries: Array.from(state.values(), toRow) } });
    }
  },
  async open_session({ id, ttl_ms: ttlMs, signal }) {
    const session = await client.session({ ttlMs, signal });
    objects.set(id, session);
    return { session_id: session.id };
  },
  is_trusted: async ({ session }) => ({ trusted: !objects.get(session).signal.aborted }),
  await_loss: ({ session, signal }) =>
    new Promise((resolve, reject) => {
      const trust = objects.get(session).signal;
      if (trust.aborted) resolve({});
      trust.addEventListener("abort", () => resolve({}));
      signal.addEventListener("abort", () => reject(signal.reason));
    }),
  end_session: ({ session }) => objects.get(session).end(),
  async lock({ id, session, key, value, signal }) {
    const lock = await objects.get(session).lock(key, { value, signal });
    objects.set(id, lock);
    return { token: lock.token };
  },
  async unlock({ lock }) {
    if (!(await objects.get(lock).release())) throw new scatter.LockLostError("the lock was lost before its release");
  },
};

/**
 * @param {any} error
 * @param {AbortSignal} signal
 */
function describe(error, signal) {
  const isCancelled = signal.aborted && error === signal.reason;
  return {
    kind: isCancelled ? "cancelled" : (ERROR_KINDS.find(([, type]) => error instanceof type)?.[0] ?? "other"),
    not_applied: isCancelled || error instanceof scatter.NotAppliedError,
    message: String(error),
    problem: error.kind,
    status: error.status,
    prefix: error.prefix === undefined ? undefined : encode(error.prefix),
    failed: error.index,
  };
}

/** @param {Command} command */
async function run(command) {
  const [{ id, op }, controller] = [command, new AbortController()];
  running.set(id, controller);
  try {
    const perform = commands[op];
    if (!perform) throw new Error(`the command ${op} is unknown`);
    send({ id, ok: (await perform({ ...command, signal: controller.signal })) ?? {} });
  } catch (error) {
    send({ id, error: describe(error, controller.signal) });
  } finally {
    running.delete(id);
  }
}

const input = createInterface({ input: process.stdin });
input.on("line", (/** @type {string} */ line) => {
  run(
    JSON.parse(line, (name, value) =>
      value === null ? undefined : BYTES_FIELDS.includes(name) ? decode(value) : value,
    ),
  );
});
input.on("close", () => {
  for (const controller of running.values()) controller.abort();
  client?.close();
});
