/**
 * Tests receiving by push and by polling (`transports/rabbitmq/receiving/push.ts`, `pull.ts`).
 *
 * The broker pushes up to `prefetch` unsettled messages into a subscription's _buffer_, from which
 * `receive()` takes them. A message is _ready_ while it is still waiting on the broker.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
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

async function openAndPublish({ open, queue }: Fixture, count: number): Promise<FixtureTransport> {
  const { transport } = await open();
  await transport.publish(queue, Array.from({ length: count }, () => ({ body })));
  return transport;
}

/** Waits until the queue has exactly `count` ready messages. */
async function waitForReadyCount({ admin, queue }: Fixture, count: number): Promise<void> {
  await eventually(async () => assert.equal(await admin.count(queue), count));
}

// Contract: Q6.
it("the broker pushes 'prefetch' messages, and one more for each acknowledgement", async (fixture) => {
  const transport = await openAndPublish(fixture, 30);
  const { subscription } = await subscribe(transport, fixture.queue, 10);
  await waitForReadyCount(fixture, 30 - 10);
  // `size()` includes the buffer, so 30 means that all 10 pushed messages have arrived.
  await eventually(async () => assert.equal((await transport.size!(fixture.queue)).ready, 30));
  const taken = await subscription.receive(4, 30_000);
  assert.equal(taken.length, 4);
  for (const delivery of taken) await settleOne(subscription, delivery, { kind: "ack" });
  await waitForReadyCount(fixture, 30 - 10 - 4);
  await subscription.close();
  await waitForReadyCount(fixture, 30 - 4);
});

it("when receiving stops, buffered messages are requeued, and a received message can still be settled", async (fixture) => {
  const transport = await openAndPublish(fixture, 30);
  const { subscription, receiving } = await subscribe(transport, fixture.queue, 10);
  const [delivery] = await subscription.receive(1, 30_000);
  await waitForReadyCount(fixture, 30 - 10);

  // Only the received message stays off the queue.
  receiving.abort();
  await waitForReadyCount(fixture, 29);
  assert.deepEqual(await subscription.receive(1, 1_000), []);
  assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  await subscription.close();
  await waitForReadyCount(fixture, 29);
});

it("receive() keeps delivering when unsettled messages fill the prefetch, and the buffer stays small", async (fixture) => {
  const transport = await openAndPublish(fixture, 40);
  const { subscription } = await subscribe(transport, fixture.queue, 3);
  const unsettled: Delivery[] = [];
  while (unsettled.length < 20) {
    unsettled.push(...await subscription.receive(20 - unsettled.length, 30_000));
  }
  // Of the other 20 messages, the bound allows twice the prefetch to be buffered.
  const readyWhileHeld = (await fixture.admin.count(fixture.queue))!;
  assert.ok(readyWhileHeld >= 20 - 2 * 3, `only ${readyWhileHeld} messages are ready`);

  // Acknowledging 21 messages leaves 19, and must not enlarge the buffer.
  for (const delivery of unsettled) await settleOne(subscription, delivery, { kind: "ack" });
  const [next] = await subscription.receive(1, 30_000);
  await settleOne(subscription, next!, { kind: "ack" });
  await eventually(async () => {
    const ready = (await fixture.admin.count(fixture.queue))!;
    assert.ok(ready >= 19 - 2 * 3, `only ${ready} messages are ready`);
  });
  await subscription.close();
});

it("receive() with no wait finds a ready message on a new subscription", async (fixture) => {
  const transport = await openAndPublish(fixture, 1);
  for (let n = 0; n < 20; n++) {
    const { subscription } = await subscribe(transport, fixture.queue, 10);
    const [delivery] = await subscription.receive(1, 0);
    assert.ok(delivery !== undefined, `subscription ${n + 1} received no message`);
    await settleOne(subscription, delivery, { kind: "return" });
    await subscription.close();
  }
  await waitForReadyCount(fixture, 1);
});

// Contract: Q16.
it("requeuing on a classic queue changes neither a message's attempt count nor its body", async (fixture) => {
  const transport = await openAndPublish(fixture, 1);
  const { subscription } = await subscribe(transport, fixture.queue, 1);
  for (let n = 0; n < 5; n++) {
    const [delivery] = await subscription.receive(1, 30_000);
    // `beside` is the attempt count in the `x-attempts` header.
    assert.deepEqual(delivery!.counting, { beside: 0 });
    assert.deepEqual(delivery!.body, body);
    await settleOne(subscription, delivery!, { kind: "return" });
  }
  await subscription.close();
});

// Contract: Q6.
it("with receive: 'get', a worker polls an empty queue once per 'pollIntervalMs'", async (fixture) => {
  // The proxy sees every byte to the broker, so that it can count the polls.
  const proxy = await startProxy(broker().port);
  let pollCount = 0;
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
    await eventually(() => assert.equal(handled.length, 3));

    // The queue is now empty.
    startCountingPolls();
    const startedMs = performance.now();
    await eventually(() => pollCount >= 4);
    const intervals = Math.ceil((performance.now() - startedMs) / 400);
    assert.ok(
      pollCount <= intervals + 1,
      `polled ${pollCount} times in ${intervals} intervals`,
    );
    await bq.publish(SAMPLE_URN, { n: 4 });
    await eventually(() => assert.equal(handled.length, 4));
    stop.abort();
    await run;
  } finally {
    await proxy.close();
  }

  /** Counts the polls from now on: `basic.get` is method 70 of class 60. */
  function startCountingPolls(): void {
    const countPolls = (bytes: Uint8Array): boolean => {
      const text = latinText(bytes);
      pollCount += text.split("\0\x3c\0\x46").length - 1;
      return false;
    };
    // The predicate never matches, so the proxy only observes, and cuts nothing.
    void proxy.cutAnswer({ request: countPolls });
  }
});

it("with receive: 'get', receive() fetches one message at a time, and close() requeues the unsettled ones", async (fixture) => {
  await openAndPublish(fixture, 3);
  const { transport } = await fixture.open({ receive: "get", pollIntervalMs: 50 });
  const { subscription } = await subscribe(transport, fixture.queue, 10);
  assert.equal((await subscription.receive(10, 30_000)).length, 1);
  assert.equal((await subscription.receive(10, 30_000)).length, 1);
  await waitForReadyCount(fixture, 1);
  await subscription.close();
  await waitForReadyCount(fixture, 3);
});

it("a single handler with a prefetch of 50 gets messages in publish order", async (fixture) => {
  const { bq } = fixture.client({ concurrency: 1, prefetch: 50 });
  const handled: number[] = [];
  bq.handle(SAMPLE_URN, ({ n }) => void handled.push(Number(n)));
  const numbers = Array.from({ length: 300 }, (_, n) => n);
  await bq.publishMany(numbers.map((n) => ({ message: SAMPLE_URN, data: { n } })));
  await bq.consume({ maxMessages: 300, waitMs: 30_000 });
  assert.deepEqual(handled, numbers);
});
