/**
 * Tests the inspector's pages for workers and pauses (`cli/inspector/working.ts`) and for timers.
 *
 * The _companion_ is the store that holds the workers' reports, the pauses and the _timers_, which
 * are delayed messages. A `Crew` provides a companion in memory, and workers that report to it.
 *
 * @module
 * @level short
 */

import type { InspectorOptions } from "@bq/cli/inspector";
import { memory } from "@bq/core";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { Crew, DAY_MS } from "../crew.ts";
import { ORDER } from "../shop.ts";
import { publish, startWorker } from "../waiting.ts";
import { linksTo, linkTo, test, visibleText, Visit } from "./site.ts";

/** Registers a test with a crew, and an inspector that shares the crew's companion. */
function visitTest(
  name: string,
  run: (crew: Crew, visit: Visit) => Promise<void>,
  options: Partial<InspectorOptions> = {},
): void {
  test(name, async () => {
    const crew = new Crew();
    const visit = new Visit(options, memory(), { companion: crew.companion("inspector") });
    await run(crew, visit).finally(() => crew.close());
  });
}

visitTest("/workers escapes worker names, and charts the counts", async (crew, visit) => {
  const producer = crew.client();
  for (let shop = 0; shop < 5; shop++) await producer.publish(ORDER, { shop, fail: shop === 0 });
  const id = await producer.publish(ORDER, { hang: true });
  await crew.worker("<b>web-1");

  // Another worker handled 530 messages two hours ago, so only the last day includes them.
  const nowMs = Date.now();
  const minuteMs = Math.floor(nowMs / 60_000 - 120) * 60_000;
  const counts = [{ queue: "memory:orders", minuteMs, handled: 530, failed: 0 }];
  await crew.store.report({ id: "gone", row: null, nowMs, untilMs: nowMs, counts });

  await eventually(async () => {
    const text = visibleText(await visit.get("/workers"));
    assert.match(text, /last hour 4 handled 1 failed/);
    // The row ends with the state, 1 of 2 handlers running, 4 handled and 1 failed.
    assert.match(
      text,
      new RegExp(`&lt;b&gt;web-1 .* attempt 1: ${ORDER} ${id} working 1 of 2 4 1`),
    );
  });

  // The total is 530 + 4, and the chart's axis is labelled 600, 300 and 0.
  const day = await visit.get("/workers?span=day");
  assert.match(visibleText(day), /last day 534 handled 1 failed 600 300 0 24 h ago/);
  assert.match(day.text, /aria-label="Messages per minute over the last day, peaking at 530"/);
});

visitTest("a confirmed pause reaches the worker, and can be undone", async (crew, visit) => {
  const worker = await crew.worker("web-1");
  const plan = await visit.get(linksTo("pause", await visit.get("/workers"))[1]!);
  assert.match(visibleText(plan), /Pause orders .* will reach 1 worker .* web-1 on orders/);
  assert.deepEqual(await crew.store.pauses(), []);

  const paused = await visit.post(linkTo("pause", plan), { reason: "<i>migration" });
  assert.match(visibleText(paused), /orders paused .*: &lt;i&gt;migration Resume orders/);
  await eventually(() => worker.health().queues[0]!.paused === "manual");

  assert.doesNotMatch(visibleText(await visit.post(linkTo("resume", paused))), /Resume/);
  await eventually(() => assert.equal(worker.health().queues[0]!.paused, undefined));

  assert.match(
    visibleText(await visit.post("/pause?all=true")),
    /All queues were paused .* Resume all/,
  );
});

visitTest("a cross-origin pause is refused", async (crew, visit) => {
  const crossOrigin = { method: "POST", headers: { origin: "http://other.example" } };
  assert.equal((await visit.get("/pause?queue=orders", crossOrigin)).status, 403);
  assert.deepEqual(await crew.store.pauses(), []);
});

visitTest("a pause with an empty queue name is refused", async (crew, visit) => {
  assert.equal((await visit.post("/pause?queue=")).status, 400);
  assert.deepEqual(await crew.store.pauses(), []);
});

