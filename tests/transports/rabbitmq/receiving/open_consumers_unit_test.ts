/**
 * Tests how long a closing channel waits (`transports/rabbitmq/receiving/open_consumers.ts`).
 * `last_acks_test.ts` shows on real brokers that this wait saves the acknowledgements.
 *
 * A quorum queue counts each `basic.get` as a consumer until its message is settled. A close may
 * drop the settlements of all but 32 consumers, so the channel _checks_ the queue's consumer count
 * until it is low enough.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { RabbitChannel, RabbitMessage } from "../../../../transports/rabbitmq/client.ts";
import { OpenConsumers } from "../../../../transports/rabbitmq/receiving/open_consumers.ts";
import { test } from "../../../fixtures/harness.ts";

interface History {
  /** How many messages the channel held at the same time. */
  readonly held: number;
  /** How many of them it never settled. */
  readonly unsettled?: number;
  /** The consumer of all the messages. Without it, each came from a `basic.get`. */
  readonly consumerTag?: string;
  /** The queue's successive consumer counts. The last one repeats. */
  readonly replies: readonly (number | Error)[];
}

async function closeAfter(
  { held, unsettled = 0, consumerTag, replies }: History,
): Promise<{ checks: number; waitedMs: number }> {
  const messages = Array.from(
    { length: held },
    (_, deliveryTag) => ({ fields: { deliveryTag, consumerTag } }) as RabbitMessage,
  );
  const consumers = new OpenConsumers();
  for (const message of messages) consumers.recordArrival(message);
  for (const message of messages.slice(unsettled)) consumers.recordSettlement(message);

  let checks = 0;
  const checkQueue: RabbitChannel["checkQueue"] = () => {
    const reply = replies[checks] ?? replies.at(-1)!;
    checks++;
    if (reply instanceof Error) return Promise.reject(reply);
    return Promise.resolve({ messageCount: 0, consumerCount: reply });
  };
  const clock = fakeClock();
  const startMs = clock.elapsed();
  const waited = consumers.untilSafeToClose({ checkQueue } as RabbitChannel, "orders", clock)
    .then(() => clock.elapsed() - startMs);
  await clock.advance(10_000);
  return { waitedMs: await waited, checks };
}

const CASES: readonly (History & { what: string; checks: number })[] = [
  { what: "does not check the queue after 32 gets", held: 32, replies: [99], checks: 0 },
  {
    what: "does not check the queue after 100 messages from one consumer",
    held: 100,
    consumerTag: "only",
    replies: [99],
    checks: 0,
  },
  {
    what: "waits for a consumer count of 32 after 33 gets",
    held: 33,
    replies: [99, 33, 32],
    checks: 3,
  },
  {
    what: "does not wait for its unsettled messages",
    held: 100,
    unsettled: 50,
    replies: [50 + 33, 50 + 32],
    checks: 2,
  },
  { what: "stops waiting if a check fails", held: 33, replies: [new Error("gone")], checks: 1 },
];

for (const { what, checks, ...history } of CASES) {
  test(`a closing channel ${what}`, async () => {
    const result = await closeAfter(history);
    assert.equal(result.checks, checks);
  });
}

test("a closing channel stops waiting after 2 s if other consumers keep the count high", async () => {
  const { waitedMs } = await closeAfter({ held: 33, replies: [40] });
  assert.equal(waitedMs, 2_000);
});
