/**
 * Tests the rules that must match other Kafka clients: partition assignment and its encoding
 * (`transports/kafka/groups/`), and a record's partition
 * (`transports/kafka/records/partitions.ts`).
 *
 * A group's leader runs an _assignor_ to divide the partitions among the members. Each member
 * reports its topics' partition counts in the `userData` of its subscription, as in `bq1 a=3 b=3`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { Buffer } from "node:buffer";
import {
  type Assign,
  ASSIGNORS,
  range,
  roundRobin,
} from "../../../../transports/kafka/groups/assignment.ts";
import {
  encodeCounts,
  reportedCounts,
} from "../../../../transports/kafka/groups/partition_counts.ts";
import { kafkajsAssigners } from "../../../../transports/kafka/clients/kafkajs/assigners.ts";
import { loadKafkajs } from "../../../../transports/kafka/clients/kafkajs/load.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { murmur2, Partitioner } from "../../../../transports/kafka/records/partitions.ts";
import { test } from "../../../fixtures/harness.ts";

const member = (memberId: string, ...topics: string[]) => ({ memberId, topics });
const toObject = (assignments: ReturnType<Assign>): object =>
  Object.fromEntries([...assignments].map(([id, assignment]) => [id, { ...assignment }]));

test("range() gives each subscriber of a topic a consecutive range of its partitions", () => {
  const counts = new Map([["a", 3], ["b", 2]]);
  const members = [member("m2", "a", "b"), member("m1", "a")];
  assert.deepEqual(toObject(range(members, counts)), {
    m1: { a: [0, 1] },
    m2: { a: [2], b: [0, 1] },
  });
});

test("roundRobin() alternates between the members across all topics", () => {
  const counts = new Map([["a", 3], ["b", 3]]);
  const members = [member("m2", "a", "b"), member("m1", "a", "b")];
  assert.deepEqual(toObject(roundRobin(members, counts)), {
    m1: { a: [0, 2], b: [1] },
    m2: { a: [1], b: [0, 2] },
  });
});

test("every assignor gives each partition of a subscribed topic to exactly one of its subscribers", async () => {
  const topics = ["a", "b", "c", "gone"];
  const members = fc.uniqueArray(
    fc.record({ memberId: fc.uuid(), topics: fc.uniqueArray(fc.constantFrom(...topics)) }),
    { minLength: 1, maxLength: 6, selector: ({ memberId }) => memberId },
  );
  const sizes = fc.tuple(fc.nat(7), fc.nat(7), fc.nat(7));
  await fc.assert(fc.property(members, sizes, (group, [a, b, c]) => {
    const counts = new Map([["a", a], ["b", b], ["c", c]]);
    for (const [name, assign] of ASSIGNORS) {
      const assigned: string[] = [];
      for (const [memberId, assignment] of assign(group, counts)) {
        const { topics: subscribed } = group.find((candidate) => candidate.memberId === memberId)!;
        for (const [topic, partitions] of Object.entries(assignment)) {
          assert.ok(subscribed.includes(topic), `${name} gave '${topic}' to a non-subscriber`);
          assigned.push(...partitions.map((partition) => `${topic} ${partition}`));
        }
      }
      const expected = [...counts]
        .filter(([topic]) => group.some(({ topics }) => topics.includes(topic)))
        .flatMap(([topic, count]) => Array.from({ length: count }, (_, n) => `${topic} ${n}`));
      assert.deepEqual(
        assigned.sort(),
        expected.sort(),
        `${name} assigned [${assigned}], expected [${expected}]`,
      );
    }
  }));
});

test("the kafkajs assigner encodes subscriptions and assignments in Kafka's standard format", async () => {
  const { AssignerProtocol } = await loadKafkajs();
  const cluster = {
    addMultipleTargetTopics: () => Promise.resolve(),
    findTopicPartitionMetadata: (topic: string) => topic === "ab" ? [0, 1] : [],
  } as never;
  const assigner = kafkajsAssigners(() => AssignerProtocol)[0]!({ cluster });
  const { metadata } = assigner.protocol({ topics: ["ab", "ü"] });
  // Version 0, two length-prefixed topic names, and 13 bytes of `userData`.
  const userData = "0000000d" + Buffer.from("bq1 ab=2 ü=0").toString("hex");
  assert.equal(metadata.toString("hex"), "00000000000200026162" + "0002c3bc" + userData);

  // Later versions append fields: the owned partitions, a generation and a rack.
  const version3Metadata = Buffer.concat([
    Buffer.from([0, 3]),
    metadata.subarray(2),
    Buffer.alloc(9),
  ]);
  for (const [version, memberMetadata] of Object.entries({ v0: metadata, v3: version3Metadata })) {
    const [assignment] = await assigner.assign({ members: [{ memberId: "me", memberMetadata }] });
    const hex = assignment!.memberAssignment.toString("hex");
    assert.equal(
      hex,
      // Version 0, one topic, "ab", two partitions, 0 and 1, and empty `userData`.
      "0000" + "00000001" + "00026162" + "00000002" + "00000000" + "00000001" + "00000000",
      `the assignment for a ${version} subscription is ${hex}`,
    );
  }
});

test("reportedCounts() returns each topic's highest count, and ignores foreign or invalid userData", () => {
  const reports = [
    encodeCounts(["b", "a"], () => 3),
    encodeCounts(["a", "gone"], (topic) => topic === "a" ? 5 : 0),
    encodeCounts(["a"], () => 4),
    // A report must start with "bq1", and a count has at most six digits.
    ...["", "bq2 a=9", "a=9", "bq1 a=9999999 b=x c"].map((text) => bytes(text)),
    null,
  ];
  const members = reports.map((userData) => ({ ...member("m", "a", "b"), userData }));
  assert.deepEqual(Object.fromEntries(reportedCounts(members)), { a: 5, b: 3 });
});

test("encodeCounts() writes the format version, and then the counts sorted by topic", () => {
  assert.equal(encodeCounts(["b", "a"], () => 3).toString(), "bq1 a=3 b=3");
});

/** These values come from Kafka's own tests. */
const JAVA_HASHES = [
  { key: "21", hash: -973932308 },
  { key: "foobar", hash: -790332482 },
  { key: "a-little-bit-long-string", hash: -985981536 },
  { key: "a-little-bit-longer-string", hash: -1486304829 },
  { key: "lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", hash: -58897971 },
];

for (const { key, hash } of JAVA_HASHES) {
  test(`murmur2() hashes the key '${key}' as the Java client does`, () => {
    assert.equal(murmur2(bytes(key)), hash);
  });
}

test("records without a key go to each partition in turn", () => {
  const partitioner = new Partitioner();
  const picks = Array.from({ length: 4 }, () => partitioner.pick("t", null, 3));
  assert.deepEqual(picks, [0, 1, 2, 3].map((step) => (picks[0]! + step) % 3));
});

test("records with an empty key all go to the same partition", () => {
  const partitioner = new Partitioner();
  const picks = Array.from({ length: 4 }, () => partitioner.pick("t", new Uint8Array(), 3));
  assert.equal(new Set(picks).size, 1, `the records went to the partitions ${picks}`);
});

test("publishers that each send one record without a key use every partition", () => {
  // Each partitioner starts at a random partition. With 200 of them, a miss is very unlikely.
  const firstPicks = Array.from({ length: 200 }, () => new Partitioner().pick("t", null, 3));
  assert.deepEqual(new Set(firstPicks), new Set([0, 1, 2]));
});
