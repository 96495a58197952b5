/**
 * Tests `DeferError`: the message is redelivered at any count, uncounted where the broker allows
 * it.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueueError, DeferError } from "@bq/core";
import { text } from "../../fixtures/bytes.ts";
import {
  decide,
  type DecideOptions,
  type Decision,
  thrownOutcome,
} from "../../../runtime/delivery/decide.ts";
import { optionsWith, POLICIES, subjectWith } from "../../contract/decisions.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, NO_COUNTS, URN, withClient } from "../../fixtures/client.ts";

function deferred(
  broker: string,
  error: unknown,
  reconciled: number,
  overrides: Partial<DecideOptions> = {},
): Decision {
  const outcome = { kind: "deferred", error } as const;
  return decide(outcome, subjectWith({ reconciled }), POLICIES[broker]!, optionsWith(overrides));
}

test("a deferred message is released where the broker can, and copied with its count elsewhere, at any count", () => {
  for (const [broker, policy] of Object.entries(POLICIES)) {
    for (const reconciled of [0, 1, 2, 7]) {
      for (const deadLetter of [false, true]) {
        const { settlement } = deferred(broker, new DeferError(500), reconciled, { deadLetter });
        if (policy.release === "unbounded") {
          assert.equal(settlement.kind, "release", broker);
        } else if (policy.retry === "impossible") {
          assert.equal(settlement.kind, policy.writeFailed.kind, broker);
        } else {
          assert.ok(settlement.kind === "retry", broker);
          assert.equal(settlement.attempts, reconciled, broker);
          assert.equal(JSON.parse(text(settlement.body)).attempts, reconciled, broker);
        }
      }
    }
  }
});

test("the wait of a deferral is the broker's where it delays, and the worker's elsewhere", () => {
  const waits = (broker: string, delayMs: number): [number, number, number | undefined] => {
    const { settlement, localDelayMs, requestedMs } = deferred(broker, new DeferError(delayMs), 0);
    assert.ok(settlement.kind === "release");
    return [settlement.delayMs, localDelayMs, requestedMs];
  };
  assert.deepEqual(waits("memory", 500), [500, 0, undefined]);
  assert.deepEqual(waits("redis legacy", 500), [0, 500, undefined]);
  assert.deepEqual(waits("redis legacy", 0), [0, 1_000, undefined], "no tight loop");
  const { maxLocalDelayMs } = optionsWith().retry;
  const cut = [0, maxLocalDelayMs, maxLocalDelayMs + 1];
  assert.deepEqual(waits("redis legacy", maxLocalDelayMs + 1), cut);
});

test("a wait that was made wrong by hand counts as none", () => {
  for (const delayMs of [NaN, -1, Infinity, "5", undefined]) {
    const error = Object.assign(new BabelQueueError("deferred", "not now"), { delayMs });
    const { settlement } = deferred("memory", error, 0);
    assert.deepEqual({ ...settlement }, { kind: "release", delayMs: 0 });
  }
});

test("thrownOutcome() distinguishes a deferral from a failure by its code, of another copy of the library too", () => {
  assert.equal(thrownOutcome(new DeferError(1)).kind, "deferred");
  assert.equal(thrownOutcome({ code: "deferred", delayMs: 1 }).kind, "deferred");
  for (const error of [new Error("x"), null, undefined, "deferred", { code: "DEFERRED" }]) {
    assert.equal(thrownOutcome(error).kind, "failed");
  }
});

test("new DeferError() rejects an invalid delay", () => {
  for (const delayMs of [-1, NaN, Infinity, "1" as unknown as number, 1n as unknown as number]) {
    assert.throws(() => new DeferError(delayMs), {
      code: "invalid_option",
      message: /^Cannot defer for/,
    });
  }
  const error = new DeferError(0, "busy", { cause: "lock" });
  assert.deepEqual([error.name, error.code, error.message, error.delayMs, error.cause], [
    "DeferError",
    "deferred",
    "busy",
    0,
    "lock",
  ]);
});

test("a deferred message is redelivered after its wait, as the same attempt; the event and `released` report it", async () => {
  await withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, clock, seen }) => {
    const attempts: number[] = [];
    bq.use(async (_ctx, next) => {
      if (attempts.length < 3) {
        attempts.push(0);
        throw new DeferError(1_000, "another worker has it");
      }
      await next();
    });
    bq.handle(URN, (_, ctx) => void attempts.push(ctx.attempt));
    await bq.publish(URN, {});
    for (let n = 0; n < 3; n++) {
      const counts = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual(counts, { ...NO_COUNTS, released: 1 });
      await clock.advance(999);
      assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 0);
      await clock.advance(1);
    }
    assert.equal((await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock)).handled, 1);
    assert.deepEqual(attempts, [0, 0, 0, 1]);
    const emitted = seen.of("deferred").map(({ level, attempt, error }) => [
      level,
      attempt,
      (error as Error).message,
    ]);
    assert.deepEqual(emitted, Array(3).fill(["info", 1, "another worker has it"]));
    assert.deepEqual(seen.of("released").map(({ delayMs }) => delayMs), [1_000, 1_000, 1_000]);
    assert.equal(seen.of("failed").length, 0);
  });
});
