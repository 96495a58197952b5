/**
 * Transport suite tests for `Subscription.settle`, which acknowledges, retries, requeues (`return`
 * or `release`) or dead-letters a delivery. They use the subscription directly, without a worker. A
 * _record_ is the body that is written to the dead-letter queue.
 *
 * @module
 */

import { check, equal, rejects } from "./assert.ts";
import { bytes, envelope, text } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import type { Fixture, Reader } from "./fixture.ts";
import type { Delivery, Settlement } from "../../../transports/kit/transport.ts";
import { settleOne } from "../settle_one.ts";

/** Publishes one message and receives it, without settling it. */
async function publishAndReceive(
  fixture: Fixture,
): Promise<Reader & { body: Uint8Array; delivery: Delivery }> {
  const transport = await fixture.openTransport();
  // The number is 2^53 + 1, so it changes if a transport parses and re-encodes the body.
  const body = bytes(envelope(fixture.queue, { data: '{"n":9007199254740993}' }));
  await transport.publish(fixture.queue, [{ body }]);
  const reader = await fixture.subscribe(fixture.queue, { transport });
  const [delivery] = await reader.take(1);
  return { ...reader, body, delivery: delivery! };
}

export const settleTests: readonly SuiteTest[] = [
  {
    title: "an acknowledged message is gone",
    async run(fixture) {
      const { subscription, delivery } = await publishAndReceive(fixture);
      equal(
        await settleOne(subscription, delivery, { kind: "ack" }),
        "settled",
        "the result of acknowledging the delivery",
      );
      await subscription.close();
      await fixture.expectEmpty();
    },
  },
  {
    title: "a second settle says expired and touches nothing",
    async run(fixture) {
      const { subscription, delivery, body } = await publishAndReceive(fixture);
      await settleOne(subscription, delivery, { kind: "ack" });
      const record = bytes('{"never":"written"}');
      const settlements: readonly Settlement[] = [
        { kind: "ack" },
        { kind: "retry", body, attempts: 1, delayMs: 0 },
        { kind: "release", delayMs: 0 },
        { kind: "return" },
        { kind: "deadLetter", record, queue: fixture.deadLetterQueue, reason: "failed" },
      ];
      for (const settlement of settlements) {
        equal(
          await settleOne(subscription, delivery, settlement),
          "expired",
          `the result of settling an acknowledged delivery again with '${settlement.kind}'`,
        );
      }
      await subscription.close();
      await fixture.expectEmpty();
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "a returned message comes again, unchanged",
    async run(fixture) {
      const { subscription, delivery, body } = await publishAndReceive(fixture);
      equal(
        await settleOne(subscription, delivery, { kind: "return" }),
        "settled",
        "the result of a 'return' settlement",
      );
      await subscription.close();
      const [redelivery] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(redelivery!.body, body, "the redelivered body");
    },
  },
  {
    title: "the delivery before a return settles nothing any more",
    async run(fixture) {
      const { subscription, delivery, take } = await publishAndReceive(fixture);
      await settleOne(subscription, delivery, { kind: "return" });
      const [redelivery] = await take(1);
      equal(
        await settleOne(subscription, delivery, { kind: "ack" }),
        "expired",
        "the result of acknowledging a delivery that was already returned to the queue",
      );
      equal(
        await settleOne(subscription, redelivery!, { kind: "ack" }),
        "settled",
        "the result of acknowledging the redelivery",
      );
    },
  },
  {
    title: "settle and the next receive may be issued together",
    async run(fixture) {
      const { subscription, delivery, take } = await publishAndReceive(fixture);
      const transport = await fixture.openTransport();
      await transport.publish(fixture.queue, [{ body: bytes(envelope(fixture.queue)) }]);
      const pendingAck = settleOne(subscription, delivery, { kind: "ack" });
      const pendingReceive = take(1);
      equal(await pendingAck, "settled", "the result of acknowledging the first delivery");
      const [second] = await pendingReceive;
      equal(
        await settleOne(subscription, second!, { kind: "ack" }),
        "settled",
        "the result of acknowledging the second delivery",
      );
    },
  },
  {
    title: "a record is on the dead-letter queue and the original is gone",
    async run(fixture) {
      const { subscription, delivery } = await publishAndReceive(fixture);
      const queue = fixture.deadLetterQueue;
      const record = bytes('{"raw":"x","dead_letter":{"reason":"poison"}}');
      await settleOne(subscription, delivery, {
        kind: "deadLetter",
        record,
        queue,
        reason: "poison",
      });
      await subscription.close();
      const [deadLetter] = await fixture.receiveAndAck(queue, 1);
      equal(text(deadLetter!.body), text(record), "the dead letter's body");
      await fixture.expectEmpty();
    },
  },
  {
    title: "settle() after close() rejects",
    async run(fixture) {
      const transport = await fixture.openTransport();
      await transport.publish(fixture.queue, [{ body: bytes(envelope(fixture.queue)) }]);
      const { subscription, take } = await fixture.subscribe(fixture.queue, { transport });
      const [delivery] = await take(1);
      await transport.close();
      await rejects(settleOne(subscription, delivery!, { kind: "ack" }), "settle() after close()");
    },
  },
  {
    title:
      "a delivery carries headers without a prototype, and a count only where the broker counts",
    async run(fixture) {
      const { delivery } = await publishAndReceive(fixture);
      equal(Object.getPrototypeOf(delivery.headers), null, "the prototype of delivery.headers");
      equal(
        Object.keys(delivery.headers),
        [],
        "the header names of a message published without headers",
      );
      // A transport can report earlier deliveries in three ways. `floor` is the broker's own count.
      const { replaces, floor, beside } = delivery.counting;
      equal(
        Math.max(replaces ?? 0, floor ?? 0, beside ?? 0),
        0,
        "the number of earlier deliveries that delivery.counting reports for a new message",
      );
      if (!fixture.capabilities.nativeCount) {
        check(
          floor === undefined,
          "counting.floor is undefined unless capabilities.nativeCount is true",
        );
      }
    },
  },
];
