// Runs the tests that need real programs on one cluster. `make javascript-test` provides the variables that they read.

import { test } from "node:test";
import { servePages, testBrowser } from "./browser.js";
import { testCalls } from "./calls.js";
import { testGuide } from "./guide.js";
import { startCluster } from "./programs.js";

test("a real cluster", async (context) => {
  const pages = await servePages(context);
  const gateway = await startCluster(context, pages.origin);
  await testCalls(context, gateway);
  await testGuide(context, gateway);
  await testBrowser(context, gateway, pages);
});
