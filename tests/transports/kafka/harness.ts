/**
 * Adapts Kafka to the shared transport test suite, `testTransport` in `@bq/core/testing`.
 *
 * @module
 */

import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { kafka, type KafkaOptions } from "@bq/kafka";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { FAST_REBALANCE, openFixture, uniqueName } from "./fixture.ts";

/** The broker and the transport settings for `kafkaHarness`. */
export interface KafkaFixture {
  readonly broker: RunningBroker;
  /** The delay of each retry topic. An empty array means no retry topics. */
  readonly tiersMs: readonly number[];
  readonly options?: KafkaOptions;
  /** Returns options that select a user-supplied client instead of the transport's default. */
  given?(broker: RunningBroker): KafkaOptions;
}

/** The optional features that the suite tests on Kafka, and the cases that it skips. */
export const FEATURES: SuiteFeatures = {
  failWrites: true,
  versionGate: true,
  clockMs: 50,
  quietMs: 300,
  skip: {
    "a message whose lease has ended goes to another worker; without leases it stays":
      "there is no lease, and a member that joins the group takes partitions over; tests/transports/kafka/groups/group_test.ts tests what happens to unsettled records",
    "a handler that takes longer than the lease keeps its message":
      "there is no lease, and a member that joins the group takes partitions over; tests/transports/kafka/groups/group_test.ts tests handlers that outlast the session timeout",
    "a worker that cannot write records goes on with its other messages":
      "head-of-line blocking of the partition is accepted (K14); tests/transports/kafka/broker_errors_test.ts shows that the other partitions continue",
  },
};

/** Prepares Kafka for one test of the suite. */
export function kafkaHarness(harness: KafkaFixture): TransportHarness {
  const { broker, tiersMs, given } = harness;
  const fixture = openFixture(broker);
  const queues: string[] = [];
  // Each test gets new groups. A shared group would rebalance whenever a test starts or finishes.
  const groups = { groupId: uniqueName("group"), reinjectGroupId: uniqueName("reinject") };
  return {
    transport: () =>
      kafka({
        ...(given?.(broker) ?? { url: broker.url }),
        ...FAST_REBALANCE,
        ...groups,
        retryTiersMs: tiersMs,
        ...harness.options,
      }),
    async queue() {
      const queue = uniqueName();
      queues.push(queue);
      await fixture.createQueueTopics([queue], { retryTiersMs: tiersMs });
      return queue;
    },
    async publishVersion(queue, body, version) {
      await fixture.write(queue, [{ value: body, headers: { "bq-schema-version": version } }]);
    },
    async failWrites(on) {
      // No record fits in 1 byte. 1048588 is Kafka's default.
      const settings = { "max.message.bytes": on ? "1" : "1048588" };
      await fixture.configure(queues.map((queue) => `${queue}.dlq`), settings);
    },
    restartBroker: () => broker.restart(),
    close: () => fixture.close(),
  };
}
