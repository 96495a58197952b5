/**
 * Tests `drain()`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, DeferError, defineMessage, DependencyError, memory } from "@bq/core";
import { drain, fakeClock } from "@bq/core/testing";
import { redis } from "@bq/redis";
import { NO_COUNTS } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

test("drain() handles the ready messages, does not wait, and gives the counts", async () => {
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock, deadLetter: true });
  const handled: unknown[] = [];
  bq.handle(URN, ({ n }) => {
    handled.push(n);
  });
  for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
  await bq.publish(URN, { n: "later" }, { delayMs: 1 });
  assert.deepEqual(await drain(bq, { maxMessages: 2 }), { ...NO_COUNTS, handled: 2 });
  // The clock stands still: a wait would never end.
  assert.equal((await drain(bq)).handled, 1);
  assert.deepEqual(handled, [0, 1, 2]);
  await bq.close();
});

test("drain() throws what a handler threw, as it is", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 1, deadLetter: true });
  const failure = { not: "even an Error" };
  bq.handle(URN, () => {
    throw failure;
  });
  await bq.publish(URN, {});
  await assert.rejects(drain(bq), (thrown) => thrown === failure);
  await bq.close();
});

test("drain() throws everything that handlers threw, and has handled the rest", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 2, deadLetter: true });
  let handled = 0;
  bq.handle(URN, ({ n }, ctx) => {
    if (n === 0) throw new Error(`attempt ${ctx.attempt}`);
    handled++;
  });
  for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
  await assert.rejects(drain(bq), (thrown) => {
    assert(thrown instanceof AggregateError);
    assert.deepEqual(thrown.errors.map(({ message }) => message), ["attempt 1", "attempt 2"]);
    return true;
  });
  assert.equal(handled, 2);
  await bq.close();
});

test("drain() works on the queue it is given, and throws nothing of another one", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 1, deadLetter: true });
  bq.handle(URN, ({ n }) => {
    if (n === 1) throw new Error("of the other queue");
  });
  await bq.publish(URN, { n: 0 }, { queue: "one" });
  await bq.publish(URN, { n: 1 }, { queue: "two" });
  const other = bq.consume({ queue: "two", waitMs: 0 });
  assert.equal((await drain(bq, { queue: "one" })).handled, 1);
  assert.equal((await other).failed, 1);
  await bq.close();
});

const ANY = {
  "~standard": { version: 1, vendor: "test", validate: (value: unknown) => ({ value }) },
} as const;
const Split = defineMessage("urn:babel:documents:split", ANY, { queue: "control" });

test("drain() follows messages between the client's queue and that of a definition", async () => {
  const bq = new BabelQueue(memory(), { clock: fakeClock(), deadLetter: true });
  const queues: string[] = [];
  bq.handle(Split, async (_, { queue }) => {
    queues.push(queue);
    await bq.publish(URN, {});
  });
  bq.handle(URN, async (_, { queue }) => {
    if (queues.push(queue) < 4) await bq.publish(Split, {});
  });
  await bq.publish(Split, {});
  assert.deepEqual(await drain(bq), { ...NO_COUNTS, handled: 4 });
  assert.deepEqual(queues, ["control", "default", "control", "default"]);
  await bq.close();
});

test("drain() keeps to 'queue' and 'maxMessages', and throws the errors of a definition's queue", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 1, deadLetter: true, onEvent() {} });
  let runs = 0;
  bq.handle(URN, () => {}).handle(Split, () => assert(++runs < 2, "the second split"));
  for (const message of [URN, Split, Split]) await bq.publish(message, {});
  assert.equal((await drain(bq, { queue: "other" })).handled, 0);
  assert.equal((await drain(bq, { maxMessages: 2 })).handled, 2);
  await assert.rejects(drain(bq), /the second split/);
  await bq.close();
});

test("drain() leaves the queue of a definition to the worker that reads it", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true });
  bq.handle(Split, () => {});
  const running = bq.run({ queues: ["control"] });
  assert.deepEqual(await drain(bq), NO_COUNTS);
  await Promise.all([bq.close(), running]);
});

for (const key of [undefined, (): string => "tenant"]) {
  test(`drain() on a fake clock leaves what a limit ${key ? "by key " : ""}holds back`, async () => {
    const clock = fakeClock();
    const rateLimit = { max: 2, perMs: 1_000, ...(key && { key }) };
    const bq = new BabelQueue(memory(), { clock, rateLimit, deadLetter: true });
    bq.handle(URN, () => new Promise((resolve) => setTimeout(resolve, 5)));
    for (let n = 0; n < 5; n++) await bq.publish(URN, { n });
    const handled: number[] = [];
    for (let round = 0; round < 3; round++) {
      handled.push((await drain(bq)).handled);
      await clock.advance(1_000);
    }
    assert.deepEqual(handled, [2, 2, 1]);
    await bq.close();
  });
}

test("drain() on a fake clock leaves a message whose dependency has failed", async () => {
  const bq = new BabelQueue(memory(), { clock: fakeClock(), deadLetter: true, onEvent() {} });
  bq.handle(URN, () => Promise.reject(new DependencyError("the ledger is down")));
  await bq.publish(URN, {});
  assert.equal((await drain(bq)).handled, 0);
  assert.equal((await bq.size()).ready, 1);
  await bq.close();
});

test("drain() and a fake clock work while a test runner fakes the timers", async () => {
  const names = ["setTimeout", "setImmediate", "queueMicrotask"];
  const real = Object.fromEntries(names.map((name) => [name, Reflect.get(globalThis, name)]));
  for (const name of names) Reflect.set(globalThis, name, () => 0);
  try {
    for (const clock of [undefined, fakeClock()]) {
      const bq = new BabelQueue(memory(), { deadLetter: true, ...(clock && { clock }) });
      bq.handleBatch(URN, () => {});
      for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
      await clock?.advance(1_000);
      assert.equal((await drain(bq)).handled, 3);
      await bq.close();
    }
  } finally {
    Object.assign(globalThis, real);
  }
});

for (
  const { timers, replacement, handled } of [
    { timers: "are only watched", replacement: new Proxy(setTimeout, {}), handled: 4 },
    { timers: "never fire", replacement: () => 0, handled: 2 },
  ]
) {
  test(`drain() handles ${handled} of 4 rate-limited messages when the timers ${timers}`, async () => {
    const real = setTimeout;
    Reflect.set(globalThis, "setTimeout", replacement);
    try {
      const rateLimit = { max: 2, perMs: handled === 4 ? 200 : 3_600_000 };
      const bq = new BabelQueue(memory(), { rateLimit, deadLetter: true });
      bq.handle(URN, () => {});
      for (let n = 0; n < 4; n++) await bq.publish(URN, { n });
      assert.equal((await drain(bq)).handled, handled);
      await bq.close();
    } finally {
      globalThis.setTimeout = real;
    }
  });
}

/** Returns a client with ten slots. Each of its steps publishes the next when the worker has found the queue empty. */
async function withSteps(last: number): Promise<BabelQueue> {
  const bq = new BabelQueue(memory(), { deadLetter: true, concurrency: 10 });
  bq.handle<{ step: number }>(URN, async ({ step }, ctx) => {
    await eventually(() => bq.health().queues[0]!.state === "stopping");
    if (step < last) await ctx.publish(URN, { step: step + 1 });
  });
  await bq.publish(URN, { step: 1 });
  return bq;
}

