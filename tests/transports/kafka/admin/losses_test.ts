/**
 * Tests that `diagnose()` reports each topic setting with which Kafka loses confirmed messages
 * (`transports/kafka/admin/retention.ts`), and that a real broker does lose them.
 *
 * In an _unclean election_, a replica that is out of sync becomes a partition's leader.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { kafka } from "@bq/kafka";
import kafkajs from "kafkajs";
import {
  absentKafka,
  brokerOfFile,
  startKafka,
  startKafkaTrio,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { retentionFaults } from "../../../../transports/kafka/admin/retention.ts";
import {
  assertFaults,
  publishConfirmed,
  uncheckedOf,
  waitForFault,
  waitForLoss,
  withTransports,
} from "../../findings.ts";

const ignore = await absentKafka({ own: true });
const conf = [
  ["log.retention.check.interval.ms", "1000"],
  ["log.initial.task.delay.ms", "1000"],
] as const;
const broker = brokerOfFile(ignore, () => startKafka({ conf }));

/** Creates a topic whose segments roll after 1 ms, because Kafka deletes only whole segments. */
async function createTopic(topic: string, settings: Record<string, string>): Promise<void> {
  const admin = new kafkajs.Kafka({ brokers: [`127.0.0.1:${broker().port}`], logLevel: 0 }).admin();
  const allSettings = {
    "message.timestamp.type": "LogAppendTime",
    "segment.ms": "1",
    "retention.ms": "-1",
    ...settings,
  };
  const configEntries = Object.entries(allSettings).map(([name, value]) => ({ name, value }));
  await admin.connect();
  try {
    await admin.createTopics({
      waitForLeaders: false,
      topics: [{ topic, numPartitions: 1, configEntries }],
    });
    await eventually(() => admin.fetchTopicOffsets(topic));
  } finally {
    await admin.disconnect();
  }
}

const RETENTION_CASES: readonly {
  topic: string;
  settings: Record<string, string>;
  fault: RegExp;
}[] = [
  {
    topic: "time",
    settings: { "retention.ms": "500" },
    fault: /^warning topics: .*after 500 ms, even if no worker/m,
  },
  {
    topic: "size",
    settings: { "retention.bytes": "1" },
    fault: /^warning topics: .*exceeds 1 bytes/m,
  },
  {
    topic: "dead-time.dlq",
    settings: { "retention.ms": "500" },
    fault: /^warning deadLetterQueue: .*after 500 ms/m,
  },
  {
    topic: "dead-size.dlq",
    settings: { "retention.bytes": "1" },
    fault: /^warning deadLetterQueue: .*exceeds 1 bytes/m,
  },
  {
    topic: "tier.retry.1",
    settings: { "retention.bytes": "1" },
    fault: /^warning topics: .*retry\.1' .*exceeds 1 bytes/m,
  },
];

test(
  "retention by time or size deletes unread records, and diagnose() warns for each kind of topic",
  withTransports(async (open) => {
    const transport = await open(kafka(broker().url));
    const tiered = await open(kafka(`${broker().url}?tiers=60000`));
    for (const { topic, settings } of RETENTION_CASES) {
      await createTopic(topic, settings);
      await publishConfirmed(transport, topic, 10);
    }

    for (const { topic, fault } of RETENTION_CASES) {
      await assert.doesNotReject(
        waitForLoss(transport, topic, 10),
        `'${topic}' should lose records`,
      );
      const queue = topic.split(".")[0]!;
      await waitForFault(tiered, queue, fault);
    }
  }),
  { ignore },
);

test(
  "compaction deletes a key's earlier messages, and diagnose() reports an error",
  withTransports(async (open) => {
    const transport = await open(kafka(broker().url));
    await createTopic("compact", { "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0" });
    await publishConfirmed(transport, "compact", 10, { key: "same" });
    await eventually(async () => (await Array.fromAsync(transport.peek!("compact"))).length < 10, {
      timeoutMs: 100_000,
    });
    await waitForFault(transport, "compact", /^error topics: .*is compacted/m);
  }),
  { ignore },
);

