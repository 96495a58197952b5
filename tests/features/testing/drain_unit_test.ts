/**
 * Tests `drain()` (`features/testing/drain.ts`), which handles the ready messages and rethrows the
 * handlers' errors.
 *
 * A _definition's queue_ is the one given to `defineMessage()`. A _follow-up_ is a message that a
 * handler publishes. With `memory({ like: redis() })`, a retry waits in the worker, and is requeued
 * when that worker stops. Reading the queue again would then run the retry too early.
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

test("drain() handles the ready messages, leaves a delayed one, and returns the counts", async () => {
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock, deadLetter: true });
  const handled: unknown[] = [];
  bq.handle(URN, ({ n }) => {
    handled.push(n);
  });
  for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
  await bq.publish(URN, { n: "later" }, { delayMs: 1 });
  assert.deepEqual(await drain(bq, { maxMessages: 2 }), { ...NO_COUNTS, handled: 2 });
  // The fake clock does not move, so waiting for the delayed message would hang.
  assert.equal((await drain(bq)).handled, 1);
  assert.deepEqual(handled, [0, 1, 2]);
  await bq.close();
});

test("drain() rethrows a handler's thrown value unchanged", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 1, deadLetter: true });
  const failure = { not: "even an Error" };
  bq.handle(URN, () => {
    throw failure;
  });
  await bq.publish(URN, {});
  await assert.rejects(drain(bq), (thrown) => thrown === failure);
  await bq.close();
});

test("drain() throws an AggregateError of all failures, after handling the other messages", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 2, deadLetter: true });
  let handled = 0;
  bq.handle(URN, ({ n }, ctx) => {
    if (n === 0) throw new Error(`attempt ${ctx.attempt}`);
    handled++;
  });
  for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
  await assert.rejects(drain(bq), (thrown) => {
    assert.ok(thrown instanceof AggregateError, `drain() threw ${thrown}`);
    assert.deepEqual(thrown.errors.map(({ message }) => message), ["attempt 1", "attempt 2"]);
    return true;
  });
  assert.equal(handled, 2);
  await bq.close();
});

test("drain() with 'queue' handles that queue, and ignores failures on another", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 1, deadLetter: true });
  bq.handle(URN, ({ n }) => {
    if (n === 1) throw new Error("of the other queue");
  });
  await bq.publish(URN, { n: 0 }, { queue: "one" });
  await bq.publish(URN, { n: 1 }, { queue: "two" });
  const otherWorker = bq.consume({ queue: "two", waitMs: 0 });
  assert.equal((await drain(bq, { queue: "one" })).handled, 1);
  assert.equal((await otherWorker).failed, 1);
  await bq.close();
});

const ANY_SCHEMA = {
  "~standard": { version: 1, vendor: "test", validate: (value: unknown) => ({ value }) },
} as const;
const Split = defineMessage("urn:babel:documents:split", ANY_SCHEMA, { queue: "control" });

test("drain() handles follow-ups that alternate between the client's and a definition's queue", async () => {
  const bq = new BabelQueue(memory(), { clock: fakeClock(), deadLetter: true });
  const queues: string[] = [];
  bq.handle(Split, async (_, { queue }) => {
    queues.push(queue);
    await bq.publish(URN, {});
  });
  bq.handle(URN, async (_, { queue }) => {
    queues.push(queue);
    if (queues.length < 4) await bq.publish(Split, {});
  });
  await bq.publish(Split, {});
  assert.deepEqual(await drain(bq), { ...NO_COUNTS, handled: 4 });
  assert.deepEqual(queues, ["control", "default", "control", "default"]);
  await bq.close();
});

test("drain() respects 'queue' and 'maxMessages', and rethrows errors from a definition's queue", async () => {
  const bq = new BabelQueue(memory(), { maxAttempts: 1, deadLetter: true, onEvent() {} });
  let runs = 0;
  bq.handle(URN, () => {});
  bq.handle(Split, () => {
    runs++;
    assert(runs < 2, "the second split");
  });
  for (const message of [URN, Split, Split]) await bq.publish(message, {});
  assert.equal((await drain(bq, { queue: "other" })).handled, 0);
  assert.equal((await drain(bq, { maxMessages: 2 })).handled, 2);
  await assert.rejects(drain(bq), /the second split/);
  await bq.close();
});

test("drain() skips a definition's queue if a worker already reads it", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true });
  bq.handle(Split, () => {});
  const running = bq.run({ queues: ["control"] });
  assert.deepEqual(await drain(bq), NO_COUNTS);
  await Promise.all([bq.close(), running]);
});

for (const key of [undefined, (): string => "tenant"]) {
  const scope = key ? "per-key" : "queue-wide";
  test(`drain() on a fake clock leaves the messages that exceed a ${scope} rate limit`, async () => {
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

for (const clockKind of ["system", "fake"]) {
  test(`drain() works on a ${clockKind} clock while a test runner fakes the timers`, async () => {
    const names = ["setTimeout", "setImmediate", "queueMicrotask"];
    const real = Object.fromEntries(names.map((name) => [name, Reflect.get(globalThis, name)]));
    for (const name of names) Reflect.set(globalThis, name, () => 0);
    try {
      const clock = clockKind === "fake" ? fakeClock() : undefined;
      const bq = new BabelQueue(memory(), { deadLetter: true, ...(clock && { clock }) });
      bq.handleBatch(URN, () => {});
      for (let n = 0; n < 3; n++) await bq.publish(URN, { n });
      await clock?.advance(1_000);
      assert.equal((await drain(bq)).handled, 3);
      await bq.close();
    } finally {
      Object.assign(globalThis, real);
    }
  });
}

// drain() waits for the rate limit only if the replaced `setTimeout` still fires.
const REPLACED_TIMERS = [
  { timers: "are spied on", replacement: new Proxy(setTimeout, {}), perMs: 200, handled: 4 },
  { timers: "never fire", replacement: () => 0, perMs: 3_600_000, handled: 2 },
];

for (const { timers, replacement, perMs, handled } of REPLACED_TIMERS) {
  test(`drain() handles ${handled} of 4 rate-limited messages when the timers ${timers}`, async () => {
    const real = setTimeout;
    Reflect.set(globalThis, "setTimeout", replacement);
    try {
      const rateLimit = { max: 2, perMs };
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

/**
 * Returns a client with step 1 on its queue. Each step publishes the next one _late_: after the
 * worker, which has free slots, has found the queue empty and begun to stop.
 */
