/**
 * Jobs that wait for their parts.
 *
 * @module
 * @level unit
 * @portable long
 */

import { NonRetriableError } from "@bq/core";
import type { JobPart, Jobs } from "@bq/core/jobs";
import { drain } from "@bq/core/testing";
import assert from "node:assert/strict";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { HOUR, rejectAsStoreDown, withJobs } from "./fixture.ts";

const [RESIZE, ZIP] = ["urn:babel:photos:resize", "urn:babel:albums:zip"];

function partsOf(length: number): JobPart[] {
  return Array.from({ length }, (_, n) => ({ message: RESIZE, data: { n } }));
}

/** The parent returns the result of each part, or else its state. */
function serve(
  jobs: Jobs,
  resize: (n: number) => unknown = (n) => n,
): { parent: number; parts: number } {
  const runs = { parent: 0, parts: 0 };
  jobs.handle(RESIZE, ({ n }) => (runs.parts++, resize(Number(n))));
  jobs.handle(ZIP, async (_, ctx) => {
    runs.parent++;
    return (await ctx.parts()).map(({ state, result }) => result ?? state);
  });
  return runs;
}

test("a job runs once when its parts have ended, well or not", () =>
  withJobs({}, async ({ jobs, bq }) => {
    const runs = serve(jobs, (n) => n === 1 ? Promise.reject(new NonRetriableError("no")) : n);
    const id = await jobs.publish(ZIP, {}, { after: partsOf(3) });
    await assert.rejects(drain(bq), /no/);
    const { result, parts } = (await jobs.status(id))!;
    assert.deepEqual({ result, parts, runs }, {
      result: [0, "failed", 2],
      parts: { total: 3, ended: 3, failed: 1 },
      runs: { parent: 1, parts: 3 },
    });
  }));

test("a job without parts runs at once, and one with a delay not before that", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    const runs = serve(jobs);
    const empty = await jobs.publish(ZIP, {}, { after: [] });
    await jobs.publish(ZIP, {}, { after: partsOf(1), delayMs: 5_000 });
    await run(4_000);
    assert.deepEqual({ result: await jobs.result(empty), ...runs }, {
      result: [],
      parent: 1,
      parts: 1,
    });
    await clock.advance(1_000);
    assert.equal(runs.parent, 2);
  }));

test("parts that end together share the writes of their job on a store without a place", () =>
  withJobs({ concurrency: 100 }, async ({ jobs, store, clock, run }) => {
    Object.defineProperty(store, "place", { value: undefined });
    const end = clock.sleep(100);
    serve(jobs, () => end);
    const id = await jobs.publish(ZIP, {}, { after: partsOf(100) });
    const swap = store.swap.bind(store);
    let writes = 0;
    store.swap = (swaps, ...rest) => {
      writes += swaps.filter(({ expected }) => expected?.id.endsWith(id)).length;
      return swap(swaps, ...rest);
    };
    await run(100);
    assert.deepEqual((await jobs.status(id))?.parts, { total: 100, ended: 100, failed: 0 });
    assert.ok(writes <= 20, `${writes} writes of the job's record`);
  }));

test("a part that ends twice counts once", () =>
  withJobs({ concurrency: 5 }, async ({ jobs, bq, clock, run }) => {
    jobs.handle(RESIZE, async ({ n }, { messageId }) => {
      if (n === 1) await clock.sleep(10_000);
      if (n === 0) await bq.publish(RESIZE, {}, { messageId });
    });
    const id = await jobs.publish(ZIP, {}, { after: partsOf(2) });
    await run(5_000);
    assert.deepEqual((await jobs.status(id))?.parts, { total: 2, ended: 1, failed: 0 });
  }));

test("at its deadline a job runs, once, and sees the parts that have not ended", () =>
  withJobs({ concurrency: 5 }, async ({ jobs, clock, run }) => {
    const runs = serve(jobs, (n) => n === 0 ? n : clock.sleep(20_000));
    const after = [...partsOf(2), { message: RESIZE, data: {}, queue: "unserved" }];
    const id = await jobs.publish(ZIP, {}, { after, deadlineMs: 10_000 });
    await run(30_000);
    assert.deepEqual({ result: await jobs.result(id), parent: runs.parent }, {
      result: [0, "running", "waiting"],
      parent: 1,
    });
  }));

test("a repeated publish completes a group that was half stored", () =>
  withJobs({ concurrency: 50 }, async (fixture) => {
    const { jobs, bq, run } = fixture;
    const runs = serve(jobs);
    const publish = (length: number) =>
      jobs.publish(ZIP, {}, { messageId: "album", after: partsOf(length) });
    let swaps = 0;
    fixture.fault = (method) => method === "swap" && ++swaps > 2 ? rejectAsStoreDown() : undefined;
    await assert.rejects(publish(700), { code: "connection" });
    fixture.fault = undefined;
    assert.equal((await bq.size()).delayed, 501);
    await assert.rejects(publish(3), /already waiting for 700 parts$/);
    await Promise.all([publish(700), publish(700)]);
    await run(5_000);
    assert.deepEqual({ result: await jobs.result("album"), runs }, {
      result: [...Array(700).keys()],
      runs: { parent: 1, parts: 700 },
    });
  }));

