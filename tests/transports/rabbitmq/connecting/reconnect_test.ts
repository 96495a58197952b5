/**
 * Losses that are fatal and losses that are not, and the shared knowledge of the connections of a transport.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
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

it("a producer whose password was changed reconnects when it is right again", async (fixture) => {
  const { ctl } = broker();
  await ctl("add_user", "producer", "right");
  await ctl("set_permissions", "producer", ".*", ".*", ".*");
  const url = new URL(fixture.url);
  [url.username, url.password] = ["producer", "right"];
  try {
    const { transport, events } = await fixture.open({ url: url.href });
    const publish = async (): Promise<string> =>
      (await transport.publish(fixture.queue, [{ body }], { signal: AbortSignal.timeout(20_000) }))[
        0
      ]!
        .status;
    assert.equal(await publish(), "confirmed");
    await ctl("change_password", "producer", "wrong");
    await ctl("close_all_user_connections", "producer", "asked to");
    await eventually(() => events.some(({ type }) => type === "disconnected"));
    const [refused] = await transport.publish(fixture.queue, [{ body }]);
    assert.equal(refused!.status, "failed");
    const { error } = refused as { error: Error };
    assert.ok(error instanceof ConnectionError && error.fatal, `${error}`);
    await ctl("change_password", "producer", "right");
    await eventually(async () => await publish() === "confirmed");
  } finally {
    await ctl("delete_user", "producer");
  }
});

for (const how of ["closed by its owner", "given up by the client"] as const) {
  it(`the loss of a ready connection that reconnects by itself is fatal when it is ${how}`, async (fixture) => {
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
 * A connection on which any exchange stands in for one of the plugin, which is not part of RabbitMQ; the
 * declarations are recorded.
 */
async function withAnyExchange(
  url: string,
  declared: unknown[] = [],
): Promise<amqp.ChannelModel> {
  const connection = await amqp.connect(url, { noDelay: true });
  const createChannel = connection.createChannel.bind(connection);
  connection.createChannel = async () => {
    const channel = await createChannel();
    channel.assertExchange = async (exchange, type, options) => {
      declared.push([exchange, type, options]);
      await channel.checkExchange(exchange);
      return { exchange };
    };
    return channel;
  };
  return connection;
}

it("a delay exchange is declared as the plugin wants it, durable, and each message says its delay", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  const channel = await fixture.admin.channel();
  await channel.assertExchange(exchange, "direct", { durable: true });
  const declared: unknown[] = [];
  const connection = await withAnyExchange(fixture.url, declared);
  const { transport } = await fixture.open({ client: connection, delay: { exchange } });
  const outcomes = await transport.publish(fixture.queue, [{ body, delayMs: 1_500.5 }, { body }]);
  assert.deepEqual(outcomes.map(({ status }) => status), ["confirmed", "confirmed"]);
  const options = {
    durable: true,
    autoDelete: false,
    arguments: { "x-delayed-type": "direct" },
  };
  assert.deepEqual(declared, [[exchange, "x-delayed-message", options]]);
  const ways = [await fixture.admin.take(fixture.queue), await fixture.admin.take(fixture.queue)]
    .map(({ fields, properties }) => [
      fields.exchange,
      fields.routingKey,
      properties.headers?.["x-delay"],
    ]);
  assert.deepEqual(ways, [[exchange, fixture.queue, 1_501], ["", fixture.queue, undefined]]);
  await transport.close();
  await connection.close();
  await channel.deleteExchange(exchange);
  await channel.close();
});

it("the connections share that a queue was deleted: it is bound again", async (fixture) => {
  const exchange = `delayed-${fixture.queue}`;
  const channel = await fixture.admin.channel();
  await channel.assertExchange(exchange, "direct", { durable: true });
  const options = resolveOptions({ url: fixture.url, delay: { exchange } });
  const bound: BindingTimes = new Map();
  const setup = {
    dial: () => withAnyExchange(fixture.url),
    dialTimeoutMs: 10_000,
    peer: fixture.url,
    clock: systemClock,
    random: () => 0.5,
    changed: () => {},
    blocked: () => {},
  };
  const links = [new BrokerConnection(setup), new BrokerConnection(setup)] as const;
  const [publishing, receiving] = links.map((broker) =>
    new Queues(broker, options, systemClock, bound, () => {})
  ) as [Queues, Queues];
  const delayed = { queue: fixture.queue, delayMs: 1_000 };
  const isBound = async (): Promise<boolean> => {
    channel.publish(exchange, fixture.queue, Buffer.from("any"));
    await channel.checkExchange(exchange);
    return await fixture.admin.count(fixture.queue) === 1;
  };
  for (const broker of links) await broker.open();
  await publishing.prepare(delayed);
  assert.equal(publishing.isPrepared(delayed), true);
  await eventually(isBound);
  await fixture.admin.delete(fixture.queue);
  receiving.forget(fixture.queue);
  await receiving.prepare({ queue: fixture.queue });
  assert.equal(publishing.isPrepared(delayed), false);
  await publishing.prepare(delayed);
  await eventually(isBound);
  await fixture.admin.delete(fixture.queue);
  await assert.rejects(
    (bound.clear(), publishing.prepare(delayed)),
    /NOT_FOUND/,
    "a deleted queue is not bound",
  );
  await publishing.prepare(delayed);
  await eventually(isBound);
  for (const broker of links) await broker.close(undefined);
  await channel.deleteExchange(exchange);
  await channel.close();
});

it("a window beyond the largest of the protocol becomes the largest", async (fixture) => {
  const { transport } = await fixture.open();
  await transport.publish(fixture.queue, [{ body }]);
  const subscription = await transport.subscribe(fixture.queue, {
    prefetch: 70_000,
    receiving: new AbortController().signal,
    lost: () => {},
  });
  const [delivery] = await subscription.receive(1, 10_000);
  assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
  await subscription.close();
});

it("close() during a dial destroys its socket, whatever the timeout", async (fixture) => {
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

test("the user of a connection with credentials of the client is not known", () => {
  assert.equal(userOf(resolveOptions({ url: "amqp://somebody:secret@h" })), "somebody");
  assert.equal(userOf(resolveOptions({ url: "amqp://h" })), "guest");
  const credentials = amqp.credentials.plain("limited", "secret");
  assert.equal(
    userOf(resolveOptions({ url: "amqp://h", clientOptions: { credentials } })),
    undefined,
  );
});
