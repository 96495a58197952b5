/**
 * The Kafka entry of `workloads.bench.ts`: this library's worker against kafkajs's `eachMessage`.
 * Both handle a partition's messages in order, so each topic has one partition per handler.
 *
 * On Kafka, the worker uses more CPU time per message than kafkajs, which can delay the handlers'
 * timers.
 *
 * @module
 */

import { kafka } from "@bq/kafka";
import kafkajs from "kafkajs";
import { startKafka } from "../../tests/fixtures/brokers/mod.ts";
import { freePort } from "../../tests/fixtures/brokers/port.ts";
import { createFilledTopic } from "../kafka/load.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, type Round, runOurWorker } from "./contest.ts";

/**
 * Starts the broker behind a proxy that adds latency, and returns the two sides to compare. The
 * broker advertises the proxy's address, because clients would otherwise bypass the proxy.
 */
export async function start(): Promise<Contest> {
  const listenerPort = await freePort();
  const proxy = await atDistance(listenerPort);
  const broker = await startKafka({ proxied: { port: listenerPort, proxyPort: proxy.port } });
  const proxyAddress = `127.0.0.1:${proxy.port}`;
  // Each workload's topic is filled once. Every round rereads it with a new consumer group.
  const topicsByWorkload: Record<string, Promise<string>> = {};
  const topicFor = ({ title, count, handlers }: Round): Promise<string> =>
    topicsByWorkload[title] ??= createFilledTopic({
      port: broker.port,
      count,
      batch: 100,
      partitions: handlers,
      evenly: true,
    });
  return {
    async ours(round) {
      const transport = kafka({ url: `kafka://${proxyAddress}`, groupId: crypto.randomUUID() });
      await runOurWorker(transport, await topicFor(round), round);
    },
    async usual(round) {
      // `disconnect` waits for the fetch in progress, so keep the fetch's maximum wait short. This
      // does not affect the result, because a fetch does not wait while there is a backlog.
      const consumer = new kafkajs.Kafka({ brokers: [proxyAddress], logLevel: 0 })
        .consumer({ groupId: crypto.randomUUID(), maxWaitTimeInMs: 100 });
      await consumer.connect();
      await consumer.subscribe({ topics: [await topicFor(round)], fromBeginning: true });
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