function publishAlbum(jobs: Jobs, partCount: number): Promise<string> {
  return jobs.publish(ZIP, {}, {
    messageId: "album",
    restart: "finished",
    after: partsOf(partCount),
  });
}

test('restart "finished" drops a publish with other parts while the job waits or runs', () =>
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
    assert.deepEqual(partCounts, [2, 4]);
  }));

test('restart "finished" waits for a concurrent publish to store its parts', () =>
  withJobs({ concurrency: 50 }, async ({ jobs, clock, store, run }) => {
    const runs = serve(jobs);
    const swap = store.swap.bind(store);
    let swaps = 0;
    store.swap = async (...given) => {
      const isWriteOfParts = ++swaps === 2;
      if (isWriteOfParts) await clock.sleep(1_000);
      return await swap(...given);
    };
    const first = publishAlbum(jobs, 2);
    await eventually(() => swaps > 1);
    const both = Promise.all([first, publishAlbum(jobs, 3)]);
    await advanceUntilSettled(both, clock);
    await run(5_000);
    assert.deepEqual({ ids: await both, runs }, {
      ids: ["album", "album"],
      runs: { parent: 1, parts: 2 },
    });
  }));

test('restart "finished" refuses other parts if the waiting job is missing some', () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock } = fixture;
    let swaps = 0;
    fixture.fault = (method) => method === "swap" && ++swaps > 2 ? rejectAsStoreDown() : undefined;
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

test("a half-stored group whose id the caller never gets is cancelled", () =>
  withJobs({ concurrency: 50 }, async (fixture) => {
    const { jobs, bq, run } = fixture;
    const runs = serve(jobs);
    let swaps = 0;
    fixture.fault = (method) =>
      method === "swap" && ++swaps === 3 ? rejectAsStoreDown() : undefined;
    await assert.rejects(jobs.publish(ZIP, {}, { after: partsOf(700) }), { code: "connection" });
    await run(5_000);
    assert.deepEqual({ ...runs, delayed: (await bq.size()).delayed }, {
      parent: 0,
      parts: 0,
      delayed: 0,
    });
  }));

test("cancelling a job cancels its parts, and its id then starts with new ones", () =>
  withJobs({}, async ({ jobs, clock, run }) => {
    const runs = serve(jobs, (n) => clock.sleep(1_000).then(() => n));
    const publish = () => jobs.publish(ZIP, {}, { messageId: "album", after: partsOf(3) });
    await publish();
    await run(500);
    assert.equal(await jobs.cancel("album"), true);
    await publish();
    await clock.advance(5_000);
    assert.deepEqual({ result: await jobs.result("album"), runs }, {
      result: [0, 1, 2],
      runs: { parent: 1, parts: 1 + 3 },
    });
  }));

test("the parts of a cancelled job do not count for a new job with its id", () =>
  withJobs({ concurrency: 5 }, async ({ jobs, clock, run }) => {
    const runs = serve(jobs, (n) => clock.sleep(10_000).then(() => n));
    const publish = () => jobs.publish(ZIP, {}, { messageId: "album", after: partsOf(2) });
    await publish();
    await jobs.cancel("album");
    await publish();
    await run(5_000);
    assert.deepEqual({ parts: (await jobs.status("album"))?.parts, parent: runs.parent }, {
      parts: { total: 2, ended: 0, failed: 0 },
      parent: 0,
    });
    await clock.advance(6_000);
    assert.deepEqual(await jobs.result("album"), [0, 1]);
  }));

test("each worker merges the ends of its parts into few writes", () =>
  withJobs({ concurrency: 50 }, async ({ jobs, client, clock, calls }) => {
    const id = await jobs.publish(ZIP, {}, { after: partsOf(1_000) });
    // The fake clock ends one sleep at a time, and this store answers at once.
    let wait: Promise<unknown> | undefined;
    const together = () => wait ??= clock.sleep(5).then(() => wait = undefined);
    const all = Array.from({ length: 4 }, () => {
      const worker = client();
      const runs = serve(worker.jobs, (n) => together().then(() => n));
      void worker.bq.run();
      return runs;
    });
    await clock.advance(3_000);
    assert.deepEqual({
      result: await jobs.result(id),
      parents: all.reduce((sum, { parent }) => sum + parent, 0),
    }, { result: [...Array(1_000).keys()], parents: 1 });
    const swaps = calls.filter((one) => one === "swap").length;
    assert.ok(swaps < 250, `${swaps} swaps`);
  }));

test("parts outlive a slow group, and expire with their job", () =>
  withJobs({}, async ({ jobs, bq, clock, records }) => {
    serve(jobs);
    const after = [...partsOf(1), { ...partsOf(2)[1]!, delayMs: 5 * HOUR }];
    const id = await jobs.publish(ZIP, {}, { after });
    await drain(bq);
    await clock.advance(5 * HOUR);
    await drain(bq);
    assert.deepEqual(await jobs.result(id), [0, 1]);
    await clock.advance(HOUR);
    await drain(bq);
    assert.equal(await records(), 0);
  }));
