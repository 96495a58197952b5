/**
 * Tests that large job records are read and written in calls of a bounded size
 * (`features/companion/store/find_pieces.ts` and its callers).
 *
 * A _record_ holds a job's state and result. A read asks the store for at most 4 MiB.
 *
 * @module
 * @level unit
 */

import type { StoredTimer, TimerSwap } from "@bq/core/companion";
import assert from "node:assert/strict";
import { linkOf } from "../../../features/companion/admin.ts";
import { Records } from "../../../features/jobs/record_store.ts";
import { readRecords } from "../../../features/operations/reading/job_reads.ts";
import { findJobsById } from "../../../features/operations/model/job_records.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, withJobs } from "./fixture.ts";

/** Five such results are the fewest that reach 4 MiB, and two do not fit in a write of 1 MiB. */
const LARGE_LENGTH = 1_000_000;

const resultOf = (id: string, length: number): string => id.padEnd(length, ".");

/** Runs jobs whose results start with their ids, and returns the ids. */
async function runJobs(fixture: Fixture, count: number, length: number): Promise<string[]> {
  const ids = Array.from({ length: count }, (_, index) => `job-${index}`);
  fixture.jobs.handle(JOB, (_, ctx) => resultOf(ctx.messageId, length));
  await Promise.all(ids.map((messageId) => fixture.jobs.publish(JOB, {}, { messageId })));
  await fixture.run(1_000);
  await fixture.bq.stop();
  return ids;
}

/** Returns a list that receives the number of entries in each later answer of `find`. */
function observeFinds({ store }: Fixture): number[] {
  const answerLengths: number[] = [];
  const find = store.find.bind(store);
  store.find = async (...args) => {
    const entries = await find(...args);
    answerLengths.push(entries.length);
    return entries;
  };
  return answerLengths;
}

/** Returns a list that receives the number of records in each later call of `swap`. */
function observeSwaps({ store }: Fixture): number[] {
  const recordCounts: number[] = [];
  const swap = store.swap.bind(store);
  store.swap = (swaps: readonly TimerSwap[]) => {
    recordCounts.push(swaps.length);
    return swap(swaps);
  };
  return recordCounts;
}

/** Each reader returns the ids of the jobs that it has found, taken from a result if it has one. */
const READERS: Record<string, (fixture: Fixture, ids: string[]) => Promise<string[]>> = {
  async "status()"({ jobs }, ids) {
    const statuses = await Promise.all(ids.map((id) => jobs.status(id)));
    return statuses.flatMap((status) => status ? String(status.result).split(".", 1) : []);
  },
  async "readRecords()"({ bq }, ids) {
    const entries = await Array.fromAsync(readRecords(new Records(await linkOf(bq)), ids));
    for (const [id, { result }] of entries) assert.equal(String(result).split(".", 1)[0], id);
    return entries.map(([id]) => id);
  },
  async "findJobsById()"({ bq }, ids) {
    return (await findJobsById(bq, ids)).map(({ id }) => id);
  },
};

for (const [reader, read] of Object.entries(READERS)) {
  test(`${reader} reads large records five at a time, and skips a missing job`, () =>
    withJobs({ concurrency: 12 }, async (fixture) => {
      const ids = await runJobs(fixture, 12, LARGE_LENGTH);
      const answerLengths = observeFinds(fixture);

      assert.deepEqual(await read(fixture, ids.toSpliced(7, 0, "missing")), ids);
      assert.deepEqual(answerLengths, [5, 6, 2]);
    }));

  test(`${reader} reads 500 small records in one call`, () =>
    withJobs({ concurrency: 100 }, async (fixture) => {
      const ids = await runJobs(fixture, 500, 100);
      const answerLengths = observeFinds(fixture);

      assert.deepEqual(await read(fixture, ids), ids);
      assert.deepEqual(answerLengths, [500]);
    }));

  test(`${reader} reads large records from a store that ignores maxBytes`, () =>
    withJobs({ concurrency: 12 }, async (fixture) => {
      const ids = await runJobs(fixture, 12, LARGE_LENGTH);
      const find = fixture.store.find.bind(fixture.store);
      fixture.store.find = (timerIds) => find(timerIds);
      const answerLengths = observeFinds(fixture);

      assert.deepEqual(await read(fixture, ids), ids);
      assert.deepEqual(answerLengths, [12]);
    }));

  test(`${reader} rejects if the store's find() answers for no id`, () =>
    withJobs({}, async (fixture) => {
      fixture.store.find = () => Promise.resolve<StoredTimer[]>([]);

      await assert.rejects(read(fixture, ["job-0"]), /find\(\) returned an empty list/);
    }));
}

test("large results of jobs that finish together are written one per call", () =>
  withJobs({ concurrency: 6 }, async (fixture) => {
    const mayFinish = Promise.withResolvers<string>();
    fixture.jobs.handle(JOB, () => mayFinish.promise);
    for (let count = 0; count < 6; count++) await fixture.jobs.publish(JOB, {});
    await fixture.run(1_000);
    const recordCounts = observeSwaps(fixture);

    mayFinish.resolve(resultOf("", LARGE_LENGTH));
    await fixture.clock.advance(1_000);

    assert.deepEqual(recordCounts, [1, 1, 1, 1, 1, 1]);
  }));

test("concurrent calls of erase() overwrite one large record per call", () =>
  withJobs({ concurrency: 6 }, async (fixture) => {
    const ids = await runJobs(fixture, 6, LARGE_LENGTH);
    const recordCounts = observeSwaps(fixture);

    await Promise.all(ids.map((id) => fixture.jobs.erase(id)));

    assert.deepEqual(recordCounts, [1, 1, 1, 1, 1, 1]);
  }));

test("a sweep asks for fewer records while they are large, and removes them all", () =>
  withJobs({ concurrency: 12 }, async (fixture) => {
    await runJobs(fixture, 12, LARGE_LENGTH);
    await fixture.clock.advance(24 * HOUR);
    const claimSizes: number[] = [];
    const claim = fixture.store.claim.bind(fixture.store);
    fixture.store.claim = (request) => {
      claimSizes.push(request.max);
      return claim(request);
    };

    new Records(await linkOf(fixture.bq)).sweep();
    await fixture.clock.advance(0);

    // After a claim that returns five records, the sweep asks for twice as many.
    assert.deepEqual(claimSizes, [500, 10, 10]);
    assert.equal(await fixture.records(), 0);
  }));

test("the expiry of a done parent's large parts is set for four parts per call", () =>
  withJobs({}, async (fixture) => {
    const PARENT = "urn:babel:users:report";
    fixture.jobs.handle(JOB, () => resultOf("", LARGE_LENGTH)).handle(PARENT, () => "done");
    const partCounts: number[] = [];
    const postpone = fixture.store.postpone.bind(fixture.store);
    fixture.store.postpone = (timers, dueAtMs) => {
      partCounts.push(timers.length);
      return postpone(timers, dueAtMs);
    };

    const after = Array.from({ length: 12 }, () => ({ message: JOB, data: {} }));
    await fixture.jobs.publish(PARENT, {}, { after });
    await fixture.run(10_000);

    assert.deepEqual(partCounts, [4, 4, 4]);
  }));
