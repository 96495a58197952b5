/**
 * Tests `transports/kit/delivery_limit_copies.ts`, for brokers that count every delivery and
 * dead-letter a message at a limit.
 *
 * Near the limit, a message is requeued as a _copy_, whose delivery count (`floor`) starts from
 * zero. The copy's _mark_ is its number of suspected crashes. A mark above 0 makes it a _suspect_,
 * which the worker runs alone.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { markOfCopy, readMark } from "../../../transports/kit/delivery_limit_copies.ts";
import { test } from "../../fixtures/harness.ts";

/** How a delivery ends: the worker crashes, the handler defers it, or it is requeued unstarted. */
type Step = "crash" | "defer" | "return";

/**
 * Repeats `steps` for up to 1,000 deliveries. Returns the number of crashes if the broker
 * dead-letters the message, and otherwise the message's last mark.
 */
function simulate(limit: number, steps: readonly Step[]): { totalCrashes?: number; mark?: number } {
  let floor = 0;
  let crashes = 0;
  let mark: number | undefined;
  for (let index = 0; index < 1_000; index++) {
    if (floor === limit) return { totalCrashes: crashes };
    const step = steps[index % steps.length]!;
    const delivery = { counting: { floor }, deliveriesLeft: limit - 1 - floor, ...readMark(mark) };
    const copyMark = step === "crash" ? undefined : markOfCopy(delivery, step === "defer");
    if (step === "crash") crashes++;
    if (copyMark === undefined) {
      floor++;
    } else {
      floor = 0;
      mark = copyMark;
    }
  }
  return { mark: mark! };
}

for (const limit of [1, 2, 3, 5, 10]) {
  for (const steps of [["defer"], ["return"], ["defer", "return"]] as const) {
    test(`with a delivery limit of ${limit}, repeating '${steps}' neither dead-letters a message nor makes it a suspect`, () => {
      assert.deepEqual(simulate(limit, steps), { mark: 0 });
    });
  }

  test(`with a delivery limit of ${limit}, a message that is deferred between crashes is still dead-lettered`, () => {
    for (let deferrals = 1; deferrals <= 12; deferrals++) {
      const { totalCrashes = Infinity } = simulate(limit, [
        "crash",
        ...Array(deferrals).fill("defer"),
      ]);
      // Copying stops once the mark reaches the limit. The last copy then has its own `limit`
      // deliveries, so the message can crash about twice as often as the limit.
      assert.ok(
        totalCrashes >= limit && totalCrashes <= 2 * limit + 1,
        `dead-lettered after ${totalCrashes} crashes, with ${deferrals} deferrals after each`,
      );
    }
  });
}

test("a redelivered copy is blamed for a crash if it is deferred, but not if it is requeued unstarted", () => {
  const suspect = { counting: { floor: 3 }, deliveriesLeft: 1, ...readMark("1") };
  assert.deepEqual(
    { requeued: markOfCopy(suspect, false), deferred: markOfCopy(suspect, true) },
    { requeued: 1, deferred: 2 },
  );
});

for (const mark of ["", "x", "-1", "1.5", "1e99", null]) {
  test(`readMark() reads the invalid mark ${JSON.stringify(mark)} as a copy without crashes`, () => {
    assert.deepEqual(readMark(mark), { isCopy: true });
  });
}

const REQUEUE_KINDS = [
  { what: "a deferral", isDeferred: true },
  { what: "a requeue", isDeferred: false },
];

for (const { what, isDeferred } of REQUEUE_KINDS) {
  test(`${what} makes the copy a suspect only after more than maxAttempts deliveries`, () => {
    const maxAttempts = 3;
    const markAt = (floor: number) =>
      markOfCopy({ counting: { floor }, deliveriesLeft: 1 }, isDeferred, maxAttempts);
    assert.deepEqual({ thirdDelivery: markAt(2), fourthDelivery: markAt(3) }, {
      thirdDelivery: 0,
      fourthDelivery: 1,
    });
  });
}
