/**
 * Tests where a dead letter is redriven to, if its message was published to a topic
 * (`originalQueueOf` in `transports/azure-service-bus/policy.ts`).
 *
 * A worker consumes either one of the topic's subscriptions, or a queue to which a subscription
 * _forwards_ its messages. A subscription accepts no publishes, so it cannot be a redrive's target.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { redrive } from "@bq/core/redrive";
import { EVENT, runTwoServices } from "../../fixtures/two_services.ts";
import { peerTests } from "./fixture.ts";

const test = peerTests();

test("a forwarded message is redriven only to the queue in which it failed", async (fixture) => {
  const topic = `${fixture.queue}-events`;
  const orders = `${fixture.queue}-orders`;
  const billing = fixture.queue;
  await fixture.call("configure", topic, { topic: true });
  for (const name of [orders, `${orders}.dlq`]) await fixture.call("configure", name, {});
  for (const forwardTo of [orders, billing]) {
    await fixture.call("configure", `${topic}/Subscriptions/${forwardTo}`, { forwardTo });
  }

  const result = await runTwoServices({
    client: (options) => fixture.client(options).bq,
    publish: () => fixture.client().bq.publish(EVENT, {}, { queue: topic }),
    healthyQueue: orders,
    failingQueue: billing,
  });

  // Billing fails both of its attempts. The redrive must not run the orders handler again.
  assert.deepEqual(result, {
    targets: [billing],
    healthySuccesses: 1,
    failures: 2,
    successesAfterRedrive: 1,
  });
});

test("a subscription's dead letter names the topic as original_queue, so that it can be redriven", async (fixture) => {
  const topic = `${fixture.queue}-events`;
  const queue = `${topic}/Subscriptions/billing`;
  await fixture.call("configure", topic, { topic: true });
  await fixture.call("configure", queue, {});
  const { bq } = fixture.client({ queue, deadLetter: fixture.dead, maxAttempts: 1 });
  bq.handle(EVENT, () => Promise.reject(new Error("down")));
  await bq.publish(EVENT, {}, { queue: topic });
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  const [deadLetter] = await fixture.bodies(fixture.dead);
  assert.equal(JSON.parse(deadLetter!).dead_letter.original_queue, topic);

  assert.equal((await redrive(bq, fixture.dead)).redriven, 1);
  assert.equal((await fixture.bodies(queue)).length, 1);
});
