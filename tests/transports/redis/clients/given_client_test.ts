/**
 * Tests the transport with a client that the user passes in (`transports/redis/connection.ts`,
 * `clients/`). The transport never closes such a client, and reports when it is permanently closed.
 *
 * The proxy's `stall()` holds back all bytes, `resumeNew()` lets only new connections through, and
 * `cut()` drops the open connections. `DenoRedisShape` stands in for `@db/redis`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { redis } from "@bq/redis";
import { ioredisClient } from "../../../../transports/redis/clients/ioredis.ts";
import { Redis } from "ioredis";
import { createClient } from "redis";
import { freshQueue, QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { latin } from "../../../fixtures/bytes.ts";
import {
  absentRedis,
  brokerOfFile,
  type Proxy,
  startProxy,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { DenoRedisShape } from "../deno_redis_client.ts";
import { randomBytes } from "../fixture.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

async function withProxy(
  run: (proxy: Proxy) => Promise<void>,
  port = broker().port,
): Promise<void> {
  const proxy = await startProxy(port);
  try {
    await run(proxy);
  } finally {
    await proxy.close();
  }
}

test("a first open() that times out does not close the user's client", async () => {
  await withProxy(async (proxy) => {
    proxy.stall();
    const client = new Redis(`redis://127.0.0.1:${proxy.port}`, { lazyConnect: true });
    client.on("error", () => {});
    const transport = redis({ client });
    const signal = AbortSignal.timeout(500);
    const context = { clock: systemClock, random: () => 0, bytes: randomBytes, emit: () => {} };
    await assert.rejects(transport.open(context, { signal }), { name: "TimeoutError" });
    assert.notEqual(client.status, "end");

    // Once the server answers, the same client works.
    proxy.resume();
    await transport.open(context);
    const [outcome] = await transport.publish(freshQueue(), [{ body: latin("{}") }]);
    assert.equal(outcome!.status, "confirmed");
    await transport.close();
    await client.quit();
  });
}, { ignore });

test("run() and publish() reject once the user's client is permanently closed", async () => {
  const client = new Redis(broker().url, { lazyConnect: true, retryStrategy: () => null });
  client.on("error", () => {});
  const bq = new BabelQueue(redis({ client }), { queue: freshQueue(), onEvent: () => {} });
  bq.handle(URN, () => {});
  await bq.connect();
  const running = bq.run();
  client.disconnect();
  await assert.rejects(running, { code: "connection", message: /permanently closed/ });
  await assert.rejects(bq.publish(URN, {}), /permanently closed/);
  await bq.close();
}, { ignore });

for (const kind of ["ioredis", "node-redis"]) {
  test(
    `${kind}: publish() works again after the user closes and reconnects the client`,
    async () => {
      const { url } = broker();
      const client = kind === "ioredis"
        ? new Redis(url, { lazyConnect: true })
        : createClient({ url });
      client.on("error", () => {});
      const closeClient = async (): Promise<void> => {
        if (!(client instanceof Redis)) return client.destroy();
        client.disconnect();
        await eventually(() => client.status === "end");
      };
      const bq = new BabelQueue(redis({ client }), { queue: freshQueue(), onEvent: () => {} });
      bq.handle(URN, () => {});
      try {
        await bq.connect();
        for (let round = 0; round < 2; round++) {
          await closeClient();
          await assert.rejects(bq.publish(URN, {}), /permanently closed/);
          await client.connect();
          await bq.publish(URN, {}, { timeoutMs: 10_000 });
        }
        // Each round stored only its second message.
        assert.equal((await bq.consume({ waitMs: 0 })).handled, 2);
      } finally {
        await bq.close();
        await closeClient();
      }
    },
    { ignore },
  );
}

for (const hasReconnectStrategy of [true, false]) {
  const result = hasReconnectStrategy
    ? "the worker recovers if there is a reconnectStrategy"
    : "run() rejects if there is no reconnectStrategy";
  test(`node-redis: after a socketTimeout, ${result}`, async () => {
    await withProxy(async (proxy) => {
      const client = createClient({
        url: `redis://127.0.0.1:${proxy.port}`,
        maintNotifications: "disabled",
        socket: {
          socketTimeout: 3_000,
          ...(hasReconnectStrategy
            ? { reconnectStrategy: (tries: number) => Math.min(50 * 2 ** tries, 2_000) }
            : {}),
        },
      });
      client.on("error", () => {});
      const handled: number[] = [];
      const bq = new BabelQueue(redis({ client }), { queue: freshQueue(), onEvent: () => {} });
      bq.handle(URN, (data) => void handled.push((data as { n: number }).n));
      const stop = new AbortController();
      try {
        await bq.publish(URN, { n: 0 });
        const running = bq.run({ signal: stop.signal });
        running.catch(() => {});
        await eventually(() => handled.length === 1);

        // The server goes silent until the client either reconnects or gives up.
        let hasReconnected = false;
        client.once("connect", () => hasReconnected = true);
        proxy.stall();
        await eventually(() => hasReconnected || !client.isOpen);
        proxy.resumeNew();
        if (hasReconnectStrategy) {
          await bq.publish(URN, { n: 1 });
          await eventually(() => handled.length === 2);
        } else await assert.rejects(running, { code: "connection", message: /permanently closed/ });
      } finally {
        stop.abort();
        await bq.close();
        if (client.isOpen) client.destroy();
      }
    });
  }, { ignore });
}

test(
  "if the user's client reconnects to a silent server, the transport makes it reconnect again",
  () =>
    withProxy((proxy) =>
      new QueueFixture().run(async (fixture) => {
        const client = new Redis(proxy.port, "127.0.0.1", {
          lazyConnect: true,
          disconnectTimeout: 50,
        });
        client.on("error", () => {});
        fixture.onClose(() => ioredisClient(client).close?.());
        const events: string[] = [];
        const transport = await fixture.opened(redis({ client }), {
          emit: ({ type }) => events.push(type),
        });

        // The client's next connection is accepted, but never gets a reply.
        proxy.stall();
        proxy.cut();
        await eventually(() => client.status === "connect" && proxy.connections > 0);
        proxy.resumeNew();
        const [outcome] = await transport.publish(fixture.queue, [{ body: latin("{}") }]);
        assert.equal(outcome!.status, "confirmed");
        assert.deepEqual(events, ["disconnected", "connected"]);
      })
    ),
  { ignore },
);

test(
  "@db/redis: publish() recognizes error replies, and close() leaves the client open",
  () =>
    new QueueFixture().run(async (fixture) => {
      const client = new DenoRedisShape(broker().port);
      fixture.onClose(() => client.close());
      const transport = await fixture.opened(redis({ client, layout: "zset" }));
      const publish = async (): Promise<string> =>
        (await transport.publish(fixture.queue, [{ body: latin("{}") }]))[0]!.status;

      // After NOSCRIPT, the transport sends the script again.
      await client.sendCommand("SCRIPT", ["FLUSH"]);
      assert.equal(await publish(), "confirmed");

      // WRONGTYPE is a reply from the server, so the publish is failed rather than uncertain.
      await client.sendCommand("SET", [`queues:${fixture.queue}`, "not a list"]);
      assert.equal(await publish(), "failed");
      await transport.close();
      assert.equal(await client.sendCommand("PING"), "PONG");
    }),
  { ignore },
);

test(
  "@db/redis: a worker survives a reconnect, and run() rejects when the client gives up",
  () =>
    withProxy((proxy) =>
      new QueueFixture().run(async (fixture) => {
        const client = new DenoRedisShape(proxy.port);
        fixture.onClose(() => client.close());
        const { bq } = fixture.clientOn(redis({ client }));
        let handled = 0;
        bq.handle(URN, () => void handled++);
        await bq.connect();
        const runRejected = assert.rejects(bq.run(), {
          code: "connection",
          message: /permanently closed/,
        });
        proxy.cut();
        await bq.publish(URN, {});
        await eventually(() => handled > 0);

        // The client gives up permanently only when its last connection attempt fails.
        await proxy.close();
        await runRejected;
      })
    ),
  { ignore },
);
