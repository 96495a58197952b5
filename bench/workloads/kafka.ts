/**
 * Kafka, beside `eachMessage` of kafkajs. Both keep the order of a partition, so a topic has one for each handler.
 *
 * @module
 */

import { kafka } from "@bq/kafka";
import kafkajs from "kafkajs";
import { startKafka } from "../../tests/fixtures/brokers/mod.ts";
import { freePort } from "../../tests/fixtures/brokers/port.ts";
import { filledTopic } from "../kafka/load.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, type Round, workOff } from "./contest.ts";

/** Starts the broker. It advertises the proxy, so that the clients stay at a distance. */
export async function start(): Promise<Contest> {
  const port = await freePort();
  const proxy = await atDistance(port);
  const broker = await startKafka({ proxied: { port, proxyPort: proxy.port } });
  const distant = `127.0.0.1:${proxy.port}`;
  const topics: Record<string, Promise<string>> = {};
  const topicOf = ({ title, count, handlers }: Round): Promise<string> =>
    topics[title] ??= filledTopic({
      port: broker.port,
      count,
      batch: 100,
      partitions: handlers,
      evenly: true,
    });
  return {
    async ours(round) {
      const transport = kafka({ url: `kafka://${distant}`, groupId: crypto.randomUUID() });
      await workOff(transport, await topicOf(round), round);
    },
    async usual(round) {
      // A disconnect waits for the fetch under way. A backlog is fetched without a wait.
      const consumer = new kafkajs.Kafka({ brokers: [distant], logLevel: 0 })
        .consumer({ groupId: crypto.randomUUID(), maxWaitTimeInMs: 100 });
      await consumer.connect();
      await consumer.subscribe({ topics: [await topicOf(round)], fromBeginning: true });
      await consumer.run({
        partitionsConsumedConcurrently: round.handlers,
        eachMessage({ message }) {
          bareData(message.value!.toString());
          return round.handle();
        },
      });
      await round.done;
      await consumer.disconnect();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
