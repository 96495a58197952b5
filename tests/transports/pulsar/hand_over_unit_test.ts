/**
 * When copies replace the messages that wait in a consumer.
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

/** Returns the numbers of acknowledged and of waiting messages, in a consumer that may keep two. */
async function outcomeOf(
  count: number,
  setupOf: (buffer: ReceiveBuffer) => Partial<HandOverSetup> = () => ({}),
): Promise<[number, number]> {
  const clock = fakeClock();
  const buffer = new ReceiveBuffer(clock, "nobody", () => assert.fail("nothing is delivered"));
  let acknowledged = 0;
  const handOver = new HandOver({
    clock,
    buffer,
    connection: { current: "first" },
    maxKept: 2,
    mayCopy: () => true,
    hasIdleConsumer: () => Promise.resolve(false),
    countReady: () => Promise.resolve(0),
    copy: (messages) => Promise.resolve(messages.map(() => CONFIRMED)),
    acknowledge: () => void acknowledged++,
    ...setupOf(buffer),
  });
  for (let id = 0; id < count; id++) {
    buffer.push({ id } as PulsarReceived);
    handOver.start();
  }
  await clock.advance(5_000);
  await handOver.close();
  return [acknowledged, buffer.length];
}

test("only a surplus is passed on, also where the broker cannot count", async () => {
  assert.deepEqual(await outcomeOf(2), [0, 2]);
  assert.deepEqual(await outcomeOf(3), [3, 0]);
  const countReady = (): Promise<number> => Promise.reject(new Error("forbidden"));
  assert.deepEqual(await outcomeOf(3, () => ({ countReady })), [3, 0]);
});

test("a surplus keeps its place ahead of a long backlog", async () => {
  const countReady = (): Promise<number> => Promise.resolve(5_000);
  assert.deepEqual(await outcomeOf(3, () => ({ countReady })), [0, 3]);
});

test("an original cannot be received while it is copied, and comes back if that fails", async () => {
  const waiting: number[] = [];
  const outcome = await outcomeOf(3, (buffer) => ({
    copy(): Promise<PublishOutcome[]> {
      waiting.push(buffer.length);
      return Promise.reject(new Error("refused"));
    },
  }));
  assert.deepEqual({ waiting, outcome }, { waiting: [0], outcome: [0, 3] });
});

test("the originals of a consumer that is lost meanwhile are left to the broker", async () => {
  const connection = { current: "first" };
  const copy = (): Promise<PublishOutcome[]> => {
    connection.current = "second";
    return Promise.resolve([CONFIRMED]);
  };
  assert.deepEqual(await outcomeOf(3, () => ({ connection, copy })), [0, 0]);
});

test("the copy of a message whose delay is over is ready, and keeps everything else", () => {
  const payload = Uint8Array.of(1);
  const kept = { "bq-attempts": "2", tenant: "acme" };
  const properties = { ...kept, "bq-delay": "60000" };
  const original: PulsarReceived = { id: 1, redeliveryCount: 0, payload, properties, key: "k" };
  const copy = toUndelayedCopy(original);
  assert.deepEqual(copy, { payload, properties: kept, key: "k", deliverAfterMs: undefined });
  assert.equal(toPeeked({ ...original, ...copy }, 0).state, "ready");
});
