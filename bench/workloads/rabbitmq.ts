/**
 * RabbitMQ, beside amqplib.
 *
 * @module
 */

import { setTimeout as delay } from "node:timers/promises";
import { rabbitmq } from "@bq/rabbitmq";
import amqp from "amqplib";
import { startRabbitmq } from "../../tests/fixtures/brokers/mod.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, filled, limited, PREFETCH, workOff } from "./contest.ts";

/** Starts the broker. */
export async function start(): Promise<Contest> {
  const broker = await startRabbitmq();
  const proxy = await atDistance(broker.port);
  const distant = Object.assign(new URL(broker.url), { port: proxy.port }).href;
  return {
    async ours(round) {
      await workOff(rabbitmq(distant), await filled(rabbitmq(broker.url), round.count), round);
    },
    async usual(round) {
      const queue = await filled(rabbitmq(broker.url), round.count);
      const connection = await amqp.connect(distant, { noDelay: true });
      const channel = await connection.createChannel();
      const handle = limited(round);
      await channel.prefetch(PREFETCH);
      await channel.consume(queue, async (message) => {
        if (message === null) return;
        bareData(message.content.toString());
        await handle();
        channel.ack(message);
      });
      await round.done;
      // The last acknowledgement follows its handler.
      await delay(0);
      await channel.close();
      await connection.close();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
