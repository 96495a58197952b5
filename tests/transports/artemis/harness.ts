/**
 * Adapts Artemis to the shared transport test suite, and opens connections for other Artemis tests.
 *
 * @module
 */

import { artemis, type ArtemisOptions, type ArtemisTransport } from "@bq/artemis";
import type { TransportContext } from "@bq/core/transport";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { text } from "../../fixtures/bytes.ts";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { context } from "../../fixtures/context.ts";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { Peer } from "./peer.ts";

/** Features of Artemis that the suite tests. */
export const FEATURES: SuiteFeatures = {
  versionGate: true,
  restartBroker: true,
  failWrites: true,
  clockMs: 200,
  quietMs: 200,
};

/** Creates and opens a transport, which the caller must close. */
export async function openTransport(
  options: string | ArtemisOptions,
  contextOverrides: Partial<TransportContext> = {},
): Promise<ArtemisTransport> {
  const transport = artemis(options);
  await transport.open(context(contextOverrides));
  return transport;
}

/** Runs `use` with a plain AMQP client, and disconnects the client afterwards. */
export async function withPeer<T>(port: number, use: (peer: Peer) => Promise<T>): Promise<T> {
  const peer = await Peer.connect(port);
  try {
    return await use(peer);
  } finally {
    await peer.close();
  }
}

/** Prepares Artemis for one test of the suite. */
export function artemisHarness(
  broker: RunningBroker,
  createTransport: () => ArtemisTransport = () => artemis(broker.url),
): TransportHarness {
  const queues: string[] = [];
  return {
    transport: createTransport,
    queue() {
      const queue = freshQueue();
      queues.push(queue);
      return queue;
    },
    async publishVersion(queue, body, version) {
      await withPeer(broker.port, (peer) =>
        peer.send(queue, {
          body: text(body),
          application_properties: { bq_schema_version: version },
        }));
    },
    async failWrites(shouldFail) {
      // The broker refuses a link to a missing dead-letter queue that it may not create.
      const settings = JSON.stringify({ autoCreateQueues: false, autoCreateAddresses: false });
      await withPeer(broker.port, async (peer) => {
        for (const queue of queues) {
          const dead = `${queue}.dlq`;
          if (shouldFail) await peer.manage("broker", "addAddressSettings", dead, settings);
          else await peer.manage("broker", "removeAddressSettings", dead);
        }
      });
    },
    restartBroker: () => broker.restart(),
  };
}
