/**
 * Tests jobs that wait for other jobs (`features/jobs/groups.ts` and `group_publishing.ts`).
 *
 * A _parent_ (here `ZIP`) waits for the _parts_ in its `after` option (here `RESIZE`), and together
 * they form a _group_. Each job has a record, which the store's `swap` writes. A publish stores the
 * parent with its first `swap`, and then up to 500 parts with each further `swap`.
 *
 * @module
 * @level unit
 * @portable long
 */

import { NonRetriableError } from "@bq/core";
import type { JobHandleOptions, JobPart, Jobs } from "@bq/core/jobs";
import { drain } from "@bq/core/testing";
import assert from "node:assert/strict";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, rejectAsStoreDown, withJobs } from "./fixture.ts";

const RESIZE = "urn:babel:photos:resize";
const ZIP = "urn:babel:albums:zip";

function createParts(length: number): JobPart[] {
  return Array.from({ length }, (_, n) => ({ message: RESIZE, data: { n } }));
}

/**
 * Registers both handlers, and returns live counts of their runs. By default, a part returns its
 * index. The parent returns each part's result, or its state if it has no result.
 */
function registerHandlers(
  jobs: Jobs,
  resize: (n: number) => unknown = (n) => n,
  parentOptions: JobHandleOptions = {},
): { parent: number; parts: number } {
  const runs = { parent: 0, parts: 0 };
  jobs.handle(RESIZE, ({ n }) => {
    runs.parts++;
    return resize(Number(n));
  });
  jobs.handle(ZIP, async (_, ctx) => {
    runs.parent++;
    return (await ctx.parts()).map(({ state, result }) => result ?? state);
  }, parentOptions);
  return runs;
}

/** Returns a fault that rejects the `swap` calls that `shouldFail` selects, counting from 1. */
function failSwaps(shouldFail: (swapNumber: number) => boolean): Fixture["fault"] {
  let swaps = 0;
  return (method) => {
    if (method !== "swap") return undefined;
    swaps++;
    return shouldFail(swaps) ? rejectAsStoreDown() : undefined;
  };
}

test("with allowFailedParts, a parent runs once after all its parts have finished, even if a part failed", () =>
  withJobs({}, async ({ jobs, bq }) => {
    const runs = registerHandlers(
      jobs,
      (n) => n === 1 ? Promise.reject(new NonRetriableError("no")) : n,
      { allowFailedParts: true },
    );
    const id = await jobs.publish(ZIP, {}, { after: createParts(3) });
    await assert.rejects(drain(bq), /no/);
    const { result, parts } = (await jobs.status(id))!;
    assert.deepEqual(result, [0, "failed", 2]);
    assert.deepEqual(parts, { total: 3, ended: 3, failed: 1 });
    assert.deepEqual(runs, { parent: 1, parts: 3 });
  }));

test("a parent without parts runs immediately, while a delayed parent waits for its delayMs", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    const runs = registerHandlers(jobs);
    const emptyParentId = await jobs.publish(ZIP, {}, { after: [] });
    await jobs.publish(ZIP, {}, { after: createParts(1), delayMs: 5_000 });
    await run(4_000);
    assert.deepEqual(await jobs.result(emptyParentId), []);
    // Only the parent without parts has run, although the delayed parent's part has finished.
    assert.deepEqual(runs, { parent: 1, parts: 1 });

    await clock.advance(1_000);
    assert.equal(runs.parent, 2);
  }));

test("parts that finish together share writes to their parent's record, even if the store has no 'place'", () =>
  withJobs({ concurrency: 100 }, async ({ jobs, store, clock, run }) => {
    // Without a `place`, the companion does not batch requests from different callers.
    Object.defineProperty(store, "place", { value: undefined });
    const end = clock.sleep(100);
    registerHandlers(jobs, () => end);
    const id = await jobs.publish(ZIP, {}, { after: createParts(100) });
    const swap = store.swap.bind(store);
    let writes = 0;
    store.swap = (swaps, ...rest) => {
      writes += swaps.filter(({ expected }) => expected?.id.endsWith(id)).length;
      return swap(swaps, ...rest);
    };
    await run(100);
    assert.deepEqual((await jobs.status(id))?.parts, { total: 100, ended: 100, failed: 0 });
    // The bound is a budget, well below one write per part.
    assert.ok(writes <= 20, `${writes} writes of the parent's record`);
  }));

