/**
 * Tests the metrics that show whether work gets done in time (`features/watch/backlog_age.ts`,
 * `outbox_metrics.ts` and `metrics.ts`).
 *
 * The _backlog age_ estimates how long the oldest ready message has waited. It counts from the
 * oldest scrape whose messages are not all delivered yet, or from the latest publish time of a
 * message whose handler has started, whichever is later.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type BabelQueue, monitor } from "@bq/core";
import type { FakeClock } from "@bq/core/testing";
import { bytes } from "../../fixtures/bytes.ts";
import { envelope, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const MINUTE_MS = 60_000;
const OPTIONS = { deadLetter: true, concurrency: 1 };

/** Returns a function that scrapes the value of one series, by default the backlog age. */
function createScraper(bq: BabelQueue): (series?: string) => Promise<number | undefined> {
  const fetch = monitor(bq, { queues: ["shop"] });
  return async (series = 'bq_backlog_age_seconds{queue="shop"}') => {
    const lines = (await (await fetch(new Request("http://localhost/metrics"))).text()).split("\n");
    const line = lines.find((line) => line.startsWith(`${series} `));
    return line === undefined ? undefined : Number(line.slice(series.length));
  };
}

/** Calls `onMinute` as each minute starts. Returns the backlog age after each, in minutes. */
async function recordAges(
  { bq, clock }: { bq: BabelQueue; clock: FakeClock },
  minutes: number,
  onMinute: (minute: number) => Promise<unknown>,
): Promise<number[]> {
  const scrape = createScraper(bq);
  const ages: number[] = [];
  for (let minute = 0; minute < minutes; minute++) {
    await onMinute(minute);
    await clock.advance(MINUTE_MS);
    ages.push((await scrape())! / 60);
  }
  return ages;
}

test("the backlog age follows the oldest waiting message, and is 0 once the queue is empty", () =>
  withClient(OPTIONS, async (fixture) => {
    const { bq, clock } = fixture;
    void bq.handle(URN, () => clock.sleep(MINUTE_MS)).run();
    // Two messages a minute arrive for 20 minutes, and one a minute is handled.
    const ages = await recordAges(fixture, 42, async (minute) => {
      if (minute >= 20) return;
      for (let n = 0; n < 2; n++) await bq.publish(URN, {});
    });
    // After 20 minutes, the oldest waiting message is the 22nd, first scraped at minute 11.
    assert.equal(ages[19], 20 - 11);
    // After 36 minutes, it is the 38th, first scraped at minute 19.
    assert.equal(ages[35], 36 - 19);
    assert.equal(ages[41], 0);
  }));

test("the backlog age grows while no worker runs, and is still exact after 500 scrapes", () =>
  withClient(OPTIONS, async (fixture) => {
    const ages = await recordAges(fixture, 500, () => fixture.bq.publish(URN, {}));
    // The age counts from the first scrape, which is one minute after the start.
    assert.equal(ages.at(-1), 499);
  }));

const OLD_BODY = bytes(envelope({ meta: '{"id":"m","schema_version":1,"created_at":1}' }));
const LONG_WAIT_MS = 20 * MINUTE_MS + 50_000;

/** Messages that become ready long after their `created_at`. */
const OLD_MESSAGES: { kind: string; send: (bq: BabelQueue) => Promise<unknown> }[] = [
  { kind: "delayed", send: (bq) => bq.publish(URN, {}, { delayMs: LONG_WAIT_MS }) },
  { kind: "retried", send: (bq) => bq.publish(URN, { fails: true }) },
  { kind: "redriven", send: (bq) => bq.publishRaw("shop", OLD_BODY) },
];

for (const { kind, send } of OLD_MESSAGES) {
  test(`${kind} messages do not inflate the backlog age of a queue that is never empty`, async () => {
    const retry = { baseMs: LONG_WAIT_MS, maxMs: 30 * MINUTE_MS };
    await withClient({ ...OPTIONS, retry }, async (fixture) => {
      const { bq, clock } = fixture;
      let handled = 0;
      void bq.handle(URN, async ({ fails }, { attempt }) => {
        if (fails && attempt === 1) throw new Error("not yet");
        await clock.sleep(20_000);
        handled++;
      }).run();
      // The worker handles three messages a minute, so four extra ones keep a small backlog.
      const ages = await recordAges(fixture, 45, async (minute) => {
        for (let n = 0; n < (minute === 0 ? 7 : 3); n++) await send(bq);
      });
      assert.ok(handled > 60, `only ${handled} messages were handled`);
      assert.ok(Math.max(...ages) <= 2, `the ages in minutes were ${ages}`);
    });
  });
}

test("the backlog age counts from a newly started message, even if the depth stays high", () =>
  withClient(OPTIONS, async ({ bq, clock, transport }) => {
    const scrape = createScraper(bq);
    Object.assign(transport, {
      size: () => Promise.resolve({ ready: 500, delayed: 0, inFlight: 0 }),
    });
    void bq.handle(URN, () => {}).run();
    await scrape();
    await clock.advance(20 * MINUTE_MS);

    // This message starts immediately, which implies that other workers took the earlier 500.
    await bq.publish(URN, {});
    await clock.advance(10_000);
    assert.equal(await scrape(), 10);
  }));

test("an outbox's gauges disappear after five minutes without a report, but its counter stays", () =>
  withClient(OPTIONS, async ({ bq, clock }) => {
    const scrape = createScraper(bq);
    const commonFields = { level: "info", table: "t", oldestMs: 7_000 } as const;
    bq.internals.emit({ ...commonFields, type: "outboxBacklog", pending: 3, parked: 1 });
    bq.internals.emit({ ...commonFields, type: "outboxPublished", count: 2 });
    const scrapeOutbox = async () => ({
      pending: await scrape('bq_outbox_rows{table="t",state="pending"}'),
      age: await scrape('bq_outbox_age_seconds{table="t"}'),
      published: await scrape('bq_outbox_published_total{table="t"}'),
    });
    assert.deepEqual(await scrapeOutbox(), { pending: 3, age: 7, published: 2 });
    await clock.advance(5 * MINUTE_MS);
    assert.deepEqual(await scrapeOutbox(), { pending: 3, age: 7, published: 2 });
    await clock.advance(1);
    assert.deepEqual(await scrapeOutbox(), { pending: undefined, age: undefined, published: 2 });
  }));

test("bq_start_time_seconds stays constant while bq_thread_deaths_total counts a crash", () =>
  withClient(OPTIONS, async ({ bq, clock }) => {
    const scrape = createScraper(bq);
    const startedAtMs = clock.now();
    await clock.advance(MINUTE_MS);
    const error = new Error("out of memory");
    bq.internals.emit({ level: "error", type: "threadDied", thread: 1, error, backOffMs: 0 });
    assert.equal(await scrape("bq_start_time_seconds"), startedAtMs / 1_000);
    assert.equal(await scrape("bq_thread_deaths_total"), 1);
  }));
