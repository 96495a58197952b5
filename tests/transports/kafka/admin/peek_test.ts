/**
 * Tests `peek()` (`transports/kafka/admin/peek.ts`) with each Kafka client.
 *
 * A peek reads uncommitted records without joining a consumer group. It reads the queue's own topic
 * first, and then the _tiers_: the topics in which delayed records wait.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { ConnectionError } from "@bq/core";
import { type KafkaOptions, type KafkaTransport, platformaticClient } from "@bq/kafka";
import type { Peeked } from "@bq/core/transport";
import { bytes, fieldText } from "../../../fixtures/bytes.ts";
import { absentKafka, brokerOfFile, startKafka } from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { withGroupFixture } from "../group_fixture.ts";
import { contextOf, kafkaOf } from "../fixture.ts";

// The tests list every group of the broker, so no other file may use it.
const ignore = await absentKafka({ own: true });
const broker = brokerOfFile(ignore, () => startKafka({ own: true }));
const retryTiersMs = [600_000, 1_200_000];

const clients: Readonly<Record<string, () => KafkaOptions>> = {
  "kafkajs": () => ({}),
  "a user-supplied kafkajs client": () => ({ client: kafkaOf(broker()) }),
  "@platformatic/kafka": () => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
  }),
};

interface Admin {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  listGroups(): Promise<{ groups: { groupId: string }[] }>;
}

/** Peeks at a queue, and returns each message as `<state> <body>`. */
async function peek(transport: KafkaTransport, queue: string, max?: number): Promise<string[]> {
  const found: Peeked[] = await Array.fromAsync(
    transport.peek!(queue, max === undefined ? {} : { max }),
  );
  return found.map(({ body, state }) => `${state} ${fieldText(body)}`);
}

for (const [name, options] of Object.entries(clients)) {
  test(
    `${name}: peek() returns uncommitted, delayed and dead-lettered records without joining a group`,
    () =>
      withGroupFixture(broker(), { ...options(), retryTiersMs }, async (group) => {
        const admin = group.fixture.kafka.admin() as unknown as Admin;
        await admin.connect();
        const listGroupIds = async (): Promise<string[]> =>
          (await admin.listGroups()).groups.map(({ groupId }) => groupId).sort();
        const queue = await group.newQueue(1);
        const transport = await group.open();
        assert.equal(transport.capabilities.peek, true);
        await transport.publish(queue, ["a", "b", "c"].map((text) => ({ body: bytes(text) })));
        await transport.publish(queue, [{ body: bytes("later"), delayMs: 1_000 }]);
        await group.fixture.write(`${queue}.dlq`, [{ value: "dead", headers: { tenant: "7" } }]);

        const groupsBefore = await listGroupIds();
        assert.deepEqual(await peek(transport, queue), [
          "ready a",
          "ready b",
          "ready c",
          "delayed later",
        ]);
        assert.deepEqual(await peek(transport, queue, 2), ["ready a", "ready b"]);
        assert.deepEqual(await peek(transport, `${queue}.retry.1`), ["delayed later"]);
        assert.deepEqual(await peek(transport, `${queue}.dlq`), ["ready dead"]);
        const [dead] = await Array.fromAsync(transport.peek!(`${queue}.dlq`));
        assert.deepEqual({ ...dead?.headers }, { tenant: "7" });
        assert.deepEqual(await peek(transport, "there-is-no-such-queue"), []);

        // The peeks have created no group and committed nothing.
        assert.deepEqual(await listGroupIds(), groupsBefore);
        await admin.disconnect();
        assert.equal(await group.fixture.committed(group.groupId, queue), 0n);

        // A received record is shown as in flight, and an acknowledged record is no longer shown.
        const subscription = await group.subscribeTo(queue, { transport });
        const first = await group.receiveOne(subscription);
        await settleOne(subscription, first, { kind: "ack" });
        const second = await group.receiveOne(subscription);
        assert.equal(fieldText(second.body), "b");
        assert.deepEqual(await peek(transport, queue, 2), ["inFlight b", "ready c"]);
        await settleOne(subscription, second, { kind: "ack" });
        await eventually(async () => {
          assert.deepEqual(await peek(transport, queue, 1), ["ready c"]);
        });
      }),
    { ignore, sanitize: name !== "@platformatic/kafka" },
  );

  test(
    `${name}: peek() alternates between partitions, and returns up to 'max' records, 100 by default`,
    () =>
      withGroupFixture(broker(), options(), async (group) => {
        const queue = await group.newQueue(3);
        const padding = "x".repeat(2_000);
        // Write in chunks, to stay under the broker's size limit for a batch.
        for (let from = 0; from < 3_000; from += 600) {
          const records = Array.from({ length: 600 }, (_, n) => ({
            value: `${from + n} ${padding}`,
            partition: n % 3,
          }));
          await group.fixture.write(queue, records);
        }

        const transport = await group.open();
        const all = await peek(transport, queue, 10_000);
        assert.deepEqual(
          all.map((text) => Number(text.split(" ")[1])),
          Array.from({ length: 3_000 }, (_, n) => n),
        );
        assert.equal((await peek(transport, queue)).length, 100);
      }),
    { ignore, sanitize: name !== "@platformatic/kafka" },
  );
}

test("peek() is absent if the client has no reader, and rejects if the broker is unreachable", async () => {
  const fail = (): Promise<never> => Promise.reject(new Error("gone"));
  const client = {
    connect: () => Promise.resolve(),
    close: () => Promise.resolve(),
    send: fail,
    consumer: fail,
    ranges: fail,
    partitions: fail,
  };
  const { kafka } = await import("@bq/kafka");
  const withoutReader = kafka({ client: client as never });
  assert.equal(withoutReader.capabilities.peek, false);
  assert.equal(withoutReader.peek, undefined);

  const reader = (): Promise<unknown> =>
    Promise.resolve({ read: fail, close: () => Promise.resolve() });
  const transport = kafka({ client: { ...client, reader } as never });
  await transport.open(contextOf());
  await assert.rejects(Array.fromAsync(transport.peek!("shop")), (error) => {
    assert.ok(error instanceof ConnectionError, `peek() rejected with ${error}`);
    assert.match(error.message, /Cannot peek at 'shop': gone/);
    return true;
  });
  await transport.close();
});

test("peek() retries while a topic has no leader or the coordinator is loading its groups", async () => {
  const failsOnce = <T>(type: string, result: T): () => Promise<T> => {
    let calls = 0;
    return () => {
      calls++;
      if (calls > 1) return Promise.resolve(result);
      return Promise.reject(Object.assign(new Error(type), { type }));
    };
  };
  const done = (): Promise<void> => Promise.resolve();
  const record = { topic: "shop", partition: 0, offset: 0n, value: bytes("a"), headers: [] };
  const read = () => Promise.resolve({ records: [record], next: 1n });
  const client = {
    connect: done,
    close: done,
    send: done,
    consumer: done,
    partitions: failsOnce("LEADER_NOT_AVAILABLE", new Map([["shop", 1]])),
    ranges: () => Promise.resolve([{ partition: 0, low: 0n, high: 1n }]),
    committed: failsOnce("GROUP_LOAD_IN_PROGRESS", new Map()),
    reader: () => Promise.resolve({ read, close: done }),
  };
  const { kafka } = await import("@bq/kafka");
  const transport = kafka({ client: client as never });
  await transport.open(contextOf());
  assert.deepEqual(await peek(transport, "shop"), ["ready a"]);
  await transport.close();
});
