/**
 * Chromium on an inspector, with a record of whatever a page must never do.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import axe from "axe-core";
import assert from "node:assert/strict";
import { type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { serveInspector } from "../../../cli/inspector/serve.ts";
import { chromiumProgram } from "../../fixtures/brokers/chromium.ts";

/** The browser resolves no name, so it cannot ask any service of its maker. */
export const OFFLINE_FLAGS: string[] = [
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  "--no-proxy-server",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-domain-reliability",
  "--no-pings",
];

/** Opens the inspector in a new window. */
export type Open = (options?: BrowserContextOptions) => Promise<Page>;

/** Runs a test in Chromium. It fails on an error of a script, a breach of the policy or a foreign request. */
export async function inChromium(
  bq: BabelQueue,
  run: (open: Open) => Promise<void>,
): Promise<void> {
  const server = await serveInspector(bq, { write: true, label: "production" });
  const faults: string[] = [];
  try {
    const browser = await chromium.launch({
      executablePath: await chromiumProgram(),
      args: OFFLINE_FLAGS,
    });
    await run(async (options = {}) => {
      const page = await browser.newPage(options);
      page.on("pageerror", (error) => faults.push(error.message));
      page.on(
        "console",
        (line) => /Content.Security/i.test(line.text()) && faults.push(line.text()),
      );
      page.on("request", (request) => {
        const foreign = new URL(request.url()).origin !== new URL(server.url).origin;
        if (foreign || request.headers().referer?.includes("token")) faults.push(request.url());
      });
      await page.goto(server.url);
      return page;
    }).finally(() => browser.close());
  } finally {
    await server.close();
  }
  assert.deepEqual(faults, []);
}

/** Keeps live updates from replacing the elements that `look` measures, as a pressed pointer does. */
export async function withoutLiveUpdates<T>(page: Page, look: () => Promise<T>): Promise<T> {
  await page.dispatchEvent("body", "pointerdown");
  return await look().finally(() => page.dispatchEvent("body", "pointerup"));
}

/** Checks that axe finds nothing, and that the page is no wider than its window. */
export async function assertAccessible(page: Page): Promise<void> {
  await page.waitForLoadState();
  await page.evaluate(axe.source);
  const found = await withoutLiveUpdates(
    page,
    () =>
      page.evaluate(`axe.run({ preload: false }).then(({ violations }) =>
    violations.map(({ id, nodes }) => id + ": " + nodes[0].html))`),
  );
  assert.deepEqual(found, [], page.url());
  assert.equal(await page.evaluate("document.documentElement.scrollWidth > innerWidth"), false);
}
