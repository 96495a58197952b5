/**
 * Tests that `concurrency.fair` (`features/companion/fair/`) is rejected where a transport cannot
 * support it. The option is rejected before the transport is opened, so no broker is needed.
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
const ORDERING_ERROR = /^Cannot set option 'concurrency.fair': .* delivers messages in order/;

const SQS_OPTIONS = {
  url: "sqs://us-east-1",
  endpoint: "http://127.0.0.1:1",
  credentials: { accessKeyId: "test", secretAccessKey: "test" },
};
const SERVICE_BUS_URL =
  "Endpoint=sb://127.0.0.1:1;SharedAccessKeyName=test;SharedAccessKey=test;UseDevelopmentEmulator=true";

const UNSUPPORTED: Record<string, { create(): Transport; queue?: string; reason?: RegExp }> = {
  "Kafka": { create: () => kafka("kafka://127.0.0.1:1", { groupId: "g" }) },
  "Kafka ordered by key": {
    create: () => kafka("kafka://127.0.0.1:1", { groupId: "g", order: "key" }),
  },
  "SQS with a .fifo queue name": { create: () => sqs(SQS_OPTIONS), queue: "orders.fifo" },
  "SQS with the fifo option": { create: () => sqs({ ...SQS_OPTIONS, fifo: true }) },
  "Service Bus with sessions": { create: () => serviceBus(SERVICE_BUS_URL, { sessions: true }) },
  "Service Bus with sessions on this queue": {
    create: () => serviceBus(SERVICE_BUS_URL, { sessions: ["orders"] }),
  },
  "a Service Bus subscription": {
    create: () => serviceBus(SERVICE_BUS_URL),
    queue: "orders/subscriptions/billing",
    reason:
      /is a topic subscription\. A fair queue republishes messages, so the topic's other subscriptions would receive/,
  },
  ...Object.fromEntries((["KeyShared", "Failover", "Exclusive"] as const).map((
    subscriptionType,
  ) => [`Pulsar ${subscriptionType}`, {
    create: () => pulsar("ws://127.0.0.1:1", { subscriptionType }),
  }])),
};

for (
  const [name, { create, queue = "orders", reason = ORDERING_ERROR }] of Object.entries(UNSUPPORTED)
) {
  test(`${name}: run() rejects a fair queue, and gives the reason`, async () => {
    let opens = 0;
    const transport: Transport = {
      ...create(),
      open() {
        opens++;
        return Promise.reject(new Error("the transport was opened"));
      },
    };
    const bq = new BabelQueue(transport, { queue, companion: memoryCompanion(), onEvent() {} });
    bq.handle(SAMPLE_URN, () => {});
    await assert.rejects(async () => await bq.run(FAIR), {
      code: "invalid_option",
      message: reason,
    })
      .finally(() => bq.close());
    assert.equal(opens, 0);
  });
}

test("sqsLambda() throws for a fair queue, because Lambda only receives pushed messages", async () => {
  const bq = new BabelQueue(sqs(SQS_OPTIONS), {
    ...FAIR,
    companion: memoryCompanion(),
    onEvent() {},
  });
  bq.handle(SAMPLE_URN, () => {});
  assert.throws(() => sqsLambda(bq), {
    code: "invalid_option",
    message: /Lambda only receives pushed/,
  });
  await bq.close();
});
