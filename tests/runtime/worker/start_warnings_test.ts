/**
 * Tests the warnings of a worker that starts.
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

/** The codes that a worker warns with when it starts. */
async function warnings(
  options: BabelQueueOptions & { readonly handlers?: number },
  broker: ScriptedOptions = {},
): Promise<WarningCode[]> {
  const { handlers = 1, ...rest } = options;
  const transport = new ScriptedTransport({}, broker);
  let codes: WarningCode[] = [];
  await withClient(
    { transport, deadLetter: undefined as never, ...rest },
    async ({ bq, clock, seen }) => {
      for (let n = 0; n < handlers; n++) bq.handle(`${URN}:${n}`, () => {});
      const running = bq.run();
      await clock.advance(5_000);
      codes = seen.of("warning").map(({ code }) => code);
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      assert.ok(seen.of("warning").every(({ level }) => level === "warn"));
      assert.equal(seen.of("warning").length, codes.length);
    },
  );
  return codes;
}

test("a worker without a handler says so when it starts", async () => {
  assert.deepEqual(await warnings({ handlers: 0, deadLetter: true }), ["noHandlers"]);
  assert.deepEqual(await warnings({ handlers: 1, deadLetter: true }), []);
});

test("a worker without a deadLetter setting warns when it starts", async () => {
  assert.deepEqual(await warnings({}), ["deadLetterNotSet"]);
  for (
    const undecided of [
      { onUnknownUrn: "fail" },
      { onUnknownUrn: "delete" },
      { deadLetter: undefined as never },
    ] as const
  ) {
    assert.deepEqual(await warnings(undecided), ["deadLetterNotSet"], JSON.stringify(undecided));
  }
  for (
    const decided of [
      { deadLetter: true },
      { deadLetter: false },
      { deadLetter: "dead" },
      { deadLetter: { suffix: "-dead" } },
      { onUnknownUrn: "dead_letter" },
    ] as const
  ) {
    assert.deepEqual(await warnings(decided), [], JSON.stringify(decided));
  }
});

test("a worker with retries on a broker that cannot retry warns when it starts", async () => {
  const impossible: ScriptedOptions = { policy: { retry: "impossible" } };
  assert.deepEqual(await warnings({ deadLetter: true }, impossible), ["retryImpossible"]);
  assert.deepEqual(await warnings({ deadLetter: true, maxAttempts: 1 }, impossible), []);
  assert.deepEqual(await warnings({ handlers: 0 }, impossible), [
    "noHandlers",
    "deadLetterNotSet",
    "retryImpossible",
  ]);
});

test("every run() warns, a run() that is refused does not, and consume() warns once", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, deadLetter: undefined as never }, async ({ bq, clock, seen }) => {
    const count = (): number => seen.of("warning").length;
    for (let n = 0; n < 3; n++) await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    const codes = seen.of("warning").map(({ code }) => code);
    assert.deepEqual(codes, ["noHandlers", "deadLetterNotSet"]);
    await assert.rejects(bq.run({ queues: [] }));
    assert.equal(count(), 2);
    for (const total of [4, 6]) {
      const running = bq.run();
      await assert.rejects(bq.run());
      await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
      assert.equal(count(), total);
    }
  });
});

test("a worker on a queue that is named like a dead-letter queue says where failures go", async () => {
  const rows = [
    [{ deadLetter: true }, "orders.dlq", /'orders\.dlq\.dlq'/],
    [{ deadLetter: { suffix: "-dead" } }, "orders-dead", /'orders-dead-dead'/],
    [{ deadLetter: { suffix: "-dead" } }, "orders.dlq", null],
    [{ deadLetter: true }, ".dlq", null],
    [{ deadLetter: true }, "orders", null],
  ] as const;
  for (const [options, queue, text] of rows) {
    await withClient({ ...options, queue }, async ({ bq, clock, seen }) => {
      bq.handle(URN, () => {});
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      const warned = seen.of("warning").filter(({ code }) => code === "deadLetterWorker");
      assert.equal(warned.length, text === null ? 0 : 1, queue);
      if (text !== null) assert.match(warned[0]!.message, text);
    });
  }
});

test("a run() or a consume() from a listener of the start warnings meets a queue that is worked on", async () => {
  for (const verb of ["run", "consume"] as const) {
    const clock = fakeClock();
    const again: Promise<unknown>[] = [];
    const types: string[] = [];
    const bq: BabelQueue = new BabelQueue(memory(), {
      clock,
      onEvent(event) {
        types.push(event.type);
        if (event.type === "warning") again.push(bq[verb]());
      },
    });
    bq.handle(URN, () => {});
    const running = bq.run();
    await assert.rejects(again[0]!, { code: "invalid_option", message: /already has a worker$/ });
    assert.equal(bq.health().queues.length, 1);
    await advanceUntilSettled(Promise.all([bq.close(), running]), clock);
    assert.deepEqual(types.filter((type) => type === "started"), ["started"]);
  }
});

test("a stop() or a close() from a listener of the start warnings ends the run", async () => {
  for (const verb of ["stop", "close"] as const) {
    const clock = fakeClock();
    const bq: BabelQueue = new BabelQueue(memory(), {
      clock,
      onEvent(event) {
        if (event.type === "warning") void bq[verb]();
      },
    });
    bq.handle(URN, () => {});
    await advanceUntilSettled(bq.run(), clock);
    await advanceUntilSettled(bq.close(), clock);
    assert.deepEqual(bq.health().queues, []);
  }
});

test("run() warns once of each queue that has a handler and is not read", () =>
  withClient({ deadLetter: true }, async ({ bq, clock, seen }) => {
    for (const queue of ["mail", "video", "audit"]) bq.handle(URN, () => {}, { queue });
    const warned = () =>
      seen.of("warning").map(({ code, message }) => `${code} ${/'\w+'/.exec(message)}`);
    await bq.consume({ queue: "mail", waitMs: 0 });
    assert.deepEqual(warned(), []);
    const running = [bq.run({ queue: "mail" }), bq.run({ queues: ["video"] })];
    await clock.advance(0);
    assert.deepEqual(warned(), ["unreadQueue 'audit'"]);
    bq.handleBatch(URN, () => {}, { queue: "late" });
    await clock.advance(0);
    assert.deepEqual(warned(), ["unreadQueue 'audit'", "unreadQueue 'late'"]);
    assert.deepEqual(bq.health().queues.map(({ queue }) => queue), ["mail", "video"]);
    await advanceUntilSettled(Promise.all([bq.stop(), ...running]), clock);
  }));

test("run() refuses `queue` together with `queues`", () =>
  withClient({}, async ({ bq }) => {
    await assert.rejects(bq.run({ queue: "a", queues: ["b"] }), {
      code: "invalid_option",
      message: "Cannot run: set either 'queue' or 'queues', not both",
    });
  }));
