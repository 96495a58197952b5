/**
 * Tests that a fair queue under `shared.perKey` lets other keys pass, and keeps each key's messages
 * roughly in order (`features/companion/fair/kept_entries.ts` and `returns.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { planDrop } from "@bq/core/operations";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fleet, key, withFleet } from "./fleet_fixture.ts";

const CAPPED = { key, fair: true, shared: { perKey: 5 } };

/** Publishes `count` messages of a key, ten in each millisecond. */
async function publishBacklog(fleet: Fleet, key: string, count: number, ms: number): Promise<void> {
  for (let n = 0; n < count; n += 10) {
    await fleet.publish(10, (index) => ({ key, ms: ms + 7 * index }));
    await fleet.clock.advance(1);
  }
}

/** Returns, for each run, how many later messages of its key have started before it. */
function overtakerCounts({ runs }: Fleet): number[] {
  return runs.map((run, index) =>
    runs.slice(0, index).filter(({ key, n }) => key === run.key && n > run.n).length
  );
}

for (const [keyCount, ms] of [[1, 200], [1, 3_000], [3, 200]] as const) {
  test(`${keyCount} capped keys with handlers of ${ms} ms keep their order`, () =>
    withFleet(async (fleet) => {
      for (let n = 0; n < keyCount; n++) await publishBacklog(fleet, `key-${n}`, 200, ms);
      fleet.start({ concurrency: CAPPED });
      // At its cap, a key needs 40 handlers in a row.
      await fleet.clock.advance(40 * (ms + 35) / 0.9);
      assert.equal(fleet.runs.length, 200 * keyCount);
      const worst = Math.max(...overtakerCounts(fleet));
      assert.ok(worst <= 20, `${worst} later messages have overtaken one`);
      await fleet.clock.advance(2 * ms);
    }));
}

test("with two workers, nine in ten messages are overtaken by less than a fifth of their key", () =>
  withFleet(async (fleet) => {
    await publishBacklog(fleet, "big", 600, 200);
    for (let n = 0; n < 2; n++) fleet.start({ concurrency: CAPPED });
    await fleet.clock.advance(32_000);
    assert.equal(fleet.runs.length, 600);
    const { length } = overtakerCounts(fleet).filter((count) => count >= 120);
    assert.ok(length <= 60, `${length} messages were far behind`);
  }));

for (const [fair, isStarted] of [[true, true], [false, false]] as const) {
  test(`under shared.perKey and fair: ${fair}, a small key passes a backlog: ${isStarted}`, () =>
    withFleet(async (fleet) => {
      await publishBacklog(fleet, "big", 500, 1_000);
      fleet.start({ concurrency: { ...CAPPED, fair } });
      await fleet.clock.advance(3_000);
      await fleet.publish(1, () => ({ key: "small", ms: 10 }));
      await fleet.clock.advance(1_000);
      assert.equal(fleet.runs.some((run) => run.key === "small"), isStarted);
    }));
}

test("a key whose first entries were dropped is found behind a full key's backlog", () =>
  withFleet(async (fleet) => {
    await publishBacklog(fleet, "slow", 400, 600_000);
    await publishBacklog(fleet, "quick", 400, 5_000);
    const { bq } = fleet.start({ concurrency: CAPPED });
    await fleet.clock.advance(2_000);
    const dropping = planDrop(bq, "default", { where: "data.key:quick data.n<750" })
      .then((plan) => plan.apply());
    assert.ok((await advanceUntilSettled(dropping, fleet.clock)).done > 300);

    await fleet.clock.advance(150_000);
    assert.equal(fleet.runs.filter(({ n }) => n >= 750).length, 50);
  }));
