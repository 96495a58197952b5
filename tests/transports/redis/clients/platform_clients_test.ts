/**
 * Tests the adapters for Deno's and Bun's Redis clients (`transports/redis/clients/deno_redis.ts`,
 * `bun_redis.ts`) with outages, refused logins, and bodies that are not UTF-8.
 *
 * `DenoRedisShape` stands in for `@db/redis`. The `Bun.redis` tests run only on Bun.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { redisStore } from "@bq/core/idempotency";
import { recorder } from "@bq/core/testing";
import { redis, redisCompanion } from "@bq/redis";
import {
  absentRedis,
  brokerOfFile,
  startProxy,
  startRedis,
  startRedisPair,
} from "../../../fixtures/brokers/mod.ts";
import { bunRedis, IS_BUN } from "../../../fixtures/bun_clients.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { QueueFixture } from "../../../fixtures/queue_fixture.ts";
import { DenoRedisShape } from "../deno_redis_client.ts";
import { queryRedis } from "../harness.ts";

const URN = "urn:babel:orders:created";
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));
const onBun = { ignore: ignore || !IS_BUN };

const CLIENTS = [
  // With 100,000 retries, this client keeps reconnecting throughout the outage.
  {
    name: "@db/redis",
    createClient: () => new DenoRedisShape(broker().port, 100_000),
    options: { ignore },
  },
  // This client gives up long before the server is back.
  {
    name: "Bun.redis",
    createClient: () => bunRedis(broker().url, { maxRetries: 1 }),
    options: onBun,
  },
] as const;

for (const { name, createClient, options } of CLIENTS) {
  test(
    `${name}: a worker reports an outage, and resumes after the server restarts`,
    () =>
      new QueueFixture().run(async (fixture) => {
        const client = createClient();
        fixture.onClose(() => client.close());
        const { bq } = fixture.clientOn(redis(client));
        let handled = 0;
        bq.handle(URN, () => void handled++);
        const running = bq.run();
        await bq.publish(URN, {});
        await eventually(() => handled === 1);

        // The server is down until `health()` reports the outage.
        await broker().kill();
        try {
          await eventually(() => !bq.health().ok && !bq.health().connected);
        } finally {
          await broker().restart();
        }
        await bq.publish(URN, {});
        await eventually(() => handled === 2 && bq.health().ok);
        await bq.close();
        await running;
      }),
    options,
  );
}

const EVERY_BYTE = Uint8Array.from({ length: 256 }, (_, n) => n);
const TEXT = new TextEncoder().encode('\ufeff{"text":"é 日本 \ufffd 🙂"}');

for (const layout of ["legacy", "zset"] as const) {
  test(
    `Bun.redis, ${layout}: peek() and dead-lettering preserve every byte of a body`,
    () =>
      new QueueFixture().run(async (fixture) => {
        const transport = redis(bunRedis(broker().url), { layout });
        const { bq } = fixture.clientOn(transport);
        bq.handle(URN, () => {});
        await bq.connect();
        const bodies = [EVERY_BYTE, TEXT];
        await transport.publish(fixture.queue, bodies.map((body) => ({ body })));
        const peeked = await Array.fromAsync(transport.peek(fixture.queue));
        assert.deepEqual(peeked.map(({ body }) => new Uint8Array(body)), bodies);

        // The same bodies through ioredis give the expected dead letters.
        const other = `${fixture.queue}-other`;
        const control = redis({ url: broker().url, layout });
        const { bq: controlBq } = fixture.clientOn(control, { queue: other });
        controlBq.handle(URN, () => {});
        await controlBq.connect();
        await control.publish(other, bodies.map((body) => ({ body })));
        await Promise.all([bq.consume({ waitMs: 0 }), controlBq.consume({ waitMs: 0 })]);
        // Strips the queue name, timestamps and UUIDs, which differ between the two queues.
        const deadLetters = async (queue: string): Promise<string[]> =>
          (await Array.fromAsync(control.peek(`${queue}.dlq`))).map(({ body }) =>
            String.fromCharCode(...body).replaceAll(queue, "").replace(/\d{13}|[\da-f-]{36}/g, "")
          );
        const expected = await deadLetters(other);
        assert.equal(expected.length, 2);
        assert.deepEqual(await deadLetters(fixture.queue), expected);
        assert.equal((await transport.size(fixture.queue)).inFlight, 0);
      }),
    onBun,
  );
}

test(
  "Bun.redis: the companion publishes a timer, and the client stays open",
  () =>
    new QueueFixture().run(async (fixture) => {
      const client = bunRedis(broker().url);
      fixture.onClose(() => client.close());
      await client.connect();
      for (const companion of [true, redisCompanion(client)] as const) {
        const { bq } = fixture.clientOn(redis({ client }), { companion });
        const handled: unknown[] = [];
        bq.handle(URN, (data) => void handled.push(data));
        const running = bq.run();
        await bq.publish(URN, { text: "é 日本 🙂" }, { delayMs: 100, cancelable: true });
        await eventually(() => handled.length > 0);
        await bq.close();
        await running;
        const kind = companion === true ? "companion: true" : "redisCompanion()";
        assert.deepEqual(handled, [{ text: "é 日本 🙂" }], `${kind}: ${JSON.stringify(handled)}`);
      }
      assert.equal(client.connected, true);
    }),
  onBun,
);

test("Bun.redis: a publish waits for a replica, unless minReplicas is 0", async () => {
  const pair = await startRedisPair();
  const client = bunRedis(pair.url);
  try {
    await pair.first.call("CONFIG", "RESETSTAT");
    for (const options of [{}, { minReplicas: 0 }]) {
      const bq = new BabelQueue(redis(client, options), { onEvent() {} });
      await bq.publish("urn:babel:orders:created", {}).finally(() => bq.close());
      assert.match(await pair.first.text("INFO", "commandstats"), /cmdstat_wait:calls=1,/);
    }
  } finally {
    client.close();
    await pair.stop();
  }
}, { ignore: !IS_BUN || await absentRedis({ own: true }) });

test("Bun.redis: connect() rejects with WRONGPASS if the password is wrong", async () => {
  await queryRedis(broker(), "", "ACL", "SETUSER", "worker", "on", ">right", "~*", "+@all");
  const client = bunRedis(`redis://worker:wrong@127.0.0.1:${broker().port}`);
  const bq = new BabelQueue(redis({ client }));
  await assert.rejects(bq.connect(), { code: "connection", message: /WRONGPASS/ });
  await bq.close();
}, onBun);

const REFUSED_DATABASES = [
  { what: "the database does not exist", login: "", db: 99999, message: /DB index/ },
  { what: "the ACL denies SELECT", login: "first:pw@", db: 3, message: /NOPERM/ },
];

for (const { what, login, db, message } of REFUSED_DATABASES) {
  test(`Bun.redis: run() rejects with the server's error if ${what}`, async () => {
    await queryRedis(
      broker(),
      "",
      "ACL",
      "SETUSER",
      "first",
      "on",
      ">pw",
      "~*",
      "+@all",
      "-select",
    );
    const url = `redis://${login}127.0.0.1:${broker().port}/${db}`;
    const bq = new BabelQueue(redis({ client: bunRedis(url) }), { deadLetter: true });
    bq.handle(URN, () => {});
    await assert.rejects(bq.run(), { code: "connection", fatal: true, message });
    await bq.close();
  }, onBun);
}

test(
  "Bun.redis: redisStore() works again after an outage in which the client gave up",
  async () => {
    const client = bunRedis(broker().url, { maxRetries: 1 });
    const store = redisStore(client);
    await store.remember("before");
    let gaveUp = false;
    Object.assign(client, { onclose: () => gaveUp = true });
    await broker().kill();
    await eventually(() => gaveUp).finally(() => broker().restart());
    await store.remember("after");
    assert.equal(await store.seen("after"), true);
    client.close();
  },
  onBun,
);

test(
  "@db/redis: the transport and redisStore() work with a pool, whose isClosed getter throws",
  () =>
    new QueueFixture().run(async (fixture) => {
      const single = new DenoRedisShape(broker().port);
      fixture.onClose(() => single.close());
      const client = {
        get isClosed(): boolean {
          throw new Error("a pool has no single connection");
        },
        close(): void {},
        sendCommand: single.sendCommand.bind(single),
      };
      const { bq } = fixture.clientOn(redis({ client }));
      const store = redisStore(client);
      bq.handle(URN, () => store.remember("pooled"));
      await Promise.all(Array.from({ length: 20 }, () => bq.publish(URN, {})));
      const { handled } = await bq.consume({ maxMessages: 20 });
      assert.deepEqual({ handled, seen: await store.seen("pooled") }, { handled: 20, seen: true });
    }),
  { ignore },
);

test(
  "Bun.redis or @db/redis: a worker reports a silent connection, and replaces it",
  () =>
    new QueueFixture().run(async (fixture) => {
      const proxy = await startProxy(broker().port);
      const client = IS_BUN
        ? bunRedis(`redis://127.0.0.1:${proxy.port}`)
        : new DenoRedisShape(proxy.port);
      fixture.onClose(() => proxy.close());
      fixture.onClose(() => client.close());
      const seen = recorder();
      const { bq } = fixture.clientOn(redis(client), { onEvent: seen });
      const { bq: publisher } = fixture.clientOn(redis(broker().url));
      const running = bq.handle(URN, () => {}).run();
      await bq.connect();

      // The open connections go silent forever, but new connections work.
      proxy.stall();
      proxy.resumeNew();
      await eventually(() => seen.of("disconnected").length > 0, { timeoutMs: 40_000 });
      await publisher.publish(URN, {});
      await eventually(() => seen.of("handled").length === 1 && bq.health().connected);
      await bq.close();
      await running;
    }),
  { ignore },
);
