/**
 * Tests the reports that workers write to the companion (`features/companion/workers/`).
 *
 * Every 2 s, a worker _reports_: it writes its status (its _row_), adds to the counts of handled
 * and failed messages per minute, and learns which queues an operator has paused.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { PublishUncertainError } from "@bq/core";
import { companionAdmin } from "@bq/core/companion";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, SECOND, start, URN, withFixture } from "./fixture.ts";

test("a worker reports its running messages and its counts, but no payload", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ concurrency: 2, maxAttempts: 1 });
    const admin = await companionAdmin(client().bq);
    bq.handle(URN, ({ is: kind }) => {
      if (kind === "bad") return Promise.reject(new Error("no stock"));
      return kind === "slow" ? clock.sleep(70 * SECOND) : undefined;
    });
    await start(bq, clock);
    const startMs = clock.now();
    const [slowId, badId] = await bq.publishMany(
      ["slow", "bad", "secret"].map((kind) => ({ message: URN, data: { is: kind }, traceId: "t" })),
    );
    await clock.advance(2 * SECOND);

    const [row, ...others] = await admin.workers();
    assert.deepEqual(others, []);
    assert.deepEqual(row!.queues, [{
      recent: {
        // A failure's weight halves every 60 s, so after 2 s it is 0.5 ** (2 / 60).
        failures: [[URN, 0.977]],
        hung: 0,
        longestMs: [],
        waitedMs: 0,
        onlyFailing: badId,
        urns: [{
          urn: URN,
          handled: 1,
          handledAtMs: startMs,
          failed: 1,
          typicalMs: 0,
          lastError: { message: "no stock", atMs: startMs, messageId: badId },
        }],
      },
      queue: "default",
      fullName: admin.fullNameOf("default"),
      state: "working",
      concurrency: 2,
      runningCount: 1,
      running: [{ urn: URN, messageId: slowId, traceId: "t", attempt: 1, sinceMs: startMs }],
      handled: 1,
      failed: 1,
    }]);
    assert.doesNotMatch(JSON.stringify(row), /secret/);

    // The slow message finishes in the next minute. Stopping removes the row, but not the counts.
    await clock.advance(68 * SECOND);
    await bq.stop();
    assert.deepEqual(await admin.workers(), []);
    const minutes = await admin.minutes("default");
    assert.deepEqual(minutes.map(({ handled, failed }) => ({ handled, failed })), [{
      handled: 1,
      failed: 1,
    }, { handled: 1, failed: 0 }]);
    assert.equal(minutes[1]!.minuteMs - minutes[0]!.minuteMs, 60 * SECOND);
  }));

for (const queue of ["default", null]) {
  test(`admin.pause() of ${queue === null ? "all queues" : "one queue"} applies to running and new workers, even during a store outage`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const { clock, client } = fixture;
      let handled = 0;
      const createWorker = () => client().bq.handle(URN, () => void handled++);
      const first = createWorker();
      const second = createWorker();
      const admin = await companionAdmin(first);
      await start(first, clock);

      assert.equal(await admin.pause(queue, { reason: "a migration" }), true);
      assert.equal(await admin.resume("other"), false);
      assert.deepEqual(await admin.pauses(), [{
        queue,
        sinceMs: clock.now(),
        reason: "a migration",
      }]);

      // The running worker pauses at its next report, and new workers start paused.
      await clock.advance(2 * SECOND);
      await first.publish(URN, {});
      assert.equal((await createWorker().consume()).handled, 0);
      await start(second, clock);

      // Neither a local `resume()` nor a store outage ends the operator's pause.
      first.resume();
      fixture.fault = () => Promise.reject(new Error("down"));
      await clock.advance(10 * SECOND);
      fixture.fault = undefined;
      assert.equal(handled, 0);
      assert.equal(first.health().queues[0]!.paused, "manual");

      // The operator resumes the first worker, but that does not end the second's local pause.
      second.pause();
      assert.equal(await admin.resume(queue), true);
      await clock.advance(2 * SECOND);
      assert.equal(handled, 1);
      assert.equal(second.health().queues[0]!.paused, "manual");
    }));
}

test("publishing and handling messages without a delay makes no store calls", () =>
  withFixture(BROKERS.redis, async ({ clock, client, calls }) => {
    const { bq, seen } = client();
    await start(bq.handle(URN, () => {}), clock);
    calls.length = 0;
    for (let n = 0; n < 100; n++) await bq.publish(URN, {});
    await seen.waitFor(() => seen.of("handled").length === 100);
    assert.deepEqual(calls, []);
  }));

for (
  const { outcome, error } of [
    { outcome: "was refused", error: new Error("down") },
    { outcome: "never arrived", error: new PublishUncertainError("no reply") },
  ]
) {
  test(`a message is counted once after a report that ${outcome}`, () =>
    withFixture(BROKERS.redis, async ({ clock, client, store }) => {
      const { bq } = client();
      bq.handle(URN, () => {});
      await start(bq, clock);
      // Only the next report fails.
      const report = store.report;
      store.report = () => {
        store.report = report;
        return Promise.reject(error);
      };
      await bq.publish(URN, {});
      await clock.advance(6 * SECOND);
      const minutes = await (await companionAdmin(bq)).minutes("default");
      assert.deepEqual(minutes.map(({ handled }) => handled), [1]);
    }));
}
