/**
 * A seeded model check of the permits of `concurrency.shared` (`features/companion/limits/`).
 *
 * What must hold: no more handlers run than a cap allows, every message runs, and no record is left.
 * A worker starts nothing more than 10 s after its last confirmed write.
 *
 * Store calls are delayed, refused, applied without an answer, or applied after their timeout. The
 * store has outages, for all workers or for one, and may come back empty. Clocks are skewed, and
 * workers are killed, stopped, paused and started.
 *
 * @module
 * @level quick
 */

import assert from "node:assert/strict";
import { MemoryCompanionStore } from "@bq/core/companion";
import { IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { Chance } from "../../simulation/chance.ts";
import { key, keyPeakOf, type Member, peakOf, withFleet } from "./fleet_fixture.ts";

const MESSAGE_COUNT = 120;
const USABLE_FOR_MS = 10_000;
/** With skewed clocks, a worker that is cut off can lose its permits this soon. */
const MIN_KEPT_MS = 11_000;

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
      // A fair queue would lose its backlog when the store comes back empty.
      const concurrency = { max: 1 + below(6), shared, ...shared.perKey && { key, fair: false } };

      let hasFaults = true;
      let downUntilMs = 0;
      const cutOffs: { worker: number; fromMs: number; untilMs: number }[] = [];
      const confirmedWrites: { worker: number; atMs: number }[] = [];
      fleet.network = async ({ worker, method, isForCaps, apply }) => {
        const roll = hasFaults && isForCaps ? chance.next() : 1;
        await clock.sleep(roll < 0.005 ? 7_000 : roll < 0.05 ? below(500) : 1);
        if (clock.elapsed() < downUntilMs || roll > 0.05 && roll < 0.06) throw new Error("refused");
        if (cutOffs.some((cut) => cut.worker === worker && clock.elapsed() < cut.untilMs)) {
          throw new Error("no route");
        }
        const answer = await apply();
        await clock.sleep(roll > 0.06 && roll < 0.1 ? below(500) : 1);
        if (roll > 0.1 && roll < 0.11) throw new Error("the connection was reset");
        if (isForCaps && method === "swap" && (answer as boolean[]).includes(true)) {
          confirmedWrites.push({ worker, atMs: clock.elapsed() });
        }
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
        const event = below(7);
        if (event === 0) downUntilMs = clock.elapsed() + below(25_000);
        else if (event === 5) {
          const [worker, fromMs] = [fleet.runs.at(-1)?.worker ?? 0, clock.elapsed()];
          cutOffs.push({ worker, fromMs, untilMs: fromMs + 15_000 + below(45_000) });
        } else if (event === 6) {
          // The loss of data is safe only if every worker notices the outage, and can report back.
          downUntilMs = Math.max(
            clock.elapsed() + 10_000,
            downUntilMs,
            ...cutOffs.map((cut) => cut.untilMs),
          );
          await clock.advance(8_000);
          fleet.store = new MemoryCompanionStore();
          hasFaults = false;
          await clock.advance(downUntilMs + 5_000 - clock.elapsed());
          hasFaults = true;
        } else if (event === 1) bq.pause();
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

      for (const { worker, fromMs } of fleet.runs) {
        const write = confirmedWrites.findLast((one) =>
          one.worker === worker && one.atMs <= fromMs
        );
        const ageMs = fromMs - (write?.atMs ?? -Infinity);
        assert.ok(ageMs <= USABLE_FOR_MS, `worker ${worker} started ${ageMs} ms after its write`);
      }
      const countedRuns = fleet.runs.map((run) => {
        const lapsesMs = cutOffs.filter(({ worker }) => worker === run.worker)
          .map(({ fromMs }) => fromMs + MIN_KEPT_MS).filter((atMs) => atMs > run.fromMs);
        return { ...run, toMs: Math.min(run.toMs, ...lapsesMs) };
      });
      const peaks = { max: peakOf(countedRuns), perKey: keyPeakOf(countedRuns) };
      assert.ok(
        peaks.max <= (shared.max ?? Infinity) && peaks.perKey <= (shared.perKey ?? Infinity),
        `the peaks were ${JSON.stringify(peaks)} under ${JSON.stringify(shared)}`,
      );
    }, seed));
}
