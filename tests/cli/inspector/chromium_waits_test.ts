/**
 * Tests in Chromium that the inspector says why a queue or a key waits, and that `bq workers` and
 * `bq stats` say the same.
 *
 * Run it with `deno task test node -- <file>`, because on Deno Playwright needs every permission.
 *
 * @module
 * @level long
 * @browser
 */

import { BabelQueue } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { absentChromium } from "../../fixtures/brokers/chromium.ts";
import { absentRabbitmq, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { Crew } from "../crew.ts";
import { byCustomer, publish, startCapped, startWorker } from "../waiting.ts";
import { assertAccessible, inChromium } from "./browser.ts";

const OPTIONS = { ignore: await absentChromium(), sanitize: false };

/** Opens a page, waits until its live text matches, and returns that text on one line. */
type Read = (path: string, expected: RegExp) => Promise<string>;

function pageTest(name: string, run: (crew: Crew, read: Read, page: Page) => Promise<void>): void {
  test(name, async () => {
    const crew = new Crew();
    try {
      await inChromium(crew.client(), async (open) => {
        const page = await open();
        await run(crew, async (path, expected) => {
          await page.goto(new URL(path, page.url()).href);
          return await waitForText(page, expected);
        }, page);
      });
    } finally {
      await crew.close();
    }
  }, OPTIONS);
}

async function waitForText(page: Page, expected: RegExp): Promise<string> {
  let text = "";
  await eventually(async () => {
    text = (await page.locator("main").innerText()).replace(/\s+/g, " ");
    assert.match(text, expected);
  }, { timeoutMs: 40_000 });
  return text;
}

for (const fair of [undefined, false]) {
  pageTest(`a key at its cap is listed as text, with fair: ${fair}`, async (crew, read, page) => {
    await publish(crew, "reports", 42, { customer: "<b>acme</b>" });
    const workers = startCapped(crew, fair);

    // A fair worker moves some of the messages to the companion, where they count as ready. The
    // key's row includes them.
    const text = await eventually(async () => {
      const text = await read("messages?queue=reports", /<b>acme<\/b> at its cap/);
      const [, waiting, ready] = /all workers 2 (\d+) .* Ready (\d+) /.exec(text)!.map(Number);
      const held = 40 - ready!;
      assert.equal(waiting, 40);
      assert.ok(text.includes(`2 running handlers, and ${held} messages in flight that have not`));
      if (fair === false) assert.equal(held, 40);
      return text;
    }, { timeoutMs: 40_000 });

    assert.match(text, /limited One key is at its cap of 2 handlers across all workers/);
    assert.match(text, /No fault has been detected/);
    await assertAccessible(page);
    await page.setViewportSize({ width: 390, height: 800 });
    await assertAccessible(page);
    await read("workers", /limited holding messages whose key is at its cap.*<b>acme<\/b>/);
    const waiting = workers.flatMap((worker) => worker.health().queues)
      .reduce((sum, { shared }) => sum + shared!.waiting, 0);
    if (fair === false) assert.equal(waiting, 40);
    for (const command of ["workers", "stats"]) {
      const { stdout } = await crew.bq(`${command} reports`);
      assert.match(stdout, /limited\. One key is at its cap of 2 handlers/);
      assert.match(stdout, /<b>acme<\/b> +at its cap +2 across all workers +2 +\d+/);
    }
  });
}

pageTest("a key that fills the workers is a problem, with its cure", async (crew, read) => {
  await publish(crew, "reports", 900, { customer: "acme" });
  await publish(crew, "reports", 20, { customer: "other", isQuick: true });
  startCapped(crew, false);

  const text = await read("messages?queue=reports", /key backlog .* share one busy key/);

  assert.match(text, /Next step: To avoid this, .*'concurrency\.(fair|lookAhead)'/);
  assert.doesNotMatch(text, /No fault/);
});

pageTest("a queue behind a higher priority is limited before it stalls", async (crew, read) => {
  await publish(crew, "reports", 20, { customer: "acme" });
  await publish(crew, "exports", 20, { customer: "acme" });
  startWorker(crew, "web-1", { priority: ["reports", "exports"], concurrency: 2 });

  const text = await read("./", /reports working 1 worker, 2 running handlers/);

  assert.match(text, /exports limited In 1 of 1 worker, .* slots with 'reports', whose messages/);
  await read("workers?queue=exports", /limited waiting for queues with a higher priority/);
});

pageTest("a limit with a cost is given in its own units", async (crew, read) => {
  await publish(crew, "orders", 20, { customer: "acme", tokens: 4_000, isQuick: true });
  startWorker(crew, "web-1", {
    rateLimit: { max: 10_000, perMs: 3_600_000, key: byCustomer, cost: ({ data }) => data.tokens },
  });

  const text = await read("messages?queue=orders", /limited .* 10,000 cost units per hour/);

  assert.match(text, /costs 4,000 units/);
  assert.match(text, /Keys over their rate limit: acme/);
  await read("workers", /limited waiting for a rate limit/);
});

pageTest("a paused queue is resumed from its own page", async (crew, read, page) => {
  await crew.worker("web-1");
  for (
    const [target, button] of [["orders", /^Resume orders/], ["--all", /^Resume all/]] as const
  ) {
    await crew.bq(`pause ${target} --yes`);

    assert.doesNotMatch(await read("messages?queue=orders", /paused/), /bq resume/);
    await assertAccessible(page);
    await page.getByRole("link", { name: button }).click();
    await page.getByRole("button", { name: "Resume now" }).click();

    await read("messages?queue=orders", /idle 1 worker/);
  }
});

test("on RabbitMQ, the overview counts the retries that wait", async () => {
  const broker = await startRabbitmq({ own: true });
  const bq = new BabelQueue(rabbitmq(broker.url), {
    queue: "orders",
    retry: { baseMs: 600_000 },
    onEvent(): void {},
  });
  try {
    bq.handle("urn:shop:order", () => Promise.reject(new Error("no stock")));
    await bq.publishMany(
      Array.from({ length: 50 }, () => ({ message: "urn:shop:order", data: {} })),
    );
    await bq.consume({ maxMessages: 50 });

    await inChromium(bq, async (open) => {
      const page = await open();
      const text = await waitForText(page, /50 messages are waiting for a retry or a delay/);

      assert.doesNotMatch(text, /nothing ready|not exact/i);
      assert.equal(await page.locator('td[data-label="Delayed"]').innerText(), "50");
      await page.getByRole("link", { name: "orders", exact: true }).click();
      assert.equal(await page.locator(".tile.delayed dd").innerText(), "50");
    });
  } finally {
    await bq.close();
    await broker.stop();
  }
}, { ...OPTIONS, ignore: OPTIONS.ignore || await absentRabbitmq({ own: true }) });
