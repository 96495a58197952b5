/**
 * Tests refusals that look permanent but may be temporary (`publisher.ts`, `publishing/queues.ts`
 * and `connection.ts` in `transports/rabbitmq/`).
 *
 * A new quorum queue refuses messages until it has a leader. An empty queue may be such a queue, so
 * the publisher _waits for a leader_: it resends a refused first message for a limited time. On a
 * clock whose `elapsed()` stays at 0, that time never runs out.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import type { PublishOutcome } from "@bq/core/transport";
import amqp from "amqplib";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";
import { assertOutlastsBalancer } from "./balancer.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentRabbitmq();
const broker = brokerOfFile(ignore, () => startRabbitmq());
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore });

const body: Uint8Array = bytes(SAMPLE_BODY);

/** How long the publisher sleeps between sends while it waits for a leader. */
const RESEND_INTERVAL_MS = 50;

/** Arguments that make a queue refuse every publish, like a quorum queue without a leader. */
const REFUSES_PUBLISHES = { "x-max-length": 0, "x-overflow": "reject-publish" };

/** Opens a connection that applies `patch` to each channel from `createChannel()`. */
async function connectWithPatchedChannels(
  { url }: Fixture,
  patch: (channel: amqp.Channel) => void,
): Promise<amqp.ChannelModel> {
  const connection = await amqp.connect(url, { noDelay: true });
  const createChannel = connection.createChannel.bind(connection);
  connection.createChannel = async () => {
    const channel = await createChannel();
    patch(channel);
    return channel;
  };
  return connection;
}

/** Asserts that a publish has failed with an error that matches `expected`. */
function assertPublishFailed([outcome]: readonly PublishOutcome[], expected: RegExp): void {
  assert.equal(outcome?.status, "failed");
  assert.match(outcome.error.message, expected);
}

it("publish() succeeds if another client declares the queue first, with different arguments", async (fixture) => {
  const connection = await connectWithPatchedChannels(fixture, (channel) => {
    const assertQueue = channel.assertQueue.bind(channel);
    channel.assertQueue = async (queue, options) => {
      await fixture.admin.declare(fixture.queue, { "x-max-length": 10 });
      return await assertQueue(queue, options);
    };
  });
  const { transport } = await fixture.open({ client: connection });
  const outcomes = await transport.publish(fixture.queue, [{ body }]);
  await transport.close();
  await connection.close();
  assert.deepEqual(outcomes, [{ status: "confirmed" }]);
});

it("the first publish to an empty queue is resent until the broker accepts it", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, REFUSES_PUBLISHES);
  let waits = 0;
  const sleep: typeof systemClock.sleep = async (ms, signal) => {
    const isResendWait = ms === RESEND_INTERVAL_MS;
    if (isResendWait) waits++;
    if (isResendWait && waits === 3) {
      // Imitate the election of a leader: from now on, the queue accepts messages.
      await admin.delete(queue);
      await admin.declare(queue);
    }
    await systemClock.sleep(ms, signal);
  };
  const transport = fixture.transport();
  await transport.open(context({ clock: { ...systemClock, elapsed: () => 0, sleep } }));
  assert.deepEqual(await transport.publish(queue, [{ body }]), [{ status: "confirmed" }]);
  assert.equal(waits, 3);
  assert.equal(await admin.count(queue), 1);
});

it("a worker recovers after a load balancer has replied in HTTP while the broker was down", (fixture) =>
  assertOutlastsBalancer(fixture, fixture.url));

it("publish() fails without waiting for a leader if the empty queue has since become full", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, { "x-max-length": 1, "x-overflow": "reject-publish" });
  const connection = await amqp.connect(fixture.url, { noDelay: true });
  const createConfirmChannel = connection.createConfirmChannel.bind(connection);
  connection.createConfirmChannel = async () => {
    await admin.put(queue, body);
    return await createConfirmChannel();
  };
  const transport = fixture.transport({ client: connection });
  // On this clock the wait for a leader never ends.
  await transport.open(context({ clock: { ...systemClock, elapsed: () => 0 } }));
  const outcomes = await transport.publish(queue, [{ body }]);
  await transport.close();
  await connection.close();
  assertPublishFailed(outcomes, /the queue may be full/);
});

it("a publish that times out while waiting for a leader reports the broker's refusal", async (fixture) => {
  await fixture.admin.declare(fixture.queue, REFUSES_PUBLISHES);
  const deadline = new AbortController();
  const sleep: typeof systemClock.sleep = (ms, signal) => {
    if (ms === RESEND_INTERVAL_MS) deadline.abort();
    return systemClock.sleep(ms, signal);
  };
  const transport = fixture.transport();
  await transport.open(context({ clock: { ...systemClock, elapsed: () => 0, sleep } }));
  const outcomes = await transport.publish(fixture.queue, [{ body }], deadline);
  assertPublishFailed(outcomes, /timed out: the broker rejected the message/);
});

it("a delay exchange that was refused is declared again after a minute, and not before", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  let declarations = 0;
  let hasPlugin = false;
  const connection = await connectWithPatchedChannels(fixture, (channel) => {
    const assertExchange = channel.assertExchange.bind(channel);
    channel.assertExchange = (name, type, options) => {
      declarations++;
      // The delay plugin does not ship with RabbitMQ, so a direct exchange stands in for it.
      if (hasPlugin) return assertExchange(name, "direct", { autoDelete: true });
      return assertExchange(name, type, options);
    };
  });
  let nowMs = 0;
  const transport = fixture.transport({ client: connection, delay: { exchange } });
  await transport.open(context({ clock: { ...systemClock, elapsed: () => nowMs } }));
  const tries: unknown[] = [];
  for (const atMs of [0, 59_999, 60_000]) {
    nowMs = atMs;
    const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }]);
    tries.push({ atMs, status: outcome!.status, declarations });
    hasPlugin = true;
  }
  await transport.close();
  await connection.close();
  assert.deepEqual(tries, [
    { atMs: 0, status: "failed", declarations: 1 },
    { atMs: 59_999, status: "failed", declarations: 1 },
    { atMs: 60_000, status: "confirmed", declarations: 2 },
  ]);
});

it("a delayed publish fails with the broker's reason if its delay queue cannot be declared", async (fixture) => {
  // The broker refuses a negative TTL with 406, and the reserved name prefix `amq.` with 403.
  const refusals = [
    {
      prefix: "",
      args: { "x-message-ttl": -1 },
      cause: /Cannot use delay queue .*invalid arg 'x-message-ttl'/,
    },
    {
      prefix: "amq.",
      args: {},
      cause: /Cannot use delay queue .*this user is not allowed to declare it/,
    },
  ] as const;
  await fixture.admin.declare(fixture.queue);
  for (const { prefix, args, cause } of refusals) {
    const connection = await connectWithPatchedChannels(fixture, (channel) => {
      const assertQueue = channel.assertQueue.bind(channel);
      channel.assertQueue = (queue) => assertQueue(prefix + queue, { arguments: args });
    });
    const { transport } = await fixture.open({ client: connection, delay: "queues" });
    const outcomes = await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }]);
    await transport.close();
    await connection.close();
    assertPublishFailed(outcomes, cause);
  }
});
