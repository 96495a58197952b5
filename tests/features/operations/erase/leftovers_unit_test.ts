/**
 * Tests how `planErase` (`features/operations/changing/erase/`) treats data that shows no owner:
 * expired job records, and the reports of workers. It also tests an erasure that a job runs.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { memory, MemoryStore, NonRetriableError } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { planErase } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { bytes } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, MAIL, secret, WHERE, withClients } from "./fixture.ts";

const DAY = 24 * HOUR;
const OPTIONS = { where: WHERE, outbox: false } as const;

function testErasure(title: string, work: (fixture: Fixture) => Promise<void>): void {
  test(title, () => {
    const store = new MemoryStore();
    return withClients(() => memory({ store }), work);
  });
}

/** Stores more expired results than the 500 that a sweep removes per call. */
async function storeExpiredResults({ store }: Fixture): Promise<void> {
  const dueAtMs = Date.now() - HOUR;
  const record = { v: 1, state: "done", expiresAtMs: dueAtMs, result: secret(4711) };
  const entry = {
    version: "1",
    queue: "jobs memory:",
    dueAtMs,
    data: bytes(JSON.stringify(record)),
  };
  const timers = Array.from({ length: 1_200 }, (_, n) => ({ ...entry, id: `jobs memory: ${n}` }));
  await store.swap([{ expected: null, timers }]);
}

testErasure("an erasure removes all expired results before it resolves", async (f) => {
  await f.jobs.publish(JOB, { customer: 4711 });
  await storeExpiredResults(f);
  const { error, completeAtMs } = await f.erase();
  assert.deepEqual({ error, completeAtMs }, { error: undefined, completeAtMs: null });
  assert.deepEqual(await f.find(secret(4711)), []);
});

testErasure("a failed sweep is the report's error, and spares no message", async (f) => {
  await f.bq.publish(MAIL, { customer: 4711 });
  f.intercept = (call, method) =>
    method === "claim" ? Promise.reject(new Error("read-only")) : call();
  const { done, error } = await f.erase();
  assert.equal(done, 1);
  assert.match(error!.message, /read-only/);
});

testErasure("a repeated erasure dates the results that a failed sweep has claimed", async (f) => {
  await storeExpiredResults(f);
  f.intercept = (call, method) => method === "remove" ? Promise.reject(new Error("down")) : call();
  assert.match((await f.erase()).error!.message, /down/);

  f.intercept = undefined;
  const { completeAtMs } = await f.erase();
  assert.equal((await f.find(secret(4711))).length, 500);
  assert.notEqual(completeAtMs, null);
});

testErasure("a signal stops the sweep after its current batch", async (f) => {
  await storeExpiredResults(f);
  const controller = new AbortController();
  f.intercept = (call, method) => {
    if (method === "claim") controller.abort();
    return call();
  };
  const { stopped } = await (await planErase(f.bq, OPTIONS)).apply({ signal: controller.signal });
  assert.equal(stopped, true);
  assert.equal((await f.find(secret(4711))).length, 1_200 - 500);
});

testErasure("a worker keeps an error for a day, and an erasure allows two", async (f) => {
  // A worker reports every few seconds, so the clock skips the hours instead of running them.
  const ticking = fakeClock(Date.now());
  let skippedMs = 0;
  const now = (): number => ticking.now() + skippedMs;
  const clock = { ...ticking, now, elapsed: () => ticking.elapsed() + skippedMs };
  const { bq } = f.client({ clock });
  const isReportedAfter = async (ms: number): Promise<boolean> => {
    skippedMs = ms;
    await ticking.advance(10_000);
    return (await f.store.workers(0)).some((row) => row.includes(secret(4711)));
  };
  bq.handle(MAIL, () => Promise.reject(new NonRetriableError(secret(4711))));
  await bq.publish(MAIL, { customer: 4711 });
  void bq.run();

  assert.equal(await isReportedAfter(0), true);
  assert.equal((await planErase(bq, OPTIONS)).completeAtMs, now() + 2 * DAY);
  assert.equal(await isReportedAfter(23 * HOUR), true);
  assert.equal(await isReportedAfter(DAY), false);
  assert.equal((await planErase(bq, OPTIONS)).completeAtMs, null);
});

for (const { state, ageMs } of [{ state: "live", ageMs: 0 }, { state: "dead", ageMs: HOUR }]) {
  const isDated = state === "dead";
  testErasure(
    `a ${state} worker's keys ${isDated ? "set" : "do not set"} completeAtMs`,
    async (f) => {
      const clock = fakeClock(Date.now());
      const seenAtMs = clock.now() - ageMs;
      const waits = { held: 0, keys: [{ key: "4711", running: 1, waiting: 0, cap: 1 }] };
      const queues = [{ queue: "default", fullName: "memory:default", running: [], waits }];
      const row = JSON.stringify({ v: 1, id: "w", name: "w", scope: "memory:", seenAtMs, queues });
      await f.store.report({ id: "w", row, nowMs: 0, untilMs: seenAtMs + 10_000, counts: [] });

      const { completeAtMs } = await planErase(f.client({ clock }).bq, OPTIONS);
      assert.equal(completeAtMs, isDated ? clock.now() + 2 * DAY : null);
    },
  );
}

const CALLERS = [
  { what: "a job of the customer", where: WHERE, isPart: false, isRefused: true },
  { what: "a part of the customer's job", where: WHERE, isPart: true, isRefused: true },
  { what: "an excluded job", where: `${WHERE} -urn:${JOB}`, isPart: false, isRefused: false },
];

for (const { what, where, isPart, isRefused } of CALLERS) {
  testErasure(`apply ${isRefused ? "refuses" : "accepts"} the signal of ${what}`, async (f) => {
    const { bq } = f.client({ queue: "work", maxAttempts: 1 });
    let outcome = "";
    new Jobs(bq).handle(JOB, async (_, { signal }) => {
      // The erasure uses another client than the worker.
      const plan = await planErase(f.bq, { where, outbox: false, signal });
      outcome = await plan.apply({ signal }).then(({ done }) => `erased ${done}`, String);
    });
    await f.bq.publish(MAIL, { customer: 4711 }, { queue: "mail" });
    const after = [{ message: JOB, data: {}, queue: "work" }];
    await f.jobs.publish(JOB, { customer: 4711 }, isPart ? { after } : { queue: "work" });
    await bq.consume({ waitMs: 0 });

    assert.match(outcome, isRefused ? /would cancel the job .*-urn:/ : /^erased 1$/);
    assert.equal((await f.bq.size("mail")).ready, isRefused ? 1 : 0);
  });
}

for (const { term, gaps } of [{ term: `-urn:${JOB}`, gaps: 0 }, { term: `urn:${MAIL}`, gaps: 1 }]) {
  testErasure(`'${term}' gives ${gaps} gaps if the erasing job is the only message`, async (f) => {
    await f.jobs.publish(JOB, { customer: 4711 }, { queue: "work" });
    const plan = await planErase(f.bq, { where: `${WHERE} ${term}`, outbox: false });
    assert.equal((await plan.apply()).gaps.length, gaps);
  });
}
