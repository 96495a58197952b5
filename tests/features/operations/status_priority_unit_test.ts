/**
 * Tests what `statuses()` and `bq workers` report for a queue that waits behind another in the
 * option `priority` (`features/operations/status/`), on the fake clock.
 *
 * @module
 * @level unit
 */

import type { BabelQueue } from "@bq/core";
import { statuses, workers } from "@bq/core/operations";
import assert from "node:assert/strict";
import { workerState } from "../../../cli/text/words.ts";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, type Fixture, SECOND, URN, withFixture } from "../companion/fixture.ts";

/** Starts a worker with one slot, and a backlog in both queues. Each handler takes `runMs`. */
async function startStarved({ client, clock }: Fixture, runMs: number): Promise<BabelQueue> {
  const { bq } = client({ pollTimeoutMs: 20 * SECOND });
  bq.handle(URN, (_, { signal }) => clock.sleep(runMs, signal));
  for (const queue of ["paid", "free"]) {
    await bq.publishMany(Array.from({ length: 100 }, () => ({ message: URN, data: {}, queue })));
  }
  void bq.run({ priority: ["paid", "free"], concurrency: 1 });
  await clock.advance(80 * SECOND);
  return bq;
}

async function statusOfFree(bq: BabelQueue) {
  return (await statuses(bq, { queues: ["free"] }))[0]!.status;
}

test("a queue behind a higher queue's backlog is limited, which is planned", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const bq = await startStarved(fixture, 20 * SECOND);

    const status = await statusOfFree(bq);

    assert.deepEqual([status.state, status.label, status.planned], ["stalled", "limited", true]);
    assert.match(status.reason, /^Waiting for .* in 1 of 1 worker .* a higher priority/);
    assert.match(status.cure!, /use weights in 'priority'/);
    const { queues } = await workers(bq, { queues: ["free"] });
    assert.deepEqual(queues[0]!.workers.map(workerState), ["limited"]);
  }));

test("the old backlog of a starved queue is planned too", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const bq = await startStarved(fixture, 20 * SECOND);
    await fixture.clock.advance(900 * SECOND);

    const { status, further } = (await statuses(bq, { queues: ["free"] }))[0]!;

    assert.deepEqual([status, ...further].map(({ label, planned }) => ({ label, planned })), [
      { label: "limited", planned: true },
      { label: "falling behind", planned: true },
    ]);
    assert.match(further[0]!.cure!, /use weights in 'priority'/);
  }));

test("a queue behind a higher queue's hung handler is a problem", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    const bq = await startStarved(fixture, 100 * SECOND);

    const { label, planned } = await statusOfFree(bq);

    assert.deepEqual({ label, planned }, { label: "workers stalled", planned: undefined });
  }));
