/**
 * Tests `transports/kafka/admin/peek.ts` and both clients' readers under a read quota.
 *
 * The broker _throttles_ a client that is over its quota: it answers a fetch with no records.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { stats } from "@bq/core/operations";
import { type KafkaClient, kafkajsClient, platformaticClient } from "@bq/kafka";
import { Admin } from "@platformatic/kafka";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { kafkaOf } from "../fixture.ts";
import { withGroupFixture } from "../group_fixture.ts";

// The quota applies to a client id that other files use too.
const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(ignore, () => startKafka({ own: true }));
const bootstrapBrokers = (): string[] => [`127.0.0.1:${broker().port}`];

const CLIENTS: readonly { name: string; clientId: string; create(): KafkaClient }[] = [
  { name: "kafkajs", clientId: "tests", create: () => kafkajsClient(kafkaOf(broker())) },
  {
    name: "@platformatic/kafka",
    clientId: "limited",
    create: () => platformaticClient({ clientId: "limited", bootstrapBrokers: bootstrapBrokers() }),
  },
];

async function limitReads(clientId: string, bytesPerSecond: number): Promise<void> {
  const admin = new Admin({ clientId: "operator", bootstrapBrokers: bootstrapBrokers() });
  try {
    await admin.alterClientQuotas({
      entries: [{
        entities: [{ entityType: "client-id", entityName: clientId }],
        ops: [{ key: "consumer_byte_rate", value: bytesPerSecond, remove: false }],
      }],
    });
  } finally {
    await admin.close();
  }
}

for (const { name, clientId, create } of CLIENTS) {
  test(
    `${name}: under a read quota, stats() omits the age and peek() waits for every record`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue(1);
        await group.fixture.write(queue, Array(10).fill({ value: "x".repeat(30_000) }));
        const { bq } = group.client(queue, {}, group.transport({ client: create() }));
        // The broker averages over about 10 s, so this allows three reads of the topic's 300 KB.
        await limitReads(clientId, 100_000);

        // Each call reads the topic, until the quota is used up.
        await eventually(async () => {
          const [row] = await stats(bq, { queues: [queue] });
          assert.equal(row!.ready, 10);
          assert.equal(row!.oldestAgeMs, null);
        });

        const messages = await Array.fromAsync(bq.peek(queue));
        assert.equal(messages.length, 10);
      }),
    // @platformatic/kafka keeps a timer for a while after it was closed.
    { ignore, sanitize: false },
  );
}