test(
  "diagnose() warns of unclean elections, and size() with 'gaps' lists the counts it cannot know",
  withTransports(async (open) => {
    const transport = await open(kafka(broker().url));
    assert.equal((await transport.size!("unclean", { gaps: true })).missing, true);

    await createTopic("unclean", { "unclean.leader.election.enable": "true" });
    await waitForFault(transport, "unclean", /^warning topics: .*can lose confirmed records/m);
    assertFaults(
      await uncheckedOf(transport, "unclean"),
      /whether workers may create the topic 'unclean\.dlq'/,
      /offsets\.retention\.minutes/,
    );

    const unknownCounts = async (): Promise<unknown> =>
      (await transport.size!("unclean", { gaps: true })).unknown;
    assert.deepEqual(await unknownCounts(), []);

    // Another worker could be handling an uncommitted record.
    await publishConfirmed(transport, "unclean", 1);
    assert.deepEqual(await unknownCounts(), ["inFlight"]);

    // Delayed records could be waiting on a retry tier that this transport is not configured with.
    await createTopic("unclean.retry.1", {});
    await eventually(async () => assert.deepEqual(await unknownCounts(), ["delayed", "inFlight"]));
    assert.deepEqual(await transport.size!("unclean"), { ready: 1, delayed: 0, inFlight: 0 });
  }),
  { ignore },
);

test("an unclean election deletes the records that only the old leader had", async () => {
  const trio = await startKafkaTrio();
  const [, leader, follower] = trio.nodes;
  const admin = new kafkajs.Kafka({ brokers: [`127.0.0.1:${trio.port}`], logLevel: 0 }).admin();
  const waitForInSyncReplicas = (...nodes: number[]): Promise<void> =>
    eventually(async () => {
      const { topics } = await admin.fetchTopicMetadata({ topics: ["elected"] });
      assert.deepEqual(topics[0]!.partitions[0]!.isr.sort(), nodes);
    }, { timeoutMs: 120_000 });
  await withTransports(async (open) => {
    await admin.connect();
    const configEntries = [
      { name: "unclean.leader.election.enable", value: "true" },
      { name: "min.insync.replicas", value: "1" },
    ];
    const replicaAssignment = [{ partition: 0, replicas: [2, 3] }];
    const topics = [{ topic: "elected", replicaAssignment, configEntries }];
    await eventually(() => admin.createTopics({ waitForLeaders: false, topics }).then(() => true));
    await waitForInSyncReplicas(2, 3);
    const transport = await open(kafka(trio.url));
    await waitForFault(transport, "elected", /^warning topics: .*can lose confirmed records/m);
    // The first `size()` creates Kafka's offsets topic, which needs all three nodes.
    await eventually(async () => (await transport.size!("elected")).ready === 0);

    // Only the leader, node 2, stores the three records.
    await follower!.kill();
    await waitForInSyncReplicas(2);
    await publishConfirmed(transport, "elected", 3);
    await eventually(async () => (await transport.size!("elected")).ready === 3);

    // Node 3 takes over without them, so the queue is empty.
    await leader!.kill();
    await follower!.restart();
    await waitForInSyncReplicas(3);
    await waitForLoss(transport, "elected", 1);
  })().finally(() => admin.disconnect()).finally(() => trio.stop());
}, { ignore, sanitize: false, timeoutMs: 600_000 });

test("retentionFaults() lists the settings that a broker omits as not checked", () => {
  const faults = retentionFaults("orders", new Map([["retention.ms", "-1"]]), "work");
  assert.deepEqual(faults.map(({ unchecked }) => unchecked), [true]);
  assert.match(faults[0]!.message, /^not checked: retention\.bytes, cleanup\.policy/);
});
