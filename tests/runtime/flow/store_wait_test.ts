/**
 * Tests the wait for a store that only some handlers need.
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

test("a tick that waits for its store takes no start of a shared limit for each try", () =>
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
    bq.pause();
    await clock.advance(61_000);
    fixture.fault = rejectAsStoreDown;
    bq.resume();
    await clock.advance(30_000);
    assert.deepEqual(counts, { taken: 1, runs: 0 });
  }));

test("a job that waits for its store stays in the worker until a pause", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock, run } = fixture;
    jobs.handle(JOB, () => {});
    await jobs.publish(JOB, {});
    fixture.fault = rejectAsStoreDown;
    const ready = async () => (await bq.transport.size!("default")).ready;
    await run(40_000);
    const waiting = await ready();
    bq.pause();
    await clock.advance(0);
    assert.deepEqual({ waiting, paused: await ready() }, { waiting: 0, paused: 1 });
  }));
