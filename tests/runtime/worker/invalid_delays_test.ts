/**
 * Tests that invalid delays and deadlines cannot hang a worker (`internal/util/deadlines.ts`,
 * `RetryAfterError`). Also covers a transport policy that throws, and a clock whose `sleep()`
 * rejects.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { BabelQueue, memory, RetryAfterError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { fakeClock } from "@bq/core/testing";
import { Deadlines } from "../../../internal/util/deadlines.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

test("a deadline of NaN is due immediately, and does not disturb the other deadlines", async () => {
  const clock = fakeClock();
  const deadlines = new Deadlines(clock);
  const due: string[] = [];
  deadlines.add(100, () => due.push("late"));
  deadlines.add(NaN, () => due.push("NaN"));
  deadlines.add(50, () => due.push("early"));
  await clock.advance(1);
  assert.deepEqual(due, ["NaN"]);
  await clock.advance(99);
  assert.deepEqual(due, ["NaN", "early", "late"]);
  deadlines.close();
});

for (const delayMs of [5n, "5", NaN, -1, Infinity, null, undefined, {}, Symbol("5")]) {
  test(`RetryAfterError rejects a delay of ${inspect(delayMs)}`, () => {
    assert.throws(() => new RetryAfterError(delayMs as number), { code: "invalid_option" });
  });
}

test("RetryAfterError accepts a delay of zero or a fraction of a millisecond", () => {
  assert.equal(new RetryAfterError(0).delayMs, 0);
  assert.equal(new RetryAfterError(0.5).delayMs, 0.5);
});

/** A broker that cannot delay a retry, so the worker has to wait itself. */
const CANNOT_DELAY = { policy: { retryDelay: { kind: "local" } } } as const;

for (const delayMs of [NaN, 5n, "5", -1, Infinity]) {
  test(`a message is still retried if its RetryAfterError's delayMs is overwritten with ${inspect(delayMs)}`, async () => {
    const transport = new ScriptedTransport({}, CANNOT_DELAY);
    await withClient({ transport, maxAttempts: 3, deadLetter: true }, async ({ bq, clock }) => {
      bq.handle(URN, () => {
        throw Object.assign(new RetryAfterError(60_000), { delayMs });
      });
      transport.put("shop");
      const consuming = bq.consume({ waitMs: 0 });
      await clock.advance(0);
      await advanceUntilSettled(consuming, clock);
      assert.deepEqual(transport.settlements, ["retry"]);
    });
  });
}

test("if the policy's deadLetterQueue() throws, the worker emits writeFailed and requeues the message after 1 s", async () => {
  const transport = new ScriptedTransport();
  await withClient({ transport, maxAttempts: 1, deadLetter: true }, async ({ bq, clock, seen }) => {
    bq.handle(URN, () => assert.fail("no stock"));
    Object.assign(transport.policy, {
      deadLetterQueue: () => {
        throw new Error("no name");
      },
    });
    transport.put("shop");
    const running = bq.run();
    await clock.advance(999);
    assert.deepEqual(transport.settlements, []);
    await clock.advance(1);
    assert.deepEqual(transport.settlements, ["return"]);
    assert.match(seen.of("writeFailed")[0]!.error.message, /no name/);
    await advanceUntilSettled(Promise.all([bq.stop(), running]), clock);
  });
});

test("a clock whose sleep() rejects on abort causes no unhandled rejection", async () => {
  const rejections: unknown[] = [];
  const onGlobalRejection = (event: PromiseRejectionEvent): void => {
    event.preventDefault();
    rejections.push(event.reason);
  };
  const onProcessRejection = (reason: unknown): void => void rejections.push(reason);
  const { process } = globalThis as unknown as {
    process?: { on(name: string, run: unknown): void; off(name: string, run: unknown): void };
  };
  globalThis.addEventListener?.("unhandledrejection", onGlobalRejection);
  process?.on("unhandledRejection", onProcessRejection);

  const bq = new BabelQueue(memory(), {
    deadLetter: true,
    onEvent: () => {},
    clock: {
      ...systemClock,
      // As `setTimeout` of node:timers/promises does.
      async sleep(ms, signal) {
        await systemClock.sleep(ms, signal);
        signal?.throwIfAborted();
      },
    },
  });
  bq.handle(URN, () => {});
  await bq.publish(URN, {});
  assert.equal((await bq.consume({ waitMs: 5 })).handled, 1);
  await bq.close();

  // A platform reports an unhandled rejection before the next event-loop turn.
  await systemClock.sleep(0);
  globalThis.removeEventListener?.("unhandledrejection", onGlobalRejection);
  process?.off("unhandledRejection", onProcessRejection);
  assert.deepEqual(rejections, []);
});
