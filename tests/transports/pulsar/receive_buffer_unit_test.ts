/**
 * Tests when a waiting receive gets the messages that Pulsar pushes one by one
 * (`transports/pulsar/receiving/receive_buffer.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { Delivery } from "@bq/core/transport";
import type { PulsarReceived } from "../../../transports/pulsar/message.ts";
import { Flow } from "../../../transports/pulsar/receiving/flow.ts";
import {
  type OrderKeeper,
  ReceiveBuffer,
} from "../../../transports/pulsar/receiving/receive_buffer.ts";
import { test } from "../../fixtures/harness.ts";

/** Each message is its own number, and its own delivery. */
function createBuffer(keeper: OrderKeeper = "nobody"): ReceiveBuffer {
  return new ReceiveBuffer(fakeClock(), keeper, (received) => received as unknown as Delivery);
}

/** Pushes messages in one turn of the event loop, with microtasks between them as a WebSocket has. */
async function pushSingly(buffer: ReceiveBuffer, count: number): Promise<void> {
  for (let number = 1; number <= count; number++) {
    buffer.push(number as unknown as PulsarReceived);
    await Promise.resolve();
  }
}

test("a receive that is not full gets all messages of one turn of the event loop", async () => {
  const buffer = createBuffer();
  const receive = buffer.waiters.wait(1_000, 10);
  await pushSingly(buffer, 3);
  assert.deepEqual(await receive, [1, 2, 3]);
});

test("a receive that is full does not wait for the end of the turn", async () => {
  const buffer = createBuffer();
  const receive = buffer.waiters.wait(1_000, 1);
  await pushSingly(buffer, 1);
  assert.equal(buffer.length, 0);
  assert.deepEqual(await receive, [1]);
});

test("two waiting receives get the messages of one turn in order", async () => {
  const buffer = createBuffer();
  const receives = [buffer.waiters.wait(1_000, 2), buffer.waiters.wait(1_000, 5)];
  await pushSingly(buffer, 4);
  assert.deepEqual(await Promise.all(receives), [[1, 2], [3, 4]]);
});

test("no extra messages are requested in place of those that a receive is collecting", async () => {
  const buffer = createBuffer();
  const receive = buffer.waiters.wait(1_000, 10);
  await pushSingly(buffer, 6);
  const outstandingPermits = 4;
  assert.equal(new Flow().permitsToSend(buffer, outstandingPermits, Infinity), 0);
  await receive;
});

test("after a receive has collected, others are requested in place of blocked messages", async () => {
  // The messages have no key, so the first one blocks the other two.
  const buffer = createBuffer("buffer");
  const receive = buffer.waiters.wait(1_000, 10);
  await pushSingly(buffer, 3);
  assert.deepEqual(await receive, [1]);
  void buffer.waiters.wait(1_000, 2);
  assert.equal(new Flow().permitsToSend(buffer, 0, Infinity), 2);
  buffer.waiters.clear();
});
