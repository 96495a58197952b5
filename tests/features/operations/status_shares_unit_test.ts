/**
 * Tests the status of queues whose weights in `priority` divide a rate limit or a shared cap
 * (`features/operations/status/`). Three workers serve `paid` and `free`, on the fake clock.
 *
 * @module
 * @level unit
 */

import type { RunOptions } from "@bq/core";
import { type QueueWithStatus, statuses } from "@bq/core/operations";
import assert from "node:assert/strict";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fleet, key, URN, withFleet } from "../companion/fleet_fixture.ts";

const MINUTE_MS = 60_000;
const REQUESTS = { name: "requests", max: 5_000, perMs: MINUTE_MS, shared: true };
const TOKENS = { name: "tokens", max: 200_000, perMs: MINUTE_MS, shared: true, cost: () => 700 };
const SHARE = /shares the limit with 'paid', and gets 1 of 10 starts while all have a backlog/;

/** Starts the workers on a backlog, and returns a function that reads the status of `free`. */
async function startWorkers(
  fleet: Fleet,
  runMs: number,
  options: RunOptions,
): Promise<() => Promise<QueueWithStatus>> {
  await fleet.publish(900, (n) => ({ key: `paid-${n % 7}`, ms: runMs }), "paid");
  await fleet.publish(300, (n) => ({ key: `free-${n % 7}`, ms: runMs }), "free");
  for (let n = 0; n < 3; n++) {
    const { bq, work } = fleet.member({});
    void bq.handle(URN, work).run({ priority: { paid: 9, free: 1 }, ...options });
  }
  const { bq } = fleet.member({});
  return async () =>
    (await advanceUntilSettled(statuses(bq, { queues: ["free"] }), fleet.clock))[0]!;
}

const TOKENS_BIND =
  /the rate limit 'tokens' of 200,000 cost units per minute across all workers \(/;
const CAP_IS_FULL = /The cap of 4 handlers across all workers is full/;

for (
  const { what, runMs, options, limit } of [
    {
      what: "a quota",
      runMs: 500,
      options: { concurrency: 10, rateLimit: [REQUESTS, TOKENS] },
      limit: TOKENS_BIND,
    },
    {
      what: "a quota, with a cap per key",
      runMs: 500,
      options: {
        concurrency: { max: 10, key, shared: { perKey: 3 } },
        rateLimit: [REQUESTS, TOKENS],
      },
      limit: TOKENS_BIND,
    },
    {
      what: "a shared cap",
      runMs: 2_000,
      options: { concurrency: { max: 10, shared: { max: 4 } } },
      limit: CAP_IS_FULL,
    },
    {
      what: "a shared cap above one worker's slots",
      runMs: 2_000,
      options: { concurrency: { max: 2, shared: { max: 4 } } },
      limit: CAP_IS_FULL,
    },
  ]
) {
  test(`a queue is limited at every look while it waits for its share of ${what}`, () =>
    withFleet(async (fleet) => {
      const read = await startWorkers(fleet, runMs, options);
      await fleet.clock.advance(15_000);

      // The looks include two renewals of the quota.
      for (let look = 0; look < 50; look++) {
        await fleet.clock.advance(2_300);
        const { label, reason } = (await read()).status;
        assert.equal(label, "limited", `look ${look}: ${reason}`);
        assert.match(reason, limit);
        assert.match(reason, SHARE);
        assert.doesNotMatch(reason, /'requests'/);
      }
    }));
}

for (
  const { option, options } of [
    { option: "rateLimit", options: { concurrency: 10, rateLimit: { ...REQUESTS, max: 10 } } },
    { option: "concurrency.shared", options: { concurrency: { max: 10, shared: { max: 4 } } } },
  ]
) {
  test(`after 15 minutes, the advice names '${option}' and the weights`, () =>
    withFleet(async (fleet) => {
      const read = await startWorkers(fleet, 10_000, options);
      await fleet.clock.advance(15.5 * MINUTE_MS);

      const { status, further } = await read();

      const backlog = [status, ...further].find(({ label }) => label === "falling behind")!;
      assert.equal(backlog.planned, true);
      assert.ok(backlog.cure!.includes(`'${option}'`), backlog.cure);
      for (const { cure } of [status, backlog]) {
        assert.match(cure!, /raise its weight in 'priority'/);
      }
    }));
}

test("a queue stops naming its share once the limit no longer binds", () =>
  withFleet(async (fleet) => {
    // A quota of 1,000 lets the last 200 messages start in the second minute.
    const rateLimit = { ...REQUESTS, max: 1_000 };
    const read = await startWorkers(fleet, 100, { concurrency: 10, rateLimit });
    await fleet.clock.advance(30_000);
    assert.match((await read()).status.reason, SHARE);

    await fleet.clock.advance(2 * MINUTE_MS);
    await fleet.publish(31, () => ({ ms: 20_000 }), "free");
    await fleet.clock.advance(5_000);

    assert.equal((await read()).status.label, "working");
  }));

test("a queue that fills every handler slot does not name its earlier share", () =>
  withFleet(async (fleet) => {
    const { bq, work } = fleet.member({});
    await fleet.publish(60, () => ({ ms: 10 }), "paid");
    await fleet.publish(10, () => ({ ms: 10 }), "free");
    const rateLimit = { ...REQUESTS, max: 60 };
    void bq.handle(URN, work).run({ priority: { paid: 9, free: 1 }, concurrency: 2, rateLimit });
    await fleet.clock.advance(62_000);
    await fleet.publish(8, () => ({ ms: 20_000 }), "free");
    await fleet.clock.advance(14_000);

    const [row] = await advanceUntilSettled(statuses(bq, { queues: ["free"] }), fleet.clock);

    assert.equal(row!.status.label, "working");
  }));
