/**
 * Tests in Chromium what depends on the browser's session: the inspector (`cli/inspector/`) mounted
 * behind a login and a body parser, the cookie of `bq serve`, and the focus during live updates.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level short
 * @browser
 */

import { inspector } from "@bq/cli/inspector";
import { memory } from "@bq/core";
import { getRequestListener } from "@hono/node-server";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { parse } from "node:querystring";
import { text } from "node:stream/consumers";
import { chromium, type Page } from "playwright-core";
import { absentChromium, chromiumProgram } from "../../fixtures/brokers/chromium.ts";
import { serveInspector } from "../../../cli/inspector/serve.ts";
import { assertAccessible, inChromium, OFFLINE_FLAGS } from "./browser.ts";
import { test, URN, Visit } from "./site.ts";

const BASE_PATH = "/admin/queues";
const LOGIN_PAGE = '<!DOCTYPE html><main id="main">Sign in</main>';
const options = { ignore: await absentChromium(), sanitize: false };

/** Serves `listener` on loopback, and opens an empty page. */
async function withServer(
  listener: RequestListener,
  run: (page: Page, origin: string) => Promise<void>,
): Promise<void> {
  const executablePath = await chromiumProgram();
  const browser = await chromium.launch({ executablePath, args: OFFLINE_FLAGS });
  const server = createServer(listener);
  try {
    await once(server.listen(0, "127.0.0.1"), "listening");
    const { port } = server.address() as AddressInfo;
    await run(await browser.newPage(), `http://127.0.0.1:${port}`);
  } finally {
    await browser.close();
    server.closeAllConnections();
    server.close();
  }
}

/** Mounts the inspector as Express does: after `urlencoded()`, and without the base path. */
function mount({ bq }: Visit, authorize: () => true | Response): RequestListener {
  const listener = getRequestListener(
    inspector(bq, { basePath: BASE_PATH, write: true, authorize }),
    { overrideGlobalObjects: false },
  );
  return async (request, response) => {
    if (!request.url!.startsWith(BASE_PATH)) return void response.end(LOGIN_PAGE);
    if (request.method === "POST") Object.assign(request, { body: parse(await text(request)) });
    request.url = request.url!.slice(BASE_PATH.length);
    await listener(request, response);
  };
}

test("behind a body parser, ticked rows, a trial and a rate limit all take effect", async () => {
  const visit = new Visit();
  await visit.fail(8);
  await withServer(mount(visit, () => true), async (page, origin) => {
    const press = (name: string) => page.getByRole("button", { name, exact: true }).click();
    await page.goto(`${origin}${BASE_PATH}/messages?queue=orders&dead=true`);
    for (let row = 0; row < 7; row++) await page.locator("input[name=ref]").nth(row).check();
    await press("Redrive selected");
    await page.getByRole("heading", { name: "Redrive 7 dead letters" }).waitFor();
    await press("Try 5 first");
    await page.getByRole("heading", { name: "Redrive 5 dead letters" }).waitFor();

    // The server refuses a rate of 0, which shows that it has read the field.
    await page.evaluate("document.querySelector('[name=rate]').min = 0");
    await page.getByRole("spinbutton").fill("0");
    await press("Redrive 5 dead letters");
    await page.getByText("the rate must be a number above 0").waitFor();
  });
}, options);

const SIGN_OUTS = [
  {
    what: "a redirect",
    answer: () => new Response(null, { status: 302, headers: { location: "/login" } }),
  },
  { what: "a login page", answer: () => new Response(LOGIN_PAGE) },
];

for (const { what, answer } of SIGN_OUTS) {
  test(
    `a live page that gets ${what} shows a notice until the user is signed in again`,
    async () => {
      let isSignedIn = true;
      await withServer(mount(new Visit(), () => isSignedIn || answer()), async (page, origin) => {
        await page.goto(`${origin}${BASE_PATH}/`);
        const notice = page.getByText("You may have been signed out");
        isSignedIn = false;
        await notice.waitFor();
        isSignedIn = true;
        await notice.waitFor({ state: "hidden" });
      });
    },
    options,
  );
}

test("the browser does not send the cookie of bq serve to another port", async () => {
  const inspectorServer = await serveInspector(new Visit().bq);
  const echoCookie: RequestListener = ({ headers }, response) =>
    response.end(`cookie: ${headers.cookie ?? "none"}`);
  await withServer(echoCookie, async (page, otherOrigin) => {
    const overview = await page.goto(inspectorServer.url);
    assert.equal(overview!.status(), 200);
    await page.goto(otherOrigin);
    assert.equal(await page.innerText("body"), "cookie: none");
  }).finally(() => inspectorServer.close());
}, options);

test("an export downloads a file, and shows no loading bar", async () => {
  const visit = new Visit();
  await visit.fail(1);
  await inChromium(visit.bq, async (open) => {
    const page = await open();
    await page.goto(new URL("causes?queue=orders", page.url()).href);
    await page.getByRole("button", { name: "Drop all" }).click();
    const download = page.waitForEvent("download");
    await page.getByRole("link", { name: "Export them first" }).click();
    assert.match((await download).suggestedFilename(), /orders.*\.ndjson$/);
    assert.equal(await page.textContent("#loading"), "");
  });
}, options);

test(
  "a schedule's button keeps the focus in an update, and a double click removes it",
  async () => {
    const { bq } = new Visit({}, memory(), { companion: true });
    await bq.schedule("daily", { everyMs: 86_400_000 }, URN, {});
    await inChromium(bq, async (open) => {
      const page = await open();
      await page.getByRole("button", { name: /^Run/ }).focus();
      // This schedule is listed first, so the focused button also moves.
      await bq.schedule("archive", { everyMs: 86_400_000 }, URN, {});
      await page.getByRole("heading", { name: "2 schedules" }).waitFor();
      const focusedForm = await page.evaluate(
        "document.activeElement.form?.getAttribute('action')",
      );
      assert.match(String(focusedForm), /schedule=daily/);

      await page.goto(new URL("unschedule?schedule=daily", page.url()).href);
      await page.getByRole("button", { name: "Remove now" }).dblclick();
      await page.getByRole("heading", { name: "The schedule was removed" }).waitFor();
      await assertAccessible(page);
    });
  },
  options,
);
