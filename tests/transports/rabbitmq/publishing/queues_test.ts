/**
 * Declared and checked queues, and the queues of delays.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type ConnectionError, RetryAfterError } from "@bq/core";
import { DELAYS_MS, quorumDelayQueueOf, type rabbitmq } from "@bq/rabbitmq";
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

/** Fails one message so that it is delayed; returns the last events of the worker. */
async function delayOnce(
  { client, queue }: Fixture,
  transport: ReturnType<typeof rabbitmq>,
): Promise<void> {
  const { bq, seen } = client({ maxAttempts: 3 }, transport);
  bq.handle(SAMPLE_URN, () => {
    throw new RetryAfterError(100);
  });
  await bq.publish(SAMPLE_URN, {}, { queue });
  await bq.consume(ONE_MESSAGE);
  await seen.waitFor("retried");
  await bq.close();
}

for (
  const [name, args] of [
    ["quorum", QUORUM],
    ["with a limit", { "x-max-length": 10 }],
    ["with priorities", { "x-max-priority": 5 }],
  ] as const
) {
  it(`an existing queue is used as it is: ${name}`, async ({ client, admin, queue }) => {
    await admin.declare(queue, args);
    const { bq, seen } = client();
    bq.handle(SAMPLE_URN, () => {});
    await bq.publish(SAMPLE_URN, {});
    await bq.consume(ONE_MESSAGE);
    assert.equal(seen.of("handled").length, 1);
  });
}

it("a declaration with arguments is made, also for dead-letter records and delays as far as it fits", async (fixture) => {
  const { client, admin, queue } = fixture;
  const given = { ...QUORUM, "x-max-length": 10 };
  const { bq, seen } = client(
    { deadLetter: true, maxAttempts: 2 },
    fixture.transport({ arguments: given }),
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
  const options = (args: object): object => ({ durable: true, arguments: args });
  assert.equal(await admin.matches(queue, options({ ...QUORUM, "x-max-length": 10 })), true);
  assert.equal(await admin.matches(`${queue}.dlq`, options(QUORUM)), true);
  assert.equal(
    await admin.matches(
      quorumDelayQueueOf(queue, 1_000),
      options({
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

it("a declaration that the existing queue contradicts ends the work, and the error names the way out", async (fixture) => {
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

it("'passive' declares nothing; a worker waits until the queue exists", async (fixture) => {
  const { admin, queue } = fixture;
  const { bq, seen } = fixture.client({}, fixture.transport({ queues: "passive" }));
  bq.handle(SAMPLE_URN, () => {});
  await assert.rejects(
    bq.publish(SAMPLE_URN, {}),
    /does not exist, and is not declared automatically because 'queues' is 'passive'/,
  );
  assert.equal(await admin.count(queue), null);
  const stop = new AbortController();
  const run = bq.run({ signal: stop.signal });
  await seen.waitFor("receiveFailed");
  await admin.declare(queue, QUORUM);
  await bq.publish(SAMPLE_URN, {});
  await seen.waitFor("handled");
  stop.abort();
  await run;
});

it("'leave' declares nothing, and the worker delays a retry locally", async (fixture) => {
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
  assert.ok(timesMs[1]! - timesMs[0]! >= 290, `after ${timesMs[1]! - timesMs[0]!} ms`);
  for (const ms of DELAYS_MS) assert.equal(await admin.count(quorumDelayQueueOf(queue, ms)), null);
});

it("a delay queue is durable, sends back, and other consumers of the queue never see it", async (fixture) => {
  const { admin, queue } = fixture;
  await delayOnce(fixture, fixture.transport());
  const delay = quorumDelayQueueOf(queue, 1_000);
  assert.equal(
    await admin.matches(delay, {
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
  await eventually(async () => await admin.count(queue) === 1);
  assert.equal(await admin.count(delay), 0);
});

it("delays are rounded up to the next queue, and none waits behind a longer one", async (fixture) => {
  const { transport } = await fixture.open({ delay: "queues" });
  const delays = [1_500, 900, 45_000, 1];
  for (const delayMs of delays) await transport.publish(fixture.queue, [{ body, delayMs }]);
  const waiting = (ms: number): Promise<number | null> =>
    fixture.admin.count(quorumDelayQueueOf(fixture.queue, ms));
  await eventually(async () => await waiting(60_000) === 1);
  assert.ok((await waiting(2_000))! <= 1);
  await eventually(async () => await fixture.admin.count(fixture.queue) === 3);
  await eventually(async () => await waiting(60_000) === 1);
});

it("a delayed publish is refused without a way to delay, and beyond thirty days with one", async (fixture) => {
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

it("a deleted delay queue is declared again", async (fixture) => {
  const { transport } = await fixture.open({ delay: "queues" });
  await transport.publish(fixture.queue, [{ body, delayMs: 60_000 }]);
  await fixture.admin.delete(quorumDelayQueueOf(fixture.queue, 60_000));
  const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 60_000 }]);
  assert.equal(outcome!.status, "confirmed");
  await eventually(async () =>
    await fixture.admin.count(quorumDelayQueueOf(fixture.queue, 60_000)) === 1
  );
});

it("a delay exchange gets the message with its delay in milliseconds", async (fixture) => {
  // The plugin is not part of RabbitMQ: an exchange of this name that does not delay stands in.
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

it("a retry through a delay exchange has the new delay, and a later one without has none", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  const channel = await fixture.admin.channel();
  await channel.assertExchange(exchange, "direct", { durable: true });
  await fixture.admin.declare(fixture.queue);
  await channel.bindQueue(fixture.queue, exchange, fixture.queue);
  const transport = fixture.transport({ delay: { exchange }, queues: "leave" });
  const { bq } = fixture.client({ maxAttempts: 5 }, transport);
  let calls = 0;
  bq.handle(SAMPLE_URN, () => {
    throw ++calls === 1 ? new RetryAfterError(2_000) : new Error("boom");
  });
  await bq.publish(SAMPLE_URN, {});
  await bq.consume(ONE_MESSAGE);
  await bq.consume(ONE_MESSAGE);
  await bq.close();
  const copy = await fixture.admin.take(fixture.queue);
  assert.equal(copy.fields.exchange, "");
  assert.deepEqual([headersOf(copy)["x-delay"], headersOf(copy)["x-attempts"]], [undefined, 2]);
  await channel.deleteExchange(exchange);
  await channel.close();
});

it("a delay exchange is declared as one of the plugin, and without that the error names it", async (fixture) => {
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

it("a name that RabbitMQ has no room for is refused", async (fixture) => {
  const { transport } = await fixture.open();
  await assert.rejects(transport.publish("", [{ body }]), { code: "invalid_option" });
  await assert.rejects(transport.publish("ü".repeat(128), [{ body }]), /256 bytes/);
});
