/**
 * Tests how a worker settles a message after a `DeferError` (`runtime/delivery/decide.ts`).
 *
 * A _deferred_ message is delivered again later, however many attempts it has had. If the broker
 * allows it, the worker _releases_ the message, which does not use up an attempt. Otherwise it
 * publishes a copy with the same attempt count.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { BabelQueueError, DeferError } from "@bq/core";
import { text } from "../../fixtures/bytes.ts";
import { decide, thrownOutcome } from "../../../runtime/delivery/decide.ts";
import type { DecideOptions, Decision } from "../../../runtime/delivery/decision.ts";
import { optionsWith, POLICIES, subjectWith } from "../../contract/decisions.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled, NO_COUNTS, URN, withClient } from "../../fixtures/client.ts";

/** Returns the decision for a deferred message whose attempt count is `reconciled`. */
function decideDeferral(
  broker: string,
  error: unknown,
  reconciled: number,
  overrides: Partial<DecideOptions> = {},
): Decision {
  const outcome = { kind: "deferred", error } as const;
  return decide(outcome, subjectWith({ reconciled }), POLICIES[broker]!, optionsWith(overrides));
}

for (const [broker, policy] of Object.entries(POLICIES)) {
  test(`${broker}: a deferral at any attempt count is released, or retried with that count, as the policy allows`, () => {
    for (const reconciled of [0, 1, 2, 7]) {
      for (const deadLetter of [false, true]) {
        const { settlement } = decideDeferral(broker, new DeferError(500), reconciled, {
          deadLetter,
        });
        const label = `attempts ${reconciled}, deadLetter ${deadLetter}: got '${settlement.kind}'`;
        if (policy.release === "unbounded") {
          assert.equal(settlement.kind, "release", label);
        } else {
          assert.ok(settlement.kind === "retry", label);
          const { attempts } = settlement;
          const bodyAttempts = JSON.parse(text(settlement.body)).attempts;
          assert.equal(attempts, reconciled, `${label} with attempts ${attempts}`);
          assert.equal(bodyAttempts, reconciled, `${label} with ${bodyAttempts} in its body`);
        }
      }
    }
  });
}

const { maxLocalDelayMs } = optionsWith().retry;

// "redis legacy" cannot delay a message. `requestedMs` is set only if the delay was shortened.
const DELAYS = [
  {
    result: "waits at the broker",
    broker: "memory",
    delayMs: 500,
    expected: { brokerDelayMs: 500, localDelayMs: 0, requestedMs: undefined },
  },
  {
    result: "waits in the worker",
    broker: "redis legacy",
    delayMs: 500,
    expected: { brokerDelayMs: 0, localDelayMs: 500, requestedMs: undefined },
  },
  {
    result: "waits 1 s in the worker, to avoid a tight loop",
    broker: "redis legacy",
    delayMs: 0,
    expected: { brokerDelayMs: 0, localDelayMs: 1_000, requestedMs: undefined },
  },
  {
    result: "is shortened to maxLocalDelayMs",
    broker: "redis legacy",
    delayMs: maxLocalDelayMs + 1,
    expected: { brokerDelayMs: 0, localDelayMs: maxLocalDelayMs, requestedMs: maxLocalDelayMs + 1 },
  },
];

for (const { result, broker, delayMs, expected } of DELAYS) {
  test(`${broker}: a deferral of ${delayMs} ms ${result}`, () => {
    const { settlement, localDelayMs, requestedMs } = decideDeferral(
      broker,
      new DeferError(delayMs),
      0,
    );
    assert.ok(settlement.kind === "release", `the settlement is '${settlement.kind}'`);
    assert.deepEqual({ brokerDelayMs: settlement.delayMs, localDelayMs, requestedMs }, expected);
  });
}

for (const delayMs of [NaN, -1, Infinity, "5", undefined]) {
  test(`a hand-built 'deferred' error with the invalid delayMs ${inspect(delayMs)} releases without a delay`, () => {
    const error = Object.assign(new BabelQueueError("deferred", "not now"), { delayMs });
    const { settlement } = decideDeferral("memory", error, 0);
    assert.deepEqual({ ...settlement }, { kind: "release", delayMs: 0 });
  });
}

test("thrownOutcome() recognizes a deferral by its code, even from another copy of the library", () => {
  assert.equal(thrownOutcome(new DeferError(1)).kind, "deferred");
  assert.equal(thrownOutcome({ code: "deferred", delayMs: 1 }).kind, "deferred");
});

test("thrownOutcome() treats a value without the code 'deferred' as a failure", () => {
  for (const error of [new Error("x"), null, undefined, "deferred", { code: "DEFERRED" }]) {
    const { kind } = thrownOutcome(error);
    assert.equal(kind, "failed", `${inspect(error)} is treated as '${kind}'`);
  }
});

for (const delayMs of [-1, NaN, Infinity, "1", 1n]) {
  test(`new DeferError() throws for the invalid delay ${inspect(delayMs)}`, () => {
    assert.throws(() => new DeferError(delayMs as number), {
      code: "invalid_option",
      message: /^Cannot defer for/,
    });
  });
}

test("a DeferError exposes its name, code, message, delay and cause", () => {
  const error = new DeferError(0, "busy", { cause: "lock" });
  assert.equal(error.name, "DeferError");
  assert.equal(error.code, "deferred");
  assert.equal(error.message, "busy");
  assert.equal(error.delayMs, 0);
  assert.equal(error.cause, "lock");
});

test("a deferred message is redelivered after its delay as the same attempt, with 'deferred' and 'released' events", async () => {
  await withClient({ maxAttempts: 1, deadLetter: true }, async ({ bq, clock, seen }) => {
    // Each delivery records the handler's attempt, or `DEFERRED` if the middleware deferred it.
    const DEFERRED = 0;
    const attempts: number[] = [];
    bq.use(async (_ctx, next) => {
      if (attempts.length < 3) {
        attempts.push(DEFERRED);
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
    assert.deepEqual(attempts, [DEFERRED, DEFERRED, DEFERRED, 1]);
    const deferrals = seen.of("deferred").map(({ level, attempt, error }) => ({
      level,
      attempt,
      message: (error as Error).message,
    }));
    assert.deepEqual(
      deferrals,
      Array(3).fill({ level: "info", attempt: 1, message: "another worker has it" }),
    );
    assert.deepEqual(seen.of("released").map(({ delayMs }) => delayMs), [1_000, 1_000, 1_000]);
    assert.equal(seen.of("failed").length, 0);
  });
});
