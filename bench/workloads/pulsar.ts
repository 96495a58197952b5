/**
 * Pulsar, beside a bare WebSocket. Each round reads the same backlog with a new subscription.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { pulsar } from "@bq/pulsar";
import { startPulsar } from "../../tests/fixtures/brokers/mod.ts";
import { platformPath } from "../../tests/fixtures/harness.ts";
import { admin, topicPath } from "../../tests/transports/pulsar/peer.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Listener, startListener } from "../support/listener.ts";
import { type Contest, filled, limited, PREFETCH, type Round, workOff } from "./contest.ts";
import { TEN_WAITING } from "./meter.ts";

/** Starts the broker. */
export async function start(): Promise<Contest> {
  const broker = await startPulsar();
  const backlog = async (count: number): Promise<string> => {
    const topic = `bench-${crypto.randomUUID()}`;
    await admin(broker, "PUT", `${topicPath(topic)}/subscription/keep`);
    return await filled(pulsar({ url: broker.url }), count, topic);
  };
  const topics: Record<string, Promise<string>> = {};
  const topicOf = ({ title, count }: Round): Promise<string> => topics[title] ??= backlog(count);
  return await contestOn(broker, topicOf);
}

/** Starts a stand-in for the broker, which leaves the cores to the clients. */
export async function startStandIn(): Promise<Contest> {
  const program = fileURLToPath(new URL("../pulsar/stand_in_program.ts", import.meta.url));
  const standIn = await startListener(platformPath("bun") ?? "bun", [program]);
  return await contestOn(standIn, ({ count }) => Promise.resolve(String(count)));
}

async function contestOn(
  broker: Listener,
  topicOf: (round: Round) => Promise<string>,
): Promise<Contest> {
  const proxy = await atDistance(broker.port);
  const url = `ws://127.0.0.1:${proxy.port}`;
  return {
    // Pulsar's receiver queue grows with the handlers, so a worker of medium size behaves differently.
    extraWorkloads: [TEN_WAITING],
    async ours(round) {
      await workOff(
        pulsar({ url, subscription: crypto.randomUUID() }),
        await topicOf(round),
        round,
      );
    },
    async usual(round) {
      const path = `persistent/public/default/${await topicOf(round)}/${crypto.randomUUID()}`;
      const query = new URLSearchParams({
        subscriptionType: "Shared",
        subscriptionInitialPosition: "Earliest",
        receiverQueueSize: String(PREFETCH),
      });
      const socket = new WebSocket(`${url}/ws/v2/consumer/${path}?${query}`);
      const handle = limited(round);
      socket.onmessage = async ({ data }): Promise<void> => {
        const { messageId, payload } = JSON.parse(data);
        bareData(Buffer.from(payload, "base64").toString());
        await handle();
        socket.send(JSON.stringify({ messageId }));
      };
      await round.done;
      // The last acknowledgement follows its handler.
      await delay(0);
      socket.close();
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
