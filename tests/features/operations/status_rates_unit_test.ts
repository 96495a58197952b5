/**
 * Tests the figure "handled per minute" under a rate limit (`features/operations/status/rates.ts`),
 * on the fake clock. Three workers use up each period's quota in a burst.
 *
 * @module
 * @level unit
 */

import { statuses } from "@bq/core/operations";
import assert from "node:assert/strict";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { URN, withFleet } from "../companion/fleet_fixture.ts";

const MINUTE_MS = 60_000;

for (
  const { max, minutes } of [{ max: 30, minutes: 1 }, { max: 40, minutes: 2 }, {
    max: 32,
    minutes: 16,
  }]
) {
  test(`a quota of ${max} in ${minutes} min gives the same rate at every look`, () =>
    withFleet(async (fleet) => {
      const perMs = minutes * MINUTE_MS;
      await fleet.clock.advance(20_000);
      await fleet.publish(6 * max, () => ({ ms: 100 }));
      for (let n = 0; n < 3; n++) {
        const { bq, work } = fleet.member({});
        void bq.handle(URN, work).run({ concurrency: 5, rateLimit: { max, perMs, shared: true } });
      }
      const { bq } = fleet.member({});
      await fleet.clock.advance(MINUTE_MS);

      // The looks cover more than one period, or four of the shortest.
      const stepMs = Math.max(9_000, perMs / 24);
      for (let look = 0; look < 27; look++) {
        await fleet.clock.advance(stepMs);
        const [row] = await advanceUntilSettled(statuses(bq, { queues: ["default"] }), fleet.clock);
        assert.deepEqual(row!.perMinute, { handled: max / minutes, failed: 0 }, `look ${look}`);
      }
    }));
}

test("under a limit per second, the rate follows a burst on a quiet queue", () =>
  withFleet(async (fleet) => {
    const { bq, work } = fleet.member({});
    void bq.handle(URN, work).run({ concurrency: 5, rateLimit: { max: 5, perMs: 1_000 } });
    await fleet.publish(1, () => ({ ms: 10 }));
    await fleet.clock.advance(3 * MINUTE_MS - fleet.clock.now() % MINUTE_MS);
    await fleet.publish(600, () => ({ ms: 10 }));
    await fleet.clock.advance(75_000);

    const [row] = await advanceUntilSettled(statuses(bq, { queues: ["default"] }), fleet.clock);

    assert.equal(row!.perMinute!.handled, 300);
  }));
