// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.5.0 stored and 0.4.0 did not. In a companion: schedules, versions of
 * cancelable messages with their retries, parked timers, due times, who has paused, and shared
 * counts of crashes. Also idempotency marks of versions, the marks of shared crashes on Redis, and
 * `timers export`. The four data files are frozen: never generate them again. Each time in them
 * lies in 2016 or 2200. The tests share the stores, and run in order. PostgreSQL and RabbitMQ
 * belong to the long run.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { fileURLToPath } from "node:url";
import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { type Companion, companionAdmin, sqlCompanion } from "@bq/core/companion";
import { idempotent, redisStore, sqlStore } from "@bq/core/idempotency";
import {
  planDropTimers,
  planImport,
  planSendTimers,
  searchTimers,
  stats,
} from "@bq/core/operations";
import { pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { systemClock, type Transport } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import { redis, redisCompanion } from "@bq/redis";
import amqplib from "amqplib";
import { Redis } from "ioredis";
import pg from "pg";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";

const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const file = (end: string) =>
    readFileSync(fileURLToPath(new URL(`./stored.${end}`, import.meta.url)), "utf8"),
  frozen = JSON.parse(file("json"));
const URN = "urn:babel:orders:created",
  TEXT = "Zoë 😀 \"q\" 'a' \\ / \u2028\x7f\n",
  BIG = 9007199254740993n,
  MINUTE = 60_000,
  HOUR = 3_600_000,
  DAY = 24 * HOUR,
  THEN = Date.UTC(2200, 0, 1);
/** A clock that begins so long after the data was stored. */
const after = (ms: number) =>
  ((byMs) => ({ ...systemClock, now: () => Date.now() + byMs }))(THEN + ms - Date.now());
const OWN = { own: true },
  noRedis = await brokers.absentRedis(OWN),
  noPostgres = IS_SHORT_RUN || noRedis || await brokers.absentSql("postgres", OWN),
  noRabbitmq = IS_SHORT_RUN || noRedis || await brokers.absentRabbitmq(OWN);
const same = (what: string, got: unknown, wanted: unknown) =>
  assert.deepEqual({ [what]: structuredClone(got) }, { [what]: wanted });
const part = (what: string, work: () => Promise<unknown>, ignore = noRedis) =>
  test(`what 0.5.0 stored opens whole: ${what}`, async () => void await work(), {
    sanitize: false,
    ignore,
    timeoutMs: 300_000,
  });
/** Runs one part with a client, the runs of its handler and its warnings, then closes it. The handler fails on the queue "versions". */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue, ran: any[], codes: string[]) => Promise<unknown>,
  transport: Transport = memory(),
) {
  const ran: any[] = [], codes: string[] = [];
  const bq = new BabelQueue(transport, {
    deadLetter: true,
    maxAttempts: 9,
    retry: { baseMs: HOUR },
    shutdownTimeoutMs: 5_000,
    onEvent: (event) => void (event.type === "warning" && codes.push(event.code)),
    ...options,
  });
  bq.handle(URN, async (data, { attempt, headers: { tenant }, queue }) => {
    await sleep(20), ran.push({ ...data, attempt, tenant });
    if (queue === "versions") throw new Error("no");
  }, { bigint: true });
  await work(bq, ran, codes).finally(() => bq.close());
}
const whole = (n: string, attempt = 1) => ({ n, big: BIG, text: TEXT, attempt, tenant: "Zoë" }),
  hex = (bytes: Uint8Array) => Buffer.from(bytes).toString("hex");
const timers = (bq: BabelQueue, queue: string, where?: string) =>
    Array.fromAsync(searchTimers(bq, queue, { where })),
  consume = (bq: BabelQueue, queue: string) => bq.consume({ queue, waitMs: 0 });
/** Three healthy messages have shared one crash too few to be suspects, and their worker has died once more. */
const suspects = (what: string, options: BabelQueueOptions, transport: Transport) =>
  app({ concurrency: 3, ...options }, async (bq, ran, codes) => {
    void bq.run({}).catch(() => {}), await until(() => ran.length >= 3, 40_000), await bq.close();
    same(what, [ran.map(({ n }) => n).sort(), codes.includes("suspect")], [["a", "b", "c"], true]);
  }, transport);

