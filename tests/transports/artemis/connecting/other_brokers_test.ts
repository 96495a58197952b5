/**
 * Tests the Artemis transport (`transports/artemis/`) on ActiveMQ Classic and Qpid Broker-J, which
 * also speak AMQP 1.0. Both run the shared suites, and `OTHER_BROKERS` lists how they differ.
 * They also differ in two ways that it does not list:
 *
 * - A delayed message is about half a second late on Classic, and up to 30 s late on Qpid.
 * - A message that no client can decode is poison on Classic. Qpid refuses it when it is sent.
 *
 * A _link_ is one AMQP sender or receiver. A message's _delivery count_ is the number of earlier
 * deliveries that the broker has counted.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import type { Settlement } from "@bq/core/transport";
import { testTransport } from "@bq/core/testing";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { freshQueue } from "../../../fixtures/queue_fixture.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import {
  absentActivemq,
  absentQpid,
  brokerOfFile,
  startActivemq,
  startQpid,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { testDecisionTable } from "../decision_table.ts";
import { artemisHarness, FEATURES } from "../harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const NO_SIZE_REASON = "only Artemis reports queue sizes";

/** The expected behaviour of each broker. See also `docs/brokers/artemis.md`. */
const OTHER_BROKERS = [
  {
    name: "activemq",
    absent: absentActivemq,
    start: startActivemq,
    /** The transport's `scheduler` option in the shared suite. */
    scheduler: true,
    /** True if the broker announces that it can delay messages. */
    offersDelays: true,
    /** True if every queue can delay messages. */
    delaysAnywhere: true,
    /** Returns the name of a new queue that can delay messages. */
    freshDelayQueue: freshQueue,
    /** True if the delivery count of a retried message survives the closing of its link. */
    keepsCount: false,
    /** The delivery count of a message that was unsettled when its link closed. */
    countOfLeft: 0,
    /** The delivery count of a rejected message, or undefined if the broker removes the message. */
    countOfRejected: undefined,
    /** The queue to which the broker moves a rejected message, if any. */
    nativeDeadLetterQueue: "ActiveMQ.DLQ",
    /** True if a returned message is reserved for the same link until that link closes. */
    returnsToLink: true,
  },
  {
    name: "qpid",
    absent: absentQpid,
    start: startQpid,
    scheduler: false,
    offersDelays: false,
    delaysAnywhere: false,
    freshDelayQueue: () => `delayed.${freshQueue()}`,
    keepsCount: true,
    countOfLeft: 1,
    countOfRejected: 1,
    nativeDeadLetterQueue: undefined,
    returnsToLink: false,
  },
];

