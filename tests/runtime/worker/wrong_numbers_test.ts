/**
 * Tests delays and deadlines that are not valid numbers.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, RetryAfterError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { fakeClock } from "@bq/core/testing";
import { Deadlines } from "../../../internal/util/deadlines.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { ScriptedTransport } from "../scripted.ts";

test("a deadline that is not a number is due at once, and the others keep theirs", async () => {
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

test("RetryAfterError takes a finite number of at least 0 and nothing else", () => {
  for (const delayMs of [5n, "5", NaN, -1, Infinity, null, undefined, {}, Symbol("5")]) {
    assert.throws(() => new RetryAfterError(delayMs as number), { code: "invalid_option" });
  }
  assert.equal(new RetryAfterError(0).delayMs, 0);
  assert.equal(new RetryAfterError(0.5).delayMs, 0.5);
});

test("a wait that was changed to no number does not keep a message forever", async () => {
  const cannotDelay = { policy: { retryDelay: { kind: "local" } } } as const;
  for (const delayMs of [NaN, 5n, "5", -1, Infinity]) {
    const transport = new ScriptedTransport({}, cannotDelay);
    await withClient({ transport, maxAttempts: 3, deadLetter: true }, async ({ bq, clock }) => {
      bq.handle(URN, () => {
        throw Object.assign(new RetryAfterError(60_000), { delayMs });
      });
      transport.put("shop");
      const working = bq.consume({ waitMs: 0 });
      await clock.advance(0);
      await advanceUntilSettled(working, clock);
      assert.deepEqual(transport.settlements, ["retry"]);
    });
  }
});

test("a message whose decision throws is delayed locally for a second and returned", async () => {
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

test("a clock whose sleeps reject when they are aborted leaves no rejection behind", async () => {
  const rejections: unknown[] = [];
  const heard = (event: PromiseRejectionEvent): void => {
    event.preventDefault();
    rejections.push(event.reason);
  };
  const noted = (reason: unknown): void => void rejections.push(reason);
  const { process } = globalThis as unknown as {
    process?: { on(name: string, run: unknown): void; off(name: string, run: unknown): void };
  };
  globalThis.addEventListener?.("unhandledrejection", heard);
  process?.on("unhandledRejection", noted);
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
  // A platform reports an unhandled rejection before its next turn.
  await systemClock.sleep(0);
  globalThis.removeEventListener?.("unhandledrejection", heard);
  process?.off("unhandledRejection", noted);
  assert.deepEqual(rejections, []);
});
