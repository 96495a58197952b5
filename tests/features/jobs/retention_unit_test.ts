/**
 * Tests the records that outlast the usual expiry: that of a cancelled job whose message still waits
 * (`features/jobs/cancelling.ts`), and that of a failed part (`groups.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { NonRetriableError } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { planRedrive, planRetryJobs } from "@bq/core/operations";
import { text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, withJobs } from "./fixture.ts";

const DAY = 24 * HOUR;
const PARENT = "urn:babel:invoices:run";

/** Lets a worker handle what is due in a queue. It also sweeps expired records. */
async function work({ bq, clock }: Fixture, queue = "default"): Promise<void> {
  for (let round = 0; round < 4; round++) {
    await Promise.all([bq.consume({ queue, waitMs: 0 }), clock.advance(1_000)]);
  }
}

/** Publishes a job to `refunds`, which has no worker, and cancels it once the broker has it. */
async function publishAndCancel({ jobs, clock }: Fixture, messageId: string): Promise<void> {
  await jobs.publish(JOB, { amount: 1 }, { queue: "refunds", messageId });
  await clock.advance(1_000);
  await jobs.cancel(messageId);
}

/** Lets days pass, and then runs a job in another queue, whose worker sweeps. */
async function sweepAfter(fixture: Fixture, days: number): Promise<void> {
  await fixture.clock.advance(days * DAY);
  await fixture.jobs.publish(JOB, {});
  await work(fixture);
}

for (const isSwept of [false, true]) {
  test(`a cancel stops a message that waits for a month, ${isSwept ? "after" : "without"} a sweep`, () =>
    withJobs({}, async (fixture) => {
      const { jobs, bq, clock } = fixture;
      const amounts: unknown[] = [];
      jobs.handle(JOB, ({ amount }) => void (amount && amounts.push(amount)));
      await publishAndCancel(fixture, "refund");
      await publishAndCancel(fixture, "corrected");
      await (isSwept ? sweepAfter(fixture, 30) : clock.advance(30 * DAY));

      assert.equal(await jobs.status("refund"), undefined);
      await jobs.publish(JOB, { amount: 30 }, { queue: "refunds", messageId: "corrected" });
      await work(fixture, "refunds");
      assert.deepEqual(amounts, [30]);
      assert.equal((await bq.size("refunds")).ready, 0);
    }));
}

test("an expired cancel does not stop a message that is created afterwards", () =>
  withJobs({}, async (fixture) => {
    const { jobs, bq } = fixture;
    const ids: string[] = [];
    jobs.handle(JOB, (_, { messageId }) => void ids.push(messageId));
    await publishAndCancel(fixture, "refund");
    await sweepAfter(fixture, 8);
    await bq.publish(JOB, {}, { messageId: "refund" });
    await work(fixture);
    assert.ok(ids.includes("refund"));
  }));

test("an expired cancel is removed after a year", () =>
  withJobs({}, async (fixture) => {
    fixture.jobs.handle(JOB, () => {});
    const isStored = async () =>
      (await fixture.store.find(["jobs memory: refund"]))[0] !== undefined;
    await publishAndCancel(fixture, "refund");
    await sweepAfter(fixture, 8);
    await sweepAfter(fixture, 360);
    assert.equal(await isStored(), true);
    await sweepAfter(fixture, 5);
    assert.equal(await isStored(), false);
  }));

test("a failed part of a done parent can be retried for keepFailedMs", () =>
  withJobs({}, async (fixture) => {
    const { bq, clock } = fixture;
    const jobs = new Jobs(bq, { keepFailedMs: 7 * DAY });
    const runs: unknown[] = [];
    let isBroken = true;
    jobs.handle(PARENT, () => void runs.push("parent"), { allowFailedParts: true });
    jobs.handle(JOB, ({ n }) => {
      if (isBroken && n === 0) throw new NonRetriableError("no tax rate");
      runs.push(n);
    });
    const after = [0, 1].map((n) => ({ message: JOB, data: { n } }));
    const id = await jobs.publish(PARENT, {}, { after });
    await work(fixture);
    isBroken = false;
    await clock.advance(6 * HOUR);
    await work(fixture);
    assert.equal(await jobs.status(id), undefined);

    const plan = await planRetryJobs(bq, { queue: "default" });
    await Promise.all([plan.apply(), clock.advance(1_000)]);
    await work(fixture);
    assert.deepEqual(runs, [1, "parent", 0]);
    assert.equal(await jobs.status(id), undefined);
  }));

