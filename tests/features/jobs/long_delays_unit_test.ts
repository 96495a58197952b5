/**
 * Tests jobs whose delays are longer than the seven days for which a record is kept
 * (`features/jobs/job_run.ts`), or for which a parent waits by default (`features/jobs/groups.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { DeferError, RetryAfterError } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { HOUR, JOB, withJobs } from "./fixture.ts";

const DAY = 24 * HOUR;
const DELAY_MS = 14 * DAY;
const LONG_RETRY = { retry: { baseMs: DELAY_MS } };

for (
  const { source, error, clientOptions = {}, handlerOptions = {} } of [
    { source: "RetryAfterError", error: new RetryAfterError(DELAY_MS) },
    { source: "DeferError", error: new DeferError(DELAY_MS) },
    { source: "the handler's retry", error: new Error("declined"), handlerOptions: LONG_RETRY },
    { source: "the client's retry", error: new Error("declined"), clientOptions: LONG_RETRY },
  ]
) {
  test(`a job that is cancelled during a 14-day delay from ${source} does not run`, () =>
    withJobs(clientOptions, async ({ bq, jobs, clock }) => {
      const started: string[] = [];
      jobs.handle(JOB, (_, { messageId }) => {
        started.push(messageId);
        throw error;
      }, handlerOptions);
      await jobs.publish(JOB, {}, { messageId: "cancelled" });
      await jobs.publish(JOB, {}, { messageId: "kept" });
      await bq.consume({ waitMs: 0 });

      await jobs.cancel("cancelled");
      await clock.advance(DELAY_MS);
      await bq.consume({ waitMs: 0 });

      assert.deepEqual(started, ["cancelled", "kept", "kept"]);
    }));
}

test("a short deferral does not write the job's record", () =>
  withJobs({}, async ({ bq, jobs, clock }) => {
    jobs.handle(JOB, () => Promise.reject(new DeferError(HOUR)));
    const id = await jobs.publish(JOB, {});
    const statusBefore = await jobs.status(id);
    await clock.advance(HOUR);

    await bq.consume({ waitMs: 0 });

    assert.deepEqual(await jobs.status(id), statusBefore);
  }));

// The two parts are due on days 10 and 12, and no worker reads their queue.
for (
  const { title, options, runsOnDay } of [
    { title: "the default deadline counts from the last part", options: {}, runsOnDay: 12 + 7 },
    {
      title: "deadlineMs counts from the publish",
      options: { deadlineMs: 11 * DAY },
      runsOnDay: 11,
    },
    {
      title: "a deadlineMs that ends before any part is due counts from the first part",
      options: { deadlineMs: 3 * DAY },
      runsOnDay: 10 + 3,
    },
  ]
) {
  test(`with delayed parts, ${title}`, () =>
    withJobs({}, async ({ bq, jobs, clock }) => {
      jobs.handle(JOB, () => {}, { allowFailedParts: true });
      const after = [10, 12].map((days) => ({
        message: JOB,
        data: {},
        queue: "unread",
        delayMs: days * DAY,
      }));
      const id = await jobs.publish(JOB, {}, { ...options, after });

      await clock.advance(runsOnDay * DAY - HOUR);
      await bq.consume({ waitMs: 0 });
      assert.equal((await jobs.status(id))?.state, "waiting");

      await clock.advance(HOUR);
      await bq.consume({ waitMs: 0 });
      assert.equal((await jobs.status(id))?.state, "done");
    }));
}
