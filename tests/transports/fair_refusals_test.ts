/**
 * The transports that cannot have a fair queue refuse it before they connect.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { serviceBus } from "@bq/azure-service-bus";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import type { Transport } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { sqs, sqsLambda } from "@bq/sqs";
import { SAMPLE_URN } from "../contract/vectors.ts";
import { test } from "../fixtures/harness.ts";

const FAIR: BabelQueueOptions = {
  concurrency: { max: 4, key: ({ data }) => data.tenant, fair: true },
};
const ORDER = /^Cannot set option 'concurrency.fair': .* delivers messages in order/;

const SQS = {
  url: "sqs://us-east-1",
  endpoint: "http://127.0.0.1:1",
  credentials: { accessKeyId: "test", secretAccessKey: "test" },
};
const BUS =
  "Endpoint=sb://127.0.0.1:1;SharedAccessKeyName=test;SharedAccessKey=test;UseDevelopmentEmulator=true";

const REFUSED: Record<string, { make(): Transport; queue?: string; reason?: RegExp }> = {
  "Kafka": { make: () => kafka("kafka://127.0.0.1:1", { groupId: "g" }) },
  "Kafka by key": { make: () => kafka("kafka://127.0.0.1:1", { groupId: "g", order: "key" }) },
  "SQS FIFO by its name": { make: () => sqs(SQS), queue: "orders.fifo" },
  "SQS FIFO by the option": { make: () => sqs({ ...SQS, fifo: true }) },
  "Service Bus with sessions": { make: () => serviceBus(BUS, { sessions: true }) },
  "Service Bus with sessions on this queue": {
    make: () => serviceBus(BUS, { sessions: ["orders"] }),
  },
  "a subscription of Service Bus": {
    make: () => serviceBus(BUS),
    queue: "orders/subscriptions/billing",
    reason:
      /is a topic subscription\. A fair queue republishes messages, so the topic's other subscriptions would receive/,
  },
  ...Object.fromEntries((["KeyShared", "Failover", "Exclusive"] as const).map((
    subscriptionType,
  ) => [`Pulsar ${subscriptionType}`, {
    make: () => pulsar("ws://127.0.0.1:1", { subscriptionType }),
  }])),
};

for (const [name, { make, queue = "orders", reason = ORDER }] of Object.entries(REFUSED)) {
  test(`${name}: a fair queue is refused with the reason`, async () => {
    const bq = new BabelQueue(make(), { queue, companion: memoryCompanion(), onEvent() {} });
    bq.handle(SAMPLE_URN, () => {});
    await assert.rejects(async () => await bq.run(FAIR), {
      code: "invalid_option",
      message: reason,
    })
      .finally(() => bq.close());
  });
}

test("Lambda: a fair queue is refused with the reason", async () => {
  const bq = new BabelQueue(sqs(SQS), { ...FAIR, companion: memoryCompanion(), onEvent() {} });
  bq.handle(SAMPLE_URN, () => {});
  assert.throws(() => sqsLambda(bq), {
    code: "invalid_option",
    message: /Lambda only receives pushed/,
  });
  await bq.close();
});
