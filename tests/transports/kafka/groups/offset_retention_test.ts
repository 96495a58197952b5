/**
 * Tests the expiry that the broker stores with a commit
 * (`transports/kafka/groups/offset_retention.ts`). Removing a dead letter only commits past it, so
 * that commit must not expire. `offset_expiry_test.ts` waits for a real expiry.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { redrive } from "@bq/core/redrive";
import { offsetRetentionMsOf } from "../../../../transports/kafka/groups/offset_retention.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { test } from "../../../fixtures/harness.ts";
import { CLIENTS, type GroupFixture, withGroupFixture } from "../group_fixture.ts";

const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(ignore, () => startKafka({ own: true }));
const YEAR_MS = 365 * 86_400_000;

/** Returns in how many years the group's last commit on a topic expires, if it has its own expiry. */
async function yearsToExpiry(group: GroupFixture, topic: string): Promise<number | undefined> {
  // The key is a version, the group, the topic and the partition. A string has a 2-byte length.
  const names = [group.groupId, topic].map((name) =>
    `\0${String.fromCharCode(name.length)}${name}`
  );
  const commit = (await group.fixture.read("__consumer_offsets"))
    .findLast(({ key }) => Buffer.from(key!).includes(names.join("")));
  const value = Buffer.from(commit!.value!);
  // Only version 1 of the value has an expiry, as its last field.
  if (value.readInt16BE() !== 1) return undefined;
  return Math.round((Number(value.readBigInt64BE(value.length - 8)) - Date.now()) / YEAR_MS);
}

for (const [name, optionsOf] of Object.entries(CLIENTS)) {
  test(
    `${name}: commits expire after 100 years on a dead-letter topic, and have no expiry of their own on a work topic`,
    () =>
      withGroupFixture(broker(), {}, async (group) => {
        const queue = await group.newQueue(1);
        const otherQueue = await group.newQueue(1);
        const redriven = `${queue}.dlq`;
        const consumed = `${otherQueue}.dlq`;
        const { bq } = group.client(queue, {}, group.transport(optionsOf(broker())));
        bq.handle(SAMPLE_URN, () => {});
        for (const topic of [redriven, consumed]) {
          await group.fixture.write(topic, [{ value: SAMPLE_BODY }]);
        }

        await redrive(bq, redriven, { toQueue: queue });
        for (const topic of [queue, consumed]) {
          await bq.consume({ queue: topic, maxMessages: 1, waitMs: 60_000 });
        }
        assert.deepEqual({
          redriven: await yearsToExpiry(group, redriven),
          consumed: await yearsToExpiry(group, consumed),
          work: await yearsToExpiry(group, queue),
        }, { redriven: 100, consumed: 100, work: undefined });
      }),
    { ignore, sanitize: name === "kafkajs" },
  );
}

test("offsetRetentionMsOf() returns 100 years for a snapshot or a custom dead-letter suffix, but not for a work topic", () => {
  assert.deepEqual({
    snapshot: offsetRetentionMsOf("failed", { snapshot: true }),
    suffix: offsetRetentionMsOf("orders-dead", { deadLetterQueue: "orders-dead-dead" }),
    work: offsetRetentionMsOf("orders", { deadLetterQueue: "orders-dead" }),
    workWithSharedQueue: offsetRetentionMsOf("orders", { deadLetterQueue: "failed" }),
  }, {
    snapshot: 100 * YEAR_MS,
    suffix: 100 * YEAR_MS,
    work: undefined,
    workWithSharedQueue: undefined,
  });
});
