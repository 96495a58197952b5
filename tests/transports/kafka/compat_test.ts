/**
 * Checks the deprecated signatures of the Kafka package on a broker.
 *
 * @module
 * @level short
 */

import { checkTopics, createTopics, kafkajsClient } from "@bq/kafka";
import kafkajs from "kafkajs";
import assert from "node:assert/strict";
import { absentKafka, brokerOfFile, startKafka } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { uniqueName } from "./fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

test(
  "createTopics and checkTopics take a client that is not connected, and leave it open",
  async () => {
    const brokers = [`127.0.0.1:${broker().port}`];
    const client = kafkajsClient(new kafkajs.Kafka({ brokers, logLevel: 0 }));
    const [queue, options] = [uniqueName(), { retryTiersMs: [1_000], prefix: "p." }];
    try {
      const missing = (await checkTopics(client, [queue], options)).map(({ topic }) => topic);
      assert.deepEqual(missing, ["", ".retry.1", ".dlq"].map((end) => `p.${queue}${end}`));
      await createTopics(client, [queue], { ...options, partitions: 2 });
      assert.deepEqual(await checkTopics(client, [queue], options), []);
      assert.deepEqual([...(await client.partitions(missing)).values()], [2, 2, 2]);
    } finally {
      await client.close();
    }
  },
  { ignore },
);
