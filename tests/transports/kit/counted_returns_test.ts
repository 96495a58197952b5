/**
 * The mark that a copy carries from one count to the next.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { markOfCopy, readMark } from "../../../transports/kit/delivery_limit_copies.ts";
import { test } from "../../fixtures/harness.ts";

type Step = "crash" | "defer" | "return";

/** Repeats steps under a limit of deliveries. Returns the crashes until the broker moves the message, and its last mark. */
function follow(limit: number, steps: readonly Step[]): { moved?: number; mark?: number } {
  let [floor, crashes] = [0, 0];
  let mark: number | undefined;
  for (let at = 0; at < 1_000; at++) {
    if (floor === limit) return { moved: crashes };
    const step = steps[at % steps.length]!;
    const delivery = { counting: { floor }, deliveriesLeft: limit - 1 - floor, ...readMark(mark) };
    const next = step === "crash" ? undefined : markOfCopy(delivery, step === "defer");
    if (step === "crash") crashes++;
    [floor, mark] = next === undefined ? [floor + 1, mark] : [0, next];
  }
  return { mark: mark! };
}

for (const limit of [1, 2, 3, 5, 10]) {
  test(`waiting alone makes no suspect and uses no limit of ${limit}`, () => {
    for (const steps of [["defer"], ["return"], ["defer", "return"]] as const) {
      assert.deepEqual(follow(limit, steps), { mark: 0 });
    }
  });

  test(`a limit of ${limit} ends the crashes of a message that is deferred in between`, () => {
    for (let deferrals = 1; deferrals <= 12; deferrals++) {
      const { moved = Infinity } = follow(limit, ["crash", ...Array(deferrals).fill("defer")]);
      assert.ok(
        moved >= limit && moved <= 2 * limit + 1,
        `${moved} crashes, ${deferrals} deferrals`,
      );
    }
  });
}

test("a copy that goes back unstarted is not charged with the crash of a neighbour", () => {
  const suspect = { counting: { floor: 3 }, deliveriesLeft: 1, ...readMark("1") };
  assert.deepEqual([markOfCopy(suspect, false), markOfCopy(suspect, true)], [1, 2]);
});

test("a mark that is no count is no evidence", () => {
  for (const mark of ["", "x", "-1", "1.5", "1e99", null]) {
    assert.deepEqual(readMark(mark), { isCopy: true });
  }
});

for (const [what, isDeferred] of [["a deferral", true], ["a requeue", false]] as const) {
  test(`${what} in the last ordinary attempt makes no suspect of the copy`, () => {
    const markAt = (floor: number) =>
      markOfCopy({ counting: { floor }, deliveriesLeft: 1 }, isDeferred, 3);
    assert.deepEqual({ third: markAt(2), fourth: markAt(3) }, { third: 0, fourth: 1 });
  });
}