test("drain() leaves a late follow-up, and with untilEmpty runs all up to maxMessages", async () => {
  const bq = await withSteps(6);
  assert.deepEqual({
    plain: (await drain(bq)).handled,
    bounded: (await drain(bq, { untilEmpty: true, maxMessages: 2 })).handled,
    rest: (await drain(bq, { untilEmpty: true })).handled,
  }, { plain: 1, bounded: 2, rest: 3 });
  await assert.rejects(drain(bq, { untilEmpty: "yes" as never }), /'untilEmpty'/);
  await bq.close();
});

test("drain() with untilEmpty runs no retry before its backoff, also beside a success", async () => {
  for (const transport of [memory(), memory({ like: redis() })]) {
    const options = { concurrency: 10, retry: { baseMs: 20_000 }, onEvent() {} };
    const bq = new BabelQueue(transport, { ...options, clock: fakeClock(), deadLetter: true });
    bq.handle(URN, ({ fails }, ctx) => assert.ok(!fails, `attempt ${ctx.attempt}`));
    for (const fails of [true, false]) await bq.publish(URN, { fails });
    await assert.rejects(drain(bq, { untilEmpty: true }), { message: "attempt 1" });
    await bq.close();
  }
});

test("drain() with untilEmpty reads the other queues while a retry waits on one", async () => {
  const options = { concurrency: 10, retry: { baseMs: 20_000 }, deadLetter: true, onEvent() {} };
  const bq = new BabelQueue(memory({ like: redis() }), { ...options, clock: fakeClock() });
  const Mail = defineMessage("urn:babel:mail:send", ANY, { queue: "mail" });
  let mails = 0;
  bq.handle(URN, (_, ctx) => assert.fail(`attempt ${ctx.attempt}`));
  bq.handle(Mail, () => void mails++);
  await bq.publish(URN, {});
  await bq.publish(Mail, {});
  await assert.rejects(drain(bq, { untilEmpty: true }), { message: "attempt 1" });
  assert.equal(mails, 1);
  await bq.close();
});

test("drain() names the first of several failures", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, concurrency: 10, onEvent() {} });
  bq.handle(URN, (_, ctx) => assert.fail(`attempt ${ctx.attempt}`));
  await bq.publish(URN, {});
  await assert.rejects(drain(bq, { untilEmpty: true }), {
    name: "AggregateError",
    message: "Cannot drain: 3 handler calls failed. First error: attempt 1",
  });
  await bq.close();
});

test("drain() with untilEmpty runs no deferred message before its time, also beside a success", async () => {
  const options = { concurrency: 10, deadLetter: true, clock: fakeClock(), onEvent() {} };
  const bq = new BabelQueue(memory({ like: redis() }), options);
  let deferrals = 0;
  bq.handle(URN, ({ defers }) => {
    if (!defers) return;
    deferrals++;
    throw new DeferError(20_000);
  });
  for (const defers of [true, false]) await bq.publish(URN, { defers });
  const { handled, released } = await drain(bq, { untilEmpty: true });
  await bq.close();
  assert.deepEqual({ handled, released, deferrals }, { handled: 1, released: 1, deferrals: 1 });
});
