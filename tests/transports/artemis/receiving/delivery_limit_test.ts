/**
 * Tests that only a handler's failure counts toward the broker's delivery limit
 * (`transports/artemis/subscription.ts` and `receiving/delivery_limits.ts`).
 *
 * The _delivery limit_ is `max-delivery-attempts`, which is 2 here. After that many counted
 * deliveries, the broker moves a message to its own dead-letter address, `DLA`. Artemis does not
 * count the deliveries of a _large message_, which by default has at least 102,400 bytes.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { ArtemisTransport } from "@bq/artemis";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_MESSAGE_ID, SAMPLE_URN, sampleBodyWith } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true, maxDeliveryAttempts: 2 }));

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore, timeoutMs: 240_000 });
}

const uniqueBody = (): Uint8Array =>
  bytes(sampleBodyWith({}).replace(SAMPLE_MESSAGE_ID, crypto.randomUUID()));

/** Counts a queue's ready, delayed and in-flight messages together. */
async function countMessages(transport: ArtemisTransport, queue: string): Promise<number> {
  const { ready, delayed, inFlight } = await transport.size(queue);
  return ready + delayed + inFlight;
}

for (const size of [1_000, 150_000]) {
  brokerTest(
    `messages of ${size} bytes are still on attempt 1 after 50 workers close with handlers running`,
    async (fixture) => {
      const count = size > 100_000 ? 10 : 100;
      const paddedBody = sampleBodyWith({ data: `"data":{"pad":"${"x".repeat(size)}"}` });
      const transport = await fixture.transport();
      for (let n = 0; n < count; n++) {
        await transport.publish(fixture.queue, [{
          body: bytes(paddedBody.replace(SAMPLE_MESSAGE_ID, crypto.randomUUID())),
        }]);
      }

      // Each worker closes while its handlers hang, and so requeues its messages.
      for (let restart = 0; restart < 50; restart++) {
        const { bq } = fixture.client({ deadLetter: true, shutdownTimeoutMs: 10, prefetch: count });
        let started = 0;
        bq.handle(SAMPLE_URN, () => {
          started++;
          return new Promise(() => {});
        });
        const running = bq.run({ concurrency: restart % 2 === 0 ? 1 : count });
        await eventually(() => started > 0);
        await bq.close();
        await running;
      }
      assert.equal(await countMessages(transport, "DLA"), 0);

      // A healthy worker then handles every message once.
      const ids = new Set<string>();
      const { bq } = fixture.client();
      const attempts = new Set<number>();
      bq.handle(SAMPLE_URN, (_, { messageId, attempt }) => {
        ids.add(messageId);
        attempts.add(attempt);
      });
      const { handled } = await bq.consume({ maxMessages: count, waitMs: 30_000 });
      assert.equal(handled, count);
      assert.equal(ids.size, count);
      assert.deepEqual([...attempts], [1]);
    },
  );
}

brokerTest(
  "deliveriesLeft reflects the delivery limit, and falls after a retry but not after a return",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body: uniqueBody() }]);
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 1,
      maxAttempts: 3,
      receiving: new AbortController().signal,
      lost: () => {},
    });
    const unstarted = { kind: "return", unstarted: true } as const;
    // Wait until the transport has read the limit from the broker.
    await eventually(async () => {
      const [delivery] = await subscription.receive(1, 30_000);
      await subscription.settle([{ delivery: delivery!, settlement: unstarted }])[0];
      return delivery!.deliveriesLeft !== undefined;
    });

    const deliveriesLeft: unknown[] = [];
    const retry = { kind: "retry", body: uniqueBody(), attempts: 1, delayMs: 0 } as const;
    for (const settlement of [unstarted, retry, { kind: "ack" }] as const) {
      const [delivery] = await subscription.receive(1, 30_000);
      deliveriesLeft.push(delivery!.deliveriesLeft);
      await subscription.settle([{ delivery: delivery!, settlement }])[0];
    }
    // With a limit of 2, one delivery is left at first, one after the return, and none after the
    // retry.
    assert.deepEqual(deliveriesLeft, [1, 1, 0]);
  },
);

brokerTest("a worker warns with promiseLimited if the delivery limit is 1", async (fixture) => {
  const settings = JSON.stringify({ maxDeliveryAttempts: 1 });
  await fixture.peer.manage("broker", "addAddressSettings", fixture.queue, settings);
  const { bq, seen } = fixture.client({ deadLetter: true });
  bq.handle(SAMPLE_URN, () => {});
  await bq.consume({ waitMs: 0 });
  await eventually(() =>
    seen.of("warning").some(({ code, exception }) =>
      code === "promiseLimited" && exception === "artemisSingleDelivery"
    )
  );
});

