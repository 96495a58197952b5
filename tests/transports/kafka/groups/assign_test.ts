/**
 * The bytes on which members of a group agree: the share of each, its encoding, the partition of a key.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import fc from "fast-check";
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
const plain = (assign: ReturnType<Assign>): object =>
  Object.fromEntries([...assign].map(([id, share]) => [id, { ...share }]));

test("range cuts each topic into one piece for every member that wants it", () => {
  const counts = new Map([["a", 3], ["b", 2]]);
  const members = [member("m2", "a", "b"), member("m1", "a")];
  assert.deepEqual(plain(range(members, counts)), { m1: { a: [0, 1] }, m2: { a: [2], b: [0, 1] } });
});

test("roundrobin deals all partitions out in turn", () => {
  const counts = new Map([["a", 3], ["b", 3]]);
  const members = [member("m2", "a", "b"), member("m1", "a", "b")];
  assert.deepEqual(plain(roundRobin(members, counts)), {
    m1: { a: [0, 2], b: [1] },
    m2: { a: [1], b: [0, 2] },
  });
});

test("every partition that a member wants goes to exactly one member that wants its topic", () => {
  const topics = ["a", "b", "c", "gone"];
  const members = fc.uniqueArray(
    fc.record({ memberId: fc.uuid(), topics: fc.uniqueArray(fc.constantFrom(...topics)) }),
    { minLength: 1, maxLength: 6, selector: ({ memberId }) => memberId },
  );
  const sizes = fc.tuple(fc.nat(7), fc.nat(7), fc.nat(7));
  fc.assert(fc.property(members, sizes, (group, [a, b, c]) => {
    const counts = new Map([["a", a], ["b", b], ["c", c]]);
    for (const assign of ASSIGNORS.values()) {
      const given: string[] = [];
      for (const [memberId, share] of assign(group, counts)) {
        const { topics: own } = group.find((one) => one.memberId === memberId)!;
        for (const [topic, partitions] of Object.entries(share)) {
          assert.ok(own.includes(topic));
          given.push(...partitions.map((partition) => `${topic} ${partition}`));
        }
      }
      const wanted = [...counts].filter(([topic]) =>
        group.some((one) => one.topics.includes(topic))
      )
        .flatMap(([topic, count]) => Array.from({ length: count }, (_, n) => `${topic} ${n}`));
      assert.deepEqual(given.sort(), wanted.sort());
    }
  }));
});

test("members and their leader speak in the bytes that every client reads", async () => {
  const { AssignerProtocol } = await loadKafkajs();
  const cluster = {
    addMultipleTargetTopics: () => Promise.resolve(),
    findTopicPartitionMetadata: (topic: string) => topic === "ab" ? [0, 1] : [],
  } as never;
  const assigner = kafkajsAssigners(() => AssignerProtocol)[0]!({ cluster });
  const { metadata } = assigner.protocol({ topics: ["ab", "ü"] });
  const userData = "0000000d" + Buffer.from("bq1 ab=2 ü=0").toString("hex");
  assert.equal(metadata.toString("hex"), "00000000000200026162" + "0002c3bc" + userData);
  // Later versions of the format go on behind it: partitions that are owned, a generation, a rack.
  const later = Buffer.concat([Buffer.from([0, 3]), metadata.subarray(2), Buffer.alloc(9)]);
  for (const memberMetadata of [metadata, later]) {
    const [share] = await assigner.assign({ members: [{ memberId: "me", memberMetadata }] });
    assert.equal(
      share!.memberAssignment.toString("hex"),
      "0000" + "00000001" + "00026162" + "00000002" + "00000000" + "00000001" + "00000000",
    );
  }
});

test("the highest reported count of a topic wins, and other userData is ignored", () => {
  const reports = [
    encodeCounts(["b", "a"], () => 3),
    encodeCounts(["a", "gone"], (topic) => topic === "a" ? 5 : 0),
    encodeCounts(["a"], () => 4),
    ...["", "bq2 a=9", "a=9", "bq1 a=9999999 b=x c"].map((text) => bytes(text)),
    null,
  ];
  const members = reports.map((userData) => ({ ...member("m", "a", "b"), userData }));
  assert.deepEqual(Object.fromEntries(reportedCounts(members)), { a: 5, b: 3 });
  assert.equal(`${reports[0]}`, "bq1 a=3 b=3");
});

test("a key goes where the Java clients put it", () => {
  // The values that Kafka's own tests have.
  const known: [string, number][] = [
    ["21", -973932308],
    ["foobar", -790332482],
    ["a-little-bit-long-string", -985981536],
    ["a-little-bit-longer-string", -1486304829],
    ["lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58897971],
  ];
  for (const [key, hash] of known) assert.equal(murmur2(bytes(key)), hash, key);
});

test("a record without a key goes to each partition in turn, an empty key always to the same", () => {
  const partitioner = new Partitioner();
  const turns = Array.from({ length: 4 }, () => partitioner.pick("t", null, 3));
  assert.deepEqual(turns, [0, 1, 2, 3].map((step) => (turns[0]! + step) % 3));
  const empty = new Set(
    Array.from({ length: 4 }, () => partitioner.pick("t", new Uint8Array(), 3)),
  );
  assert.equal(empty.size, 1);
});

test("publishers that each send one record without a key use every partition", () => {
  const firsts = Array.from({ length: 200 }, () => new Partitioner().pick("t", null, 3));
  assert.deepEqual(new Set(firsts), new Set([0, 1, 2]));
});
