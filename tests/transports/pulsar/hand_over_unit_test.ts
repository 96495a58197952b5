/**
 * Tests `transports/pulsar/receiving/hand_over.ts`.
 *
 * A consumer has a _surplus_ if it buffers more than `maxKept` messages, which is 2 here. It then
 * _hands over_ the buffered messages to other workers: it publishes a copy of each message, and
 * acknowledges the original.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { PublishOutcome } from "@bq/core/transport";
import {
  type PulsarReceived,
  toPeeked,
  toUndelayedCopy,
} from "../../../transports/pulsar/message.ts";
import { HandOver, type HandOverSetup } from "../../../transports/pulsar/receiving/hand_over.ts";
import { ReceiveBuffer } from "../../../transports/pulsar/receiving/receive_buffer.ts";
import { test } from "../../fixtures/harness.ts";

const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** Buffers `count` messages, runs the checks for 5 s, and counts what became of the originals. */
async function runHandOver(
  count: number,
  overrides: (buffer: ReceiveBuffer) => Partial<HandOverSetup> = () => ({}),
): Promise<{ acknowledged: number; buffered: number }> {
  const clock = fakeClock();
  const buffer = new ReceiveBuffer(
    clock,
    "nobody",
    () => assert.fail("no message should be delivered"),
  );
  let acknowledged = 0;
  const handOver = new HandOver({
    clock,
    buffer,
    connection: { current: "first" },
    maxKept: 2,
    prefetch: 1,
    mayCopy: () => true,
    hasIdleConsumer: () => Promise.resolve(false),
    countReady: () => Promise.resolve(0),
    copy: (messages) => Promise.resolve(messages.map(() => CONFIRMED)),
    acknowledge: () => void acknowledged++,
    ...overrides(buffer),
  });
  for (let id = 0; id < count; id++) {
    buffer.push({ id } as PulsarReceived);
    handOver.start();
  }
  await clock.advance(5_000);
  await handOver.close();
  return { acknowledged, buffered: buffer.length };
}

test("a consumer without a surplus keeps its buffered messages", async () => {
  assert.deepEqual(await runHandOver(2), { acknowledged: 0, buffered: 2 });
});

test("a consumer with a surplus hands over all its buffered messages", async () => {
  assert.deepEqual(await runHandOver(3), { acknowledged: 3, buffered: 0 });
});

test("a surplus is handed over even if counting the backlog fails", async () => {
  const countReady = (): Promise<number> => Promise.reject(new Error("forbidden"));
  const outcome = await runHandOver(3, () => ({ countReady }));
  assert.deepEqual(outcome, { acknowledged: 3, buffered: 0 });
});

test("a surplus stays buffered if the backlog is over the limit of 1,000 messages", async () => {
  const countReady = (): Promise<number> => Promise.resolve(5_000);
  const outcome = await runHandOver(3, () => ({ countReady }));
  assert.deepEqual(outcome, { acknowledged: 0, buffered: 3 });
});

test("originals leave the buffer while they are copied, and return to it if the copy fails", async () => {
  const bufferSizesDuringCopy: number[] = [];
  const outcome = await runHandOver(3, (buffer) => ({
    copy(): Promise<PublishOutcome[]> {
      bufferSizesDuringCopy.push(buffer.length);
      return Promise.reject(new Error("refused"));
    },
  }));
  assert.deepEqual(bufferSizesDuringCopy, [0]);
  assert.deepEqual(outcome, { acknowledged: 0, buffered: 3 });
});

test("originals are neither acknowledged nor buffered if the consumer is lost during the copy", async () => {
  // The broker redelivers the messages of a lost consumer.
  const connection = { current: "first" };
  const copy = (): Promise<PublishOutcome[]> => {
    connection.current = "second";
    return Promise.resolve([CONFIRMED]);
  };
  const outcome = await runHandOver(3, () => ({ connection, copy }));
  assert.deepEqual(outcome, { acknowledged: 0, buffered: 0 });
});

test("toUndelayedCopy() removes the delay, and keeps the payload, key and other properties", () => {
  const payload = Uint8Array.of(1);
  const otherProperties = { "bq-attempts": "2", tenant: "acme" };
  const properties = { ...otherProperties, "bq-delay": "60000" };
  const original: PulsarReceived = { id: 1, redeliveryCount: 0, payload, properties, key: "k" };
  const copy = toUndelayedCopy(original);
  assert.deepEqual(copy, {
    payload,
    properties: otherProperties,
    key: "k",
    deliverAfterMs: undefined,
  });
  assert.equal(toPeeked({ ...original, ...copy }, 0).state, "ready");
});