test("a part that is delivered twice counts as ended only once", () =>
  withJobs({ concurrency: 5 }, async ({ jobs, bq, clock, run, seen }) => {
    // Part 0 publishes a duplicate of itself, while part 1 keeps running.
    jobs.handle(RESIZE, async ({ n }, { messageId }) => {
      if (n === 1) await clock.sleep(10_000);
      if (n === 0) await bq.publish(RESIZE, {}, { messageId });
    });
    const id = await jobs.publish(ZIP, {}, { after: createParts(2) });
    await run(5_000);
    assert.deepEqual((await jobs.status(id))?.parts, { total: 2, ended: 1, failed: 0 });
    // Both deliveries of part 0 were acknowledged.
    assert.equal(seen.of("handled").length, 2);
  }));

test("a parent runs once at its deadlineMs, and sees the states of its unfinished parts", () =>
  withJobs({ concurrency: 5 }, async ({ jobs, clock, run }) => {
    const runs = registerHandlers(jobs, (n) => n === 0 ? n : clock.sleep(20_000));
    const after = [...createParts(2), { message: RESIZE, data: {}, queue: "unserved" }];
    const id = await jobs.publish(ZIP, {}, { after, deadlineMs: 10_000 });
    await run(30_000);
    assert.deepEqual(await jobs.result(id), [0, "running", "waiting"]);
    assert.equal(runs.parent, 1);
  }));

test("publishing a partly stored group again stores its missing parts", () =>
  withJobs({ concurrency: 50 }, async (fixture) => {
    const { jobs, bq, run } = fixture;
    const runs = registerHandlers(jobs);
    const publish = (length: number) =>
      jobs.publish(ZIP, {}, { messageId: "album", after: createParts(length) });
    fixture.fault = failSwaps((swapNumber) => swapNumber > 2);
    await assert.rejects(publish(700), { code: "connection" });
    fixture.fault = undefined;
    // The parent and the first batch of parts were stored.
    assert.equal((await bq.size()).delayed, 1 + 500);

    // Only a publish with the original number of parts can complete the group.
    await assert.rejects(publish(3), /already waiting for 700 parts$/);
    await Promise.all([publish(700), publish(700)]);
    await run(5_000);
    assert.deepEqual(await jobs.result("album"), [...Array(700).keys()]);
    assert.deepEqual(runs, { parent: 1, parts: 700 });
  }));

function publishAlbum(jobs: Jobs, partCount: number): Promise<string> {
  return jobs.publish(ZIP, {}, {
    messageId: "album",
    restart: "finished",
    after: createParts(partCount),
  });
}

test('restart "finished" drops a publish with different parts while the parent waits or runs', () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    const partCounts: number[] = [];
    jobs.handle(RESIZE, () => {}).handle(ZIP, async (_, ctx) => {
      partCounts.push((await ctx.parts()).length);
      await publishAlbum(jobs, 5);
    });
    await publishAlbum(jobs, 2);
    await publishAlbum(jobs, 3);
    await run(5_000);
    await publishAlbum(jobs, 4);
    await clock.advance(5_000);
    // The publish of 3 parts came while the parent waited, and the publishes of 5 while it ran.
    assert.deepEqual(partCounts, [2, 4]);
  }));

test('restart "finished" waits for a concurrent publish to store its parts', () =>
  withJobs({ concurrency: 50 }, async ({ jobs, clock, store, run }) => {
    const runs = registerHandlers(jobs);
    const swap = store.swap.bind(store);
    let swaps = 0;
    store.swap = async (...args) => {
      swaps++;
      const isWriteOfParts = swaps === 2;
      if (isWriteOfParts) await clock.sleep(1_000);
      return await swap(...args);
    };
    const first = publishAlbum(jobs, 2);
    await eventually(() => swaps > 1);
    const both = Promise.all([first, publishAlbum(jobs, 3)]);
    await advanceUntilSettled(both, clock);
    await run(5_000);
    assert.deepEqual(await both, ["album", "album"]);
    assert.deepEqual(runs, { parent: 1, parts: 2 });
  }));

test('restart "finished" rejects a different number of parts if the group is only partly stored', () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock } = fixture;
    fixture.fault = failSwaps((swapNumber) => swapNumber > 2);
    await assert.rejects(publishAlbum(jobs, 700), { code: "connection" });
    fixture.fault = undefined;
    const refusal = assert.rejects(publishAlbum(jobs, 3), {
      code: "invalid_option",
      message:
        /some of which are not stored\. To store the missing parts, publish the job again with its original 700 parts$/,
    });
    await advanceUntilSettled(refusal, clock);
    await refusal;
  }));

