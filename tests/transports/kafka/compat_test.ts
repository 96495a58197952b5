/**
 * Tests the deprecated overloads in `transports/kafka/compat.ts`, which take a client instead of
 * options, against a real broker.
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
  "createTopics() and checkTopics() accept an unconnected client, and leave it open",
  async () => {
    const brokers = [`127.0.0.1:${broker().port}`];
    const client = kafkajsClient(new kafkajs.Kafka({ brokers, logLevel: 0 }));
    const close = client.close.bind(client);
    let closeCalls = 0;
    client.close = (closeOptions) => {
      closeCalls++;
      return close(closeOptions);
    };
    const queue = uniqueName();
    const options = { retryTiersMs: [1_000], prefix: "p." };
    try {
      const missing = (await checkTopics(client, [queue], options)).map(({ topic }) => topic);
      assert.deepEqual(missing, ["", ".retry.1", ".dlq"].map((suffix) => `p.${queue}${suffix}`));

      await createTopics(client, [queue], { ...options, partitions: 2 });
      assert.deepEqual(await checkTopics(client, [queue], options), []);
      assert.deepEqual([...(await client.partitions(missing)).values()], [2, 2, 2]);
      assert.equal(closeCalls, 0);
    } finally {
      await client.close();
    }
  },
  { ignore },
);
