/**
 * Tests how the transport maps queue names to topic names and back
 * (`transports/pulsar/connecting/topics.ts`). Contract: P2.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { queueOfTopic, Topic } from "../../../transports/pulsar/connecting/topics.ts";
import { resolveOptions } from "../../../transports/pulsar/options.ts";
import { test } from "../../fixtures/harness.ts";

const DEFAULT_OPTIONS = resolveOptions({});

test("by default, a queue's topic is in the namespace public/default", () => {
  assert.equal(Topic.of("shop", DEFAULT_OPTIONS).name, "persistent://public/default/shop");
});

for (
  const { topic, queue } of [
    { topic: "persistent://public/default/shop", queue: "shop" },
    { topic: "persistent://public/default/shop-partition-3", queue: "shop" },
    { topic: "persistent://public/default/shop-partition-x", queue: "shop-partition-x" },
    // A bare name would refer to a different topic, in the transport's own namespace.
    { topic: "persistent://t/ns/shop-partition-3", queue: "persistent://t/ns/shop" },
  ]
) {
  test(`the topic ${topic} belongs to the queue '${queue}'`, () => {
    assert.equal(queueOfTopic(topic, DEFAULT_OPTIONS), queue);
  });
}
