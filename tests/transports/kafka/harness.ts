/**
 * Kafka as the transport suite and the tests beside it use it.
 *
 * @module
 */

import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { kafka, type KafkaOptions } from "@bq/kafka";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { FAST_REBALANCE, openFixture, uniqueName } from "./fixture.ts";

/** The parts that a harness runs on. */
export interface KafkaFixture {
  readonly broker: RunningBroker;
  /** Retry tiers; none when it is empty. */
  readonly tiersMs: readonly number[];
  readonly options?: KafkaOptions;
  /** Makes the options that select another client than the transport's own. */
  given?(broker: RunningBroker): KafkaOptions;
}

/** The features that the suite tries on Kafka. */
export const FEATURES: SuiteFeatures = {
  failWrites: true,
  versionGate: true,
  clockMs: 50,
  quietMs: 300,
  skip: {
    "a message whose lease has ended goes to another worker; without leases it stays":
      "there is no lease, and a member that joins the group takes partitions over; tests/transports/kafka/groups/group_test.ts has what becomes of unsettled records",
    "a handler that takes longer than the lease keeps its message":
      "there is no lease, and a member that joins the group takes partitions over; tests/transports/kafka/groups/group_test.ts has handlers beyond the session timeout",
    "a worker that cannot write records goes on with its other messages":
      "head-of-line blocking of the partition is accepted (K14); tests/transports/kafka/trouble_test.ts shows that the other partitions go on",
  },
};

/** Prepares Kafka for one test of the suite. */
export function kafkaHarness(harness: KafkaFixture): TransportHarness {
  const { broker, tiersMs, given } = harness;
  const fixture = openFixture(broker);
  const queues: string[] = [];
  // A group of its own: one for all tests would rebalance whenever any of them starts or ends.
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
      const settings = { "max.message.bytes": on ? "1" : "1048588" };
      await fixture.configure(queues.map((queue) => `${queue}.dlq`), settings);
    },
    restartBroker: () => broker.restart(),
    close: () => fixture.close(),
  };
}
