/**
 * Tests how the transport declares and checks queues, and where it sends delayed messages
 * (`transports/rabbitmq/publishing/queues.ts`, `delays.ts`).
 *
 * A _delay queue_ holds messages for a fixed time of at least 1 s, and then passes them to their
 * _work queue_. A _delay exchange_ is the alternative that RabbitMQ's delayed-message plugin
 * offers.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type ConnectionError, RetryAfterError } from "@bq/core";
import type { rabbitmq } from "@bq/rabbitmq";
import {
  DELAYS_MS,
  quorumDelayQueueOf,
} from "../../../../transports/rabbitmq/publishing/delays.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, headersOf, ONE_MESSAGE, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const QUORUM = { "x-queue-type": "quorum" } as const;
const body: Uint8Array = bytes(SAMPLE_BODY);

/** Publishes a message and fails it once, so that its retry goes to a delay queue. */
async function delayOnce(
  { client, queue }: Fixture,
  transport: ReturnType<typeof rabbitmq>,
  delayMs: number,
): Promise<void> {
  const { bq, seen } = client({ maxAttempts: 3 }, transport);
  bq.handle(SAMPLE_URN, () => {
    throw new RetryAfterError(delayMs);
  });
  await bq.publish(SAMPLE_URN, {}, { queue });
  await bq.consume(ONE_MESSAGE);
  await seen.waitFor("retried");
  await bq.close();
}

for (
  const { what, args } of [
    { what: "of type quorum", args: QUORUM },
    { what: "with a length limit", args: { "x-max-length": 10 } },
    { what: "with priorities", args: { "x-max-priority": 5 } },
  ] as const
) {
  it(`a client publishes to and consumes from an existing queue ${what}`, async ({ client, admin, queue }) => {
    await admin.declare(queue, args);
    const { bq, seen } = client();
    bq.handle(SAMPLE_URN, () => {});
    await bq.publish(SAMPLE_URN, {});
    await bq.consume(ONE_MESSAGE);
    assert.equal(seen.of("handled").length, 1);
  });
}

it("'arguments' apply to the work queue, while its dead-letter and delay queues share only the type", async (fixture) => {
  const { client, admin, queue } = fixture;
  const workQueueArguments = { ...QUORUM, "x-max-length": 10 };
  const { bq, seen } = client(
    { deadLetter: true, maxAttempts: 2 },
    fixture.transport({ arguments: workQueueArguments }),
  );
  bq.handle(SAMPLE_URN, () => {
    throw new RetryAfterError(100);
  });
  await bq.publish(SAMPLE_URN, {});
  const stop = new AbortController();
  const run = bq.run({ signal: stop.signal });
  await seen.waitFor("deadLettered");
  stop.abort();
  await run;
  const durableWith = (args: object): object => ({ durable: true, arguments: args });
  assert.equal(await admin.matches(queue, durableWith({ ...QUORUM, "x-max-length": 10 })), true);
  assert.equal(await admin.matches(`${queue}.dlq`, durableWith(QUORUM)), true);
  assert.equal(
    await admin.matches(
      quorumDelayQueueOf(queue, 1_000),
      durableWith({
        ...QUORUM,
        "x-message-ttl": 1_000,
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": queue,
        "x-dead-letter-strategy": "at-least-once",
        "x-overflow": "reject-publish",
      }),
    ),
    true,
  );
});

it("run() rejects with a fatal error that names the option if 'arguments' conflict with the existing queue", async (fixture) => {
  await fixture.admin.declare(fixture.queue);
  const { bq } = fixture.client({}, fixture.transport({ arguments: QUORUM }));
  bq.handle(SAMPLE_URN, () => {});
  await assert.rejects(bq.run(), (error: ConnectionError) => {
    assert.equal(error.fatal, true);
    assert.match(
      error.message,
      new RegExp(`'${fixture.queue}'.*inequivalent arg.*the 'arguments' option`),
    );
    return true;
  });
});

