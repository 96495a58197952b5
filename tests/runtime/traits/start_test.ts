/**
 * Tests what a client accepts, rejects and warns of at startup on each broker. The checks are
 * mainly in `runtime/worker/` (`start_warnings.ts`, `subscribe_options.ts`, `receivers.ts`) and
 * `runtime/connection/transport_argument.ts`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { advanceUntilSettled, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { RABBITMQ, REDIS, SQS, SQS_FIFO } from "./brokers.ts";
import { withBroker } from "./fixture.ts";

test("RabbitMQ: the worker warns if a batch's maxWaitMs reaches the broker's maxHoldMs", () =>
  withBroker(RABBITMQ, {}, async ({ bq, start, warnings }) => {
    bq.handleBatch(URN, () => {}, { maxWaitMs: RABBITMQ.policy.maxHoldMs! });
    await start();
    assert.deepEqual(warnings(), ["delayCut"]);
  }));

test("SQS: the worker warns on a queue whose name ends in -dlq", () =>
  withBroker(SQS, { queue: "shop-dlq" }, async ({ start, warnings }) => {
    await start(() => {});
    assert.deepEqual(warnings(), ["deadLetterWorker"]);
  }));

test("SQS: subscribe() is given the name of a FIFO queue's dead-letter queue", () =>
  withBroker(SQS_FIFO, { queue: "shop.fifo" }, async ({ broker, start }) => {
    await start(() => {});
    assert.equal(broker.subscriptions[0]?.deadLetterQueue, "shop-dlq.fifo");
  }));

test("SQS: perKey without a key function uses the message's own key", () =>
  withBroker(
    SQS,
    { concurrency: { max: 3, perKey: 1 } },
    async ({ broker, clock, start, started }) => {
      broker.put([{ key: "a" }, { key: "a" }, { key: "b" }]);
      await start(() => clock.sleep(100));
      // Message 1 waits for message 0, which has the same key.
      assert.deepEqual(started, [0, 2]);
    },
  ));

test("Redis: with companion true, the broker's own store keeps a delayed message", () => {
  const forCompanion = { ownCompanion: () => Promise.resolve(memoryCompanion()) };
  const capabilities = { ...memory().capabilities, publishDelay: { kind: "none" } } as const;
  return withBroker(
    { ...REDIS, capabilities, forCompanion },
    { companion: true },
    async ({ bq, clock }) => {
      await advanceUntilSettled(bq.publish(URN, {}, { delayMs: 60_000 }), clock);
      assert.equal((await bq.size()).timers, 1);
    },
  );
});

test("run() rejects if a subscription's maxConcurrentReceives is 0", () =>
  withBroker(
    { ...REDIS, subscription: { maxConcurrentReceives: 0 } },
    {},
    async ({ bq, clock }) => {
      bq.handle(URN, () => {});
      let failure: unknown;
      bq.run().catch((error) => failure = error);
      await clock.advance(1_000);
      assert.match(String(failure), /maxConcurrentReceives 0, but the value must be at least 1/);
    },
  ));

for (const field of ["policy", "capabilities"]) {
  test(`the constructor rejects a transport without its ${field}`, () => {
    const transport = withOverrides(memory(), { [field]: undefined });
    assert.throws(() => new BabelQueue(transport), { code: "invalid_option" });
  });
}