test("restarting a failed parent erases the results of its earlier parts", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { jobs, store } = fixture;
    jobs.handle(JOB, ({ run }) => `result of run ${run}`);
    jobs.handle(PARENT, () => Promise.reject(new Error("the disk is full")));
    const storedResults = async () =>
      (await store.list("jobs memory:", { max: 100 }))
        .flatMap(({ data }) => text(data).match(/result of run \d/) ?? []);
    for (const run of [1, 2]) {
      const after = [{ message: JOB, data: { run } }];
      await jobs.publish(PARENT, {}, { messageId: "export", after });
      await work(fixture);
      assert.deepEqual(await storedResults(), [`result of run ${run}`]);
    }
  }));

test("restarting a failed parent stops neither a waiting part nor a failed part's redrive", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const runs: unknown[] = [];
    let isBroken = true;
    jobs.handle(PARENT, () => Promise.reject(new Error("a part is late")));
    jobs.handle(JOB, ({ name }) => {
      if (isBroken) throw new Error("no tax rate");
      runs.push(name);
    });
    const after = ["failing", "slow"].map((queue) => ({
      message: JOB,
      data: { name: queue },
      queue,
    }));
    await jobs.publish(PARENT, {}, { messageId: "export", after, deadlineMs: 5_000 });
    await work(fixture, "failing");
    await work(fixture);
    assert.equal((await jobs.status("export"))?.state, "failed");

    await jobs.publish(PARENT, {}, { messageId: "export" });
    isBroken = false;
    const plan = await planRedrive(bq, "failing.dlq");
    await Promise.all([plan.apply(), clock.advance(1_000)]);
    await work(fixture, "failing");
    await work(fixture, "slow");
    assert.deepEqual(runs, ["failing", "slow"]);
  }));

test("a retried parent does not wait for a part that has ended without its bit", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs, store, clock } = fixture;
    let parentRuns = 0;
    jobs.handle(JOB, () => {}).handle(PARENT, () => {
      if (++parentRuns === 1) throw new Error("the disk is full");
    });
    await jobs.publish(PARENT, {}, { messageId: "export", after: [{ message: JOB, data: {} }] });
    await work(fixture);

    // An operator's retry leaves this record if it stops after clearing a part's bit.
    const [entry] = await store.find(["jobs memory: export"]);
    const record = JSON.parse(text(entry!.data));
    record.group = { ...record.group, ended: 0, bits: "AA==" };
    const data = new TextEncoder().encode(JSON.stringify(record));
    await store.put([{ ...entry!, dueAtMs: record.expiresAtMs, data }]);

    const plan = await planRetryJobs(bq, { id: "export" });
    await Promise.all([plan.apply(), clock.advance(1_000)]);
    await work(fixture);
    assert.equal((await jobs.status("export"))?.state, "done");
  }));

test("a retry skips the failed part of a done parent that has since been restarted", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const { bq, jobs } = fixture;
    jobs.handle(PARENT, () => {}, { allowFailedParts: true });
    jobs.handle(JOB, () => Promise.reject(new Error("no tax rate")));
    await jobs.publish(PARENT, {}, { messageId: "run", after: [{ message: JOB, data: {} }] });
    await work(fixture);
    await jobs.publish(PARENT, {}, { messageId: "run", after: [], restart: "finished" });
    await work(fixture);
    assert.deepEqual((await planRetryJobs(bq, { queue: "default" })).skipped, { orphan: 1 });
  }));
