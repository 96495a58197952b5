/**
 * Tests how an erasure reads and changes job records (`record_scan.ts` and `removal.ts` in
 * `features/operations/changing/erase/`). Customer 4711 is erased, and customer 8 is not.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { memory, MemoryStore } from "@bq/core";
import { planErase } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../../fixtures/harness.ts";
import { type Fixture, JOB, runWork, WHERE, withClients } from "./fixture.ts";

const OPTIONS = { where: WHERE, outbox: false } as const;

function testErasure(title: string, work: (fixture: Fixture) => Promise<void>): void {
  test(title, () => {
    const store = new MemoryStore();
    return withClients(() => memory({ store }), work);
  });
}

testErasure("an erasure spares another customer's job that reuses an id meanwhile", async (f) => {
  const clock = fakeClock(Date.now());
  const { bq, jobs } = f.client({ clock });
  const options = { messageId: "export", restart: "finished" } as const;
  jobs.handle(JOB, ({ customer }) => customer);
  await jobs.publish(JOB, { customer: 4711 }, options);
  const plan = await planErase(f.bq, OPTIONS);

  // The erasure has found the waiting job. Before its first write, that job finishes, and customer
  // 8 publishes a job with the same id.
  f.intercept = async (call, method) => {
    if (method !== "swap") return call();
    f.intercept = undefined;
    await clock.advance(1_000);
    await bq.consume({ waitMs: 0 });
    await jobs.publish(JOB, { customer: 8 }, options);
    return call();
  };
  const { done, error } = await plan.apply();

  assert.deepEqual({ done, error }, { done: 0, error: undefined });
  assert.equal((await jobs.status("export"))?.state, "waiting");
  await bq.consume({ waitMs: 0 });
  assert.equal(await jobs.result("export"), 8);
});

testErasure("an erasure reports progress while it scans other customers' records", async (f) => {
  await f.jobs.publish(JOB, { customer: 8 }, { queue: "work" });
  await runWork(f);
  const plan = await planErase(f.bq, OPTIONS);

  const examinedCounts: number[] = [];
  await plan.apply({
    onProgress({ place, examined }) {
      if (place === "the job records") examinedCounts.push(examined);
    },
  });

  // No message is left, so the done job's record is the only item to examine.
  assert.deepEqual(examinedCounts, [1]);
});
