/**
 * The test peer in the place of Service Bus, beside `subscribe` of the Azure SDK.
 *
 * @module
 */

import { setTimeout as delay } from "node:timers/promises";
import { ServiceBusClient } from "@azure/service-bus";
import { serviceBus } from "@bq/azure-service-bus";
import { Fixture } from "../../tests/transports/azure-service-bus/fixture.ts";
import { startPeer } from "../../tests/transports/azure-service-bus/peer/mod.ts";
import type { SdkClient } from "../../transports/azure-service-bus/client.ts";
import { connect } from "../../transports/azure-service-bus/internals.ts";
import { bareData } from "../support/bare_message.ts";
import { atDistance } from "../support/distance.ts";
import { type Contest, filled, workOff } from "./contest.ts";

/** Through the proxy, the close of the SDK can wait long for its answer. */
const CLOSE_TIMEOUT_MS = 200;

/** Starts the broker. */
export async function start(): Promise<Contest> {
  const broker = await startPeer();
  const proxy = await atDistance(broker.port);
  const url = broker.url.replace(`:${broker.port}`, `:${proxy.port}`);
  const queueOf = async (count: number): Promise<string> => {
    const fixture = await new Fixture(broker.url).create();
    return await filled(fixture.make(), count, fixture.queue);
  };
  return {
    maxCount: 3_000,
    async ours(round) {
      await workOff(serviceBus({ url, sessions: false }), await queueOf(round.count), round);
    },
    async usual({ count, handlers, handle, done }) {
      const queue = await queueOf(count);
      const client = new ServiceBusClient(url);
      // The SDK gets the same TCP option as ours.
      await connect(client as unknown as SdkClient, new AbortController().signal, () => {});
      client.createReceiver(queue, { skipParsingBodyAsJson: true }).subscribe({
        processMessage({ body }) {
          bareData(body.toString());
          return handle();
        },
        processError: ({ error }) => Promise.reject(error),
      }, { maxConcurrentCalls: handlers });
      await done;
      await Promise.race([client.close().catch(() => {}), delay(CLOSE_TIMEOUT_MS)]);
    },
    stop: () => proxy.stop().then(() => broker.stop()),
  };
}
