/**
 * Workers are seen through the companion, and obey its pauses.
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

test("a row says what runs since when, and holds no payload", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client({ concurrency: 2, maxAttempts: 1 });
    const admin = await companionAdmin(client().bq);
    bq.handle(
      URN,
      ({ is }) =>
        is === "bad"
          ? Promise.reject(new Error("no stock"))
          : is === "slow"
          ? clock.sleep(70 * SECOND)
          : undefined,
    );
    await start(bq, clock);
    const startMs = clock.now();
    const [slow, bad] = await bq.publishMany(
      ["slow", "bad", "secret"].map((is) => ({ message: URN, data: { is }, traceId: "t" })),
    );
    await clock.advance(2 * SECOND);
    const [row, ...others] = await admin.workers();
    assert.deepEqual([others, row!.queues], [[], [{
      recent: {
        failures: [[URN, 0.977]],
        hung: 0,
        longestMs: [],
        waitedMs: 0,
        onlyFailing: bad,
        urns: [{
          urn: URN,
          handled: 1,
          handledAtMs: startMs,
          failed: 1,
          typicalMs: 0,
          lastError: { message: "no stock", atMs: startMs, messageId: bad },
        }],
      },
      queue: "default",
      fullName: admin.fullNameOf("default"),
      state: "working",
      concurrency: 2,
      runningCount: 1,
      running: [{ urn: URN, messageId: slow, traceId: "t", attempt: 1, sinceMs: startMs }],
      handled: 1,
      failed: 1,
    }]]);
    assert.doesNotMatch(JSON.stringify(row), /secret/);
    await clock.advance(68 * SECOND);
    await bq.stop();
    assert.deepEqual(await admin.workers(), []);
    const minutes = await admin.minutes("default");
    assert.deepEqual(minutes.map(({ handled, failed }) => [handled, failed]), [[1, 1], [1, 0]]);
    assert.equal(minutes[1]!.minuteMs - minutes[0]!.minuteMs, 60 * SECOND);
  }));

for (const queue of ["default", null]) {
  test(`a pause of ${queue ?? "all"} reaches every worker, and outlasts restarts and an outage`, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const { clock, client } = fixture;
      let handled = 0;
      const worker = () => client().bq.handle(URN, () => void handled++);
      const [first, second] = [worker(), worker()];
      const admin = await companionAdmin(first);
      await start(first, clock);
      assert.deepEqual([
        await admin.pause(queue, { reason: "a migration" }),
        await admin.resume("other"),
      ], [true, false]);
      assert.deepEqual(await admin.pauses(), [{
        queue,
        sinceMs: clock.now(),
        reason: "a migration",
      }]);
      await clock.advance(2 * SECOND);
      await first.publish(URN, {});
      assert.equal((await worker().consume()).handled, 0);
      await start(second, clock);
      first.resume();
      fixture.fault = () => Promise.reject(new Error("down"));
      await clock.advance(10 * SECOND);
      fixture.fault = undefined;
      assert.deepEqual([handled, first.health().queues[0]!.paused], [0, "manual"]);
      second.pause();
      assert.equal(await admin.resume(queue), true);
      await clock.advance(2 * SECOND);
      assert.deepEqual([handled, second.health().queues[0]!.paused], [1, "manual"]);
    }));
}

test("messages that need no timer cost no call", () =>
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
