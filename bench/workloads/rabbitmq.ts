/**
 * The RabbitMQ entry of `workloads.bench.ts`: this library's worker against amqplib.
 *
 * @module
 */

import { setTimeout as delay } from "node:timers/promises";
import { rabbitmq } from "@bq/rabbitmq";
import amqp from "amqplib";
import { startRabbitmq } from "../../tests/fixtures/brokers/mod.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, fillQueue, limitConcurrency, PREFETCH, runOurWorker } from "./contest.ts";

/** Starts the broker behind a proxy that adds latency, and returns the two sides to compare. */
export async function start(): Promise<Contest> {
  const broker = await startRabbitmq();
  const proxy = await atDistance(broker.port);
  const proxyUrl = Object.assign(new URL(broker.url), { port: proxy.port }).href;
  return {
    async ours(round) {
      await runOurWorker(
        rabbitmq(proxyUrl),
        await fillQueue(rabbitmq(broker.url), round.count),
        round,
      );
    },
    async usual(round) {
      const queue = await fillQueue(rabbitmq(broker.url), round.count);
      const connection = await amqp.connect(proxyUrl, { noDelay: true });
      const channel = await connection.createChannel();
      const handle = limitConcurrency(round);
      await channel.prefetch(PREFETCH);
      await channel.consume(queue, async (message) => {
        if (message === null) return;
        bareData(message.content.toString());
        await handle();
        channel.ack(message);
      });
      await round.done;
      // `done` resolves inside the last handler, so let its acknowledgement go out before closing.
      await delay(0);
      await channel.close();
      await connection.close();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
