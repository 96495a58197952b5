/**
 * A client that closes removes the spare timers of its jobs, or warns.
 *
 * @module
 * @level unit
 */

import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

/** A broker that takes each message at once, and confirms it when the promise resolves. */
const confirmingAt = (confirmed: Promise<void>) => (inner: Transport): Transport => ({
  ...inner,
  publish: (...given) => inner.publish(...given).finally(() => confirmed),
});

async function close({ bq, clock, client, seen }: Fixture): Promise<object> {
  await Promise.all([bq.close(), clock.advance(60_000)]);
  const warnings = seen.of("warning").filter(({ code }) => code === "spareTimersLeft").length;
  return { timers: (await client().bq.size()).timers, warnings };
}

for (const options of [{}, { key: "user-7" }]) {
  for (const [confirmMs, left] of [[2_500, 0], [9_000, 0], [50_000, 1]] as const) {
    const job = "key" in options ? "a job with a key" : "a job";
    test(`close() leaves ${left} spare timers of ${job} that is confirmed after ${confirmMs} ms`, () => {
      const { promise, resolve } = Promise.withResolvers<void>();
      return withJobs({ shutdownTimeoutMs: 15_000 }, async (fixture) => {
        void fixture.clock.sleep(confirmMs).then(resolve);
        fixture.jobs.publish(JOB, {}, { ...options, messageId: "a" }).catch(() => {});
        await fixture.clock.advance(1_000);
        assert.deepEqual(await close(fixture), { timers: left, warnings: left });
      }, confirmingAt(promise));
    });
  }
}

for (const [store, left] of [["is back", 0], ["stays down", 1]] as const) {
  test(`close() tries a failed removal again, with a store that ${store}`, () =>
    withJobs({}, async (fixture) => {
      fixture.fault = (method) => method === "remove" ? rejectAsStoreDown() : undefined;
      await Promise.all([
        fixture.jobs.publish(JOB, {}, { messageId: "a" }),
        fixture.clock.advance(5_000),
      ]);
      if (store === "is back") fixture.fault = undefined;
      assert.deepEqual(await close(fixture), { timers: left, warnings: left });
      assert.deepEqual(fixture.seen.of("shutdownTimedOut"), []);
    }));
}
