/**
 * Helpers that serve the inspector, open it in Chromium, and check its accessibility.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import axe from "axe-core";
import assert from "node:assert/strict";
import { type BrowserContextOptions, chromium, type Page } from "playwright-core";
import { serveInspector, type ServeOptions } from "../../../cli/inspector/serve.ts";
import { chromiumProgram } from "../../fixtures/brokers/chromium.ts";

/** Disables name resolution and background traffic, so that Chromium contacts no online service. */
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

/**
 * Runs a test in Chromium. Fails on a script error, a Content Security Policy violation, a request
 * to another origin, or a `Referer` header that contains the token.
 */
export async function inChromium(
  bq: BabelQueue,
  run: (open: Open) => Promise<void>,
  { write = true, outbox }: Pick<ServeOptions, "write" | "outbox"> = {},
): Promise<void> {
  const server = await serveInspector(bq, { write, outbox, label: "production" });
  const faults: string[] = [];
  try {
    const browser = await chromium.launch({
      executablePath: await chromiumProgram(),
      args: OFFLINE_FLAGS,
    });
    await run(async (options = {}) => {
      const page = await browser.newPage(options);
      page.on("pageerror", (error) => faults.push(error.message));
      page.on("console", (line) => {
        if (/Content.Security/i.test(line.text())) faults.push(line.text());
      });
      page.on("request", (request) => {
        const isCrossOrigin = new URL(request.url()).origin !== new URL(server.url).origin;
        if (isCrossOrigin || request.headers().referer?.includes("token")) {
          faults.push(request.url());
        }
      });
      await page.goto(server.url);
      return page;
    }).finally(() => browser.close());
  } finally {
    await server.close();
  }
  assert.deepEqual(faults, []);
}

/** Simulates a pressed pointer, so that no live update replaces elements during `measure`. */
export async function withoutLiveUpdates<T>(page: Page, measure: () => Promise<T>): Promise<T> {
  await page.dispatchEvent("body", "pointerdown");
  return await measure().finally(() => page.dispatchEvent("body", "pointerup"));
}

/** Asserts that axe finds no violation, and that the page is no wider than its window. */
export async function assertAccessible(page: Page): Promise<void> {
  await page.waitForLoadState();
  await page.evaluate(axe.source);
  const violations = await withoutLiveUpdates(
    page,
    () =>
      page.evaluate(`axe.run({ preload: false }).then(({ violations }) =>
    violations.map(({ id, nodes }) => id + ": " + nodes[0].html))`),
  );
  assert.deepEqual(violations, [], `axe found on ${page.url()}: ${JSON.stringify(violations)}`);
  const overflows = await page.evaluate("document.documentElement.scrollWidth > innerWidth");
  assert.equal(overflows, false, `${page.url()} is wider than its window`);
}