brokerTest(
  "a worker warns only at the first large message that its deliveries are not counted",
  async (fixture) => {
    const { bq, seen } = fixture.client({ deadLetter: true });
    const warningsAtEachMessage: number[] = [];
    const isLargeMessageWarning = ({ code, message }: { code: string; message: string }): boolean =>
      code === "promiseLimited" && /large message/.test(message);
    bq.handle(
      SAMPLE_URN,
      () =>
        void warningsAtEachMessage.push(seen.of("warning").filter(isLargeMessageWarning).length),
    );
    for (const size of [1_000, 150_000, 150_000]) {
      await bq.publish(SAMPLE_URN, { pad: "x".repeat(size) });
      await bq.consume({ maxMessages: 1, waitMs: 60_000 });
    }
    assert.deepEqual(warningsAtEachMessage, [0, 1, 1]);
  },
);

// Contract: X12.
brokerTest(
  "a message with an unknown URN can be released more often than the delivery limit",
  async (fixture) => {
    const transport = await fixture.transport();
    await transport.publish(fixture.queue, [{ body: uniqueBody() }]);
    const { bq } = fixture.client({ onUnknownUrn: "release" });
    bq.handle("urn:babel:shop:another", () => {});
    for (let n = 0; n < 5; n++) {
      const { released } = await bq.consume({ maxMessages: 1, waitMs: 30_000 });
      assert.equal(released, 1, `round ${n} released ${released} messages`);
    }
    await bq.close();
    await eventually(async () => assert.equal(await countMessages(transport, fixture.queue), 1));
    assert.equal(await countMessages(transport, "DLA"), 0);
  },
);

interface DeadLetterOutage {
  readonly deadLetterQueue: string;
  /** The number of failed writes to wait for before calling `fix`. */
  readonly failedWrites: number;
  /** Makes the dead-letter queue writable, and removes exactly one message from it. */
  readonly fix: () => Promise<unknown>;
}

/**
 * Fails a message while its dead letter cannot be written. Asserts that the dead letter is written
 * after the fix, that the handler ran only once, and that the broker moved nothing to `DLA`.
 */
async function assertDeadLettersAfterOutage(
  fixture: Fixture,
  { deadLetterQueue, failedWrites, fix }: DeadLetterOutage,
): Promise<void> {
  const transport = await fixture.transport();
  const countBefore = await countMessages(transport, deadLetterQueue);
  await transport.publish(fixture.queue, [{ body: uniqueBody() }]);
  const { bq, seen } = fixture.client({ deadLetter: deadLetterQueue, maxAttempts: 1 });
  let handlerCalls = 0;
  bq.handle(SAMPLE_URN, () => {
    handlerCalls++;
    throw new Error("fails");
  });
  const running = bq.run();
  await eventually(() => seen.of("writeFailed").length >= failedWrites, { timeoutMs: 120_000 });
  assert.equal(await countMessages(transport, "DLA"), 0);

  await fix();
  await eventually(async () => {
    // `fix` removed one message, and the worker added one.
    assert.equal(await countMessages(transport, deadLetterQueue), countBefore);
    assert.equal(await countMessages(transport, fixture.queue), 0);
  }, { timeoutMs: 60_000 });
  await bq.close();
  await running;
  assert.equal(handlerCalls, 1);
  assert.equal(await countMessages(transport, "DLA"), 0);
}

brokerTest(
  "failed writes to a missing dead-letter queue do not count toward the delivery limit",
  async (fixture) => {
    await fixture.forbidDead();
    await assertDeadLettersAfterOutage(fixture, {
      deadLetterQueue: fixture.dead,
      failedWrites: 4,
      fix: async () => {
        await fixture.peer.manage("broker", "removeAddressSettings", fixture.dead);
        await eventually(async () => (await fixture.peer.receive(fixture.dead)).length === 1);
      },
    });
  },
);

brokerTest(
  "a failed write to a full dead-letter queue does not count toward the delivery limit",
  async (fixture) => {
    // On the test broker, an address named `full.*` is full at three messages.
    const deadLetterQueue = `full.${fixture.queue}`;
    for (let n = 0; n < 3; n++) await fixture.peer.send(deadLetterQueue, { body: "in the way" });
    await assertDeadLettersAfterOutage(fixture, {
      deadLetterQueue,
      failedWrites: 1,
      fix: () => fixture.peer.receive(deadLetterQueue, 1),
    });
  },
);
