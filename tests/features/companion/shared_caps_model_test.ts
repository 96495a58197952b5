/**
 * A seeded model check of the permits of `concurrency.shared` (`features/companion/limits/`).
 *
 * What must hold: no more handlers run than a cap allows, every message runs, and no record is left.
 * Store calls are delayed, refused, applied without an answer, or applied after their timeout. The
 * store has outages, clocks are skewed, and workers are killed, stopped, paused and started.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { Chance } from "../../simulation/chance.ts";
import { key, keyPeakOf, type Member, peakOf, withFleet } from "./fleet_fixture.ts";

const MESSAGE_COUNT = 120;

for (let seed = 1; seed <= (IS_SHORT_RUN ? 6 : 120); seed++) {
  test(`seed ${seed}: the caps hold, every message runs, and the store is left empty`, () =>
    withFleet(async (fleet) => {
      const { clock } = fleet;
      const chance = new Chance(seed);
      const below = (max: number): number => Math.floor(chance.next() * max);
      const perKey = 1 + below(2);
      const shared = [{ max: 1 + below(4) }, { perKey }, {
        max: perKey + below(3),
        perKey,
      }][seed % 3]!;
      const concurrency = { max: 1 + below(6), shared, ...shared.perKey && { key } };

      let hasFaults = true;
      let downUntilMs = 0;
      fleet.network = async ({ isForCaps, apply }) => {
        const roll = hasFaults && isForCaps ? chance.next() : 1;
        await clock.sleep(roll < 0.005 ? 7_000 : roll < 0.05 ? below(500) : 1);
        if (clock.elapsed() < downUntilMs || roll > 0.05 && roll < 0.06) throw new Error("refused");
        const answer = await apply();
        await clock.sleep(roll > 0.06 && roll < 0.1 ? below(500) : 1);
        if (roll > 0.1 && roll < 0.11) throw new Error("the connection was reset");
        return answer;
      };
      const start = (): Member =>
        fleet.start({ concurrency, maxAttempts: 50 }, below(60_000) - 30_000);
      const members = [start(), start(), start()];
      await fleet.publish(
        MESSAGE_COUNT,
        () => ({ key: `customer-${below(4)}`, ms: chance.next() < 0.03 ? 20_000 : below(400) }),
      );

      for (let step = 0; step < 12; step++) {
        await clock.advance(below(5_000));
        const index = below(members.length);
        const { bq, kill } = members[index]!;
        const event = below(5);
        if (event === 0) downUntilMs = clock.elapsed() + below(25_000);
        else if (event === 1) bq.pause();
        else if (event === 2) bq.resume();
        else {
          if (event === 3) kill();
          else void bq.close();
          members[index] = start();
        }
      }
      hasFaults = false;
      for (const { bq } of members) bq.resume();
      const finishedCount = (): number =>
        new Set(fleet.runs.filter(({ toMs }) => toMs < Infinity).map(({ n }) => n)).size;
      // A killed worker's messages come back when their leases end, and then run in isolation.
      while (finishedCount() < MESSAGE_COUNT || await fleet.records() > 0) {
        assert.ok(
          clock.elapsed() < 900_000,
          `${finishedCount()} messages have run, and ${await fleet.records()} records are left`,
        );
        await clock.advance(5_000);
      }

      const peaks = { max: peakOf(fleet.runs), perKey: keyPeakOf(fleet.runs) };
      assert.ok(
        peaks.max <= (shared.max ?? Infinity) && peaks.perKey <= (shared.perKey ?? Infinity),
        `the peaks were ${JSON.stringify(peaks)} under ${JSON.stringify(shared)}`,
      );
    }, seed));
}
