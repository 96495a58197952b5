// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.3.0 stored and 0.2.0 did not: the files of `bq export` and
 * `dlq drop --keep`, rate limits, the row that extends a claim, newly encrypted members, the outbox
 * on MySQL, a Kafka retry and RabbitMQ's delay queues. The five data files are frozen: never
 * generate them again. Each time in them lies in 2016 or after 2200.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { spawnSync } from "node:child_process";
import { readFileSync } from "node:fs";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { fileURLToPath } from "node:url";
import { BabelQueue, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, sqliteExecutor, sqlStore, uuidFor } from "@bq/core/idempotency";
import { planImport, planRedrive, search } from "@bq/core/operations";
import { mysqlStore, OutboxRelay } from "@bq/core/outbox";
import { type RateLimitStore, redisRateLimitStore, sqlRateLimitStore } from "@bq/core/rate-limit";
import { mapProvider } from "@bq/core/schema";
import { createTopics, kafka } from "@bq/kafka";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import amqplib from "amqplib";
import { Redis } from "ioredis";
import kafkajs from "kafkajs";
import mysql from "mysql2/promise";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const path = (end: string) => fileURLToPath(new URL(`./stored.${end}`, import.meta.url)),
  file = (end: string) => readFileSync(path(end), "utf8");
const frozen = JSON.parse(file("json"));
const URN = "urn:babel:orders:created",
  TEXT = "Zoë 😀 \"q\" 'a' \\ / \u2028\x7f",
  BIG = 9007199254740993n,
  PER_MS = 9e12;
const quiet = { deadLetter: true, maxAttempts: 5, shutdownTimeoutMs: 5_000, onEvent: () => {} };
const same = (what: string, got: unknown, wanted: unknown) =>
  assert.deepEqual({ [what]: structuredClone(got) }, { [what]: wanted });
const part = (what: string, work: () => Promise<void>, ignore = false) =>
  test(`what 0.3.0 stored opens whole: ${what}`, work, {
    sanitize: false,
    ignore,
    timeoutMs: 300_000,
  });
/** One part on a broker of its own. */
const on = (
  what: string,
  ignore: boolean,
  start: () => Promise<any>,
  work: (url: string) => Promise<void>,
) =>
  part(what, () => start().then((broker) => work(broker.url).finally(() => broker.stop())), ignore);
const base64 = (value: string | Uint8Array) => Buffer.from(value as string).toString("base64");
/** What lies on a queue, in the form of the frozen lists, which were read from the broker before the files were written. */
const lying = async (bq: BabelQueue, queue: string) =>
  (await Array.fromAsync(bq.peek(queue))).map(({ body, headers, key }) => ({
    queue,
    body: base64(body),
    headers: { ...headers },
    key: key == null ? null : base64(key),
  }));
/** Runs a worker until `enough`, and a little longer. */
async function work(bq: BabelQueue, enough: () => boolean) {
  const running = bq.run({});
  await until(enough, 40_000), await sleep(200), await bq.close(), await running;
}

async function limits(name: string, store: RateLimitStore) {
  const take = async (what: string, max: number, perMs = PER_MS) => {
    const { taken, waitMs } = await store.take(what, { count: max, max, perMs });
    return [taken, waitMs > 1e12];
  };
  same(`${name} windows`, [
    await take("large", 2_000),
    await take("paused/1000", 100, 1_000),
    await take("over", 2, 60_000),
  ], [[500, true], [0, true], [2, false]]);
  // Of the five starts of "orders" three are used. Of two for each shop, Zoë and the long name have used both, and b one.
  const byShop = { max: 2, key: ({ data }: any) => data.shop }, long = "L".repeat(300);
  for (
    const [queue, limit, shops, wanted] of [["orders", { max: 5 }, [..."aaaa"], [..."aa"]], [
      "shops",
      byShop,
      ["Zoë", long, "b", "b", "new"],
      ["b", "new"],
    ]] as const
  ) {
    const bq = new BabelQueue(memory(), {
        queue,
        ...quiet,
        concurrency: 9,
        rateLimit: { ...limit, perMs: PER_MS, store },
      }),
      ran: unknown[] = [];
    bq.handle(URN, ({ shop }) => void ran.push(shop));
    for (const shop of shops) await bq.publish(URN, { shop });
    await work(bq, () => ran.length >= wanted.length);
    same(`${name} starts of ${queue}`, ran.toSorted(), wanted);
  }
}