visitTest("a read-only inspector neither offers nor accepts a pause", async (crew, visit) => {
  await crew.worker("web-1");
  assert.deepEqual(linksTo("pause", await visit.get("/workers")), []);
  for (const path of ["/pause?queue=orders", "/resume?all=true"]) {
    const preview = await visit.get(path);
    assert.equal(preview.status, 403, `GET ${path} returned ${preview.status}`);
    const change = await visit.post(path);
    assert.equal(change.status, 403, `POST ${path} returned ${change.status}`);
  }
  assert.deepEqual(await crew.store.pauses(), []);
}, { write: false });

visitTest("with 'queues', no other queue is shown or can be paused", async (crew, visit) => {
  await crew.worker("web-2", "mail");
  assert.doesNotMatch(visibleText(await visit.get("/workers")), /mail|web-2|Pause all/);
  assert.equal((await visit.get("/workers?queue=mail")).status, 404);
  assert.equal((await visit.post("/pause?queue=mail")).status, 404);
  assert.equal((await visit.post("/pause?all=true")).status, 403);
  assert.deepEqual(await crew.store.pauses(), []);
}, { queues: ["orders"] });

visitTest("a queue's timers are counted, paged and shown singly", async (crew, visit) => {
  // A page has 50 rows, so the timer of shop 50 is alone on the second page.
  for (let shop = 0; shop < 51; shop++) await crew.timer(shop, 2.5 * DAY_MS + shop * 60_000);
  const queue = await visit.get(linkTo("messages", await visit.get("/")));
  assert.match(
    visibleText(queue),
    /51 timers in the companion store, where delayed messages wait; the next is due in 2 d/,
  );

  const first = await visit.get("/messages?queue=orders&timers=true");
  assert.match(visibleText(first), /First 50 timers .* Due .* timer 0 in 2 d/);
  assert.deepEqual(linksTo("export", first), ["/export?queue=orders&timers=true"]);
  const next = await visit.get(linksTo("messages", first).find((link) => link.includes("after="))!);
  assert.match(visibleText(next), /Next 1 timer /);

  const timerPage = await visit.get(linkTo("message", next));
  assert.match(visibleText(timerPage), /Due \d{4}-.* UTC/);
  assert.match((await visit.get(linkTo("bytes", timerPage))).text, /"shop":50/);
});

visitTest("while the companion is down, workers and timers are unknown", async (crew, visit) => {
  await visit.bq.publish(ORDER, { shop: 1 });
  crew.isDown = true;

  const workers = await visit.get("/workers");
  const queue = await visit.get("/messages?queue=orders");
  assert.equal(workers.status, 503);
  assert.equal(queue.status, 200);
  assert.match(visibleText(workers), /Cannot list the workers .* no route/);
  assert.match(visibleText(queue), /Delayed unknown .* Cannot read the timers.* 1 message/);
  // The companion's error contains this password.
  assert.doesNotMatch(workers.text + queue.text, /hunter22/);
  const timers = await visit.get("/messages?queue=orders&timers=true");
  assert.match(visibleText(timers), /The companion store cannot be reached/);
});

test("without a companion, /workers suggests --companion", async () => {
  const visit = new Visit();
  assert.match(visibleText(await visit.get("/workers")), /Cannot list the workers .* --companion/);
});

test("without a companion, a pause returns 400", async () => {
  const visit = new Visit();
  assert.equal((await visit.post("/pause?queue=orders")).status, 400);
});

test("without a companion, a queue's page does not offer timers", async () => {
  const visit = new Visit();
  assert.doesNotMatch(visibleText(await visit.get("/messages?queue=orders")), /Timers/);
});

visitTest("/workers names only the rate limit that a worker waits for", async (crew, visit) => {
  await publish(crew, "orders", 5, { customer: "acme", isQuick: true });
  startWorker(crew, "web-1", {
    rateLimit: [
      { name: "requests", max: 1_000, perMs: DAY_MS },
      { name: "tokens", max: 1, perMs: DAY_MS },
    ],
  });

  await eventually(async () => {
    const text = visibleText(await visit.get("/workers"));
    assert.match(text, /limited waiting for the rate limit 'tokens' 0 of/);
  }, { timeoutMs: 40_000 });
});