it("with queues: 'passive', a missing queue fails publish(), and a worker waits until it exists", async (fixture) => {
  const { admin, queue } = fixture;
  const { bq, seen } = fixture.client({}, fixture.transport({ queues: "passive" }));
  bq.handle(SAMPLE_URN, () => {});
  await assert.rejects(
    bq.publish(SAMPLE_URN, {}),
    /does not exist, and is not declared automatically because 'queues' is 'passive'/,
  );
  assert.equal(await admin.count(queue), null);

  // The worker cannot receive until someone else declares the queue.
  const stop = new AbortController();
  const run = bq.run({ signal: stop.signal });
  await seen.waitFor("receiveFailed");
  await admin.declare(queue, QUORUM);
  await bq.publish(SAMPLE_URN, {});
  await seen.waitFor("handled");
  stop.abort();
  await run;
});

it("with queues: 'leave', no delay queue is declared, and a retry waits in the worker", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue);
  const { bq, seen } = fixture.client(
    { maxAttempts: 3, retry: { baseMs: 300 } },
    fixture.transport({ queues: "leave" }),
  );
  const timesMs: number[] = [];
  bq.handle(SAMPLE_URN, () => {
    timesMs.push(performance.now());
    if (timesMs.length === 1) throw new Error("boom");
  });
  await bq.publish(SAMPLE_URN, {});
  const stop = new AbortController();
  const run = bq.run({ signal: stop.signal });
  await seen.waitFor("handled");
  stop.abort();
  await run;
  // The bound is `baseMs`, less a margin of 10 ms.
  const waitedMs = timesMs[1]! - timesMs[0]!;
  assert.ok(waitedMs >= 290, `the retry ran after only ${waitedMs} ms`);
  for (const ms of DELAYS_MS) {
    const count = await admin.count(quorumDelayQueueOf(queue, ms));
    assert.equal(count, null, `the delay queue for ${ms} ms exists`);
  }
});

it("a delay queue is durable, hides a retry from other consumers, and then returns it to the work queue", async (fixture) => {
  const { admin, queue } = fixture;
  await delayOnce(fixture, fixture.transport(), 100);
  const delayQueue = quorumDelayQueueOf(queue, 1_000);
  assert.equal(
    await admin.matches(delayQueue, {
      durable: true,
      arguments: {
        "x-message-ttl": 1_000,
        ...QUORUM,
        "x-dead-letter-strategy": "at-least-once",
        "x-overflow": "reject-publish",
        "x-dead-letter-exchange": "",
        "x-dead-letter-routing-key": queue,
      },
    }),
    true,
  );
  await eventually(async () => assert.equal(await admin.count(queue), 1));
  assert.equal(await admin.count(delayQueue), 0);

  // During a delay that outlasts the test, another consumer finds nothing.
  await admin.take(queue);
  await delayOnce(fixture, fixture.transport(), 600_000);
  await assert.rejects(admin.take(queue), /it is empty/);
});

it("delays are rounded up to the next delay queue, and a long delay does not block shorter ones", async (fixture) => {
  const { transport } = await fixture.open({ delay: "queues" });
  // These round up to 2 s, 1 s, 60 s and 1 s.
  const delays = [1_500, 900, 45_000, 1];
  for (const delayMs of delays) await transport.publish(fixture.queue, [{ body, delayMs }]);
  const countInDelayQueue = (ms: number): Promise<number | null> =>
    fixture.admin.count(quorumDelayQueueOf(fixture.queue, ms));
  await eventually(async () => assert.equal(await countInDelayQueue(60_000), 1));
  // The 2 s delay may already be over.
  const twoSecondCount = (await countInDelayQueue(2_000))!;
  assert.ok(twoSecondCount <= 1, `the 2 s delay queue has ${twoSecondCount} messages`);

  // The three short delays expire while the long one is still pending.
  await eventually(async () => assert.equal(await fixture.admin.count(fixture.queue), 3));
  await eventually(async () => assert.equal(await countInDelayQueue(60_000), 1));
});

it("publish() rejects any delay without the 'delay' option, and a delay over 30 days with it", async (fixture) => {
  const plain = await fixture.open();
  await assert.rejects(plain.transport.publish(fixture.queue, [{ body, delayMs: 1 }]), {
    code: "unsupported",
    message: /need the 'delay' option.*; the delay is 1 ms/,
  });
  const { transport } = await fixture.open({ delay: "queues" });
  await assert.rejects(transport.publish(fixture.queue, [{ body, delayMs: 2_592_000_001 }]), {
    code: "unsupported",
    message: /exceeds the maximum of 2592000000 ms/,
  });
  const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 2_592_000_000 }]);
  assert.equal(outcome!.status, "confirmed");
});

