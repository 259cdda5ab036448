// Runs the unchanged source files in Chromium, on a page that is served over plain HTTP from another origin.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync } from "node:fs";
import { createServer } from "node:http";
import { Client } from "../../src/index.js";
import { blocks, newDirectory, start, TIMEOUT_MS, TOP, until } from "./programs.js";

/** @import { TestContext } from "node:test" */

// Unlike an address of the loopback network, this name does not make the page a secure context.
const HOST = "app.test";

/**
 * Serves `html` at the root, and this directory's package as if it were installed.
 * @param {TestContext} context
 */
export async function servePages(context) {
  const pages = { origin: "", html: "", report: "" };
  /**
   * @param {{url: string}} request
   * @param {{writeHead(status: number, headers: object): {end(body: string): void}}} response
   */
  const serve = ({ url }, response) => {
    const { pathname, searchParams } = new URL(url, pages.origin);
    const file = TOP + pathname.replace("/node_modules/scatter-client", "javascript");
    const isScript = file.endsWith(".js") && existsSync(file);
    pages.report ||= searchParams.get("report") ?? "";
    const headers = { "Content-Type": isScript ? "text/javascript" : "text/html" };
    response.writeHead(200, headers).end(isScript ? readFileSync(file) : pages.html);
  };
  const server = createServer(serve).listen(0, "127.0.0.1");
  await once(server, "listening");
  context.after(() => server.close());
  pages.origin = `http://${HOST}:${server.address().port}`;
  return pages;
}

/**
 * @param {TestContext} context
 * @param {string} gateway
 * @param {Awaited<ReturnType<typeof servePages>>} pages
 */
export async function testBrowser(context, gateway, pages) {
  await context.test("the client and the guide's page work in Chromium", async (context) => {
    await new Client({ servers: gateway, token: "", timeoutMs: TIMEOUT_MS }).put("config/mode", "fast");
    const [example = ""] = blocks("docs/how-to/javascript.md", "html");
    pages.html = `${example.replace("http://127.0.0.1:8080", gateway)}
      <script type="module">
        import("/node_modules/scatter-client/test/cluster/page.js")
          .then(({ check }) => check("${gateway}", ${TIMEOUT_MS}))
          .then(JSON.stringify, (error) => JSON.stringify(String(error)))
          .then((report) => fetch("/?report=" + encodeURIComponent(report)));
      </script>`;
    const flags = [
      "--headless",
      "--no-sandbox",
      "--disable-gpu",
      "--no-proxy-server",
      "--disable-background-networking",
    ];
    // No other name resolves, so the browser reaches only this host.
    const names = `--host-resolver-rules=MAP ${HOST} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1`;
    const profile = newDirectory();
    const command = [String(process.env.CHROMIUM), ...flags, names, `--user-data-dir=${profile}`, pages.origin];
    start(context, command, profile);
    await until(() => pages.report, "the page's report");
    assert.deepEqual(JSON.parse(pages.report), {
      isSecureContext: false,
      reads: ["1", "2"],
      meta: "text/plain",
      counter: "9223372036854775807",
      afterRelease: "LockLostError",
      listed: ["browser/counter"],
    });
  });
}