let server: brokers.RunningBroker,
  postgres: brokers.RunningBroker,
  rabbit: brokers.RunningBroker,
  raw: Redis,
  pool: pg.Pool;
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`,
  sqlite = new DatabaseSync(":memory:");
brokers.aroundFile(async () => {
  if (noRedis) return;
  server = await brokers.startRedis(OWN), raw = new Redis(db(0)), sqlite.exec(file("sqlite.sql"));
  for (
    const [command, ...args] of [
      ["SELECT", 9],
      ...frozen.queues,
      ["SELECT", 0],
      ...frozen.companion,
    ]
  ) {
    await raw.call(
      command,
      ...args.map((one: any) => one.hex === undefined ? one : Buffer.from(one.hex, "hex")),
    );
  }
  if (!noRabbitmq) rabbit = await brokers.startRabbitmq(OWN);
  if (noPostgres) return;
  postgres = await brokers.startSql("postgres", OWN),
    pool = new pg.Pool({ connectionString: postgres.url }).on("error", () => {});
  await pool.query(file("postgres.sql"));
}, async () => {
  raw?.disconnect(),
    await pool?.end(),
    await Promise.all([server, postgres, rabbit].map((one) => one?.stop()));
});
const STORES: Record<string, () => Companion> = {
  redis: () => redisCompanion(db(0)),
  sqlite: () => sqlCompanion(sqliteExecutor(sqlite)),
  postgres: () => sqlCompanion(pgExecutor(pool)),
};

for (const [name, companion] of Object.entries(STORES)) {
  if (IS_SHORT_RUN && name === "postgres") continue;
  const noStore = name === "postgres" ? noPostgres : noRedis;
  const at = (ms: number, work: Parameters<typeof app>[1]) =>
    part(
      `${name} after ${ms / MINUTE} min`,
      () => app({ companion: companion(), clock: after(ms) }, work),
      noStore,
    );
  const declare = (bq: BabelQueue) =>
    bq.schedule("nightly Zoë", { everyMs: DAY }, URN, { n: "nightly", big: BIG, text: TEXT }, {
      queue: "ticks",
      headers: { tenant: "Zoë" },
      meta: { shop: "a" },
    });
  if (!IS_SHORT_RUN) {
    part(`${name} shared counts of crashes`, async () => {
      const connection = await amqplib.connect(rabbit.url),
        channel = await connection.createConfirmChannel(),
        queue = `shared-${name}`;
      await channel.assertQueue(queue);
      for (const body of frozen.shared) {
        channel.sendToQueue(queue, Buffer.from(body)),
          await channel.waitForConfirms(),
          await channel.get(queue);
      }
      await connection.close(),
        await suspects(`${name} shared counts of crashes`, {
          queue,
          companion: companion(),
          clock: after(MINUTE),
        }, rabbitmq(rabbit.url));
    }, noStore || noRabbitmq);
  }

  at(MINUTE, async (bq, ran) => {
    const admin = await companionAdmin(bq), next = THEN + DAY;
    same(`${name} queues, workers and pause`, [
      await admin.queues(),
      await admin.workers(),
      (await admin.pauses()).map(({ queue, by, reason }) => [queue, by, reason]),
    ], [["long", "others", "parked", "retries", "ticks"], [], [["held", "Zoë", TEXT]]]);
    same(
      `${name} schedules`,
      (await admin.schedules()).map((
        { name, queue, urn, nextAtMs },
      ) => [name, queue, urn, nextAtMs]),
      [["nightly Zoë", "ticks", URN, next], ["over", "others", URN, null], [
        "to-change",
        "others",
        URN,
        next,
      ], ["to-end", "others", URN, next]],
    );
    await declare(bq),
      same(
        `${name} a schedule that is declared again has one tick`,
        (await timers(bq, "ticks")).map(({ id, dueAtMs }) => [id, dueAtMs]),
        [[frozen.tickId, next]],
      );
    await bq.schedule("to-change", { everyMs: HOUR }, URN, { n: "changed" }, { queue: "others" });
    same(`${name} changed and ended schedules`, [
      await bq.unschedule("to-end"),
      await bq.unschedule("ended"),
      (await timers(bq, "others")).map(({ data, dueAtMs }) => [data!.n, dueAtMs]),
    ], [true, false, [["changed", THEN + HOUR]]]);

    await bq.publish(URN, { n: "newer" }, {
      queue: "retries",
      messageId: "to-replace",
      delayMs: 2 * HOUR,
      cancelable: true,
    });
    same(`${name} retries of cancelable messages`, [
      await bq.cancel("to-cancel"),
      (await timers(bq, "retries")).map(({ data }) => data!.n),
    ], [true, ["to-run", "newer"]]);
    const retried = [];
    for (const body of frozen.versions[name]) {
      await bq.publishRaw("versions", Buffer.from(body), { headers: { tenant: "Zoë" } }),
        await consume(bq, "versions"),
        retried.push((await timers(bq, "versions")).map(({ data }) => data!.n));
    }
    same(`${name} only the last released version is retried`, [ran.splice(0), retried], [[
      whole("older"),
      whole("newer"),
    ], [[], ["newer"]]]);

    await consume(bq, "parked"),
      same(`${name} parked timers stay`, [
        ran,
        (await timers(bq, "parked", "state:parked")).map(({ id, body }) => id || hex(body)).sort(),
      ], [[], ["ff000a80275c", "large-1", "large-2"]]);
    const done = [
      await bq.cancel("large-2"),
      (await (await planSendTimers(bq, "parked")).apply()).done,
      (await (await planDropTimers(bq, "parked")).apply()).done,
    ];
    await consume(bq, "parked"),
      same(`${name} parked timers are cancelled, sent and dropped`, [
        done,
        ran,
        await timers(bq, "parked"),
      ], [[true, 1, 1], [whole("large-1")], []]);
  });
  at(3 * HOUR, async (bq, ran) => {
    await consume(bq, "retries"),
      await consume(bq, "long"),
      same(`${name} due retry and timer`, ran, [whole("to-run", 2), {
        n: "newer",
        attempt: 1,
        tenant: undefined,
      }, whole("long")]);
  });
  at(3 * DAY + HOUR, async (bq, ran) => {
    await declare(bq), await consume(bq, "ticks"), await consume(bq, "ticks");
    same(`${name} missed ticks run as one, and the schedule goes on`, [
      ran,
      (await timers(bq, "ticks")).map(({ dueAtMs }) => dueAtMs),
    ], [[whole("nightly")], [THEN + 4 * DAY]]);
  });
}

part("id of a tick", () =>
  app({ companion: true, clock: after(MINUTE) }, async (bq) => {
    await bq.schedule("nightly Zoë", { everyMs: DAY }, URN, {}, { queue: "ticks" }),
      same("the same tick gets the same id", (await timers(bq, "ticks"))[0]!.id, frozen.tickId);
  }));
for (
  const [name, store] of Object.entries({
    redis: () => redisStore(raw),
    sqlite: () => sqlStore(sqliteExecutor(sqlite)),
  })
) {
  part(`${name} idempotency`, () =>
    app({}, async (bq, ran) => {
      bq.use(idempotent(store()));
      for (const body of [...frozen.versions[name], frozen.versions.postgres[1]]) {
        await bq.publishRaw("again", Buffer.from(body), { headers: { tenant: "Zoë" } });
      }
      await consume(bq, "again"),
        same(`${name} handled versions are skipped, and another runs`, ran, [whole("newer")]);
    }));
}
for (const layout of ["legacy", "zset"] as const) {
  part(
    `${layout} marks of shared crashes`,
    () => suspects(layout, { queue: "shared" }, redis(db(9), { layout })),
  );
}

const lines = file("timers.ndjson").split("\n").filter(Boolean),
  exported = lines.map((line) => JSON.parse(line));
part("import", () =>
  app({ companion: true, clock: after(MINUTE) }, async (bq) => {
    const { done } = await (await planImport(bq, () => lines)).apply(),
      got = (await Promise.all(["ticks", "retries", "long", "parked"].map((queue) =>
        timers(bq, queue)
      ))).flat();
    const told = ({ queue, dueAtMs, cancelable, headers }: any, body: Uint8Array) =>
      [queue, dueAtMs, cancelable, headers?.tenant, hex(body)].join();
    same("import of timers export", [
      done,
      got.map((one) =>
        told(one, one.body)
      ).sort(),
    ], [
      8,
      exported.map((one) =>
        told(one, one.body ? Buffer.from(one.body) : Buffer.from(one.bodyBase64, "base64"))
      ).sort(),
    ]);
    same("imported retries can be cancelled", [
      await bq.cancel("to-cancel"),
      await bq.cancel("to-replace"),
    ], [true, true]);
  }, redis(db(1))));
part("imported", () =>
  app({ companion: true, clock: after(3 * HOUR) }, async (bq, ran) => {
    await consume(bq, "retries"), same("an imported retry runs", ran, [whole("to-run", 2)]);
    await (await planSendTimers(bq, "long")).apply(),
      same(
        "the age counts from meta.bq_due_at",
        Math.round((await stats(bq, { queues: ["long"] }))[0]!.oldestAgeMs! / HOUR),
        1,
      );
  }, redis(db(1))));
