/**
 * Each setting with which Kafka loses confirmed messages: the loss, and the finding of `diagnose`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { transportFromUrl } from "@bq/kafka";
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

/** Makes a topic whose segments end at once, since the broker deletes only whole ones. */
async function create(topic: string, settings: Record<string, string>): Promise<void> {
  const admin = new kafkajs.Kafka({ brokers: [`127.0.0.1:${broker().port}`], logLevel: 0 }).admin();
  const all = {
    "message.timestamp.type": "LogAppendTime",
    "segment.ms": "1",
    "retention.ms": "-1",
    ...settings,
  };
  const configEntries = Object.entries(all).map(([name, value]) => ({ name, value }));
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

const CASES: readonly (readonly [topic: string, Record<string, string>, RegExp])[] = [
  ["time", { "retention.ms": "500" }, /^warning topics: .*after 500 ms, even if no worker/m],
  ["size", { "retention.bytes": "1" }, /^warning topics: .*exceeds 1 bytes/m],
  ["dead-time.dlq", { "retention.ms": "500" }, /^warning deadLetterQueue: .*after 500 ms/m],
  ["dead-size.dlq", { "retention.bytes": "1" }, /^warning deadLetterQueue: .*exceeds 1 bytes/m],
  ["tier.retry.1", { "retention.bytes": "1" }, /^warning topics: .*retry\.1' .*exceeds 1 bytes/m],
];

test(
  "retention by time and by size deletes unread records of each kind of topic",
  withTransports(async (open) => {
    const transport = await open(transportFromUrl(broker().url));
    const tiered = await open(transportFromUrl(`${broker().url}?tiers=60000`));
    for (const [topic, settings] of CASES) {
      await create(topic, settings);
      await publishConfirmed(transport, topic, 10);
    }
    for (const [topic, , fault] of CASES) {
      await waitForLoss(transport, topic, 10);
      await waitForFault(tiered, topic.split(".")[0]!, fault);
    }
  }),
  { ignore },
);

test(
  "compaction deletes the earlier messages of a key",
  withTransports(async (open) => {
    const transport = await open(transportFromUrl(broker().url));
    await create("compact", { "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0" });
    await publishConfirmed(transport, "compact", 10, { key: "same" });
    await eventually(async () => (await Array.fromAsync(transport.peek!("compact"))).length < 10, {
      timeoutMs: 100_000,
    });
    await waitForFault(transport, "compact", /^error topics: .*is compacted/m);
  }),
  { ignore },
);

test(
  "an unclean election is a fault, and what Kafka does not tell is unknown",
  withTransports(async (open) => {
    const transport = await open(transportFromUrl(broker().url));
    assert.equal((await transport.size!("unclean", { gaps: true })).missing, true);
    await create("unclean", { "unclean.leader.election.enable": "true" });
    await waitForFault(transport, "unclean", /^warning topics: .*can lose confirmed records/m);
    assertFaults(await uncheckedOf(transport, "unclean"), /offsets\.retention\.minutes/);
    const unknown = async (): Promise<unknown> =>
      (await transport.size!("unclean", { gaps: true })).unknown;
    assert.deepEqual(await unknown(), []);
    await publishConfirmed(transport, "unclean", 1);
    assert.deepEqual(await unknown(), ["inFlight"]);
    await create("unclean.retry.1", {});
    await eventually(async () => assert.deepEqual(await unknown(), ["delayed", "inFlight"]));
    assert.deepEqual(await transport.size!("unclean"), { ready: 1, delayed: 0, inFlight: 0 });
  }),
  { ignore },
);

test("an unclean election deletes the records that only the old leader had", async () => {
  const trio = await startKafkaTrio();
  const [, leader, follower] = trio.nodes;
  const admin = new kafkajs.Kafka({ brokers: [`127.0.0.1:${trio.port}`], logLevel: 0 }).admin();
  const inSync = (...nodes: number[]): Promise<void> =>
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
    await inSync(2, 3);
    const transport = await open(transportFromUrl(trio.url));
    await waitForFault(transport, "elected", /^warning topics: .*can lose confirmed records/m);
    // The first count makes the topic of offsets, which needs all three nodes.
    await eventually(async () => (await transport.size!("elected")).ready === 0);

    await follower!.kill();
    await inSync(2);
    await publishConfirmed(transport, "elected", 3);
    await eventually(async () => (await transport.size!("elected")).ready === 3);
    await leader!.kill();
    await follower!.restart();
    await inSync(3);
    await waitForLoss(transport, "elected", 1);
  })().finally(() => admin.disconnect()).finally(() => trio.stop());
}, { ignore, sanitize: false, timeoutMs: 600_000 });

test("settings that a broker leaves out are not checked", () => {
  const faults = retentionFaults("orders", new Map([["retention.ms", "-1"]]), "work");
  assert.deepEqual(faults.map(({ unchecked }) => unchecked), [true]);
  assert.match(faults[0]!.message, /^not checked: retention\.bytes, cleanup\.policy/);
});
