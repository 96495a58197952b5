/**
 * Tests the timers that a plan leaves alone: waiting parent jobs, and the ticks of schedules
 * (`features/operations/changing/timer_exceptions.ts`). It also tests the import of a bare dead
 * letter, which must not run by accident either.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { EnvelopeCodec } from "@bq/core";
import { planDropTimers, planImport, planSendTimers } from "@bq/core/operations";
import { linkOf } from "../../../features/companion/admin.ts";
import { test } from "../../fixtures/harness.ts";
import { HOUR, JOB, withJobs } from "../jobs/fixture.ts";

const PARENT = { messageId: "parent", after: [{ message: JOB, data: {}, queue: "parts" }] };

for (
  const { where, max, ids, warning } of [
    { where: "", ids: ["delayed"], warning: /leaves parent jobs .*'parent'/ },
    { where: "id:*", max: 1, ids: ["delayed"], warning: /leaves parent jobs/ },
    { where: "id:parent", ids: ["parent"], warning: /starts parent jobs before their parts/ },
  ]
) {
  test(`sending the timers that match '${where}' takes only the job '${ids}'`, () =>
    withJobs({}, async ({ bq, jobs }) => {
      await jobs.publish(JOB, {}, { ...PARENT, deadlineMs: HOUR });
      await jobs.publish(JOB, {}, { messageId: "delayed", delayMs: 2 * HOUR });
      const plan = await planSendTimers(bq, "default", { where, max });
      assert.deepEqual(plan.sample.map(({ id }) => id), ids);
      assert.deepEqual(plan.skipped, {});
      assert.match(plan.warnings.join(), warning);
      assert.equal((await plan.apply()).done, 1);
    }));
}

test("a plan that cannot read the jobs warns that it may start parents", () =>
  withJobs({}, async ({ bq, jobs }) => {
    await jobs.publish(JOB, {}, { ...PARENT, deadlineMs: HOUR });
    const { calls } = await linkOf(bq);
    const store = await calls.call("read jobs", (store) => Promise.resolve(store));
    store.find = () => Promise.reject(new Error("permission denied"));
    const plan = await planSendTimers(bq, "default");
    assert.equal(plan.count, 1);
    assert.match(plan.warnings.join(), /may start parent jobs/);
  }));

test("a parent whose deadline has passed is sent like any timer", () =>
  withJobs({}, async ({ bq, jobs, clock }) => {
    await jobs.publish(JOB, {}, { ...PARENT, deadlineMs: 1_000 });
    await clock.advance(1_000);
    assert.equal((await planSendTimers(bq, "default")).count, 1);
  }));

test("dropping timers leaves a schedule's tick, which then runs", () =>
  withJobs({}, async ({ bq, run }) => {
    const kinds: unknown[] = [];
    bq.handle(JOB, ({ kind }) => void kinds.push(kind));
    await bq.schedule("hourly", { everyMs: HOUR }, JOB, { kind: "tick" });
    await bq.publish(JOB, { kind: "timer" }, { delayMs: 1_000, cancelable: true });
    const plan = await planDropTimers(bq, "default");
    assert.match(plan.warnings.join(), /'hourly'.*bq schedules remove/);
    assert.equal((await plan.apply()).done, 1);
    await run(HOUR);
    assert.deepEqual(kinds, ["tick"]);
  }));

test("a bare dead letter is imported only into a queue that the caller names", () =>
  withJobs({}, async ({ bq }) => {
    const failure = { reason: "failed", failed_at: 1, original_queue: "default", attempts: 1 };
    const lines = [JSON.stringify({ ...EnvelopeCodec.make(JOB, {}), dead_letter: failure })];
    await assert.rejects(planImport(bq, () => lines), /is a dead letter/);
    const plan = await planImport(bq, () => lines, { queue: "default.dlq" });
    assert.deepEqual(plan.targets, { "default.dlq": 1 });
  }));
