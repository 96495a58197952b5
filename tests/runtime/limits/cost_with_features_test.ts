/**
 * Tests a rate limit's `cost` together with batches, a cancelled job and the worker's prefetch.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { fakeClock } from "@bq/core/testing";

const CALL = "urn:babel:llm:call";
const MINUTE_MS = 60_000;

function cost({ data }: { data: Record<string, unknown> }) {
  return data.tokens as number;
}

function createClient() {
  const clock = fakeClock();
  const events: string[] = [];
  const bq = new BabelQueue(memory(), {
    companion: true,
    clock,
    onEvent: ({ type }) => void events.push(type),
  });
  const passMinutes = async (minutes: number) => {
    for (let step = 0; step < minutes * 6; step++) await clock.advance(10_000);
  };
  return { bq, events, passMinutes };
}

for (const shared of [false, true]) {
  const kind = shared ? "shared" : "local";

  Deno.test(`a batch fills under a ${kind} limit with a cost`, async () => {
    const { bq, passMinutes } = createClient();
    const sizes: number[] = [];
    bq.handleBatch(CALL, (items) => void sizes.push(items.length), {
      maxSize: 50,
      maxWaitMs: 5_000,
    });
    for (let count = 0; count < 100; count++) await bq.publish(CALL, { tokens: 10 });

    const running = bq.run({ rateLimit: { max: 1_000, perMs: MINUTE_MS, cost, shared } });
    await passMinutes(2);
    await bq.close();
    await running;

    assert.deepEqual(sizes, [50, 50]);
  });

  Deno.test(`a cancelled job gives up the turn of a ${kind} limit`, async () => {
    const { bq, passMinutes } = createClient();
    const started: unknown[] = [];
    const jobs = new Jobs(bq).handle(CALL, ({ tokens }) => void started.push(tokens));
    const rateLimit = { max: 100, perMs: 60 * MINUTE_MS, cost, shared };
    const running = bq.run({ concurrency: 4, rateLimit });
    await jobs.publish(CALL, { tokens: 20 });
    await passMinutes(1);
    const costlyId = await jobs.publish(CALL, { tokens: 95 });
    await passMinutes(40);
    // This one passes the costly job, which therefore still lacks room when the hour is over.
    await jobs.publish(CALL, { tokens: 10 });
    await passMinutes(22);

    await jobs.cancel(costlyId);
    await jobs.publish(CALL, { tokens: 5 });
    await passMinutes(2);
    await bq.close();
    await running;

    assert.deepEqual(started, [20, 10, 5]);
  });
}

Deno.test("messages that wait for their cost are not requeued for a lack of slots", async () => {
  const { bq, events, passMinutes } = createClient();
  let runs = 0;
  bq.handle(CALL, () => void runs++);
  for (let count = 0; count < 6; count++) await bq.publish(CALL, { tokens: 60 });

  const running = bq.run({ rateLimit: { max: 100, perMs: MINUTE_MS, cost } });
  await passMinutes(6);
  await bq.close();
  await running;

  assert.equal(runs, 6);
  assert.deepEqual(events.filter((type) => type === "returned"), []);
});

Deno.test("a job that a plugin holds up in every run gets its shared cost under a backlog", async () => {
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { companion: true, clock, onEvent() {} });
  const started: unknown[] = [];
  const jobs = new Jobs(bq).handle(CALL, ({ n }) => void started.push(n));
  for (let n = 0; n < 100; n++) await jobs.publish(CALL, { n, tokens: 1 });
  bq.use({ name: "slow", check: (_, { n }) => clock.sleep(n === 15 ? 600 : 2) });

  const running = bq.run({
    concurrency: 10,
    rateLimit: { max: 5, perMs: 1_000, cost, shared: true },
  });
  for (let step = 0; step < 500; step++) await clock.advance(50);
  await bq.close();
  await running;

  assert.equal(started.length, 100);
  assert.ok(started.indexOf(15) < 50, `the slow job was number ${started.indexOf(15)}`);
});
