/**
 * Adapts the _peer_, the simulated Service Bus in `peer/`, to the shared transport test suite.
 *
 * @module
 */

import { serviceBus } from "@bq/azure-service-bus";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import type { RunningBroker } from "../../fixtures/brokers/broker.ts";
import { text } from "../../fixtures/bytes.ts";
import { Fixture } from "./fixture.ts";
import { ROOT } from "./peer/mod.ts";

/** The suite features that the peer supports. Its queues have the premium tier's size limit. */
export const FEATURES: SuiteFeatures = {
  restartBroker: true,
  versionGate: true,
  failWrites: true,
  expireLease: true,
  leaseMs: 3_000,
  clockMs: 600,
  quietMs: 200,
};

/**
 * Creates the harness for one test. Duplicate detection is on, so that a transport that reuses a
 * message id loses the message.
 */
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
      // The lock duration is a setting of the queue. `transport()` is synchronous and cannot wait
      // for the peer, so the first login applies the setting.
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
