// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.4.0 stored and 0.3.0 did not: a companion in Redis, SQLite, PostgreSQL and
 * MariaDB, the marks of crashes on Redis, a record with a stack, and `dlq drop --keep` with the
 * native properties of four brokers. The five data files are frozen: never generate them again.
 * Each time in them lies in 2016, 2300 or 2400. The tests share the stores, and run in the order of
 * this file.
 *
 * @module
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { fileURLToPath } from "node:url";
import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { type Companion, companionAdmin, sqlCompanion } from "@bq/core/companion";
import { groups, planImport, planRedrive, search, searchTimers } from "@bq/core/operations";
import { mysqlExecutor, pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { systemClock, type Transport } from "@bq/core/transport";
import { artemis } from "@bq/artemis";
import { createTopics, kafka } from "@bq/kafka";
import { rabbitmq } from "@bq/rabbitmq";
import { redis, redisCompanion } from "@bq/redis";
import { sqs } from "@bq/sqs";
import { SQS } from "@aws-sdk/client-sqs";
import amqplib from "amqplib";
import { Redis } from "ioredis";
import kafkajs from "kafkajs";
import mysql from "mysql2/promise";
import pg from "pg";
import rhea from "rhea";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
/** A value as JSON can hold it. */
const plain = (value: unknown) =>
  JSON.parse(
    JSON.stringify(value, (_, one) =>
      one?.type === "Buffer"
        ? `hex ${Buffer.from(one.data).toString("hex")}`
        : one instanceof Uint8Array
        ? `hex ${Buffer.from(one).toString("hex")}`
        : one),
  );
const pick = (all: any, names: string) =>
  Object.fromEntries(names.split(" ").map((name) => [name, all[name]]));
const kafkaClient = (url: string) =>
  new kafkajs.Kafka({ brokers: [new URL(url).host], logLevel: 0 });
const amqp10 = (url: string) =>
  rhea.create_container().connect({
    host: "127.0.0.1",
    port: Number(new URL(url).port),
    username: new URL(url).username,
    password: new URL(url).password,
    reconnect: false,
  });
const sqsClient = (endpoint: string) =>
  new SQS({
    endpoint,
    region: "us-east-1",
    credentials: { accessKeyId: "test", secretAccessKey: "test" },
  });
/** The first `count` messages of a queue, as the broker's own client reads them. They stay there. */
const READ: Record<string, (url: string, queue: string, count: number) => Promise<unknown[]>> = {
  async rabbitmq(url, queue, count) {
    const connection = await amqplib.connect(url),
      channel = await connection.createChannel(),
      all: unknown[] = [];
    for (let one; all.length < count && (one = await channel.get(queue));) {
      all.push({ body: one.content, ...one.properties });
    }
    return await connection.close(), plain(all);
  },
  async kafka(url, topic, count) {
    const consumer = kafkaClient(url).consumer({
        groupId: `reader-${topic}`,
        maxWaitTimeInMs: 100,
      }),
      all: unknown[] = [];
    await consumer.connect(),
      await consumer.subscribe({ topic, fromBeginning: true }),
      await consumer.run({
        eachMessage: ({ message }) =>
          Promise.resolve(void all.push(pick(message, "key value headers"))),
      });
    return await until(() => all.length >= count, 30_000), await consumer.disconnect(), plain(all);
  },
  async artemis(url, address, count) {
    const connection = amqp10(url),
      all: unknown[] = [],
      names =
        "body priority durable subject reply_to correlation_id content_type group_id application_properties";
    connection.open_receiver({ source: { address, capabilities: ["queue"] }, autoaccept: false })
      .on(
        "message",
        ({ message }: any) =>
          all.push({ ...pick(message, names), note: message.message_annotations?.["x-opt-shop"] }),
      );
    await until(() => all.length >= count, 30_000),
      await new Promise((done) => connection.once("connection_close", done).close());
    return plain(all);
  },
  async sqs(url, QueueName, count) {
    const client = sqsClient(url), { QueueUrl } = await client.getQueueUrl({ QueueName });
    const { Messages = [] } = await client.receiveMessage({
      QueueUrl,
      MaxNumberOfMessages: count,
      VisibilityTimeout: 0,
      MessageAttributeNames: ["All"],
    });
    return client.destroy(),
      plain(
        Messages.map((one) => pick(one, "Body MessageAttributes")).sort((a, b) =>
          a.Body < b.Body ? -1 : 1
        ),
      );
  },
};
/** A clock that begins at another time. */
const from = (startMs: number) =>
  ((byMs) => ({ ...systemClock, now: () => Date.now() + byMs }))(startMs - Date.now());
const file = (end: string) =>
    readFileSync(fileURLToPath(new URL(`./stored.${end}`, import.meta.url)), "utf8"),
  frozen = JSON.parse(file("json"));
const URN = "urn:babel:orders:created",
  TEXT = "Zoë 😀 \"q\" 'a' \\ / \u2028\x7f\n",
  BIG = 9007199254740993n,
  HOUR = 3_600_000;
const PAST = Date.UTC(2016, 0, 1),
  THEN = Date.UTC(2300, 0, 1),
  FAR = Date.UTC(2400, 0, 1),
  TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const OWN = { own: true }, noRedis = await brokers.absentRedis(OWN);
const same = (what: string, got: unknown, wanted: unknown) =>
  assert.deepEqual({ [what]: structuredClone(got) }, { [what]: wanted });
const part = (what: string, work: () => Promise<unknown>, ignore = false) =>
  test(`what 0.4.0 stored opens whole: ${what}`, async () => void await work(), {
    sanitize: false,
    ignore: ignore || noRedis,
    timeoutMs: 300_000,
  });
/** One part on a broker of its own. */
const on = (
  what: string,
  ignore: boolean,
  start: () => Promise<any>,
  work: (url: string) => Promise<unknown>,
) =>
  part(what, () => start().then((broker) => work(broker.url).finally(() => broker.stop())), ignore);
/** Runs `work` with a client, the runs of its handler and its warnings, then closes it. */
async function app(
  transport: Transport,
  options: BabelQueueOptions,
  work: (bq: BabelQueue, ran: any[], codes: string[]) => Promise<unknown>,
) {
  const ran: any[] = [], codes: string[] = [];
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    maxAttempts: 9,
    shutdownTimeoutMs: 5_000,
    onEvent: (event) => void (event.type === "warning" && codes.push(event.code)),
    ...options,
  });
  let running = 0;
  bq.handle(URN, async (data, { attempt, headers: { tenant, traceparent }, key }) => {
    const others = running++;
    await sleep(20), running--, ran.push({ ...data, attempt, tenant, traceparent, key, others });
  }, { bigint: true });
  await work(bq, ran, codes).finally(() => bq.close());
}
/** Runs a worker until `enough`, and a little longer. */
const workUntil = async (
  bq: BabelQueue,
  enough: () => unknown,
) => (void bq.run({}).catch(() => {}), await until(enough, 40_000), await sleep(200));
const found = (bq: BabelQueue, queue: string) =>
  Array.fromAsync(search(bq, queue, { receive: true }));
