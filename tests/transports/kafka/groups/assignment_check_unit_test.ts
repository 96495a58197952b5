/**
 * When a member asks why it has no partitions, and what it concludes.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { KafkaClient } from "../../../../transports/kafka/client.ts";
import {
  AssignmentCheck,
  RECHECK_INTERVAL_MS,
} from "../../../../transports/kafka/groups/assignment_check.ts";
import { ReceivedRecords } from "../../../../transports/kafka/groups/received.ts";
import { test } from "../../../fixtures/harness.ts";

/** A member of 'orders' that has joined without partitions, and the state of its broker. */
function memberWithoutPartitions(unassigned: string[] | undefined) {
  const clock = fakeClock();
  const broker = { unassigned, high: 1n, descriptions: 0 };
  const client: Partial<KafkaClient> = {
    unassignedTopics() {
      broker.descriptions++;
      return Promise.resolve(broker.unassigned);
    },
    ranges: () => Promise.resolve([{ partition: 0, low: 0n, high: broker.high }]),
    committed: () => Promise.resolve(new Map()),
  };
  const buffer = new ReceivedRecords({ available() {}, lost() {}, skippedOffsets() {} }, true);
  buffer.assigned("me", []);
  const check = new AssignmentCheck({
    client: client as KafkaClient,
    membership: { joined: true, buffer },
    groupId: "billing",
    topics: ["orders"],
    clock,
  });
  const checkLater = async (): Promise<object> => {
    await clock.advance(RECHECK_INTERVAL_MS);
    await check.checkRecords();
    return { isStranded: check.hasStrandedRecords, descriptions: broker.descriptions };
  };
  return { broker, buffer, check, checkLater, client };
}

test("a member with partitions does not describe its group", async () => {
  const { buffer, checkLater } = memberWithoutPartitions(["orders"]);
  buffer.assigned("me", [{ topic: "orders", partition: 0 }]);
  assert.deepEqual(await checkLater(), { isStranded: false, descriptions: 0 });
});

test("an idle member describes its group once per join, and ignores the topics of others", async () => {
  const { buffer, checkLater } = memberWithoutPartitions(["mails"]);
  await checkLater();
  assert.deepEqual(await checkLater(), { isStranded: false, descriptions: 1 });
  buffer.assigned("me", []);
  assert.deepEqual(await checkLater(), { isStranded: false, descriptions: 2 });
});

test("an unassigned topic is a fault from its first unread record until the next join", async () => {
  const { broker, buffer, check, checkLater } = memberWithoutPartitions(["orders"]);
  broker.high = 0n;
  assert.deepEqual(await checkLater(), { isStranded: false, descriptions: 1 });
  broker.high = 1n;
  assert.deepEqual(await checkLater(), { isStranded: true, descriptions: 1 });
  buffer.assigned("me", [{ topic: "orders", partition: 0 }]);
  assert.equal(check.hasStrandedRecords, false);
});

test("a group that is rebalancing is described again", async () => {
  const { broker, checkLater } = memberWithoutPartitions(undefined);
  assert.deepEqual(await checkLater(), { isStranded: false, descriptions: 1 });
  broker.unassigned = ["orders"];
  assert.deepEqual(await checkLater(), { isStranded: true, descriptions: 2 });
});

test("the only subscriber to a topic expects partitions", async () => {
  const { check, client } = memberWithoutPartitions([]);
  client.members = () => Promise.resolve([["orders"], ["mails"]]);
  assert.equal(await check.expectsPartitions(), true);
});

test("one of two subscribers to a topic expects no partitions", async () => {
  const { check, client } = memberWithoutPartitions([]);
  client.members = () => Promise.resolve([["orders"], ["orders"]]);
  assert.equal(await check.expectsPartitions(), false);
});

test("a member that cannot list its group expects no partitions", async () => {
  const { check, client } = memberWithoutPartitions([]);
  client.members = () => Promise.reject(new Error("not authorized"));
  assert.equal(await check.expectsPartitions(), false);
});
