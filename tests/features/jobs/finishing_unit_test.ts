/**
 * Tests how a job's run ends (`features/jobs/job_worker.ts`). After its handler, a job is
 * _finishing_: it writes its outcome, and may free its slot meanwhile.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { HOUR, JOB, withJobs } from "./fixture.ts";

const SLOTS = 2;

for (
  const { what, isIdempotent, perSlot } of [
    { what: "jobs", isIdempotent: false, perSlot: 4 },
    { what: "jobs under idempotent()", isIdempotent: true, perSlot: 2 },
  ]
) {
  test(`${perSlot} finishing ${what} for each slot may free it`, () =>
    withJobs({ concurrency: SLOTS }, async (fixture) => {
      const { bq, jobs, clock } = fixture;
      if (isIdempotent) bq.use(idempotent(new InMemoryStore({ clock }), { clock }));
      let startCount = 0;
      jobs.handle(JOB, () => void startCount++);
      for (let n = 0; n < 20; n++) await jobs.publish(JOB, {});
      await clock.advance(1_000);
      fixture.fault = (method) => method === "swap" ? new Promise<never>(() => {}) : undefined;
      await fixture.run(100);
      // One more job for each slot waits for its write in the slot.
      assert.equal(startCount, (perSlot + 1) * SLOTS);
    }));
}

test("a job that times out is reported as late only when its handler returns", () =>
  withJobs({ maxAttempts: 1 }, async ({ jobs, clock, seen, run }) => {
    jobs.handle(JOB, () => clock.sleep(5_000), { timeoutMs: 1_000 });
    await jobs.publish(JOB, {});
    await run(3_000);
    assert.equal(seen.of("lateResult").length, 0);
    await clock.advance(3_000);
    assert.equal(seen.of("lateResult").length, 1);
  }));

test("a scheduled job that throws after it has lost its overlap lease fails with its own error", () =>
  withJobs({ maxAttempts: 1 }, async ({ bq, jobs, clock, store, run }) => {
    let id = "";
    let abortCode: unknown;
    jobs.handle(JOB, async (_, ctx) => {
      id = ctx.messageId;
      await clock.sleep(20_000);
      abortCode = ctx.signal.reason?.code;
      throw new Error("the export is broken");
    }, { timeoutMs: 60_000 });
    // Store each lease as that of another tick, which the first renewal then finds.
    const swap = store.swap.bind(store);
    store.swap = (swaps, ...others) =>
      swap(
        swaps.map(({ expected, timers }) => ({
          expected,
          timers: timers.map((timer) => ({
            ...timer,
            data: bytes(text(timer.data).replace('"lease":{"token":"', "$&other-")),
          })),
        })),
        ...others,
      );
    await bq.schedule("export", { everyMs: HOUR }, JOB, {}, { overlap: "skip" });
    await run(HOUR + 30_000);

    assert.equal(abortCode, "lease_lost");
    assert.equal((await jobs.status(id))?.error?.message, "the export is broken");
  }));