async function setUpStepChain(lastStep: number): Promise<BabelQueue> {
  const bq = new BabelQueue(memory(), { deadLetter: true, concurrency: 10 });
  bq.handle<{ step: number }>(URN, async ({ step }, ctx) => {
    await eventually(() => bq.health().queues[0]!.state === "stopping");
    if (step < lastStep) await ctx.publish(URN, { step: step + 1 });
  });
  await bq.publish(URN, { step: 1 });
  return bq;
}

test("drain() leaves a late follow-up, but with untilEmpty handles them up to maxMessages", async () => {
  const bq = await setUpStepChain(6);
  assert.equal((await drain(bq)).handled, 1);
  assert.equal((await drain(bq, { untilEmpty: true, maxMessages: 2 })).handled, 2);
  // Steps 4 to 6 remain.
  assert.equal((await drain(bq, { untilEmpty: true })).handled, 3);
  await bq.close();
});

test("drain() rejects an untilEmpty that is not a boolean", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, concurrency: 10 });
  await assert.rejects(drain(bq, { untilEmpty: "yes" as never }), /'untilEmpty'/);
  await bq.close();
});

const RETRY_LOCATIONS = [
  { where: "on the broker", createTransport: () => memory() },
  { where: "in the worker", createTransport: () => memory({ like: redis() }) },
];

for (const { where, createTransport } of RETRY_LOCATIONS) {
  test(`drain() with untilEmpty leaves a retry that waits ${where}, even after a success`, async () => {
    const transport = createTransport();
    const options = { concurrency: 10, retry: { baseMs: 20_000 }, onEvent() {} };
    const bq = new BabelQueue(transport, { ...options, clock: fakeClock(), deadLetter: true });
    bq.handle(URN, ({ fails }, ctx) => assert.ok(!fails, `attempt ${ctx.attempt}`));
    for (const fails of [true, false]) await bq.publish(URN, { fails });
    await assert.rejects(drain(bq, { untilEmpty: true }), { message: "attempt 1" });
    await bq.close();
  });
}

test("drain() with untilEmpty reads the other queues while a retry waits on one", async () => {
  const options = { concurrency: 10, retry: { baseMs: 20_000 }, deadLetter: true, onEvent() {} };
  const bq = new BabelQueue(memory({ like: redis() }), { ...options, clock: fakeClock() });
  const Mail = defineMessage("urn:babel:mail:send", ANY_SCHEMA, { queue: "mail" });
  let mails = 0;
  bq.handle(URN, (_, ctx) => assert.fail(`attempt ${ctx.attempt}`));
  bq.handle(Mail, () => void mails++);
  await bq.publish(URN, {});
  await bq.publish(Mail, {});
  await assert.rejects(drain(bq, { untilEmpty: true }), { message: "attempt 1" });
  assert.equal(mails, 1);
  await bq.close();
});

test("drain() quotes the first of several failures in its error message", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true, concurrency: 10, onEvent() {} });
  bq.handle(URN, (_, ctx) => assert.fail(`attempt ${ctx.attempt}`));
  await bq.publish(URN, {});
  await assert.rejects(drain(bq, { untilEmpty: true }), {
    name: "AggregateError",
    // `maxAttempts` is 3 by default.
    message: "Cannot drain: 3 handler calls failed. First error: attempt 1",
  });
  await bq.close();
});

test("drain() with untilEmpty runs no deferred message early, even if another one succeeds", async () => {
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
