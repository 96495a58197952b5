/**
 * Tests `transports/kafka/groups/assignment_check.ts`, which finds out why a group member has no
 * partitions.
 *
 * The member _describes_ its group to find _unassigned_ topics, which the leader gave to no member.
 * Unread records on such a topic are _stranded_. `buffer.assigned()` simulates a join.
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

/**
 * Creates a subscriber to 'orders' that has joined without partitions. Nothing is committed, so
 * `broker.high` is the number of unread records.
 *
 * @param unassigned The group's unassigned topics, or undefined during a rebalance.
 */
function memberWithoutPartitions(unassigned: string[] | undefined) {
  const clock = fakeClock();
  const broker = { unassigned, high: 1n, describeCalls: 0 };
  const client: Partial<KafkaClient> = {
    unassignedTopics() {
      broker.describeCalls++;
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
  const advanceAndCheck = async (): Promise<object> => {
    await clock.advance(RECHECK_INTERVAL_MS);
    await check.checkRecords();
    return { isStranded: check.hasStrandedRecords, describeCalls: broker.describeCalls };
  };
  return { broker, buffer, check, advanceAndCheck, client };
}

test("a member with partitions does not describe its group", async () => {
  const { buffer, advanceAndCheck } = memberWithoutPartitions(["orders"]);
  buffer.assigned("me", [{ topic: "orders", partition: 0 }]);
  assert.deepEqual(await advanceAndCheck(), { isStranded: false, describeCalls: 0 });
});

test("a member without partitions describes its group once per join, and ignores others' topics", async () => {
  const { buffer, advanceAndCheck } = memberWithoutPartitions(["mails"]);
  await advanceAndCheck();
  assert.deepEqual(await advanceAndCheck(), { isStranded: false, describeCalls: 1 });

  buffer.assigned("me", []);
  assert.deepEqual(await advanceAndCheck(), { isStranded: false, describeCalls: 2 });
});

test("hasStrandedRecords is true from an unassigned topic's first unread record until the next join", async () => {
  const { broker, buffer, check, advanceAndCheck } = memberWithoutPartitions(["orders"]);
  broker.high = 0n;
  assert.deepEqual(await advanceAndCheck(), { isStranded: false, describeCalls: 1 });

  broker.high = 1n;
  assert.deepEqual(await advanceAndCheck(), { isStranded: true, describeCalls: 1 });

  buffer.assigned("me", [{ topic: "orders", partition: 0 }]);
  assert.equal(check.hasStrandedRecords, false);
});

test("a group that was rebalancing is described again at the next check", async () => {
  const { broker, advanceAndCheck } = memberWithoutPartitions(undefined);
  assert.deepEqual(await advanceAndCheck(), { isStranded: false, describeCalls: 1 });

  broker.unassigned = ["orders"];
  assert.deepEqual(await advanceAndCheck(), { isStranded: true, describeCalls: 2 });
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
