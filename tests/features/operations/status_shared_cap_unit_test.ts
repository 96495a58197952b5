/**
 * Tests what `statuses()` reports for workers with the option `concurrency.shared`
 * (`features/operations/status/`), on the fake clock.
 *
 * @module
 * @level unit
 */

import type { BabelQueue } from "@bq/core";
import { statuses } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, type Fixture, SECOND, start, URN, withFixture } from "../companion/fixture.ts";

/** Starts a worker under one cap of 1, and publishes `count` messages that each take `runMs`. */
async function startCapped(
  { client, clock }: Fixture,
  { queue, count, runMs }: { queue: string; count: number; runMs: number },
): Promise<BabelQueue> {
  const concurrency = { max: 2, shared: { max: 1, name: "imports" } };
  const { bq } = client({ queue, concurrency, pollTimeoutMs: 20 * SECOND });
  bq.handle(URN, (_, { signal }) => clock.sleep(runMs, signal));
  await bq.publishMany(Array.from({ length: count }, () => ({ message: URN, data: {} })));
  await start(bq, clock);
  await clock.advance(SECOND);
  return bq;
}

test("a queue whose cap another queue fills is limited, which is planned", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    await startCapped(fixture, { queue: "large", count: 1, runMs: 100 * SECOND });
    const bq = await startCapped(fixture, { queue: "small", count: 1, runMs: SECOND });
    await fixture.clock.advance(80 * SECOND);

    const { status } = (await statuses(bq, { queues: ["small"] }))[0]!;

    assert.deepEqual([status.state, status.label, status.planned], ["stalled", "limited", true]);
    assert.match(status.reason, /^Waiting for \d+ seconds in 1 of 1 worker .* all permits/);
    assert.match(status.cure!, /^Raise 'concurrency.shared'/);
  }));

test("a handler that hangs with the only permit is a problem, although the others are limited", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    await startCapped(fixture, { queue: "imports", count: 1, runMs: 100 * SECOND });
    const bq = await startCapped(fixture, { queue: "imports", count: 10, runMs: SECOND });
    await fixture.clock.advance(80 * SECOND);

    const { status } = (await statuses(bq, { queues: ["imports"] }))[0]!;

    assert.deepEqual([status.label, status.planned], ["workers stalled", undefined]);
    assert.match(status.reason, /in 1 of 2 workers/);
  }));

test("the backlog behind a full cap is planned, and the cure is not to add workers", () =>
  withFixture(BROKERS.redis, async (fixture) => {
    await startCapped(fixture, { queue: "imports", count: 100, runMs: 20 * SECOND });
    const bq = await startCapped(fixture, { queue: "imports", count: 100, runMs: 20 * SECOND });
    const readStatus = async () => (await statuses(bq, { queues: ["imports"] }))[0]!.status;

    await fixture.clock.advance(130 * SECOND);
    const early = await readStatus();
    assert.deepEqual([early.state, early.label, early.cure], ["working", "limited", undefined]);
    assert.match(early.reason, /^The cap of 1 handler across all workers is full/);

    await fixture.clock.advance(800 * SECOND);
    const { label, planned, cure } = await readStatus();
    assert.deepEqual({ label, planned }, { label: "falling behind", planned: true });
    assert.match(cure!, /^Raise 'concurrency.shared' if you can/);
  }));
