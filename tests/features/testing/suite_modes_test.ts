/**
 * Runs the transport suite (`features/testing/suite/`) on the memory transport with the
 * `capabilities` and `policy` of other brokers, so that every branch of the suite runs.
 *
 * A broker with a _version gate_ carries the schema version outside the body. One with _delay
 * tiers_ supports only a fixed set of delays.
 *
 * @module
 * @level short
 * @portable long
 */

import type { Capabilities, Delivery, SettlementPolicy, Transport } from "@bq/core/transport";
import { memory, MemoryStore } from "@bq/core";
import { type SuiteFeatures, testTransport, type TransportHarness } from "@bq/core/testing";
import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import { kafkaPolicy } from "../../../transports/kafka/policy.ts";
import { redisPolicy } from "../../../transports/redis/policy.ts";
import { test } from "../../fixtures/harness.ts";

/** Stands in for the broker's native schema version field. */
const VERSION_HEADER = "posed-schema-version";

/** The behaviour of the broker to imitate. */
interface BrokerProfile {
  readonly capabilities: Partial<Capabilities>;
  readonly policy: SettlementPolicy;
  readonly leaseMs?: number;
}

function imitateBroker(inner: Transport, profile: BrokerProfile): Transport {
  const capabilities: Capabilities = { ...inner.capabilities, ...profile.capabilities };
  const originals = new WeakMap<Delivery, Delivery>();
  const adaptDelivery = (delivery: Delivery): Delivery => {
    const { headers, leaseUntilMs, ...rest } = delivery;
    const { [VERSION_HEADER]: schemaVersion, ...otherHeaders } = headers;
    const adapted: Delivery = {
      ...rest,
      headers: Object.assign(Object.create(null), otherHeaders),
      ...(capabilities.leases ? { leaseUntilMs: leaseUntilMs! } : {}),
      ...(capabilities.versionGate ? { schemaVersion } : {}),
    };
    originals.set(adapted, delivery);
    return adapted;
  };
  const peek: NonNullable<Transport["peek"]> = async function* (queue, options) {
    for await (const message of inner.peek!(queue, options)) {
      yield { ...message, schemaVersion: message.headers[VERSION_HEADER] };
    }
  };
  return {
    name: inner.name,
    capabilities,
    policy: profile.policy,
    open: (context) => inner.open(context),
    publish: (queue, messages, options) =>
      inner.publish(
        queue,
        messages.map(({ headers = {}, from, ...rest }) => ({
          ...rest,
          ...(capabilities.headers && from !== undefined ? { from } : {}),
          headers: {
            ...(capabilities.headers ? headers : {}),
            ...(capabilities.versionGate
              ? { [VERSION_HEADER]: headers[VERSION_HEADER] ?? "1" }
              : {}),
          },
        })),
        options,
      ),
    async subscribe(queue, options) {
      const { receive, settle, extend, close } = await inner.subscribe(queue, options)
        .then((subscription) => ({
          receive: subscription.receive.bind(subscription),
          settle: subscription.settle.bind(subscription),
          extend: subscription.extend!.bind(subscription),
          close: subscription.close.bind(subscription),
        }));
      return {
        maxConcurrentReceives: 1,
        receive: async (max, waitMs) => (await receive(max, waitMs)).map(adaptDelivery),
        settle: (batch) =>
          settle(batch.map((entry) => ({ ...entry, delivery: originals.get(entry.delivery)! }))),
        ...(capabilities.leases
          ? { extend: (delivery: Delivery) => extend(originals.get(delivery)!) }
          : {}),
        close,
      };
    },
    ...(capabilities.size ? { size: inner.size!.bind(inner) } : {}),
    ...(capabilities.peek ? { peek } : {}),
    close: () => inner.close(),
    [Symbol.asyncDispose]: () => inner.close(),
  };
}

function harnessFor(profile: BrokerProfile): () => TransportHarness {
  return () => {
    const store = new MemoryStore();
    let queues = 0;
    return {
      transport: ({ leaseMs = profile.leaseMs ?? 30_000 } = {}) =>
        imitateBroker(memory({ store, leaseMs: profile.leaseMs ?? leaseMs }), profile),
      queue: () => `queue-${queues++}`,
      async publishVersion(queue, body, version) {
        const transport = imitateBroker(memory({ store }), profile);
        await transport.open({
          clock: { now: () => 0, elapsed: () => performance.now(), sleep: () => Promise.resolve() },
          random: () => 0,
          bytes: (length) => new Uint8Array(length),
          emit: () => {},
        });
        await transport.publish(queue, [{ body, headers: { [VERSION_HEADER]: version } }]);
        await transport.close();
      },
    };
  };
}

const FEATURES: SuiteFeatures = { clockMs: 20, quietMs: 20, leaseMs: 2_000 };
const SKIPPED_LEASE_TESTS = {
  "a handler that takes longer than the lease keeps its message":
    "covered on the plain memory transport",
  "a message whose lease has ended goes to another worker; without leases it stays":
    "covered on the plain memory transport",
};

testTransport(
  test,
  "memory as a broker with a version gate and delay tiers",
  harnessFor({
    capabilities: {
      versionGate: true,
      peek: false,
      publishDelay: { kind: "tiers", tiersMs: [50, 100] },
      order: "key",
      keys: true,
    },
    policy: artemisPolicy(),
  }),
  { ...FEATURES, versionGate: true, concurrency: 1, skip: SKIPPED_LEASE_TESTS },
);

testTransport(
  test,
  "memory as a broker without optional capabilities",
  harnessFor({
    capabilities: {
      headers: false,
      publishDelay: { kind: "none" },
      order: "none",
      leases: false,
      peek: false,
      size: false,
    },
    policy: redisPolicy({ layout: "legacy" }),
    leaseMs: 3_600_000,
  }),
  { ...FEATURES, leaseMs: 50, binaryBodies: true },
);

testTransport(
  test,
  "memory as a broker without retries",
  harnessFor({ capabilities: {}, policy: kafkaPolicy({ tiers: false }) }),
  { ...FEATURES, skip: SKIPPED_LEASE_TESTS },
);
