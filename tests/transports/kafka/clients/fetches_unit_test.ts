/**
 * The patch of kafkajs' fetches, on a scripted node.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { PartitionOffset } from "../../../../transports/kafka/client.ts";
import { patchFetches } from "../../../../transports/kafka/clients/kafkajs/internals/fetches.ts";
import type { Broker } from "../../../../transports/kafka/clients/kafkajs/internals/shapes.ts";
import { test } from "../../../fixtures/harness.ts";

test("a partition's offset is found in a later entry of its topic", async () => {
  const outOfRange = { name: "KafkaJSOffsetOutOfRange", topic: "orders", partition: 1 };
  const broker = {
    fetch: () => Promise.reject(outOfRange),
    lookupRequest() {},
  } as unknown as Broker;
  const found: PartitionOffset[] = [];
  patchFetches(broker, { outOfRange: (place) => Promise.resolve(void found.push(place)) });
  await broker.fetch({
    topics: [
      { topic: "orders", partitions: [{ partition: 0, fetchOffset: "5" }] },
      { topic: "mails", partitions: [{ partition: 1, fetchOffset: "6" }] },
      { topic: "orders", partitions: [{ partition: 1, fetchOffset: "7" }] },
    ],
  });
  assert.deepEqual(found, [{ topic: "orders", partition: 1, offset: 7n }]);
});