part("sqlite", async () => {
  const db = new DatabaseSync(":memory:");
  db.exec(file("sqlite.sql"));
  const store = sqlRateLimitStore(sqliteExecutor(db)), marks = sqlStore(sqliteExecutor(db));
  await store.migrate(), await marks.migrate();
  same("sqlite purges", [await store.purge(), await marks.purge()], [1, 2]);
  await limits("sqlite", store);
  const bq = new BabelQueue(memory(), quiet),
    ran: string[] = [],
    duplicates: string[] = [],
    report = await uuidFor("report:Zoë");
  bq.use(idempotent(marks, { onDuplicate: (ctx) => void duplicates.push(ctx.messageId) }));
  bq.handle(URN, (_, ctx) => void ran.push(ctx.messageId));
  for (const messageId of [report, "lease-held", "lease-over"]) {
    await bq.publish(URN, {}, { messageId });
  }
  await bq.consume({ waitMs: 0 });
  same("sqlite marks", { ran, duplicates }, {
    ran: ["lease-over"],
    duplicates: ["cce03742-f1d7-5288-b3a9-750d0342f90c"],
  });
  await bq.close();
});

part("gdpr", async () => {
  const bq = new BabelQueue(memory(), { queue: "users", ...quiet }), got: unknown[] = [];
  bq.use(
    gdpr({
      schemas: mapProvider({ "urn:babel:users:created": frozen.schema }),
      cipher: new AesGcmCipher(frozen.gdprKey),
      onWarning: () => {},
    }),
  );
  bq.handle("urn:babel:users:created", (user) => void got.push(user), { bigint: true });
  await bq.publishRaw("users", new TextEncoder().encode(frozen.encrypted));
  await bq.consume({ waitMs: 0 });
  same("decrypted", got, [{
    email: "zoë@example.com",
    phone: null,
    notes: { a: { deep: [1] } },
    pair: ["clear", TEXT],
    grid: [[1, "x"]],
    "a.b": true,
    account: BIG,
  }]);
  await bq.close();
});

on(
  "redis",
  await brokers.absentRedis({ own: true }),
  () => brokers.startRedis({ own: true }),
  async (url) => {
    const client = new Redis(url);
    for (const [command, ...args] of frozen.redis) await client.call(command, ...args);
    await limits("redis", redisRateLimitStore(client)).finally(() => client.disconnect());
    // The file of --keep got five messages of Kafka, and later five of Redis. Redis carries no keys, and no headers beside a binary body.
    const { status } = spawnSync(process.execPath, [
      "task",
      "--quiet",
      "bq",
      "import",
      path("keep.ndjson"),
      "--yes",
      "--url",
      url,
    ]);
    const bq = new BabelQueue(redis(url), { queue: "plain", ...quiet }), got: unknown[] = [];
    const bodies = (all: { body: string }[]) => all.map(({ body }) => body);
    same("bq import of --keep", [
      status,
      bodies(await lying(bq, "keyed.dlq")),
      await lying(bq, "plain.dlq"),
    ], [0, bodies(frozen.keyed), frozen.plain]);
    const causes = (await Array.fromAsync(search(bq, "plain.dlq"))).map(({ deadLetter: dead }) =>
      dead?.reason === "failed" ? dead.error : dead?.reason
    );
    same("records", causes, [
      `no stock: ${TEXT}`,
      `no stock: ${TEXT}`,
      "poison",
      undefined,
      undefined,
    ]);
    await (await planRedrive(bq, "plain.dlq", { where: "reason:failed" })).apply();
    bq.handle(URN, (data, ctx) => void got.push([data, ctx.headers.tenant]), { bigint: true });
    await bq.consume({ waitMs: 0 });
    same("redriven and handled", got, [[{ n: "headers", text: TEXT }, "Zoë"], [{
      n: "big",
      big: BIG,
      low: -(2n ** 63n),
    }, undefined]]);
    await bq.close();
  },
);

