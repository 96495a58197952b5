/**
 * Pulsar as the transport suite and the tests beside it use it.
 *
 * @module
 */

import { pulsar, type PulsarOptions, type PulsarTransport } from "@bq/pulsar";
import type { TransportContext } from "@bq/core/transport";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { context } from "../../fixtures/context.ts";
import type { RunningPulsar } from "../../fixtures/brokers/mod.ts";
import { failSending, sendFrame } from "./peer.ts";

/** What the suite may try on Pulsar. */
export const FEATURES: SuiteFeatures = {
  versionGate: true,
  restartBroker: true,
  failWrites: true,
  clockMs: 200,
  quietMs: 500,
  // The largest frame holds 786,400 bytes.
  bodyBytes: 780_000,
};

/** An open transport. */
export async function opened(
  options: string | PulsarOptions,
  more: Partial<TransportContext> = {},
): Promise<PulsarTransport> {
  const transport = pulsar(options);
  await transport.open(context(more));
  return transport;
}

/** Prepares Pulsar for one test of the suite. */
export function pulsarHarness(
  broker: RunningPulsar,
  make: () => PulsarTransport = () => pulsar(broker.url),
): TransportHarness {
  const queues: string[] = [];
  return {
    transport: make,
    queue() {
      const queue = freshQueue();
      queues.push(queue);
      return queue;
    },
    async publishVersion(queue, body, version) {
      await sendFrame(broker, queue, {
        payload: btoa(String.fromCharCode(...body)),
        properties: { "bq-schema-version": version },
      });
    },
    async failWrites(on) {
      for (const queue of queues) await failSending(broker, `${queue}.dlq`, on);
    },
    restartBroker: () => broker.restart(),
  };
}
