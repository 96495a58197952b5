/**
 * Tests `patchFetches()` (`transports/kafka/clients/kafkajs/internals/fetches.ts`) with a fake
 * broker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { PartitionOffset } from "../../../../transports/kafka/client.ts";
import { patchFetches } from "../../../../transports/kafka/clients/kafkajs/internals/fetches.ts";
import type { Broker } from "../../../../transports/kafka/clients/kafkajs/internals/shapes.ts";
import { test } from "../../../fixtures/harness.ts";

test("the 'outOfRange' hook gets the requested offset even if a fetch lists the topic twice", async () => {
  const outOfRange = { name: "KafkaJSOffsetOutOfRange", topic: "orders", partition: 1 };
  const broker = {
    fetch: () => Promise.reject(outOfRange),
    lookupRequest() {},
  } as unknown as Broker;
  const reported: PartitionOffset[] = [];
  patchFetches(broker, { outOfRange: (position) => Promise.resolve(void reported.push(position)) });

  // kafkajs shuffles the partitions of a fetch, so one topic can have several entries.
  await broker.fetch({
    topics: [
      { topic: "orders", partitions: [{ partition: 0, fetchOffset: "5" }] },
      { topic: "mails", partitions: [{ partition: 1, fetchOffset: "6" }] },
      { topic: "orders", partitions: [{ partition: 1, fetchOffset: "7" }] },
    ],
  });
  assert.deepEqual(reported, [{ topic: "orders", partition: 1, offset: 7n }]);
});
