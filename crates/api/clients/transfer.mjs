/**
 * Sends a request and returns the response body. All attempts share an idempotency key, so a write is applied at most
 * once.
 * @param {string} method
 * @param {string} path
 * @param {string} [body]
 */
async function send(method, path, body) {
  const headers = method === "GET" ? undefined : { "Idempotency-Key": crypto.randomUUID() };
  for (let attempt = 0; attempt < 5; attempt++) {
    await new Promise((resolve) => setTimeout(resolve, attempt * 1000));
    const signal = AbortSignal.timeout(10_000);
    const reply = await fetch(`http://127.0.0.1:8080${path}`, { method, headers, body, signal })
      .then(async (response) => ({ ok: response.ok, text: await response.text() }))
      .catch(() => null);
    if (reply === null) continue;
    if (reply.ok) return reply.text;
    const problem = JSON.parse(reply.text);
    if (!problem.retryable) throw new Error(problem.detail, { cause: problem });
  }
  throw new Error(`${method} ${path} may or may not have been applied`);
}

await send("PUT", "/v1/kv/accounts/ada", "100");
console.log("ada has", await send("GET", "/v1/kv/accounts/ada"));

for (const amount of [30, 500]) {
  const transfer = {
    if: [{ key: "accounts/ada", at_least: amount }],
    // biome-ignore lint/suspicious/noThenProperty: this is a list, so the object is not mistaken for a promise
    then: [
      { op: "add", key: "accounts/ada", by: -amount },
      { op: "add", key: "accounts/bob", by: amount },
    ],
    else: [],
  };
  const result = JSON.parse(await send("POST", "/v1/txn", JSON.stringify(transfer)));
  console.log(`transferred ${amount}:`, result.succeeded);
}
