/**
 * Tests how a message waits for a failed store that only some handlers need (`awaitingStore` in
 * `runtime/delivery/waits.ts`). Jobs need that store, and so do schedules with `overlap: "skip"`.
 *
 * @module
 * @level unit
 * @portable long
 */

import type { RateLimitStore } from "@bq/core/rate-limit";
import assert from "node:assert/strict";
import { JOB, rejectAsStoreDown, withJobs } from "../../features/jobs/fixture.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

test("a scheduled message that waits for its store is charged to a shared rate limit once, not on every try", () =>
  withJobs({}, async (fixture) => {
    const { bq, clock } = fixture;
    const counts = { taken: 0, runs: 0 };
    const store: RateLimitStore = {
      take(_, { count }) {
        counts.taken += count;
        return Promise.resolve({ taken: count, left: 100, waitMs: 0 });
      },
    };
    bq.handle(URN, () => void counts.runs++);
    await bq.schedule("report", { everyMs: 60_000 }, URN, {}, { overlap: "skip" });
    void bq.run({ rateLimit: { max: 100, perMs: 1_000, store } });
    await clock.advance(0);

    // The schedule publishes its message during the pause, so the store can fail before it runs.
    bq.pause();
    await clock.advance(61_000);
    fixture.fault = rejectAsStoreDown;
    bq.resume();
    await clock.advance(30_000);
    assert.deepEqual(counts, { taken: 1, runs: 0 });
  }));

test("a job that waits for its store stays in the worker until pause() requeues it", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    jobs.handle(JOB, () => {});
    await jobs.publish(JOB, {});
    fixture.fault = rejectAsStoreDown;
    const countReady = async () => (await bq.transport.size!("default")).ready;
    await run(40_000);
    assert.equal(await countReady(), 0);

    bq.pause();
    await clock.advance(0);
    assert.equal(await countReady(), 1);
  }));
