/**
 * Tests how a _snapshot_ ends if its member joins without partitions
 * (`transports/kafka/groups/snapshot.ts`), on a scripted client and a fake clock.
 *
 * A snapshot reads only the records that existed when it subscribed. The topic has one record, at
 * offset 7. The _assignment check_ asks whether the group has left the topic without a reader.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import { kafka, type KafkaClient } from "@bq/kafka";
import type { ConsumerEvents } from "../../../../transports/kafka/client.ts";
import { bodyText } from "../../../fixtures/bytes.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";
import { scriptedConsumer } from "../scripted.ts";

const PARTITION = { topic: "shop", partition: 0 };
const failCheck = () => Promise.reject(new Error("cannot describe the group"));

async function setUp(overrides: Partial<KafkaClient>) {
  const clock = fakeClock();
  const script = scriptedConsumer(PARTITION);
  let events: ConsumerEvents;
  const client: KafkaClient = {
    connect: () => Promise.resolve(),
    send: () => Promise.resolve(),
    consumer(setup) {
      events = setup.events;
      return {
        ...script.consumer(events),
        async start() {
          await events.assigned("me", []);
        },
      };
    },
    partitions: () => Promise.resolve(new Map([["shop", 1]])),
    ranges: () => Promise.resolve([{ partition: 0, low: 7n, high: 8n }]),
    committed: () => Promise.resolve(new Map()),
    configs: () => Promise.resolve(new Map()),
    createTopics: () => Promise.resolve(),
    close: () => Promise.resolve(),
    ...overrides,
  };
  const transport = kafka({ client, reinject: false });
  await transport.open(context({ clock }));
  const snapshot = await transport.subscribe("shop", {
    snapshot: true,
    prefetch: 1,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  async function assignAndDeliver(): Promise<void> {
    await events.assigned("me", [PARTITION]);
    script.deliver();
  }
  return { clock, transport, snapshot, assignAndDeliver };
}

test("a snapshot with no unread records ends at once, and needs no assignment check", async () => {
  const { transport, snapshot } = await setUp({
    committed: () => Promise.resolve(new Map([[0, 8n]])),
    unassignedTopics: failCheck,
  });
  assert.deepEqual(await snapshot.receive(1, 60_000), []);
  await transport.close();
});

test("receive() rejects if a snapshot has unread records and its assignment check fails", async () => {
  const { transport, snapshot } = await setUp({ unassignedTopics: failCheck });
  await assert.rejects(async () => await snapshot.receive(1, 60_000), {
    code: "connection",
    message: /receive from 'shop'.*cannot describe the group/,
  });
  await transport.close();
});

test("a snapshot that is its topic's only subscriber waits for a late assignment", async () => {
  const { clock, transport, snapshot, assignAndDeliver } = await setUp({
    members: () => Promise.resolve([["shop"]]),
  });
  const receiving = snapshot.receive(1, 60_000);
  await clock.advance(5_000);
  await assignAndDeliver();
  assert.deepEqual((await receiving).map(bodyText), ["{}"]);
  await transport.close();
});

test("a snapshot delivers from a partition that is assigned during the assignment check", async () => {
  const members = Promise.withResolvers<string[][]>();
  const { clock, transport, snapshot, assignAndDeliver } = await setUp({
    members: () => members.promise,
  });
  const receiving = snapshot.receive(1, 60_000);
  await clock.advance(0);
  await assignAndDeliver();
  // With a second subscriber, a snapshot that still had no partition would end.
  members.resolve([["shop"], ["shop"]]);
  // A waiting snapshot polls every 500 ms.
  await clock.advance(500);
  assert.deepEqual((await receiving).map(bodyText), ["{}"]);
  await transport.close();
});
