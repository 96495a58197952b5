/**
 * The metrics that tell whether work gets done in time.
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

/** Returns a function that scrapes the value of one series. */
function scraper(bq: BabelQueue): (series?: string) => Promise<number | undefined> {
  const fetch = monitor(bq, { queues: ["shop"] });
  return async (series = 'bq_backlog_age_seconds{queue="shop"}') => {
    const lines = (await (await fetch(new Request("http://localhost/metrics"))).text()).split("\n");
    const line = lines.find((line) => line.startsWith(`${series} `));
    return line === undefined ? undefined : Number(line.slice(series.length));
  };
}

/** Runs `each` at the start of every minute, and returns the age at the end of each, in minutes. */
async function agesOf(
  { bq, clock }: { bq: BabelQueue; clock: FakeClock },
  minutes: number,
  each: (minute: number) => Promise<unknown>,
): Promise<number[]> {
  const scrape = scraper(bq);
  const ages: number[] = [];
  for (let minute = 0; minute < minutes; minute++) {
    await each(minute);
    await clock.advance(MINUTE_MS);
    ages.push((await scrape())! / 60);
  }
  return ages;
}

test("the age follows the first message of a small backlog, and ends with it", () =>
  withClient(OPTIONS, async (fixture) => {
    const { bq, clock } = fixture;
    void bq.handle(URN, () => clock.sleep(MINUTE_MS)).run();
    // Two messages a minute come for 20 minutes, and one a minute is handled.
    const ages = await agesOf(fixture, 42, async (minute) => {
      for (let n = 0; n < 2 && minute < 20; n++) await bq.publish(URN, {});
    });
    assert.deepEqual({ half: ages[19], late: ages[35], end: ages[41] }, {
      half: 9,
      late: 17,
      end: 0,
    });
  }));

test("the age grows while nobody works, and stays exact over many counts", () =>
  withClient(OPTIONS, async (fixture) => {
    const ages = await agesOf(fixture, 500, () => fixture.bq.publish(URN, {}));
    assert.equal(ages.at(-1), 499);
  }));

test("delays, retries and old messages do not age a queue that is never empty", async () => {
  const old = bytes(envelope({ meta: '{"id":"m","schema_version":1,"created_at":1}' }));
  const sends: Record<string, (bq: BabelQueue) => Promise<unknown>> = {
    delayed: (bq) => bq.publish(URN, {}, { delayMs: 20 * MINUTE_MS + 50_000 }),
    retried: (bq) => bq.publish(URN, { fails: true }),
    redriven: (bq) => bq.publishRaw("shop", old),
  };
  const retry = { baseMs: 20 * MINUTE_MS + 50_000, maxMs: 30 * MINUTE_MS };
  for (const [name, send] of Object.entries(sends)) {
    await withClient({ ...OPTIONS, retry }, async (fixture) => {
      const { bq, clock } = fixture;
      let handled = 0;
      void bq.handle(URN, async ({ fails }, { attempt }) => {
        if (fails && attempt === 1) throw new Error("not yet");
        await clock.sleep(20_000);
        handled++;
      }).run();
      const ages = await agesOf(fixture, 45, async (minute) => {
        for (let n = 0; n < (minute === 0 ? 7 : 3); n++) await send(bq);
      });
      assert.ok(handled > 60 && Math.max(...ages) <= 2, `${name}: ${handled} handled, ${ages}`);
    });
  }
});

test("a fresh message that starts shows that other workers have taken the earlier ones", () =>
  withClient(OPTIONS, async ({ bq, clock, transport }) => {
    const scrape = scraper(bq);
    Object.assign(transport, {
      size: () => Promise.resolve({ ready: 500, delayed: 0, inFlight: 0 }),
    });
    void bq.handle(URN, () => {}).run();
    await scrape();
    await clock.advance(20 * MINUTE_MS);
    await bq.publish(URN, {});
    await clock.advance(10_000);
    assert.equal(await scrape(), 10);
  }));

test("the count of an outbox is shown until it is five minutes old", () =>
  withClient(OPTIONS, async ({ bq, clock }) => {
    const scrape = scraper(bq);
    const about = { level: "info", table: "t", oldestMs: 7_000 } as const;
    bq.internals.emit({ ...about, type: "outboxBacklog", pending: 3, parked: 1 });
    bq.internals.emit({ ...about, type: "outboxPublished", count: 2 });
    const read = async () => ({
      pending: await scrape('bq_outbox_rows{table="t",state="pending"}'),
      age: await scrape('bq_outbox_age_seconds{table="t"}'),
      published: await scrape('bq_outbox_published_total{table="t"}'),
    });
    assert.deepEqual(await read(), { pending: 3, age: 7, published: 2 });
    await clock.advance(6 * MINUTE_MS);
    assert.deepEqual(await read(), { pending: undefined, age: undefined, published: 2 });
  }));

test("the start time stays, and the death of a thread is counted", () =>
  withClient(OPTIONS, async ({ bq, clock }) => {
    const [scrape, startedAtMs] = [scraper(bq), clock.now()];
    await clock.advance(MINUTE_MS);
    const error = new Error("out of memory");
    bq.internals.emit({ level: "error", type: "threadDied", thread: 1, error, backOffMs: 0 });
    assert.equal(await scrape("bq_start_time_seconds"), startedAtMs / 1_000);
    assert.equal(await scrape("bq_thread_deaths_total"), 1);
  }));
