/**
 * Tests that `close()` removes spare timers, or warns that it could not
 * (`features/jobs/pending_fallbacks.ts`).
 *
 * When a job is published with a `messageId`, a backup of its message is stored in the companion as
 * a _spare timer_. The publisher removes the timer once the broker confirms the message. A timer
 * that is left behind can make the job run twice.
 *
 * @module
 * @level unit
 */

import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

/** Makes a transport enqueue each message immediately, but confirm it only after `confirmed`. */
const confirmingAfter = (confirmed: Promise<void>) => (inner: Transport): Transport => ({
  ...inner,
  publish: (...args) => inner.publish(...args).finally(() => confirmed),
});

/** Closes the client, and counts the remaining timers and the `spareTimersLeft` warnings. */
async function closeAndCountLeftovers({ bq, clock, client, seen }: Fixture): Promise<object> {
  await Promise.all([bq.close(), clock.advance(60_000)]);
  const warnings = seen.of("warning").filter(({ code }) => code === "spareTimersLeft").length;
  return { timers: (await client().bq.size()).timers, warnings };
}

// close() is called after 1 s, and waits for up to 15 s (`shutdownTimeoutMs`).
const CONFIRMATIONS = [
  { confirmMs: 2_500, outcome: "removes", leftovers: 0 },
  { confirmMs: 9_000, outcome: "removes", leftovers: 0 },
  { confirmMs: 50_000, outcome: "leaves and warns about", leftovers: 1 },
];

for (
  const { job, options } of [
    { job: "a job", options: {} },
    { job: "a job with a key", options: { key: "user-7" } },
  ]
) {
  for (const { confirmMs, outcome, leftovers } of CONFIRMATIONS) {
    test(`close() ${outcome} the spare timer of ${job} that is confirmed after ${confirmMs} ms`, () => {
      const { promise, resolve } = Promise.withResolvers<void>();
      return withJobs({ shutdownTimeoutMs: 15_000 }, async (fixture) => {
        void fixture.clock.sleep(confirmMs).then(resolve);
        fixture.jobs.publish(JOB, {}, { ...options, messageId: "a" }).catch(() => {});
        await fixture.clock.advance(1_000);
        assert.deepEqual(await closeAndCountLeftovers(fixture), {
          timers: leftovers,
          warnings: leftovers,
        });
      }, confirmingAfter(promise));
    });
  }
}

for (
  const { outcome, storeRecovers, leftovers } of [
    { outcome: "succeeds if the store has recovered", storeRecovers: true, leftovers: 0 },
    { outcome: "warns if the store is still down", storeRecovers: false, leftovers: 1 },
  ]
) {
  test(`close() retries the failed removal of a spare timer, and ${outcome}`, () =>
    withJobs({}, async (fixture) => {
      fixture.fault = (method) => method === "remove" ? rejectAsStoreDown() : undefined;
      await Promise.all([
        fixture.jobs.publish(JOB, {}, { messageId: "a" }),
        fixture.clock.advance(5_000),
      ]);
      if (storeRecovers) fixture.fault = undefined;
      fixture.calls.length = 0;
      assert.deepEqual(await closeAndCountLeftovers(fixture), {
        timers: leftovers,
        warnings: leftovers,
      });
      assert.equal(fixture.calls.filter((method) => method === "remove").length, 1);
      assert.deepEqual(fixture.seen.of("shutdownTimedOut"), []);
    }));
}
