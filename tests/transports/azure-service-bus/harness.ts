/**
 * The Service Bus peer as a harness of the transport suite.
 *
 * @module
 */

import { serviceBus } from "@bq/azure-service-bus";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import type { RunningBroker } from "../../fixtures/brokers/broker.ts";
import { text } from "../../fixtures/bytes.ts";
import { Fixture } from "./fixture.ts";
import { ROOT } from "./peer/mod.ts";

/** The features of the peer. Its queues have the size limit of the premium tier. */
export const FEATURES: SuiteFeatures = {
  restartBroker: true,
  versionGate: true,
  failWrites: true,
  expireLease: true,
  leaseMs: 3_000,
  clockMs: 600,
  quietMs: 200,
};

/** Prepares the peer for one test. Duplicate detection is on, so a reused message id loses a message. */
export function peerHarness(peer: RunningBroker, sessions: boolean): TransportHarness {
  const fixtures = new Map<string, Fixture>();
  const settings = {
    sessions,
    lockMs: 15_000,
    maxBytes: 1_048_576,
    maxDeliveryCount: 2_000,
    duplicateDetection: true,
  };
  return {
    transport({ leaseMs } = {}) {
      let lockMs = leaseMs;
      // The lock duration belongs to the queue. The first login sets it, because only a login can wait.
      const credentials = async (): Promise<typeof ROOT> => {
        for (const { call, queue } of fixtures.values()) {
          if (lockMs !== undefined) await call("configure", queue, { lockMs });
        }
        lockMs = undefined;
        return ROOT;
      };
      return serviceBus({ url: peer.url, sessions, credentials });
    },
    async queue() {
      const fixture = await new Fixture(peer.url, settings).create();
      fixtures.set(fixture.queue, fixture);
      return fixture.queue;
    },
    publishVersion: (queue, body, version) =>
      fixtures.get(queue)!.store(text(body), {
        application_properties: { "bq-schema-version": version },
        ...(sessions && { group_id: "one" }),
      }),
    async failWrites(sendDisabled) {
      for (const { call, dead } of fixtures.values()) {
        await call("configure", dead, { sendDisabled });
      }
    },
    expireLease: (queue) => fixtures.get(queue)!.call("expireLocks", queue),
    restartBroker: () => peer.restart(),
  };
}
