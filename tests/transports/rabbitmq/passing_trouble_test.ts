/**
 * Refusals that look final and pass by themselves.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { settleOne } from "@bq/core/testing";
import type { Delivery, PublishOutcome } from "@bq/core/transport";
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

/** It refuses as a quorum queue without a leader does. */
const TAKES_NOTHING = { "x-max-length": 0, "x-overflow": "reject-publish" };

/** Opens a connection whose channels are changed before their use. */
async function connectWith(
  { url }: Fixture,
  change: (channel: amqp.Channel) => void,
): Promise<amqp.ChannelModel> {
  const connection = await amqp.connect(url, { noDelay: true });
  const createChannel = connection.createChannel.bind(connection);
  connection.createChannel = async () => {
    const channel = await createChannel();
    change(channel);
    return channel;
  };
  return connection;
}

/** The error text of a publish that must have failed. */
function failureOf([outcome]: readonly PublishOutcome[]): string {
  assert.equal(outcome?.status, "failed");
  return outcome.error.message;
}

it("a queue that another client declares first, with other arguments, is used as it is", async (fixture) => {
  const connection = await connectWith(fixture, (channel) => {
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

it("the first publish to a queue that was found empty is repeated while the broker refuses it", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, TAKES_NOTHING);
  let waits = 0;
  const sleep: typeof systemClock.sleep = async (ms, signal) => {
    if (ms === 50 && ++waits === 3) {
      await admin.delete(queue);
      await admin.declare(queue);
    }
    await systemClock.sleep(ms, signal);
  };
  const transport = fixture.transport();
  await transport.open(context({ clock: { ...systemClock, elapsed: () => 0, sleep } }));
  assert.deepEqual(await transport.publish(queue, [{ body }]), [{ status: "confirmed" }]);
  assert.deepEqual([waits, await admin.count(queue)], [3, 1]);
});

it("a load balancer that answers in HTTP while the broker is away does not end the worker", (fixture) =>
  assertOutlastsBalancer(fixture, fixture.url));

it("a queue that was found empty and is full by now fails the publish without the wait for a leader", async (fixture) => {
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
  assert.match(failureOf(outcomes), /the queue may be full/);
});

it("a publish whose time ends in the wait for a leader names the refusal", async (fixture) => {
  await fixture.admin.declare(fixture.queue, TAKES_NOTHING);
  const deadline = new AbortController();
  const sleep: typeof systemClock.sleep = (ms, signal) => {
    if (ms === 50) deadline.abort();
    return systemClock.sleep(ms, signal);
  };
  const transport = fixture.transport();
  await transport.open(context({ clock: { ...systemClock, elapsed: () => 0, sleep } }));
  const outcomes = await transport.publish(fixture.queue, [{ body }], deadline);
  assert.match(failureOf(outcomes), /timed out: the broker rejected the message/);
});

it("a delay exchange that was refused is declared again after a minute, and not before", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  let declarations = 0;
  let hasPlugin = false;
  const connection = await connectWith(fixture, (channel) => {
    const assertExchange = channel.assertExchange.bind(channel);
    channel.assertExchange = (name, type, options) => {
      declarations++;
      // The plugin is not part of RabbitMQ: an exchange that does not delay stands in.
      if (hasPlugin) return assertExchange(name, "direct", { autoDelete: true });
      return assertExchange(name, type, options);
    };
  });
  let nowMs = 0;
  const transport = fixture.transport({ client: connection, delay: { exchange } });
  await transport.open(context({ clock: { ...systemClock, elapsed: () => nowMs } }));
  const tries: unknown[] = [];
  for (nowMs of [0, 59_999, 60_000]) {
    const [outcome] = await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }]);
    tries.push([outcome!.status, declarations]);
    hasPlugin = true;
  }
  await transport.close();
  await connection.close();
  assert.deepEqual(tries, [["failed", 1], ["failed", 1], ["confirmed", 2]]);
});

it("a delay queue that the broker refuses to declare fails the publish with that cause", async (fixture) => {
  // The broker refuses a negative time to live with 406, and a name of its own with 403.
  const refusals = [
    ["", { "x-message-ttl": -1 }, /Cannot use delay queue .*invalid arg 'x-message-ttl'/],
    ["amq.", {}, /Cannot use delay queue .*this user is not allowed to declare it/],
  ] as const;
  await fixture.admin.declare(fixture.queue);
  for (const [prefix, args, cause] of refusals) {
    const connection = await connectWith(fixture, (channel) => {
      const assertQueue = channel.assertQueue.bind(channel);
      channel.assertQueue = (queue) => assertQueue(prefix + queue, { arguments: args });
    });
    const { transport } = await fixture.open({ client: connection, delay: "queues" });
    const outcomes = await transport.publish(fixture.queue, [{ body, delayMs: 1_000 }]);
    await transport.close();
    await connection.close();
    assert.match(failureOf(outcomes), cause);
  }
});

it("a copy that is refused after a long local delay returns its message, because the worker has gone on", async (fixture) => {
  const { admin, queue } = fixture;
  await admin.declare(queue, { "x-max-length": 1, "x-overflow": "reject-publish" });
  await admin.put(queue, body);
  const delayMs = 30_000;
  let nowMs = 0;
  const sleep: typeof systemClock.sleep = (ms, signal) =>
    ms === delayMs ? Promise.resolve(void (nowMs += ms)) : systemClock.sleep(ms, signal);
  const transport = fixture.transport({ queues: "passive", receive: "get" });
  await transport.open(context({ clock: { ...systemClock, elapsed: () => nowMs, sleep } }));
  const lost: Delivery[] = [];
  const subscription = await transport.subscribe(queue, {
    prefetch: 1,
    receiving: new AbortController().signal,
    lost: (delivery) => void lost.push(delivery),
  });
  const [delivery] = await subscription.receive(1, 0);
  await admin.put(queue, "what fills it");
  const retry = { kind: "retry", body, attempts: 1, delayMs } as const;
  await assert.rejects(
    settleOne(subscription, delivery!, retry),
    /the broker rejected the message/,
  );
  assert.deepEqual(lost, [delivery]);
  assert.deepEqual((await subscription.receive(1, 0)).map(({ body }) => body), [body]);
});
