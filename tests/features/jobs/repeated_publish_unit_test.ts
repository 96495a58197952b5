/**
 * Tests that `jobs.publish` with a given id resolves only if the job will run, and stores nothing
 * after an abort (`features/jobs/publishing.ts`).
 *
 * A job with a key is removed again if its publish fails. A _repeat_ is a second publish with the
 * same id, which finds the record of the first.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { ConnectionError } from "@bq/core";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, JOB, withJobs } from "./fixture.ts";

const KEYED = { messageId: "ship-7", key: "customer-1" };

/** Runs a test whose broker refuses connections until it calls `endOutage`. */
function withOutage(work: (fixture: Fixture, endOutage: () => void) => Promise<void>) {
  let isDown = true;
  return withJobs({}, (fixture) => work(fixture, () => isDown = false), (transport) => ({
    ...transport,
    open: (context) =>
      isDown ? Promise.reject(new ConnectionError("refused")) : transport.open(context),
  }));
}

for (
  const { title, outageMs, expected } of [
    {
      title: "resolves once the broker is back",
      outageMs: 1_000,
      expected: { first: "accepted", repeat: "accepted", ready: 1 },
    },
    {
      title: "sends the job if the first publish has timed out",
      outageMs: 11_000,
      expected: { first: "connection", repeat: "accepted", ready: 1 },
    },
    {
      title: "throws publish_uncertain at its own timeout",
      outageMs: 61_000,
      expected: { first: "connection", repeat: "publish_uncertain", ready: 0 },
    },
  ]
) {
  test(`during an outage, a keyed repeat ${title}`, () =>
    withOutage(async ({ bq, jobs, clock }, endOutage) => {
      const publishWithin = (timeoutMs: number) =>
        jobs.publish(JOB, {}, { ...KEYED, timeoutMs }).then(() => "accepted", ({ code }) => code);
      const first = publishWithin(10_000);
      await clock.advance(0);
      const repeat = publishWithin(60_000);

      await clock.advance(outageMs);
      endOutage();
      await clock.advance(60_000);

      const { ready } = await bq.size();
      assert.deepEqual({ first: await first, repeat: await repeat, ready }, expected);
    }));
}

for (
  const { what, options } of [
    { what: "an id", options: { messageId: "ship-7" } },
    { what: "an id and a key", options: KEYED },
    { what: "an id and a delay", options: { messageId: "ship-7", delayMs: 1_000 } },
  ]
) {
  test(`a publish with ${what} and an aborted signal rejects, and stores no job`, () =>
    withJobs({}, async ({ bq, jobs }) => {
      const signal = AbortSignal.abort();
      const errorOfPlainPublish = await bq.publish(JOB, {}, { signal }).catch((error) => error);

      await assert.rejects(jobs.publish(JOB, {}, { ...options, signal }), errorOfPlainPublish);

      assert.equal(await jobs.status("ship-7"), undefined);
    }));
}

test('during an outage, a keyed repeat with restart: "finished" resolves without the broker', () =>
  withOutage(async ({ bq, jobs, clock }, endOutage) => {
    const results: string[] = [];
    for (let count = 0; count < 2; count++) {
      void jobs.publish(JOB, {}, { ...KEYED, restart: "finished" }).then((id) => results.push(id));
      // The first publish waits a second for the broker, and then leaves the job to its timer.
      await clock.advance(1_000);
    }
    assert.deepEqual(results, ["ship-7", "ship-7"]);

    endOutage();
    let runs = 0;
    jobs.handle(JOB, () => void runs++);
    void bq.run();
    await clock.advance(60_000);
    assert.equal(runs, 1);
  }));

test("a repeat does not count a failed part whose redrive is just starting", () =>
  withJobs({ maxAttempts: 1, concurrency: 4 }, async (fixture) => {
    const { bq, jobs, clock, store } = fixture;
    const report = "urn:babel:users:report";
    const slow = "urn:babel:users:slow";
    const after = [{ message: JOB, data: {} }, { message: slow, data: {} }];
    let failedPartId: string | undefined;
    jobs.handle(JOB, async (_, { messageId }) => {
      if (failedPartId !== undefined) return await clock.sleep(20_000);
      failedPartId = messageId;
      throw new Error("the row is locked");
    });
    jobs.handle(slow, () => clock.sleep(5_000));
    jobs.handle(report, async (_, ctx) => (await ctx.parts()).map(({ state }) => state), {
      allowFailedParts: true,
    });
    await jobs.publish(report, {}, { messageId: "all", after });
    await fixture.run(1_000);

    // A redrive writes to the parent, and then to the part. The repeat comes between the two.
    const swap = store.swap.bind(store);
    let repeat: Promise<string> | undefined;
    store.swap = async (swaps, ...rest) => {
      if (repeat === undefined && swaps[0]!.timers[0]!.id.endsWith(failedPartId!)) {
        repeat = fixture.client().jobs.publish(report, {}, { messageId: "all", after });
        await repeat;
      }
      return await swap(swaps, ...rest);
    };
    await bq.publish(JOB, {}, { messageId: failedPartId! });
    await clock.advance(30_000);

    assert.equal(await repeat, "all");
    assert.deepEqual((await jobs.status("all"))?.result, ["done", "done"]);
  }));
