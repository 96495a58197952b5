/**
 * Tests a worker that holds many retries in local delays: what they keep in memory, how it reports
 * them, and how it stops (`runtime/settle/settler.ts`, `runtime/worker/stall_watch.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { describeEvent, monitor } from "@bq/core";
import { ActiveDelivery } from "../../../runtime/delivery/active_delivery.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { advanceUntilSettled, envelope } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { KAFKA_WITHOUT_TIERS, REDIS } from "../traits/brokers.ts";
import { withBroker } from "../traits/fixture.ts";
import type { Given } from "../traits/simulated_broker.ts";

const MIB = 2 ** 20;

function fail(): never {
  throw new Error("connection refused");
}

/** Returns messages on their second attempt, whose failure is followed by a wait of 27 to 30 s. */
function secondAttempts(count: number, size: number = 0): Given[] {
  const body = bytes(envelope({ data: JSON.stringify({ text: "x".repeat(size) }) }));
  return Array.from({ length: count }, () => ({ body, counting: { floor: 1 } }));
}

for (const [name, traits] of Object.entries({ REDIS, KAFKA_WITHOUT_TIERS })) {
  test(`${name}: bq_in_flight counts a waiting retry`, () =>
    withBroker(traits, {}, async ({ bq, broker, start }) => {
      const fetch = monitor(bq);
      broker.put(secondAttempts(1));
      await start(fail);
      const metrics = await (await fetch(new Request("http://localhost/metrics"))).text();
      assert.match(metrics, /^bq_in_flight\{queue="shop"\} 1$/m);
    }));

  test(`${name}: a waiting retry does not keep its error`, () =>
    withBroker(traits, {}, async ({ broker, start }) => {
      const deliveries = new Set<ActiveDelivery>();
      const { moveTo } = ActiveDelivery.prototype;
      ActiveDelivery.prototype.moveTo = function (state) {
        deliveries.add(this);
        moveTo.call(this, state);
      };
      try {
        broker.put(secondAttempts(1));
        await start(fail);
      } finally {
        ActiveDelivery.prototype.moveTo = moveTo;
      }
      const outcomes = [...deliveries].map(({ outcome }) => outcome);
      assert.deepEqual(outcomes, [{ kind: "failed", error: undefined }]);
    }));
}

test("stop() settles the waiting retries in slices of 1 MiB", () =>
  withBroker({ ...REDIS, settleMs: 10 }, {}, async ({ bq, broker, clock, start }) => {
    broker.put(secondAttempts(5, MIB / 2));
    await start(fail);
    await clock.advance(100);
    await advanceUntilSettled(bq.stop(), clock);
    const slices = Map.groupBy(broker.settled, ({ atMs }) => atMs);
    assert.deepEqual([...slices.values()].map(({ length }) => length), [2, 2, 1]);
  }));

test("on a slow broker, stop() settles all remaining slices together after 2 s", () =>
  withBroker({ ...REDIS, settleMs: 1_500 }, {}, async ({ bq, broker, clock, start }) => {
    broker.put(secondAttempts(5, MIB));
    await start(fail);
    await clock.advance(100);
    await advanceUntilSettled(bq.stop(), clock);
    const sentAfterMs = broker.settled.map(({ atMs }) => atMs - 100);
    assert.deepEqual(sentAfterMs, [0, 1_500, 2_000, 2_000, 2_000]);
  }));

test("a stop that runs out of time settles all remaining slices together", () =>
  withBroker({ ...REDIS, settleMs: 400 }, { shutdownTimeoutMs: 500 }, async (fixture) => {
    const { bq, broker, clock, seen, start } = fixture;
    broker.put(secondAttempts(5, MIB));
    await start(fail);
    await clock.advance(100);
    await advanceUntilSettled(bq.stop(), clock);
    assert.equal(broker.settled.length, 5);
    assert.deepEqual(seen.of("shutdownTimedOut"), []);
  }));

test("a worker that keeps reaching its limit of waiting retries reports a stall, and stays ready", () =>
  withBroker(REDIS, {}, async ({ bq, broker, clock, seen, start }) => {
    // Eight bodies reach the limit of 64 MiB, so eight messages start about every 30 s.
    broker.put(secondAttempts(32, 8 * MIB));
    await start(fail);
    await clock.advance(65_000);

    const stalls = seen.of("stalled");
    assert.deepEqual(stalls.map(({ reason }) => reason), ["retriesWaiting"]);
    assert.match(describeEvent(stalls[0]!), /set the option 'companion'/);
    assert.equal(bq.health().ok, true);

    await clock.advance(90_000);
    assert.equal(seen.of("stallEnded").length, 1);
  }));

test("a worker below its limit of waiting retries reports no stall", () =>
  withBroker(REDIS, { stallAfterMs: 5_000 }, async ({ broker, clock, seen, start }) => {
    broker.put(secondAttempts(100));
    await start(fail);
    await clock.advance(20_000);
    assert.deepEqual(seen.of("stalled"), []);
  }));
