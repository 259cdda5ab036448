// The part of browser.js that runs in the browser.

import { Client } from "../../src/index.js";

/**
 * @param {string} servers
 * @param {number} timeoutMs
 */
export async function check(servers, timeoutMs) {
  const [client, key] = [new Client({ servers, timeoutMs }), "browser/../\udcff +"];
  const reads = [];
  for (const value of ["1", "2"]) {
    await client.put(key, value, { meta: "text/plain" });
    reads.push((await client.get(key))?.text);
  }
  const session = await client.session({ ttlMs: timeoutMs });
  const lock = await session.lock("browser/lock");
  const counter = String(await lock.add("browser/counter", 2n ** 63n - 1n));
  await lock.release();
  const afterRelease = await lock.delete(key).catch((error) => error.name);
  const meta = (await client.get(key))?.meta;
  // A paged snapshot needs response headers that CORS must expose.
  const listed = [];
  for await (const { key } of client.scan("browser/c", { snapshot: true })) listed.push(key);
  await client.close();
  // The guide's example runs on the same page.
  while (!document.body.innerText.includes("mode: fast")) await new Promise((resolve) => setTimeout(resolve, 50));
  return { isSecureContext, reads, meta, counter, afterRelease, listed };
}
