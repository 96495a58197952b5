/**
 * A member on kafkajs that stops at the moment when a node joins the cluster.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { KafkajsMember } from "../../../../transports/kafka/clients/kafkajs/consumer.ts";
import { withClusters } from "../../../../transports/kafka/clients/kafkajs/internals.ts";
import { Session } from "../../../../transports/kafka/clients/kafkajs/session.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { fresh, kafkaOf } from "../fixture.ts";
import { withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka();
const broker = brokerOfFile(ignore, () => startKafka());

/** Each fetch reads the list of nodes. The test ends a loop after so many readings, because no time-out could. */
const ENDLESS = 1_000;

test(
  "a stop while the nodes change does not block the event loop, and leaves the group",
  () =>
    withGroupFixture(broker(), {}, async (group) => {
      const stopped = Promise.withResolvers<void>();
      let phase = "steady";
      let readingsAfterStop = 0;
      const kafka = withClusters(kafkaOf(broker()), {
        made(cluster) {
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
      const groupId = fresh("group");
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
