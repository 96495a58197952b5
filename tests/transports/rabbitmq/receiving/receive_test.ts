/**
 * Receiving: the window, its end, and polling.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
import type { Delivery, Subscription } from "@bq/core/transport";
import { bytes, latinText } from "../../../fixtures/bytes.ts";
import {
  absentRabbitmq,
  brokerOfFile,
  startProxy,
  startRabbitmq,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, type FixtureTransport, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const body: Uint8Array = bytes(SAMPLE_BODY);

interface Reader {
  readonly subscription: Subscription;
  readonly receiving: AbortController;
}

async function subscribe(
  transport: FixtureTransport,
  queue: string,
  prefetch: number,
): Promise<Reader> {
  const receiving = new AbortController();
  const options = { prefetch, receiving: receiving.signal, lost: () => {} };
  return { subscription: await transport.subscribe(queue, options), receiving };
}

async function fill({ open, queue }: Fixture, count: number): Promise<FixtureTransport> {
  const { transport } = await open();
  await transport.publish(queue, Array.from({ length: count }, () => ({ body })));
  return transport;
}

/** Waits until the broker has pushed its window. */
async function waiting({ admin, queue }: Fixture, count: number): Promise<void> {
  await eventually(async () => assert.equal(await admin.count(queue), count));
}

// Contract: Q6.
it("the broker pushes no more than the window, and as much again as is settled", async (fixture) => {
  const transport = await fill(fixture, 30);
  const { subscription } = await subscribe(transport, fixture.queue, 10);
  await waiting(fixture, 20);
  // The size includes the buffer, so the whole window has arrived.
  await eventually(async () => (await transport.size!(fixture.queue)).ready === 30);
  const taken = await subscription.receive(4, 30_000);
  assert.equal(taken.length, 4);
  for (const delivery of taken) await settleOne(subscription, delivery, { kind: "ack" });
  await waiting(fixture, 16);
  await subscription.close();
  await waiting(fixture, 26);
});

it("when receiving stops the window is returned, and deliveries in flight can still be settled", async (fixture) => {
  const transport = await fill(fixture, 30);
  const { subscription, receiving } = await subscribe(transport, fixture.queue, 10);
  const [delivery] = await subscription.receive(1, 30_000);
  await waiting(fixture, 20);
  receiving.abort();
  await waiting(fixture, 29);
  assert.deepEqual(await subscription.receive(1, 1_000), []);
  assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  await subscription.close();
  await waiting(fixture, 29);
});

it("a worker that delays a whole window locally and asks for more gets more", async (fixture) => {
  const transport = await fill(fixture, 40);
  const { subscription } = await subscribe(transport, fixture.queue, 3);
  const unsettled: Delivery[] = [];
  while (unsettled.length < 20) {
    unsettled.push(...await subscription.receive(20 - unsettled.length, 30_000));
  }
  // And no more than a window is buffered.
  assert.ok((await fixture.admin.count(fixture.queue))! >= 20 - 2 * 3);
  for (const delivery of unsettled) await settleOne(subscription, delivery, { kind: "ack" });
  const [next] = await subscription.receive(1, 30_000);
  await settleOne(subscription, next!, { kind: "ack" });
  await eventually(async () => {
    const narrowed = (await fixture.admin.count(fixture.queue))!;
    assert.ok(narrowed >= 19 - 2 * 3, `${narrowed} wait`);
  });
  await subscription.close();
});

it("a receive without a wait finds the messages of the queue", async (fixture) => {
  const transport = await fill(fixture, 1);
  for (let n = 0; n < 20; n++) {
    const { subscription } = await subscribe(transport, fixture.queue, 10);
    const [delivery] = await subscription.receive(1, 0);
    assert.ok(delivery !== undefined, `the message was not found the ${n + 1}. time`);
    await settleOne(subscription, delivery, { kind: "return" });
    await subscription.close();
  }
  await waiting(fixture, 1);
});

// Contract: Q16.
it("a message that its consumer returned is not counted, on a classic queue", async (fixture) => {
  const transport = await fill(fixture, 1);
  const { subscription } = await subscribe(transport, fixture.queue, 1);
  for (let n = 0; n < 5; n++) {
    const [delivery] = await subscription.receive(1, 30_000);
    assert.deepEqual(delivery!.counting, { beside: 0 });
    assert.deepEqual(delivery!.body, body);
    await settleOne(subscription, delivery!, { kind: "return" });
  }
  await subscription.close();
});

// Contract: Q6.
it("'get' fetches one message at a time, and asks an empty queue once an interval", async (fixture) => {
  // The proxy sees every byte to the broker, so that it can count the polls.
  const proxy = await startProxy(broker().port);
  let asked = 0;
  try {
    const url = new URL(fixture.url);
    url.port = `${proxy.port}`;
    const transport = fixture.transport({ url: url.href, receive: "get", pollIntervalMs: 400 });
    const { bq } = fixture.client({ pollTimeoutMs: 50 }, transport);
    const handled: unknown[] = [];
    bq.handle(SAMPLE_URN, ({ n }) => void handled.push(n));
    await bq.publishMany([1, 2, 3].map((n) => ({ message: SAMPLE_URN, data: { n } })));
    const stop = new AbortController();
    const run = bq.run({ signal: stop.signal });
    await eventually(() => handled.length === 3);
    count();
    const startedMs = performance.now();
    await eventually(() => asked >= 4);
    const intervals = Math.ceil((performance.now() - startedMs) / 400);
    assert.ok(
      asked <= intervals + 1,
      `asked ${asked} times in ${intervals} intervals`,
    );
    await bq.publish(SAMPLE_URN, { n: 4 });
    await eventually(() => handled.length === 4);
    stop.abort();
    await run;
  } finally {
    await proxy.close();
  }

  /** Counts the polls from now on: `basic.get` is method 70 of class 60. */
  function count(): void {
    const look = (bytes: Uint8Array): boolean => {
      const text = latinText(bytes);
      asked += text.split("\0\x3c\0\x46").length - 1;
      return false;
    };
    void proxy.cutAnswer({ request: look });
  }
});

it("'get' returns its unsettled message when its subscription ends", async (fixture) => {
  await fill(fixture, 3);
  const { transport } = await fixture.open({ receive: "get", pollIntervalMs: 50 });
  const { subscription } = await subscribe(transport, fixture.queue, 10);
  assert.equal((await subscription.receive(10, 30_000)).length, 1);
  assert.equal((await subscription.receive(10, 30_000)).length, 1);
  await waiting(fixture, 1);
  await subscription.close();
  await waiting(fixture, 3);
});

it("a queue is handled in the order of publishing", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 1, prefetch: 50 });
  const handled: number[] = [];
  bq.handle(SAMPLE_URN, ({ n }) => void handled.push(Number(n)));
  const numbers = Array.from({ length: 300 }, (_, n) => n);
  await bq.publishMany(numbers.map((n) => ({ message: SAMPLE_URN, data: { n } })));
  await bq.consume({ maxMessages: 300, waitMs: 30_000 });
  assert.deepEqual(handled, numbers);
});
