/**
 * Tests how a job's run ends (`features/jobs/job_worker.ts`). After its handler, a job is
 * _finishing_: it writes its outcome, and may free its slot meanwhile.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { test } from "../../fixtures/harness.ts";
import { JOB, withJobs } from "./fixture.ts";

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
