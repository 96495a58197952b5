/**
 * Peeks at work topics, tiers and dead-letter topics, without a group.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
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
  "a given Kafka": () => ({ client: kafkaOf(broker()) }),
  "@platformatic/kafka": () => ({
    client: platformaticClient({ bootstrapBrokers: [`127.0.0.1:${broker().port}`] }),
  }),
};

interface Admin {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  listGroups(): Promise<{ groups: { groupId: string }[] }>;
}

async function seen(transport: KafkaTransport, queue: string, max?: number): Promise<string[]> {
  const found: Peeked[] = await Array.fromAsync(
    transport.peek!(queue, max === undefined ? {} : { max }),
  );
  return found.map(({ body, state }) => `${state} ${fieldText(body)}`);
}

for (const [name, options] of Object.entries(clients)) {
  test(
    `${name}: peek() shows what is not committed, what waits on the tiers, and dead-letter records`,
    () =>
      withGroupFixture(broker(), { ...options(), retryTiersMs }, async (group) => {
        const admin = group.fixture.kafka.admin() as unknown as Admin;
        await admin.connect();
        const groups = async (): Promise<string[]> =>
          (await admin.listGroups()).groups.map(({ groupId }) => groupId).sort();
        const queue = await group.newQueue(1);
        const transport = await group.open();
        assert.equal(transport.capabilities.peek, true);
        await transport.publish(queue, ["a", "b", "c"].map((one) => ({ body: bytes(one) })));
        await transport.publish(queue, [{ body: bytes("later"), delayMs: 1_000 }]);
        await group.fixture.write(`${queue}.dlq`, [{ value: "dead", headers: { tenant: "7" } }]);

        const before = await groups();
        assert.deepEqual(await seen(transport, queue), [
          "ready a",
          "ready b",
          "ready c",
          "delayed later",
        ]);
        assert.deepEqual(await seen(transport, queue, 2), ["ready a", "ready b"]);
        assert.deepEqual(await seen(transport, `${queue}.retry.1`), ["delayed later"]);
        assert.deepEqual(await seen(transport, `${queue}.dlq`), ["ready dead"]);
        const [dead] = await Array.fromAsync(transport.peek!(`${queue}.dlq`));
        assert.deepEqual({ ...dead?.headers }, { tenant: "7" });
        assert.deepEqual(await seen(transport, "there-is-no-such-queue"), []);
        assert.deepEqual(await groups(), before, "it has joined no group and made none");
        await admin.disconnect();
        assert.equal(await group.fixture.committed(group.groupId, queue), 0n);

        const subscription = await group.subscribeTo(queue, { transport });
        const first = await group.receiveOne(subscription);
        await settleOne(subscription, first, { kind: "ack" });
        const second = await group.receiveOne(subscription);
        assert.equal(fieldText(second.body), "b");
        assert.deepEqual(await seen(transport, queue, 2), ["inFlight b", "ready c"]);
        await settleOne(subscription, second, { kind: "ack" });
        await eventually(async () => {
          assert.deepEqual(await seen(transport, queue, 1), ["ready c"]);
        });
      }),
    { ignore, sanitize: name !== "@platformatic/kafka" },
  );

  test(
    `${name}: peek() shows as much as it is asked for, of all partitions in turn`,
    () =>
      withGroupFixture(broker(), options(), async (group) => {
        const queue = await group.newQueue(3);
        const large = "x".repeat(2_000);
        // No more than a broker takes at a time.
        for (let from = 0; from < 3_000; from += 600) {
          const records = Array.from({ length: 600 }, (_, n) => ({
            value: `${from + n} ${large}`,
            partition: n % 3,
          }));
          await group.fixture.write(queue, records);
        }
        const transport = await group.open();
        const all = await seen(transport, queue, 10_000);
        assert.deepEqual(
          all.map((one) => Number(one.split(" ")[1])),
          Array.from({ length: 3_000 }, (_, n) => n),
        );
        assert.equal((await seen(transport, queue)).length, 100);
      }),
    { ignore, sanitize: name !== "@platformatic/kafka" },
  );
}

test("peek() on a broker that has gone says so, and a client without a reader has none", async () => {
  const never = (): Promise<never> => Promise.reject(new Error("gone"));
  const client = {
    connect: () => Promise.resolve(),
    close: () => Promise.resolve(),
    send: never,
    consumer: never,
    ranges: never,
    partitions: never,
  };
  const { kafka } = await import("@bq/kafka");
  const without = kafka({ client: client as never });
  assert.equal(without.capabilities.peek, false);
  assert.equal(without.peek, undefined);
  const reader = (): Promise<unknown> =>
    Promise.resolve({ read: never, close: () => Promise.resolve() });
  const transport = kafka({ client: { ...client, reader } as never });
  await transport.open(contextOf());
  await assert.rejects(Array.fromAsync(transport.peek!("shop")), (error) => {
    assert.ok(error instanceof ConnectionError);
    return /Cannot peek at 'shop': gone/.test(error.message);
  });
  await transport.close();
});

test("peek() waits for a leader and for a coordinator that is loading its groups", async () => {
  const refusedOnce = <T>(type: string, answer: T): () => Promise<T> => {
    let asked = 0;
    return () =>
      asked++ > 0
        ? Promise.resolve(answer)
        : Promise.reject(Object.assign(new Error(type), { type }));
  };
  const done = (): Promise<void> => Promise.resolve();
  const record = { topic: "shop", partition: 0, offset: 0n, value: bytes("a"), headers: [] };
  const read = () => Promise.resolve({ records: [record], next: 1n });
  const client = {
    connect: done,
    close: done,
    send: done,
    consumer: done,
    partitions: refusedOnce("LEADER_NOT_AVAILABLE", new Map([["shop", 1]])),
    ranges: () => Promise.resolve([{ partition: 0, low: 0n, high: 1n }]),
    committed: refusedOnce("GROUP_LOAD_IN_PROGRESS", new Map()),
    reader: () => Promise.resolve({ read, close: done }),
  };
  const { kafka } = await import("@bq/kafka");
  const transport = kafka({ client: client as never });
  await transport.open(contextOf());
  assert.deepEqual(await seen(transport, "shop"), ["ready a"]);
  await transport.close();
});