for (const other of OTHER_BROKERS) {
  const { name, scheduler } = other;
  const ignore = await other.absent({ own: true });
  const broker = brokerOfFile(ignore, () => other.start({ own: true }));
  const testIfAvailable: typeof test = (name, fn, options) =>
    test(name, fn, { ...options, ignore });
  const brokerTest = (title: string, work: (fixture: Fixture) => Promise<void>): void =>
    testIfAvailable(`${name}: ${title}`, () => withFixture(broker().url, work));

  testTransport(
    testIfAvailable,
    name,
    () => artemisHarness(broker(), () => artemis({ url: broker().url, scheduler })),
    {
      ...FEATURES,
      failWrites: false,
      skip: {
        "size() counts what waits, what is delayed and what is in flight, where it is offered":
          NO_SIZE_REASON,
        "a snapshot ends with what was there, whatever is published meanwhile": NO_SIZE_REASON,
      },
    },
  );

  testDecisionTable(testIfAvailable, {
    name,
    url: () => broker().url,
    keepsCount: other.keepsCount,
    count: async (transport, queue) => (await Array.fromAsync(transport.peek(queue))).length,
  });

  brokerTest(
    "size() and snapshots are unsupported, and send no management query",
    async (fixture) => {
      const transport = await fixture.transport();
      await assert.rejects(transport.size(fixture.queue), { code: "unsupported" });
      const options = {
        prefetch: 1,
        receiving: new AbortController().signal,
        lost: () => {},
        snapshot: true,
      };
      await assert.rejects(transport.subscribe(fixture.queue, options), { code: "unsupported" });

      // This address is an ordinary queue here, so any query would be ahead of this message.
      await fixture.peer.send("activemq.management", { body: "the first" });
      const [first = {}] = await fixture.peer.receive("activemq.management");
      assert.equal(first.body, "the first");
    },
  );

  brokerTest(
    "open() warns with noScheduler only if the broker does not announce delays",
    async (fixture) => {
      const warningCodes: string[] = [];
      await fixture.transport({}, {
        emit: (event) => void (event.type === "warning" && warningCodes.push(event.code)),
      });
      assert.deepEqual(warningCodes, other.offersDelays ? [] : ["noScheduler"]);
    },
  );

  brokerTest(
    "by default, a delayed publish is refused only if the broker does not announce delays",
    async (fixture) => {
      const { bq } = fixture.client();
      const delayed = bq.publish(SAMPLE_URN, { n: 1 }, { delayMs: 86_400_000 });
      if (other.offersDelays) await delayed;
      else {await assert.rejects(
          delayed,
          /does not advertise support for delayed.*'scheduler: true'/,
        );}

      await bq.publish(SAMPLE_URN, { n: 2 });
      const handled: unknown[] = [];
      bq.handle(SAMPLE_URN, ({ n }) => void handled.push(n));
      await bq.consume({ maxMessages: 1, waitMs: 20_000 });
      assert.deepEqual(handled, [2]);
    },
  );

  brokerTest("a delayed publish and a delayed retry both wait for their delay", async (fixture) => {
    const queue = other.freshDelayQueue();
    const transport = artemis({ url: fixture.url, scheduler: true });
    const { bq } = fixture.client({ queue, retry: { baseMs: 600 } }, transport);
    const timesMs: number[] = [];
    const attempts: number[] = [];
    bq.handle(SAMPLE_URN, (_, { attempt }) => {
      timesMs.push(performance.now());
      attempts.push(attempt);
      if (attempt === 1) throw new Error("fails once");
    });
    const sentMs = performance.now();
    await bq.publish(SAMPLE_URN, {}, { delayMs: 600 });
    await bq.consume({ maxMessages: 2, waitMs: 20_000 });
    assert.deepEqual(attempts, [1, 2]);
    // Both delays are configured as 600 ms. The bound of 400 ms leaves a margin.
    const publishDelayMs = timesMs[0]! - sentMs;
    const retryDelayMs = timesMs[1]! - timesMs[0]!;
    assert.ok(publishDelayMs >= 400, `the message arrived after ${publishDelayMs} ms`);
    assert.ok(retryDelayMs >= 400, `the retry arrived after ${retryDelayMs} ms`);
  });

  brokerTest(
    "peek() returns more messages than a session can buffer, and removes none",
    async (fixture) => {
      const transport = await fixture.transport();
      // Six batches are 9,000 messages, and a session buffers 8,192.
      const batch = Array.from({ length: 1_500 }, () => ({ body: bytes("x") }));
      for (let times = 0; times < 6; times++) await transport.publish(fixture.queue, batch);
      for (let times = 0; times < 2; times++) {
        await eventually(async () => {
          const peeked = await Array.fromAsync(transport.peek(fixture.queue, { max: 10_000 }));
          assert.equal(peeked.length, 9_000);
        });
      }
    },
  );

  brokerTest("the attempt number rises with each failure on the same link", async (fixture) => {
    const { bq } = fixture.client({ maxAttempts: 3, deadLetter: true });
    const attempts: number[] = [];
    bq.handle(SAMPLE_URN, (_, { attempt }) => {
      attempts.push(attempt);
      throw new Error("fails");
    });
    await bq.publish(SAMPLE_URN, {});
    await bq.consume({ maxMessages: 3, waitMs: 10_000 });
    assert.deepEqual(attempts, [1, 2, 3]);
  });

  /**
   * Publishes and receives a message, applies `settlement` if given, and closes the subscription.
   * Returns the delivery count that another client then sees, or undefined if nothing arrives.
   */
  const deliveryCountAfter = async (
    fixture: Fixture,
    settlement: Settlement | undefined,
    waitMs: number = 10_000,
  ): Promise<number | undefined> => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    const subscription = await fixture.subscribe(transport);
    const [delivery] = await subscription.receive(1, 10_000);
    if (settlement !== undefined) await settleOne(subscription, delivery!, settlement);
    await subscription.close();

    // Use a new transport, because the first transport remembers which messages failed.
    const otherSubscription = await fixture.subscribe(await fixture.transport());
    const [redelivery] = await otherSubscription.receive(1, waitMs);
    if (redelivery === undefined) return undefined;
    await settleOne(otherSubscription, redelivery, { kind: "ack" });
    return redelivery.counting.floor ?? 0;
  };

  brokerTest(
    "a message returned explicitly or by close() keeps a delivery count of 0",
    async (fixture) => {
      assert.equal(await deliveryCountAfter(fixture, { kind: "return" }), 0);
      assert.equal(await deliveryCountAfter(fixture, undefined), 0);
    },
  );

  brokerTest(
    `a retry's delivery count is ${other.keepsCount ? "kept" : "lost"} when its link closes`,
    async (fixture) => {
      const settlement: Settlement = {
        kind: "retry",
        body: bytes(SAMPLE_BODY),
        attempts: 1,
        delayMs: 0,
      };
      assert.equal(await deliveryCountAfter(fixture, settlement), other.keepsCount ? 1 : 0);
    },
  );

  brokerTest(
    `after 'leave', a message has a delivery count of ${other.countOfLeft}`,
    async (fixture) => {
      assert.equal(await deliveryCountAfter(fixture, { kind: "leave" }), other.countOfLeft);
    },
  );

  const rejectionResult = other.countOfRejected === undefined ? "dead-letters" : "redelivers";
  brokerTest(
    `after 'deadLetterNatively', the broker ${rejectionResult} the message`,
    async (fixture) => {
      const settlement: Settlement = { kind: "deadLetterNatively", reason: "failed" };
      const { countOfRejected, nativeDeadLetterQueue } = other;
      const waitMs = countOfRejected === undefined ? 500 : 10_000;
      const transport = await fixture.transport();
      const countMessages = async (queue: string): Promise<number> =>
        (await Array.fromAsync(transport.peek(queue, { max: 10_000 }))).length;
      // Earlier tests share the broker's dead-letter queue.
      const countBefore = nativeDeadLetterQueue ? await countMessages(nativeDeadLetterQueue) : 0;

      assert.equal(await deliveryCountAfter(fixture, settlement, waitMs), countOfRejected);
      if (nativeDeadLetterQueue === undefined) return;
      await eventually(async () =>
        assert.equal(await countMessages(nativeDeadLetterQueue), countBefore + 1)
      );
    },
  );

  brokerTest(
    "a returned message goes to another worker, at the latest when its link closes",
    async (fixture) => {
      const transport = await fixture.transport();
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
      const first = await fixture.subscribe(transport);
      const second = await fixture.subscribe(transport);
      const [delivery] = await first.receive(1, 10_000);
      await settleOne(first, delivery!, { kind: "return" });
      const beforeClose = await second.receive(1, other.returnsToLink ? 500 : 10_000);
      assert.equal(beforeClose.length, other.returnsToLink ? 0 : 1);
      await first.close();
      const redelivered = beforeClose.length > 0 ? beforeClose : await second.receive(1, 10_000);
      assert.equal(await settleOne(second, redelivered[0]!, { kind: "ack" }), "settled");
    },
  );

  brokerTest(
    "a delayed message fails only if its queue cannot delay, and the rest of its batch is confirmed",
    async (fixture) => {
      const transport = await fixture.transport();
      const messages = [
        { body: bytes(SAMPLE_BODY) },
        { body: bytes(SAMPLE_BODY), delayMs: 600 },
        { body: bytes(SAMPLE_BODY) },
      ];
      const outcomes = await transport.publish(fixture.queue, messages);
      const expected = ["confirmed", other.delaysAnywhere ? "confirmed" : "failed", "confirmed"];
      assert.deepEqual(outcomes.map(({ status }) => status), expected);
    },
  );
}