it("a deleted delay queue is declared again by the next delayed publish", async (fixture) => {
  const { transport } = await fixture.open({ delay: "queues" });
  await transport.publish(fixture.queue, [{ body, delayMs: 60_000 }]);
  await fixture.admin.delete(quorumDelayQueueOf(fixture.queue, 60_000));
  const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 60_000 }]);
  assert.equal(outcome!.status, "confirmed");
  await eventually(async () =>
    assert.equal(await fixture.admin.count(quorumDelayQueueOf(fixture.queue, 60_000)), 1)
  );
});

it("only a delayed message goes through the delay exchange, with x-delay in whole milliseconds", async (fixture) => {
  // The plugin does not ship with RabbitMQ, so a direct exchange, which does not delay, stands in.
  const exchange = `delayed-${fixture.queue}`;
  const channel = await fixture.admin.channel();
  await channel.assertExchange(exchange, "direct", { durable: true });
  await fixture.admin.declare(fixture.queue);
  await channel.bindQueue(fixture.queue, exchange, fixture.queue);
  const { transport } = await fixture.open({ delay: { exchange }, queues: "passive" });
  await transport.publish(fixture.queue, [{ body, delayMs: 1_500.5 }, { body }]);
  const delayed = await fixture.admin.take(fixture.queue);
  assert.equal(delayed.fields.exchange, exchange);
  assert.equal(headersOf(delayed)["x-delay"], 1_501);
  const plain = await fixture.admin.take(fixture.queue);
  assert.equal(plain.fields.exchange, "");
  assert.equal(headersOf(plain)["x-delay"], undefined);
  await channel.deleteExchange(exchange);
  await channel.close();
});

it("a delayed retry carries its x-delay through the delay exchange, and a later immediate retry has no x-delay", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  const channel = await fixture.admin.channel();
  await channel.assertExchange(exchange, "direct", { durable: true });
  await fixture.admin.declare(fixture.queue);
  await channel.bindQueue(fixture.queue, exchange, fixture.queue);
  // This queue also gets every message that goes through the exchange.
  const observerQueue = fixture.admin.queue();
  await fixture.admin.declare(observerQueue);
  await channel.bindQueue(observerQueue, exchange, fixture.queue);
  const transport = fixture.transport({ delay: { exchange }, queues: "leave" });
  const { bq } = fixture.client({ maxAttempts: 5 }, transport);
  let calls = 0;
  bq.handle(SAMPLE_URN, () => {
    calls++;
    throw calls === 1 ? new RetryAfterError(2_000) : new Error("boom");
  });
  await bq.publish(SAMPLE_URN, {});
  await bq.consume(ONE_MESSAGE);
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const delayedCopy = await fixture.admin.take(observerQueue);
  assert.equal(headersOf(delayedCopy)["x-delay"], 2_000);
  const copy = await fixture.admin.take(fixture.queue);
  assert.equal(copy.fields.exchange, "");
  assert.equal(headersOf(copy)["x-delay"], undefined);
  assert.equal(headersOf(copy)["x-attempts"], 2);
  await channel.deleteExchange(exchange);
  await channel.close();
});

it("if the broker cannot declare an x-delayed-message exchange, a delayed publish fails and names the plugin", async (fixture) => {
  const { transport } = await fixture.open({ delay: { exchange: `delayed-${fixture.queue}` } });
  const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }], {
    signal: AbortSignal.timeout(20_000),
  });
  assert.equal(outcome!.status, "failed");
  const { error } = outcome as { error: Error };
  assert.match(
    error.message,
    /x-delayed-message.*rabbitmq_delayed_message_exchange is not enabled/s,
  );
});

it("publish() rejects a queue name that is empty or longer than 255 bytes", async (fixture) => {
  const { transport } = await fixture.open();
  await assert.rejects(transport.publish("", [{ body }]), { code: "invalid_option" });
  await assert.rejects(transport.publish("ü".repeat(128), [{ body }]), /256 bytes/);
});
