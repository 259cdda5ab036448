import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "scatter-client";

const client = new Client();
const configs = client.mirror("config/");
let config = (await configs.next()).value;

async function follow() {
  for await (config of configs) console.log("the step is", config.get("step")?.text);
}

/** @param {import("scatter-client").Lock} lock */
async function lead(lock) {
  console.log(`leading with token ${lock.token}`);
  for (;;) {
    await lock.add("ticks", BigInt(config?.get("step")?.text ?? 1)); // Only the current leader's write is applied.
    await sleep(1000, null, { signal: lock.signal });
  }
}

const election = client.withLock("leaders/clock", { value: process.argv[2], ttlMs: 10_000 }, lead);
await Promise.all([follow(), election]).finally(() => client.close());
