/**
 * Messages that reach a worker through a topic, or by forwarding from another entity.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { EVENT, runTwoServices } from "../../fixtures/two_services.ts";
import { peerTests } from "./fixture.ts";

const test = peerTests();

test("after forwarding, a redrive returns to the queue that failed", async (fixture) => {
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
  assert.deepEqual(result, {
    targets: [billing],
    healthySuccesses: 1,
    failures: 2,
    successesAfterRedrive: 1,
  });
});

test("the dead letter of a subscription names its topic, which accepts a redrive", async (fixture) => {
  const topic = `${fixture.queue}-events`;
  const queue = `${topic}/Subscriptions/billing`;
  await fixture.call("configure", topic, { topic: true });
  await fixture.call("configure", queue, {});
  const { bq } = fixture.client({ queue, deadLetter: fixture.dead, maxAttempts: 1 });
  bq.handle(EVENT, () => Promise.reject(new Error("down")));
  await bq.publish(EVENT, {}, { queue: topic });
  await bq.consume({ maxMessages: 1, waitMs: 30_000 });
  const [letter] = await fixture.bodies(fixture.dead);
  assert.equal(JSON.parse(letter!).dead_letter.original_queue, topic);
});