/** Imports the lines that one broker has written into a fresh one of its kind, and compares with what its own client read before the drop. */
async function imported(name: string, url: string, bq: BabelQueue, queue = "orders.dlq") {
  const lines = file("keep.ndjson").split("\n").filter((line) =>
      line && JSON.parse(line).native.transport === name
    ),
    wanted = frozen.native[name];
  const plan = await planImport(bq, () => lines), { done } = await plan.apply();
  same(`${name}: import of --keep`, [done, await READ[name]!(url, queue, wanted.length)], [
    wanted.length,
    wanted,
  ]);
  return plan;
}

let server: brokers.RunningBroker;
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`;
async function load(url: string, commands: [string, ...any[]][]) {
  const client = new Redis(url);
  for (const [command, ...args] of commands) {
    await client.call(
      command,
      ...args.map((one) => one.hex === undefined ? one : Buffer.from(one.hex, "hex")),
    );
  }
  client.disconnect();
}
const STORES: Record<string, () => Companion> = {}, ends: (() => unknown)[] = [];
async function loadStores(withServers: boolean) {
  if (noRedis) return;
  const sqlite = new DatabaseSync(":memory:");
  server = await brokers.startRedis(OWN), ends.push(() => server.stop());
  await load(db(0), frozen.companion),
    await load(db(9), frozen.queues),
    sqlite.exec(file("sqlite.sql"));
  STORES.redis = () => redisCompanion(db(0)),
    STORES.sqlite = () => sqlCompanion(sqliteExecutor(sqlite));
  if (withServers && !await brokers.absentSql("postgres", OWN)) {
    const { url, stop } = await brokers.startSql("postgres", OWN),
      pool = new pg.Pool({ connectionString: url }).on("error", () => {});
    ends.push(() => pool.end().finally(stop)), await pool.query(file("postgres.sql"));
    STORES.postgres = () => sqlCompanion(pgExecutor(pool));
  }
  if (withServers && !await brokers.absentSql("mariadb", OWN)) {
    const { url, stop } = await brokers.startSql("mariadb", OWN), pool = mysql.createPool(url);
    ends.push(() => pool.end().finally(stop));
    for (const statement of file("mariadb.sql").split(";\n").filter(Boolean)) {
      await pool.query(statement);
    }
    STORES.mariadb = () => sqlCompanion(mysqlExecutor(pool));
  }
}
type InStore = (name: string, companion: () => Companion, at: number) => Promise<unknown>;
const withEachStore = (work: InStore) =>
  Promise.all(Object.entries(STORES).map(([name, companion], at) => work(name, companion, at)));
const inEachStore = (what: string, work: InStore) => part(what, () => withEachStore(work));

/** Registers the tests: on Redis and SQLite, or on every store and the brokers that are slow to start. */
export async function testStored(withServers: boolean): Promise<void> {
  brokers.aroundFile(
    () => loadStores(withServers),
    async () => void await Promise.all(ends.map((end) => end())),
  );
  // The rows of workers and the counts of crashes are those of the year 2300, and are read by a clock of that time.
  inEachStore(
    "workers",
    (name, companion, at) =>
      app(redis(db(at)), {
        companion: companion(),
        clock: { ...systemClock, now: () => THEN + 5_000 },
      }, async (bq) => {
        const admin = await companionAdmin(bq),
          rows = (await admin.workers()).map((
            row,
          ) => [
            row.name,
            row.sinceMs - THEN < HOUR,
            ...row.queues.map((one) => ({
              ...pick(one, "queue concurrency runningCount handled failed"),
              running: one.running.map((each) => pick(each, "urn messageId attempt")),
            })),
          ]);
        const busy = {
          queue: "busy",
          concurrency: 3,
          runningCount: 1,
          handled: 2,
          failed: 1,
          running: [{ urn: URN, messageId: "runs", attempt: 1 }],
        };
        same(`${name} workers`, [
          rows,
          (await admin.minutes("busy")).map((one) => pick(one, "minuteMs handled failed")),
        ], [[["billing-Zoë", true, busy]], [{ minuteMs: THEN, handled: 2, failed: 1 }]]);
      }),
  );

  inEachStore("timers", async (name, companion, at) => {
    const own = () => name === "redis" ? true : companion(),
      carried = { tenant: "Zoë", traceparent: TRACE };
    await app(redis(db(at)), { companion: own() }, async (bq, ran) => {
      const admin = await companionAdmin(bq),
        far = async () =>
          (await Array.fromAsync(searchTimers(bq, "far"))).map((
            { data, dueAtMs, cancelable },
          ) => [data!.n, Math.round((dueAtMs - FAR) / HOUR) + 0, cancelable]);
      same(
        `${name} queues with timers`,
        (await admin.queues()).filter((queue) => !queue.startsWith("shop:")),
        ["Raw Zoë", "claimed", "far", "orders"],
      );
      same(`${name} waiting timers`, await far(), [["far", 0, false], ["to-cancel", 1, true], [
        "to-move",
        2,
        true,
      ], ["to-keep", 3, true]]);
      await bq.publish(URN, { n: "moved" }, {
        queue: "far",
        messageId: "to-move",
        at: new Date(FAR + 4 * HOUR),
        cancelable: true,
      });
      same(`${name} cancel and debounce`, [
        await bq.cancel("to-cancel"),
        await bq.cancel("claimed"),
        await far(),
      ], [true, false, [["far", 0, false], ["to-keep", 3, true], ["moved", 4, true]]]);
      await workUntil(bq, () => ran.length >= 5);
      const big = (n: string) => ({ n, big: BIG, text: TEXT, attempt: 1, ...carried }),
        none = { big: undefined, text: undefined };
      const wanted = [
        { n: "retry", ...none, attempt: 2, ...carried },
        big("first"),
        big("second"),
        big("third"),
        { n: "cancelable", ...none, attempt: 1, tenant: undefined, traceparent: undefined },
      ];
      same(
        `${name} due timers`,
        ran.splice(0).map((one) => pick(one, "n big text attempt tenant traceparent")),
        wanted,
      );
      const stop = new AbortController(),
        queues = ["Raw Zoë", "claimed", "far"],
        releasing = admin.runTimers({ queues, signal: stop.signal });
      await until(
        async () => (await admin.queues()).filter((queue) => queues.includes(queue)).length === 1,
        40_000,
      ),
        stop.abort(),
        await releasing;
      const lying = await Promise.all(
        queues.map(async (queue) =>
          (await found(bq, queue)).filter(({ state }) => state === "ready").map(({ id, body }) =>
            id || plain(body)
          )
        ),
      );
      same(`${name} bytes that are no text, and the timer of a dead worker`, lying, [
        ["hex ff000a80275c"],
        ["claimed"],
        [],
      ]);
    });
    for (
      const [transport, queue, paused, reason] of [[redis(db(at)), "held", "held", TEXT], [
        redis(db(at), { layout: "zset", prefix: "shop:" }),
        "orders",
        null,
        undefined,
      ]] as const
    ) {
      await app(transport, { companion: own(), queue }, async (bq, ran) => {
        const admin = await companionAdmin(bq),
          pauses = (await admin.pauses()).map((
            one,
          ) => [one.queue, one.reason, one.sinceMs - PAST < HOUR]);
        if (paused) await bq.publish(URN, { n: "prefixed" });
        await workUntil(
          bq,
          async () => ran.length > 0 || bq.health().queues[0]?.paused && (await bq.size()).ready,
        );
        const before = ran.length, resumed = await admin.resume(paused);
        await until(() => ran.length > 0, 40_000),
          same(`${name} pause of ${paused ?? "all"}`, [
            pauses,
            before,
            resumed,
            ran.map(({ n }) => n),
          ], [[[paused, reason, true]], 0, true, ["prefixed"]]);
      });
    }
  });
  if (withServers) {
    on(
      "rabbitmq",
      await brokers.absentRabbitmq(OWN),
      () => brokers.startRabbitmq(OWN),
      async (url) => {
        await withEachStore(async (name, companion) => {
          const connection = await amqplib.connect(url),
            channel = await connection.createConfirmChannel(),
            queue = `counted-${name}`;
          await channel.assertQueue(queue),
            channel.sendToQueue(queue, Buffer.from(frozen.counted)),
            await channel.waitForConfirms(),
            await channel.get(queue),
            await connection.close();
          await app(rabbitmq(url), {
            queue,
            maxAttempts: 2,
            companion: companion(),
            clock: from(THEN),
          }, async (bq, ran) => {
            await workUntil(
              bq,
              async () =>
                ran.length > 0 || (await bq.size(`${queue}.dlq`).catch(() => null))?.ready,
            );
            same(`${name}: a message that has killed five workers`, [
              ran,
              (await found(bq, `${queue}.dlq`)).map(({ id }) => id),
            ], [[], ["counted"]]);
          });
        });
        await app(rabbitmq(url), {}, async (bq) => {
          await imported("rabbitmq", url, bq);
          same(
            "rabbitmq: its own record",
            (await found(bq, "orders.dlq")).map(({ deadLetter: dead }) =>
              dead && [dead.reason, dead.originalQueue]
            ),
            [["rejected", "orders"], null],
          );
        });
      },
    );
    on("kafka", await brokers.absentKafka(OWN), () => brokers.startKafka(OWN), async (url) => {
      await createTopics({ url, prefix: "shop." }, Object.keys(STORES), { partitions: 1 }),
        await createTopics({ url }, ["orders"], { partitions: 1 });
      // The frozen retry is one of the group "billing".
      await withEachStore(async (name, companion) => {
        for (
          const [groupId, wanted] of [["billing", [
            "retry 2 hex fe000a01",
            "keyed 1 hex 5a6fc3ab2f31303432",
          ]], [`mail-${name}`, ["keyed 1 hex 5a6fc3ab2f31303432"]]] as const
        ) {
          await app(kafka(url, { groupId, prefix: "shop." }), {
            queue: name,
            companion: companion(),
          }, async (bq, ran) => {
            await workUntil(bq, () => ran.some(({ n }) => n === "keyed"));
            same(
              `${name} keys and headers in the group ${groupId}`,
              ran.map((
                { n, attempt, key, tenant },
              ) => [`${n} ${attempt} ${plain(Buffer.from(key))}`, tenant]),
              wanted.map((one) => [one, "Zoë"]),
            );
          });
        }
      });
      await app(kafka(url, { groupId: "billing" }), {}, (bq) => imported("kafka", url, bq));
    });
    on(
      "artemis",
      await brokers.absentArtemis(OWN),
      () => brokers.startArtemis(OWN),
      (url) => app(artemis(url), {}, (bq) => imported("artemis", url, bq)),
    );
    on("sqs", await brokers.absentSqs(OWN), () => brokers.startSqs(OWN), async (url) => {
      const client = sqsClient(url);
      await client.createQueue({ QueueName: "orders-dlq" }),
        await app(sqs({ client }), {}, (bq) => imported("sqs", url, bq, "orders-dlq")),
        client.destroy();
    });
  } else {
    for (const layout of ["legacy", "zset"] as const) {
      part(
        `${layout} suspects`,
        () =>
          app(redis(db(9), { layout }), { queue: "suspects", concurrency: 3 }, async (bq, ran) => {
            await workUntil(bq, () => ran.length >= 3);
            same(`${layout} marked messages are handled once`, ran.map(({ n }) => n).sort(), [
              "a",
              "b",
              "c",
            ]);
          }),
      );
    }
    part("author", () =>
      app(redis(db(9)), { queue: "author", maxAttempts: 2 }, async (bq, ran) => {
        await workUntil(bq, async () => ran.length > 0 || (await bq.size("author.dlq")).ready);
        same("a message that has killed four workers", [
          ran,
          (await found(bq, "author.dlq")).map(({ id, headers }) => [id, headers.tenant]),
        ], [[], [["author", "Zoë"]]]);
      }));
    part("stack", () =>
      app(redis(db(9)), { queue: "stack" }, async (bq, ran) => {
        const errors = ["Card", "Account"].map((n) =>
          `HTTP 503 for Zoë\n    at charge${n} (file:///app/shop.ts:12:9)\n    at async file:///app/worker.ts:7:3`
        );
        same("records with a stack", [
          (await found(bq, "stack.dlq")).map((
            { deadLetter: dead },
          ) => [dead!.exception, dead!.error]),
          (await groups(bq, "stack.dlq")).groups.map(({ count }) => count),
        ], [errors.map((one) => ["RangeError", one]), [2]]);
        await (await planRedrive(bq, "stack.dlq", { where: "error~chargeAccount" })).apply(),
          await bq.consume({ waitMs: 0 });
        same("redriven and handled", ran.map((one) => pick(one, "n big attempt tenant")), [{
          n: "Account",
          big: BIG,
          attempt: 1,
          tenant: "Zoë",
        }]);
      }));
    part("another kind of broker", () =>
      app(memory(), {}, async (bq) => {
        const lines = file("keep.ndjson").split("\n").filter(Boolean);
        await (await planImport(bq, () => lines, { queue: "all" })).apply();
        same(
          "import on another kind of broker",
          (await found(bq, "all")).map(({ id }) => id),
          lines.map((line) => JSON.parse(line).id),
        );
      }));
  }
  // This comes last, because a worker of that time deletes the rows of 2300.
  inEachStore(
    "timers of 2400",
    (name, companion, at) =>
      app(
        redis(db(at)),
        { companion: companion(), queue: "far", clock: from(FAR + 9 * HOUR) },
        async (bq, ran) => {
          await workUntil(bq, () => ran.length >= 3),
            same(`${name} timers of 2400`, ran.map(({ n, tenant }) => [n, tenant]), [
              ["far", "Zoë"],
              ["to-keep", undefined],
              ["moved", undefined],
            ]);
        },
      ),
  );
}
