/**
 * Tests which connection losses are fatal (`transports/rabbitmq/connection.ts`), and how a
 * transport's two connections declare and bind a delay exchange (`publishing/queues.ts`).
 *
 * A _recovering_ connection is created with amqplib's `recovery` option, and reconnects by itself.
 * A _delay exchange_ comes from the plugin `rabbitmq_delayed_message_exchange`. A _dial_ is an
 * attempt to connect and log in.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../../features/testing/settle_one.ts";
import { Buffer } from "node:buffer";
import { ConnectionError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { bytes } from "../../../fixtures/bytes.ts";
import { BrokerConnection } from "../../../../transports/rabbitmq/connection.ts";
import { type BindingTimes, Queues } from "../../../../transports/rabbitmq/publishing/queues.ts";
import { resolveOptions, userOf } from "../../../../transports/rabbitmq/options.ts";
import {
  absentRabbitmq,
  brokerOfFile,
  startProxy,
  startRabbitmq,
} from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";
import amqp from "amqplib";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 420_000 });

const body: Uint8Array = bytes(SAMPLE_BODY);

it("publish() fails fatally after the user's password changes, and succeeds once it is changed back", async (fixture) => {
  const { ctl } = broker();
  await ctl("add_user", "producer", "right");
  await ctl("set_permissions", "producer", ".*", ".*", ".*");
  const url = new URL(fixture.url);
  url.username = "producer";
  url.password = "right";
  try {
    const { transport, events } = await fixture.open({ url: url.href });
    const publish = async (): Promise<string> => {
      const signal = AbortSignal.timeout(20_000);
      const [outcome] = await transport.publish(fixture.queue, [{ body }], { signal });
      return outcome!.status;
    };
    assert.equal(await publish(), "confirmed");

    // The broker closes the connection, and refuses the next login.
    await ctl("change_password", "producer", "wrong");
    await ctl("close_all_user_connections", "producer", "asked to");
    await eventually(() => events.some(({ type }) => type === "disconnected"));
    const [refused] = await transport.publish(fixture.queue, [{ body }]);
    assert.equal(refused!.status, "failed");
    const { error } = refused as { error: Error };
    assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);

    // The same transport recovers, although its error was fatal.
    await ctl("change_password", "producer", "right");
    await eventually(async () => await publish() === "confirmed");
  } finally {
    await ctl("delete_user", "producer");
  }
});

for (const how of ["closed by its owner", "out of reconnect attempts"] as const) {
  it(`run() rejects with a fatal error if a recovering 'client' connection is ${how}`, async (fixture) => {
    const proxy = await startProxy(broker().port);
    const url = new URL(fixture.url);
    url.port = `${proxy.port}`;
    const recovery = { initialDelay: 50, maxDelay: 100, maxRetries: 2 };
    const connection = await amqp.connect(url.href, { noDelay: true, recovery });
    connection.on("error", () => {});
    try {
      const { bq } = fixture.client({}, fixture.transport({ client: connection }));
      bq.handle(SAMPLE_URN, () => {});
      const run = bq.run();
      run.catch(() => {});
      await eventually(() => bq.health().queues[0]?.state === "working");

      if (how === "closed by its owner") await connection.close();
      else {
        proxy.refuse();
        proxy.cut();
      }
      await assert.rejects(run, (error: unknown) => {
        assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);
        assert.match(error.message, /the connection passed as 'client'/);
        assert.doesNotMatch(error.message, /create the connection with 'recovery: true'/);
        return true;
      });
    } finally {
      await connection.close().catch(() => {});
      await proxy.close();
    }
  });
}

/**
 * Opens a connection that fakes the delay plugin, which RabbitMQ does not include. An exchange
 * declaration is recorded in `declared`, and succeeds if an exchange of any type has that name.
 */
async function connectWithFakeDelayPlugin(
  url: string,
  declared: unknown[] = [],
): Promise<amqp.ChannelModel> {
  const connection = await amqp.connect(url, { noDelay: true });
  const createChannel = connection.createChannel.bind(connection);
  connection.createChannel = async () => {
    const channel = await createChannel();
    channel.assertExchange = async (exchange, type, options) => {
      declared.push({ exchange, type, options });
      await channel.checkExchange(exchange);
      return { exchange };
    };
    return channel;
  };
  return connection;
}

