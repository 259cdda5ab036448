// The driver of the fault suite. conformance/README.md describes its protocol.

import { Buffer } from "node:buffer";
import { createInterface } from "node:readline";
import * as scatter from "../src/index.js";

const { Client, If, Op, toBytes } = scatter;

/** @typedef {Record<string, any>} Command */

const BYTES_FIELDS = ["key", "value", "prefix", "start", "end", "meta"];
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

/** @param {({key: string, version: bigint, deleted?: string | undefined} & Partial<scatter.Found>) | null} entry */
function toRow(entry) {
  if (!entry) return null;
  const { key, version, value, meta = "", session, size, modified, deleted: cause } = entry;
  const fields = { version, session, size, modified_ms: modified?.getTime(), cause };
  return { key: encode(key), value: value ? encode(value) : null, meta: encode(meta), ...fields };
}

/** @param {{key: string, value: Uint8Array}} entry */
const toPair = ({ key, value }) => ({ key: encode(key), value: encode(value) });

/** @param {Command} command */
const toRange = ({ prefix, start, end }) => (start || end ? { start, end } : (prefix ?? ""));

/** @param {Command} command */
function toPutOptions({ ttl_ms: ttlMs, session, retain_session, on_end: onEnd, meta }) {
  return { ttlMs, session: retain_session ? "retain" : objects.get(session), onEnd, meta };
}

/** @param {Command} condition */
function toCondition({ key, exists, version, value, meta, at_least, at_most, empty, unchanged }) {
  if (empty !== undefined) return If.empty(toRange(empty));
  if (unchanged !== undefined) return If.unchanged(unchanged);
  if (meta !== undefined) return If.meta(key, meta);
  if (exists !== undefined) return exists ? If.exists(key) : If.absent(key);
  if (version !== undefined) return If.version(key, BigInt(version));
  if (value !== undefined) return If.value(key, value);
  return at_least !== undefined ? If.atLeast(key, BigInt(at_least)) : If.atMost(key, BigInt(at_most));
}

/** @param {Command} step */
function toOperation(step) {
  const { op, key, value, by, ttl_ms: ttlMs } = step;
  if (op === "put") return Op.put(key, value, toPutOptions(step));
  return op === "add" ? Op.add(key, BigInt(by), { ttlMs }) : Op.delete(key);
}

/**
 * Runs one step of a script, and returns its result.
 * @param {scatter.Transaction} txn
 * @param {Command} step
 */
async function runStep(txn, step) {
  const { op, key, value, by, limit, reverse } = step;
  if (op === "scan") return (await txn.scan(toRange(step), { limit, reverse })).map(toPair);
  if (op === "get") return txn.get(key).then((found) => found && encode(found.value));
  if (op === "put") txn.put(key, value);
  else if (op === "delete") txn.delete(key);
  else if (op === "add") txn.add(key, BigInt(by));
  else if (op !== "stop_unless_empty") throw new Error(`the step ${op} is unknown`);
  return null;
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
  async scan(command) {
    const { reverse, keys_only: keysOnly, page_size: pageSize, snapshot, take = Infinity, signal } = command;
    const entries = [];
    for await (const entry of client.scan(toRange(command), { reverse, keysOnly, pageSize, snapshot, signal })) {
      if (entries.push(toRow(entry)) >= take) break;
    }
    return { entries: entries.slice(0, take) };
  },
  async page({ prefix, start, end, delimiter, limit: pageSize, cursor, reverse, keys_only: keysOnly, seen, signal }) {
    const options = { delimiter: delimiter ? "/" : undefined, pageSize, cursor, reverse, keysOnly, seen, signal };
    const page = await client.page(start || end ? { prefix, start, end } : (prefix ?? ""), options);
    const folders = page.prefixes.map(encode);
    return { entries: page.entries.map(toRow), folders, cursor: page.cursor, seen: page.seen };
  },
  snapshot: async ({ prefix, signal }) => ({ entries: (await client.snapshot(prefix, { signal })).map(toRow) }),
  async usage({ prefix, signal }) {
    const { keys, bytes, exceeded } = await client.usage(prefix, { signal });
    return { usage: { keys: String(keys), bytes: String(bytes), exceeded } };
  },
  async put(command) {
    const options = { ...guards(command), ...toPutOptions(command) };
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
  async script(command) {
    let runs = 0;
    const results = await store(command).transact(async (txn) => {
      runs++;
      /** @type {Awaited<ReturnType<typeof runStep>>[]} */
      const results = [];
      for (const step of command.steps) {
        if (step.op === "stop_unless_empty" && results.at(-1)?.length) break;
        results.push(await runStep(txn, step));
      }
      return results;
    }, guards(command));
    return { runs, results };
  },
  async watch({ id, prefix, key, after, from_now, keys_only: keysOnly, whole, signal }) {
    const from = from_now ? "now" : "state";
    for await (const event of client.watch(key ? { key } : prefix, { from, after, keysOnly, whole, signal })) {
      send({ id, item: { ...event, changes: event.changes.map(toRow) } });
    }
  },
  async mirror({ id, prefix, signal }) {
    for await (const state of client.mirror(prefix, { signal })) {
      send({ id, item: { entries: Array.from(state.values(), toPair) } });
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