test("a partly stored group without a messageId is cancelled, because its caller cannot complete it", () =>
  withJobs({ concurrency: 50 }, async (fixture) => {
    const { jobs, bq, run } = fixture;
    const runs = registerHandlers(jobs);
    // Only the second batch of parts fails, so the cancellation can be stored.
    fixture.fault = failSwaps((swapNumber) => swapNumber === 3);
    await assert.rejects(jobs.publish(ZIP, {}, { after: createParts(700) }), {
      code: "connection",
    });
    await run(5_000);
    assert.deepEqual(runs, { parent: 0, parts: 0 });
    assert.equal((await bq.size()).delayed, 0);

    // The caller never got the parent's id, so read the ids from the stored records.
    const rows = await fixture.store.list("jobs memory:", { max: 1_000 });
    const statuses = await Promise.all(
      rows.map(({ id }) => jobs.status(id.replace("jobs memory: ", ""))),
    );
    assert.equal(statuses.find((status) => status?.parts)?.state, "cancelled");
  }));

test("cancelling a parent cancels its parts, and publishing its id again starts new parts", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    const runs = registerHandlers(jobs, (n) => clock.sleep(1_000).then(() => n));
    const publish = () => jobs.publish(ZIP, {}, { messageId: "album", after: createParts(3) });
    await publish();
    await run(500);
    assert.equal(await jobs.cancel("album"), true);
    await publish();
    await clock.advance(5_000);
    assert.deepEqual(await jobs.result("album"), [0, 1, 2]);
    // One old part had started before the cancellation, and all three new parts ran.
    assert.deepEqual(runs, { parent: 1, parts: 1 + 3 });
  }));

test("the parts of a cancelled parent do not count for a new parent with the same id", () =>
  withJobs({ concurrency: 5 }, async ({ jobs, clock, run }) => {
    const runs = registerHandlers(jobs, (n) => clock.sleep(10_000).then(() => n));
    const publish = () => jobs.publish(ZIP, {}, { messageId: "album", after: createParts(2) });
    await publish();
    await jobs.cancel("album");
    await publish();
    await run(5_000);
    assert.deepEqual((await jobs.status("album"))?.parts, { total: 2, ended: 0, failed: 0 });
    assert.equal(runs.parent, 0);

    // The new parts finish after 10 s.
    await clock.advance(6_000);
    assert.deepEqual(await jobs.result("album"), [0, 1]);
  }));

test("four workers batch the writes for 1,000 parts, and the parent runs once", () =>
  withJobs({ concurrency: 50 }, async ({ jobs, client, clock, calls }) => {
    const id = await jobs.publish(ZIP, {}, { after: createParts(1_000) });
    // The fake clock resolves one sleep at a time, and this store responds immediately. So parts
    // finish together only if they share a sleep.
    let pendingSleep: Promise<void> | undefined;
    const sharedSleep = (): Promise<void> => {
      pendingSleep ??= clock.sleep(5).then(() => {
        pendingSleep = undefined;
      });
      return pendingSleep;
    };
    const runsByWorker = Array.from({ length: 4 }, () => {
      const worker = client();
      const runs = registerHandlers(worker.jobs, (n) => sharedSleep().then(() => n));
      void worker.bq.run();
      return runs;
    });
    await clock.advance(3_000);
    assert.deepEqual(await jobs.result(id), [...Array(1_000).keys()]);
    const parentRuns = runsByWorker.reduce((sum, { parent }) => sum + parent, 0);
    assert.equal(parentRuns, 1);
    // The bound is a budget, well below one write per part.
    const swaps = calls.filter((method) => method === "swap").length;
    assert.ok(swaps < 250, `swap() was called ${swaps} times`);
  }));

test("a finished part's record is kept past keepMs while its parent waits, and expires with the parent", () =>
  withJobs({}, async ({ jobs, bq, clock, records }) => {
    registerHandlers(jobs);
    const after = [...createParts(1), { ...createParts(2)[1]!, delayMs: 5 * HOUR }];
    const id = await jobs.publish(ZIP, {}, { after });
    await drain(bq);
    await clock.advance(5 * HOUR);
    await drain(bq);
    assert.deepEqual(await jobs.result(id), [0, 1]);

    // The parent's record expires after the default `keepMs` of one hour.
    await clock.advance(HOUR);
    await drain(bq);
    assert.equal(await records(), 0);
  }));