it("publish() declares a durable delay exchange, and routes only delayed messages through it, with x-delay", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  const channel = await fixture.admin.channel();
  await channel.assertExchange(exchange, "direct", { durable: true });
  const declared: unknown[] = [];
  const connection = await connectWithFakeDelayPlugin(fixture.url, declared);
  const { transport } = await fixture.open({ client: connection, delay: { exchange } });
  const outcomes = await transport.publish(fixture.queue, [{ body, delayMs: 1_500.5 }, { body }]);
  assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "confirmed"]);
  const options = {
    durable: true,
    autoDelete: false,
    arguments: { "x-delayed-type": "direct" },
  };
  assert.deepEqual(declared, [{ exchange, type: "x-delayed-message", options }]);

  const messages = [
    await fixture.admin.take(fixture.queue),
    await fixture.admin.take(fixture.queue),
  ];
  const routes = messages.map(({ fields, properties }) => ({
    exchange: fields.exchange,
    routingKey: fields.routingKey,
    delayMs: properties.headers?.["x-delay"],
  }));
  assert.deepEqual(routes, [
    // The delay of 1,500.5 ms is rounded up.
    { exchange, routingKey: fixture.queue, delayMs: 1_501 },
    { exchange: "", routingKey: fixture.queue, delayMs: undefined },
  ]);

  await transport.close();
  await connection.close();
  await channel.deleteExchange(exchange);
  await channel.close();
});

it("if one connection redeclares a deleted queue, the other binds it to the delay exchange again", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  const channel = await fixture.admin.channel();
  await channel.assertExchange(exchange, "direct", { durable: true });
  const options = resolveOptions({ url: fixture.url, delay: { exchange } });
  const bindingTimes: BindingTimes = new Map();
  const setup = {
    dial: () => connectWithFakeDelayPlugin(fixture.url),
    dialTimeoutMs: 10_000,
    peer: fixture.url,
    clock: systemClock,
    random: () => 0.5,
    changed: () => {},
    blocked: () => {},
  };
  const connections = [new BrokerConnection(setup), new BrokerConnection(setup)] as const;
  const publishing = new Queues(connections[0], options, systemClock, bindingTimes, () => {});
  const receiving = new Queues(connections[1], options, systemClock, bindingTimes, () => {});
  const delayed = { queue: fixture.queue, delayMs: 1_000 };
  const isBound = async (): Promise<boolean> => {
    channel.publish(exchange, fixture.queue, Buffer.from("any"));
    await channel.checkExchange(exchange);
    return await fixture.admin.count(fixture.queue) === 1;
  };
  for (const connection of connections) await connection.open();
  await publishing.prepare(delayed);
  assert.equal(publishing.isPrepared(delayed), true);
  await eventually(isBound);

  // Deleting the queue removes its binding, and only the receiving connection notices.
  await fixture.admin.delete(fixture.queue);
  receiving.forget(fixture.queue);
  await receiving.prepare({ queue: fixture.queue });
  assert.equal(publishing.isPrepared(delayed), false);
  await publishing.prepare(delayed);
  await eventually(isBound);

  // If neither connection notices, binding fails once, and the next call declares the queue.
  await fixture.admin.delete(fixture.queue);
  bindingTimes.clear();
  await assert.rejects(publishing.prepare(delayed), /NOT_FOUND/);
  await publishing.prepare(delayed);
  await eventually(isBound);

  for (const connection of connections) await connection.close(undefined);
  await channel.deleteExchange(exchange);
  await channel.close();
});

it("a prefetch above AMQP's maximum of 65,535 is capped at that maximum, and messages still arrive", async (fixture) => {
  const { transport } = await fixture.open();
  await transport.publish(fixture.queue, [{ body }]);
  const subscription = await transport.subscribe(fixture.queue, {
    prefetch: 70_000,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  const [delivery] = await subscription.receive(1, 10_000);
  assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  const consumers = await broker().ctl("list_consumers", "queue_name", "prefetch_count");
  assert.match(consumers, new RegExp(`${fixture.queue}\\s+65535\\b`));
  await subscription.close();
});

it("close() during a dial destroys the socket without waiting for 'connectTimeoutMs'", async (fixture) => {
  const proxy = await startProxy(broker().port);
  proxy.stall();
  const url = new URL(fixture.url);
  url.port = `${proxy.port}`;
  try {
    const { bq } = fixture.client(
      {},
      fixture.transport({ url: url.href, connectTimeoutMs: 600_000 }),
    );
    const connecting = bq.connect();
    connecting.catch(() => {});
    await eventually(() => proxy.connections > 0);
    await bq.close();
    await assert.rejects(connecting);
    await eventually(() => proxy.connections === 0);
  } finally {
    await proxy.close();
  }
});

test("userOf() returns the URL's user or 'guest', but undefined with 'clientOptions.credentials'", () => {
  assert.equal(userOf(resolveOptions({ url: "amqp://somebody:secret@h" })), "somebody");
  assert.equal(userOf(resolveOptions({ url: "amqp://h" })), "guest");
  const credentials = amqp.credentials.plain("limited", "secret");
  assert.equal(
    userOf(resolveOptions({ url: "amqp://h", clientOptions: { credentials } })),
    undefined,
  );
});