on(
  "mariadb",
  await brokers.absentSql("mariadb", { own: true }),
  () => brokers.startSql("mariadb", { own: true }),
  async (url) => {
    const pool = mysql.createPool(url),
      store = mysqlStore(pool),
      bq = new BabelQueue(memory(), { queue: "out", ...quiet }),
      got: unknown[] = [];
    for (const statement of file("mariadb.sql").split(";\n").filter(Boolean)) {
      await pool.query(
        statement,
      );
    }
    await store.migrate(), await new OutboxRelay(bq, store).drain();
    bq.handle(URN, (data, ctx) => void got.push([data, ctx.headers.tenant]), { bigint: true });
    await bq.consume({ waitMs: 0 });
    same(
      "mariadb relayed",
      got,
      ["key-1", "key-2"].map((n) => [{ n, big: BIG, text: TEXT }, "Zoë"]),
    );
    await bq.close(), await pool.end();
  },
);

on(
  "kafka",
  await brokers.absentKafka({ own: true }),
  () => brokers.startKafka({ own: true }),
  async (url) => {
    await createTopics({ url }, ["export", "keep", "shared"], { partitions: 1 });
    const bq = new BabelQueue(kafka(url), quiet);
    for (
      const [name, wanted] of [["export", frozen.keyed], ["keep", [
        ...frozen.keyed,
        ...frozen.plain,
      ]]]
    ) {
      await (await planImport(bq, () => file(`${name}.ndjson`).split("\n").filter(Boolean), {
        queue: `${name}.dlq`,
      })).apply();
      same(
        `${name} with its keys`,
        await lying(bq, `${name}.dlq`),
        wanted.map((one: object) => ({ ...one, queue: `${name}.dlq` })),
      );
    }
    // The frozen retry is one of the group "billing".
    const producer = new kafkajs.Kafka({ brokers: [new URL(url).host], logLevel: 0 }).producer();
    await producer.connect(),
      await producer.send({ topic: "shared", messages: [frozen.kafkaRetry] }),
      await producer.disconnect();
    await bq.publish(URN, { n: "new" }, { queue: "shared" }), await bq.close();
    for (
      const [groupId, wanted] of [["billing", ["retry 2 Zoë", "new 1"]], ["mail", [
        "new 1",
      ]]] as const
    ) {
      const worker = new BabelQueue(kafka({ url, groupId }), { queue: "shared", ...quiet }),
        got: string[] = [];
      worker.handle(
        URN,
        ({ n }, ctx) => void got.push(`${n} ${ctx.attempt} ${ctx.headers.tenant ?? ""}`.trim()),
      );
      await work(worker, () => got.includes("new 1"));
      same(`retry in the group ${groupId}`, got, wanted);
    }
  },
);

on(
  "rabbitmq",
  await brokers.absentRabbitmq({ own: true }),
  () => brokers.startRabbitmq({ own: true }),
  async (url) => {
    const connection = await amqplib.connect(url), channel = await connection.createChannel();
    for (const [queue, given] of Object.entries<object>(frozen.delayQueues)) {
      await channel.assertQueue(`${queue}.delay.600000`, { durable: true, arguments: given });
      const bq = new BabelQueue(
        rabbitmq({
          url,
          delay: "queues",
          ...queue === "quorum" && { arguments: { "x-queue-type": queue } },
        }),
        { queue, ...quiet },
      );
      await bq.publish(URN, {}, { delayMs: 600_000 }), await bq.close();
      same(
        `the ${queue} delay queue is used`,
        await until(
          async () => (await channel.checkQueue(`${queue}.delay.600000`)).messageCount === 1,
          10_000,
        ),
        true,
      );
    }
    await connection.close();
  },
);
