/**
 * Transport suite tests for subscribing, receiving and closing. A _snapshot_ is a subscription that
 * delivers only the messages that were in the queue when it began.
 *
 * @module
 */

import { inject } from "../inject.ts";
import { check, equal, rejects } from "./assert.ts";
import { bytes, envelope, text } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { type Fixture, TIMEOUT_MS, TRANSPORT_CONTEXT, withTimeout } from "./fixture.ts";
import { settleOne } from "../settle_one.ts";

/** Publishes `count` messages on a new transport, and returns their ids. */
async function publishMessages(fixture: Fixture, count: number): Promise<string[]> {
  const transport = await fixture.openTransport();
  const ids = Array.from({ length: count }, () => crypto.randomUUID());
  await transport.publish(
    fixture.queue,
    ids.map((id) => ({ body: bytes(envelope(fixture.queue, { id })) })),
  );
  return ids;
}

function sortedIds(deliveries: readonly { readonly body: Uint8Array }[]): string[] {
  return deliveries.map(({ body }) => JSON.parse(text(body)).meta.id as string).sort();
}

export const subscriptionTests: readonly SuiteTest[] = [
  {
    title: "an open transport cannot be opened again",
    async run(fixture) {
      const transport = await fixture.openTransport();
      await rejects(transport.open(TRANSPORT_CONTEXT), "a second open()");
      await inject(transport, fixture.queue, envelope(fixture.queue));
      await fixture.receiveAndAck(fixture.queue, 1);
    },
  },
  {
    title: "close() twice is one close, and what is closed refuses work",
    async run(fixture) {
      const transport = await fixture.openTransport();
      await transport.close();
      await transport.close();
      await rejects(
        transport.publish(fixture.queue, [{ body: bytes(envelope(fixture.queue)) }]),
        "publish() on a closed transport",
      );
      const { signal } = new AbortController();
      await rejects(
        transport.subscribe(fixture.queue, { prefetch: 1, receiving: signal, lost: () => {} }),
        "subscribe() on a closed transport",
      );
    },
  },
  {
    title: "receive() gives nothing when nothing comes in its time",
    async run(fixture) {
      const { subscription } = await fixture.subscribe();
      equal(
        (await withTimeout(subscription.receive(1, 0), "receive()")).length,
        0,
        "the number of deliveries from a non-blocking receive() on an empty queue",
      );
      equal(
        (await withTimeout(subscription.receive(1, 300), "receive()")).length,
        0,
        "the number of deliveries from a blocking receive() on an empty queue",
      );
    },
  },
  {
    title: "receive() that waits is ended by a message, not by its time",
    async run(fixture) {
      const reader = await fixture.subscribe();
      const pendingReceive = reader.subscription.receive(5, 600_000);
      const [id] = await publishMessages(fixture, 1);
      const deliveries = await withTimeout(pendingReceive, "receive()");
      equal(sortedIds(deliveries), [id], "the ids of the received messages");
    },
  },
  {
    title: "receive() never gives more than it was asked for",
    async run(fixture) {
      const ids = await publishMessages(fixture, 12);
      const { subscription } = await fixture.subscribe();
      const deliveries: { readonly body: Uint8Array }[] = [];
      while (deliveries.length < ids.length) {
        const batch = await withTimeout(subscription.receive(5, TIMEOUT_MS), "receive()");
        check(
          batch.length > 0 && batch.length <= 5,
          "receive() with a maximum of 5 returns 1 to 5 messages",
        );
        for (const delivery of batch) await settleOne(subscription, delivery, { kind: "ack" });
        deliveries.push(...batch);
      }
      equal(sortedIds(deliveries), ids.sort(), "the ids of the received messages");
    },
  },
  {
    title: "the end of receiving ends receive() and loses nothing",
    async run(fixture) {
      const { subscription, receiving } = await fixture.subscribe();
      const pendingReceive = subscription.receive(1, 600_000);
      receiving.abort();
      const deliveries = await withTimeout(pendingReceive, "receive()");
      equal(
        (await withTimeout(
          subscription.receive(1, 600_000),
          "a receive() called after the 'receiving' signal aborted",
        )).length,
        0,
        "the number of deliveries from a receive() called after the 'receiving' signal aborted",
      );
      equal(deliveries.length, 0, "the number of deliveries from the aborted receive()");
      const [id] = await publishMessages(fixture, 1);
      await subscription.close();
      equal(
        sortedIds(await fixture.receiveAndAck(fixture.queue, 1)),
        [id],
        "the ids that the next subscription received",
      );
    },
  },
  {
    title: "undelivered and unsettled messages stay for the next worker",
    async run(fixture) {
      const ids = await publishMessages(fixture, 10);
      const { subscription, receiving, take } = await fixture.subscribe(fixture.queue, {
        transport: await fixture.openTransport({ leaseMs: fixture.features.leaseMs }),
      });
      const firstDeliveries = await take(1);
      receiving.abort();
      await settleOne(subscription, firstDeliveries[0]!, { kind: "ack" });
      await subscription.close();
      const ackedId = sortedIds(firstDeliveries)[0];
      const remaining = await fixture.receiveAndAck(fixture.queue, 9);
      equal(
        sortedIds(remaining),
        ids.filter((id) => id !== ackedId).sort(),
        "the ids that the next subscription received",
      );
    },
  },
  {
    title: "closing a subscription ends its waiting receive()",
    async run(fixture) {
      const { subscription } = await fixture.subscribe();
      const pendingReceive = subscription.receive(1, 600_000).catch(() => []);
      await withTimeout(subscription.close(), "close()");
      equal(
        (await withTimeout(pendingReceive, "receive()")).length,
        0,
        "the number of deliveries from a receive() that close() interrupted",
      );
    },
  },
  {
    title: "a snapshot ends with what was there, whatever is published meanwhile",
    async run(fixture) {
      await publishMessages(fixture, 3);
      const transport = await fixture.openTransport();
      const { subscription } = await fixture.subscribe(fixture.queue, {
        snapshot: true,
        transport,
      });
      let receivedCount = 0;
      for (;;) {
        const deliveries = await withTimeout(subscription.receive(1, TIMEOUT_MS), "receive()");
        if (deliveries.length === 0) break;
        receivedCount += deliveries.length;
        check(receivedCount <= 3, "a snapshot of 3 messages delivers at most 3");
        // Republish each message to the same queue. The snapshot must not deliver these copies.
        for (const delivery of deliveries) {
          await transport.publish(fixture.queue, [{ body: delivery.body, from: delivery }]);
          await settleOne(subscription, delivery, { kind: "ack" });
        }
      }
      equal(receivedCount, 3, "the number of messages that the snapshot delivered");
      await subscription.close();
      equal(
        (await fixture.receiveAndAck(fixture.queue, 3)).length,
        3,
        "the number of messages received after the snapshot",
      );
    },
  },
];
