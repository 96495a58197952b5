/**
 * Tests the warnings about likely configuration mistakes that a worker emits when it starts
 * (`runtime/worker/start_warnings.ts`, `runtime/worker/worker_pool.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions, memory, type WarningCode } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { type ScriptedOptions, ScriptedTransport } from "../scripted.ts";

/**
 * Runs a worker with the given number of `handlers`, and returns the codes of its warnings. Fails
 * if a warning's level is not "warn", or if stopping the worker adds a warning.
 */
async function startWarningCodes(
  options: BabelQueueOptions & { readonly handlers?: number },
  broker: ScriptedOptions = {},
): Promise<WarningCode[]> {
  const { handlers = 1, ...clientOptions } = options;
  const transport = new ScriptedTransport({}, broker);
  let codes: WarningCode[] = [];
  await withClient(
    { transport, ...clientOptions },
    async ({ bq, clock, seen }) => {
      for (let n = 0; n < handlers; n++) bq.handle(`${URN}:${n}`, () => {});
      const running = bq.run();
      await clock.advance(5_000);
      codes = seen.of("warning").map(({ code }) => code);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      const levels = seen.of("warning").map(({ level }) => level);
      assert.ok(levels.every((level) => level === "warn"), `the levels were ${levels}`);
      assert.equal(seen.of("warning").length, codes.length);
    },
  );
  return codes;
}

test("run() warns noHandlers only if no handler is registered", async () => {
  assert.deepEqual(await startWarningCodes({ handlers: 0 }), ["noHandlers"]);
  assert.deepEqual(await startWarningCodes({ handlers: 1 }), []);
});

test("run() with no options gives no warning, even on a broker that cannot retry", async () => {
  assert.deepEqual(await startWarningCodes({}, { policy: { retry: "impossible" } }), []);
});

test("consume() warns only on its first call, and run() on every call that is not rejected", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport }, async ({ bq, clock, seen }) => {
    const warningCount = (): number => seen.of("warning").length;
    for (let n = 0; n < 3; n++) await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const codes = seen.of("warning").map(({ code }) => code);
    assert.deepEqual(codes, ["noHandlers"]);

    await assert.rejects(bq.run({ queues: [] }));
    assert.equal(warningCount(), 1);

    // Each round's first `run()` repeats the warning. Its second is rejected, and adds none.
    for (const total of [2, 3]) {
      const running = bq.run();
      await assert.rejects(bq.run());
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      assert.equal(warningCount(), total);
    }
  });
});

/** `target` matches the queue that the warning names, or is null if no warning is expected. */
const QUEUE_NAMES = [
  { options: { deadLetter: true }, queue: "orders.dlq", target: /'orders\.dlq\.dlq'/ },
  {
    options: { deadLetter: { suffix: "-dead" } },
    queue: "orders-dead",
    target: /'orders-dead-dead'/,
  },
  { options: { deadLetter: { suffix: "-dead" } }, queue: "orders.dlq", target: null },
  { options: { deadLetter: true }, queue: ".dlq", target: null },
  { options: { deadLetter: true }, queue: "orders", target: null },
] as const;

for (const { options, queue, target } of QUEUE_NAMES) {
  const result = target === null
    ? "does not warn deadLetterWorker"
    : "warns deadLetterWorker, and names the queue that failures go to";
  test(`consuming '${queue}' with ${JSON.stringify(options)} ${result}`, async () => {
    await withClient({ ...options, queue }, async ({ bq, clock, seen }) => {
      bq.handle(URN, () => {});
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const warnings = seen.of("warning").filter(({ code }) => code === "deadLetterWorker");
      assert.equal(warnings.length, target === null ? 0 : 1);
      if (target !== null) assert.match(warnings[0]!.message, target);
    });
  });
}

for (const method of ["run", "consume"] as const) {
  test(`${method}() called from a start warning's listener rejects, because the queue already has a worker`, async () => {
    const clock = fakeClock();
    const listenerCalls: Promise<unknown>[] = [];
    const eventTypes: string[] = [];
    const bq: BabelQueue = new BabelQueue(memory(), {
      clock,
      onEvent(event) {
        eventTypes.push(event.type);
        if (event.type === "warning") listenerCalls.push(bq[method]());
      },
    });
    const running = bq.run();
    await assert.rejects(listenerCalls[0]!, {
      code: "invalid_option",
      message: /already has a worker$/,
    });
    assert.equal(bq.health().queues.length, 1);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
    assert.deepEqual(eventTypes.filter((type) => type === "started"), ["started"]);
  });
}

for (const method of ["stop", "close"] as const) {
  test(`${method}() called from a start warning's listener makes run() resolve`, async () => {
    const clock = fakeClock();
    const bq: BabelQueue = new BabelQueue(memory(), {
      clock,
      onEvent(event) {
        if (event.type === "warning") void bq[method]();
      },
    });
    await advanceUntilSettled(bq.run(), clock);
    await advanceUntilSettled(bq.close(), clock);
    assert.deepEqual(bq.health().queues, []);
  });
}

test("run() warns unreadQueue once for each queue that has a handler but no worker", () =>
  withClient({ deadLetter: true }, async ({ bq, clock, seen }) => {
    for (const queue of ["mail", "video", "audit"]) bq.handle(URN, () => {}, { queue });
    const warnings = () =>
      seen.of("warning").map(({ code, message }) => `${code} ${/'\w+'/.exec(message)}`);

    // `consume()` does not warn about other queues.
    await bq.consume({ queue: "mail", waitMs: 0 });
    assert.deepEqual(warnings(), []);

    const running = [bq.run({ queue: "mail" }), bq.run({ queues: ["video"] })];
    await clock.advance(0);
    assert.deepEqual(warnings(), ["unreadQueue 'audit'"]);

    // A handler that is registered during the run is checked too.
    bq.handleBatch(URN, () => {}, { queue: "late" });
    await clock.advance(0);
    assert.deepEqual(warnings(), ["unreadQueue 'audit'", "unreadQueue 'late'"]);
    assert.deepEqual(bq.health().queues.map(({ queue }) => queue), ["mail", "video"]);
    await advanceUntilSettled(Promise.all([bq.stop(), ...running]), clock);
  }));

test("run() rejects `queue` together with `queues`", () =>
  withClient({}, async ({ bq }) => {
    await assert.rejects(bq.run({ queue: "a", queues: ["b"] }), {
      code: "invalid_option",
      message: "Cannot run: set either 'queue' or 'queues', not both",
    });
  }));
