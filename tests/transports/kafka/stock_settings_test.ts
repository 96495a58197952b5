/**
 * Tests the Kafka transport on the stock values of the settings that the shared test broker
 * overrides. A stock broker creates a missing topic on first use, with a retention of 7 days.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue, NonRetriableError } from "@bq/core";
import { redrive } from "@bq/core/redrive";
import { kafka, type KafkaOptions, platformaticClient } from "@bq/kafka";
import { Admin } from "@platformatic/kafka";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { awaitTopics } from "../../../transports/kafka/new_topics.ts";
import { uniqueName } from "./fixture.ts";
import { withGroupFixture } from "./group_fixture.ts";

const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(ignore, () =>
  startKafka({
    conf: [["auto.create.topics.enable", "true"], ["group.initial.rebalance.delay.ms", "3000"]],
  }));
const address = (): string => `127.0.0.1:${broker().port}`;
// The clients keep a timer for a while after they were closed.
const OPTIONS = { ignore, sanitize: false };

const CLIENTS: Record<string, () => KafkaOptions> = {
  kafkajs: () => ({ url: broker().url }),
  "@platformatic/kafka": () => ({ client: platformaticClient({ bootstrapBrokers: [address()] }) }),
};

for (const [name, optionsOf] of Object.entries(CLIENTS)) {
  test(
    `${name}: a dead letter never expires, and stays if its group is deleted before a redrive`,
    () =>
      withGroupFixture(broker(), {}, async ({ fixture: { client } }) => {
        const queue = uniqueName();
        const dead = `${queue}.dlq`;
        const service = (groupId: string) =>
          new BabelQueue(kafka({ ...optionsOf(), groupId }), { queue, onEvent() {} });
        await client.createTopics([{ topic: queue, partitions: 1, configs: {} }]);
        await awaitTopics(client, [queue]);
        const old = service(`old-${queue}`);
        old.handle(SAMPLE_URN, () => Promise.reject(new NonRetriableError("no such customer")));
        await old.publish(SAMPLE_URN, {});
        assert.equal((await old.consume().finally(() => old.close())).deadLettered, 1);
        assert.equal((await client.configs([dead])).get(dead)!.get("retention.ms"), "-1");

        const admin = new Admin({ clientId: "test", bootstrapBrokers: [address()] });
        await admin.deleteGroups({ groups: [`old-${queue}`] }).finally(() => admin.close());
        const renamed = service(`new-${queue}`);
        try {
          await assert.rejects(redrive(renamed, dead), /neither offsets nor members.*everyGroup/s);
          assert.equal((await redrive(renamed, dead, { everyGroup: true })).redriven, 1);
        } finally {
          await renamed.close();
        }
      }),
    OPTIONS,
  );
}
