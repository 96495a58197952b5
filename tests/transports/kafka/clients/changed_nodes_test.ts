/**
 * A member on kafkajs while a node joins or leaves the cluster.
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

/** Each fetch reads the list of nodes. The test ends a loop after so many readings, because no timeout could. */
const ENDLESS = 1_000;

test(
  "a stop while the nodes change does not block the event loop, and leaves the group",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const stopped = Promise.withResolvers<void>();
      let phase = "steady";
      let readingsAfterStop = 0;
      const kafka = withPatchedClusters(kafkaOf(broker()), {
        onCreated(cluster) {
          const { getNodeIds } = cluster;
          cluster.getNodeIds = () => {
            const nodes = getNodeIds.call(cluster);
            if (phase === "steady") return nodes;
            if (phase === "changing") {
              phase = "stopping";
              stopped.resolve(member.stop());
            } else if (++readingsAfterStop > ENDLESS) throw new Error("an endless loop");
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
        phase = "changing";
        await stopped.promise;
        assert.equal(readingsAfterStop, 0);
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
  "a failed fetch from a node that has left does not count as one that hangs",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      let isGone = false;
      const kafka = withPatchedClusters(kafkaOf(broker()), {
        onCreated(cluster) {
          const { getNodeIds, findBroker, findTopicPartitionMetadata } = cluster;
          // Node 99 seems to lead the partition, until it refuses the first fetch.
          cluster.getNodeIds = () => [...getNodeIds.call(cluster), ...isGone ? [] : ["99"]];
          cluster.findTopicPartitionMetadata = (topic) =>
            findTopicPartitionMetadata.call(cluster, topic)
              .map((one) => isGone ? one : { ...one, leader: 99 });
          cluster.findLeaderForPartitions = () => ({ [getNodeIds.call(cluster)[0]!]: [0] });
          cluster.findBroker = (which) => {
            if (which.nodeId !== "99") return findBroker.call(cluster, which);
            isGone = true;
            return Promise.reject(new Error("connect ECONNREFUSED"));
          };
        },
      });
      // With these timeouts, a fetch hangs after ten steps of 2 s.
      let steps = 0;
      const sleep = (ms: number, signal?: AbortSignal) => {
        if (isGone && ms === 2_000) steps++;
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
        await eventually(() => steps > 11 || failures.length > 0, { timeoutMs: 60_000 });
        assert.deepEqual(failures, []);
      } finally {
        await member.stop();
        session.end();
      }
    }),
  { ignore },
);
