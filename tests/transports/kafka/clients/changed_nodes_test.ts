/**
 * Tests `KafkajsMember` (`transports/kafka/clients/kafkajs/consumer.ts`), a consumer group member,
 * while a node joins or leaves the cluster. The tests add a fake node 99 to the metadata of a real
 * broker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { KafkajsMember } from "../../../../transports/kafka/clients/kafkajs/consumer.ts";
import { withPatchedClusters } from "../../../../transports/kafka/clients/kafkajs/internals/mod.ts";
import { Session } from "../../../../transports/kafka/clients/kafkajs/session.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { kafkaOf, uniqueName } from "../fixture.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

/**
 * Each fetch reads the node list. The test breaks an endless fetch loop after this many reads,
 * because no timeout can fire while that loop blocks the event loop.
 */
const MAX_NODE_LIST_READS = 1_000;

test(
  "stop() during a change of nodes leaves the group, and does not block the event loop",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const stopped = Promise.withResolvers<void>();
      let phase = "steady";
      let readsAfterStop = 0;
      const kafka = withPatchedClusters(kafkaOf(broker()), {
        onCreated(cluster) {
          const { getNodeIds } = cluster;
          cluster.getNodeIds = () => {
            const nodes = getNodeIds.call(cluster);
            if (phase === "steady") return nodes;
            if (phase === "changing") {
              phase = "stopping";
              stopped.resolve(member.stop());
            } else {
              readsAfterStop++;
              if (readsAfterStop > MAX_NODE_LIST_READS) throw new Error("an endless loop");
            }
            return [...nodes, "99"];
          };
        },
      });
      const session = new Session(() => {});
      const failures: unknown[] = [];
      const groupId = uniqueName("group");
      const member = new KafkajsMember(kafka, {
        groupId,
        topics: [await group.newQueue()],
        sessionTimeoutMs: 60_000,
        rebalanceTimeoutMs: 60_000,
        heartbeatIntervalMs: 1_000,
        maxWaitMs: 100,
        maxBytesPerPartition: 1_000_000,
        clock: systemClock,
        events: { assigned: () => [], records: () => undefined, failed: (e) => failures.push(e) },
      }, session);
      const admin = group.fixture.kafka.admin();
      try {
        await member.start();
        // The fetchers start after the join.
        await admin.connect();
        const members = async () => (await admin.describeGroups!([groupId])).groups[0]!.members;
        assert.equal((await members()).length, 1);

        // The next read of the node list stops the member, and returns an extra node.
        phase = "changing";
        await stopped.promise;
        assert.equal(readsAfterStop, 0);
        assert.deepEqual(await members(), []);
        assert.deepEqual(failures, []);
      } finally {
        session.end();
        await admin.disconnect();
      }
    }),
  { ignore },
);

test(
  "a failed fetch from a node that has left the cluster is not reported as a hang",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      let hasNodeLeft = false;
      const kafka = withPatchedClusters(kafkaOf(broker()), {
        onCreated(cluster) {
          const { getNodeIds, findBroker, findTopicPartitionMetadata } = cluster;
          // Node 99 seems to lead the partition, until it refuses the first fetch.
          cluster.getNodeIds = () => [...getNodeIds.call(cluster), ...hasNodeLeft ? [] : ["99"]];
          cluster.findTopicPartitionMetadata = (topic) =>
            findTopicPartitionMetadata.call(cluster, topic)
              .map((partition) => hasNodeLeft ? partition : { ...partition, leader: 99 });
          cluster.findLeaderForPartitions = () => ({ [getNodeIds.call(cluster)[0]!]: [0] });
          cluster.findBroker = (query) => {
            if (query.nodeId !== "99") return findBroker.call(cluster, query);
            hasNodeLeft = true;
            return Promise.reject(new Error("connect ECONNREFUSED"));
          };
        },
      });
      // The watchdog reports a hang after 20 s: the 10 s timeouts below, plus a 10 s margin.
      // It counts that time in steps of 2 s, and would fail the member after the 11th step.
      let watchdogSteps = 0;
      const sleep = (ms: number, signal?: AbortSignal) => {
        if (hasNodeLeft && ms === 2_000) watchdogSteps++;
        return systemClock.sleep(ms, signal);
      };
      const session = new Session(() => {});
      const failures: unknown[] = [];
      const member = new KafkajsMember(kafka, {
        groupId: group.groupId,
        topics: [await group.newQueue(1)],
        sessionTimeoutMs: 10_000,
        rebalanceTimeoutMs: 10_000,
        heartbeatIntervalMs: 1_000,
        maxWaitMs: 500,
        maxBytesPerPartition: 1_000_000,
        clock: { ...systemClock, sleep },
        events: { assigned: () => [], records: () => undefined, failed: (e) => failures.push(e) },
      }, session);
      try {
        await member.start();
        await eventually(() => watchdogSteps > 11 || failures.length > 0, { timeoutMs: 60_000 });
        assert.deepEqual(failures, []);
      } finally {
        await member.stop();
        session.end();
      }
    }),
  { ignore },
);
