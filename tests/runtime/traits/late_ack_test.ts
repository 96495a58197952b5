/**
 * Tests the settlement of a handler that blocks the event loop until its lease has ended
 * (`runtime/settle/settler.ts`). Only a policy with `acceptsLateAck` allows one, and only an
 * acknowledgement.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { fakeClock, recorder } from "@bq/core/testing";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { REDIS, SQS } from "./brokers.ts";
import { SimulatedBroker, type Traits } from "./simulated_broker.ts";

const LEASE_MS = 90_000;
const succeed = () => {};
const fail = () => Promise.reject(new Error("the converter failed"));

/**
 * Runs one message whose handler blocks for the whole lease, and then calls `finish`. If `store` is
 * given, the handler is idempotent, and the lease's timer fires while the store writes its mark.
 */
async function blockPastLease(traits: Traits, finish: () => unknown, store?: InMemoryStore) {
  const timers = fakeClock();
  // Blocking moves the time, but fires no timer.
  let blockedMs = 0;
  const clock = {
    now: () => timers.now() + blockedMs,
    elapsed: () => timers.elapsed() + blockedMs,
    sleep: timers.sleep,
  };
  const broker = new SimulatedBroker(traits);
  broker.put([{ leaseUntilMs: clock.now() + LEASE_MS }]);
  const seen = recorder();
  const bq = new BabelQueue(broker, { clock, deadLetter: true, onEvent: seen });
  if (store) {
    const remember = store.remember.bind(store);
    store.remember = (...args) => timers.sleep(LEASE_MS / 2 + 1).then(() => remember(...args));
    bq.use(idempotent(store));
  }
  bq.handle(URN, () => {
    blockedMs += LEASE_MS;
    return finish();
  });
  const running = bq.run();
  await timers.advance(store ? LEASE_MS : 0);
  await Promise.all([bq.close(), running, timers.advance(60_000)]);
  return {
    settled: broker.settled.map(({ settlement }) => settlement.kind),
    leaseLost: seen.of("leaseLost").length,
    expired: seen.of("expired").length,
  };
}

test("on Redis, a success after the lease is acknowledged without a warning", async () => {
  assert.deepEqual(await blockPastLease(REDIS, succeed), {
    settled: ["ack"],
    leaseLost: 0,
    expired: 0,
  });
});

test("on Redis, a failure after the lease is not settled", async () => {
  assert.deepEqual(await blockPastLease(REDIS, fail), { settled: [], leaseLost: 1, expired: 0 });
});

test("on Redis, a late acknowledgement that is refused is reported as leaseLost", async () => {
  const refusing: Traits = {
    ...REDIS,
    subscription: { settle: (batch) => batch.map(() => Promise.resolve("expired")) },
  };
  const { leaseLost, expired } = await blockPastLease(refusing, succeed);
  assert.deepEqual({ leaseLost, expired }, { leaseLost: 1, expired: 0 });
});

test("on SQS, a success after the lease is not settled", async () => {
  assert.deepEqual(await blockPastLease(SQS, succeed), { settled: [], leaseLost: 1, expired: 0 });
});

test("on Redis, a late success is acknowledged after its idempotency mark is written", async () => {
  assert.deepEqual(await blockPastLease(REDIS, succeed, new InMemoryStore()), {
    settled: ["ack"],
    leaseLost: 0,
    expired: 0,
  });
});
