// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.6.0 stored and 0.5.0 did not. In a companion: schedules with their rule,
 * ticks that name their schedule, last runs and leases of `overlap`, recent runs of a worker, and
 * series of versions with their retries. In the idempotency stores: marks of a batch and of
 * versions, and `bq-waiting:` entries. On Redis: marks of crashes alone, and dead letters with
 * causes. The three data files are frozen: never generate them again. Each time in them lies in
 * 2016 or 2200, or is moved by the age of the files. The tests share the stores, and run in order.
 * PostgreSQL belongs to the long run.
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
import { type ClaimingStore, idempotent, redisStore, sqlStore } from "@bq/core/idempotency";
import {
  groups,
  planRunSchedule,
  search,
  searchTimers,
  statuses,
  workers,
} from "@bq/core/operations";
import { pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { systemClock, type Transport } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import { Cron } from "croner";
import { Redis } from "ioredis";
import pg from "pg";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";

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
  THEN = Date.UTC(2200, 0, 1);
/** A clock whose time of day stands so long after the data was stored. */
const after = (ms: number) => ({ ...systemClock, now: () => THEN + ms });
const OWN = { own: true },
  noRedis = await brokers.absentRedis(OWN),
  noPostgres = IS_SHORT_RUN || noRedis || await brokers.absentSql("postgres", OWN);
const same = (what: string, got: unknown, wanted: unknown) =>
  assert.deepEqual({ [what]: structuredClone(got) }, { [what]: wanted });
const part = (what: string, work: () => Promise<unknown>, ignore = noRedis) =>
  test(`what 0.6.0 stored opens whole: ${what}`, async () => void await work(), {
    sanitize: false,
    ignore,
    timeoutMs: 300_000,
  });
/** Runs one part with a client, the runs of its handler and the types of its events, then closes it. A run is `n`, if the rest of its data is whole, and its attempt. */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue, ran: any[], types: string[]) => Promise<unknown>,
  transport: Transport = memory(),
) {
  const ran: any[] = [], types: string[] = [];
  const bq = new BabelQueue(transport, {
    deadLetter: true,
    maxAttempts: 9,
    shutdownTimeoutMs: 5_000,
    onEvent: ({ type }) => void types.push(type),
    ...options,
  });
  bq.handle(
    URN,
    ({ n, big, text }, { attempt, schedule }) =>
      void ran.push([
        big === BIG && text === TEXT ? n : "spoiled",
        attempt,
        ...schedule ? [schedule.name, schedule.atMs - THEN] : [],
      ]),
    { bigint: true },
  );
  await work(bq, ran, types).finally(() => bq.close());
}
const timers = (bq: BabelQueue, queue: string) => Array.fromAsync(searchTimers(bq, queue)),
  consume = (bq: BabelQueue, queue: string) => bq.consume({ queue, waitMs: 0 });
const deliver = async (
  bq: BabelQueue,
  queue: string,
  body: string,
) => (await bq.publishRaw(queue, Buffer.from(body)), await consume(bq, queue));

let server: brokers.RunningBroker, postgres: brokers.RunningBroker, raw: Redis, pool: pg.Pool;
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`,
  sqlite = new DatabaseSync(":memory:");
brokers.aroundFile(async () => {
  if (noRedis) return;
  server = await brokers.startRedis(OWN), raw = new Redis(db(0));
  if (!noPostgres) {
    postgres = await brokers.startSql("postgres", OWN),
      pool = new pg.Pool({ connectionString: postgres.url }).on("error", () => {});
  }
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
  // An idempotency store goes by the time of its server.
  const ageMs = Date.now() - frozen.storedAtMs;
  sqlite.exec(
    `${file("sqlite.sql")} UPDATE babelqueue_idempotency SET expires_at = expires_at + ${ageMs}`,
  );
  await pool?.query(
    `${
      file("postgres.sql")
    } UPDATE babelqueue_idempotency SET expires_at = expires_at + ${ageMs} * interval '1 millisecond'`,
  );
}, async () => {
  raw?.disconnect(),
    await pool?.end(),
    await Promise.all([server, postgres].map((one) => one?.stop()));
});
const STORES: Record<string, [() => Companion, () => ClaimingStore]> = {
  redis: [() => redisCompanion(db(0)), () => redisStore(raw)],
  sqlite: [() => sqlCompanion(sqliteExecutor(sqlite)), () => sqlStore(sqliteExecutor(sqlite))],
  postgres: [() => sqlCompanion(pgExecutor(pool)), () => sqlStore(pgExecutor(pool))],
};

for (const [name, [companion, marksOf]] of Object.entries(STORES)) {
  if (IS_SHORT_RUN && name === "postgres") continue;
  const noStore = name === "postgres" ? noPostgres : noRedis;
  const at = (ms: number, work: Parameters<typeof app>[1]) =>
      part(
        `${name} after ${ms} ms`,
        () => app({ companion: companion(), clock: after(ms) }, work),
        noStore,
      ),
    bodies = frozen.bodies[name];
  const declare = (bq: BabelQueue) =>
    bq.schedule("nightly Zoë", new Cron("0 22 * * *", { timezone: "Europe/Berlin" }), URN, {
      n: "nightly",
      big: BIG,
      text: TEXT,
    }, { queue: "ticks", headers: { tenant: "Zoë" }, meta: { shop: "a" }, overlap: "skip" });

  at(5_000, async (bq, ran, types) => {
    const [work] = (await workers(bq, { queues: ["work"] })).queues,
      recent = work!.workers[0]!.recent!,
      [busy, others] = await statuses(bq, { queues: ["work", "others"] });
    same(`${name} recent runs of a worker`, [
      work!.workers.map(({ name }) => name),
      recent.failures.map(([urn]) => urn),
      recent.onlyFailing,
      recent.longestMs,
      recent.hasStallLimit,
    ], [["Zoë:7"], [URN], null, [["urn:babel:exports:make", 12_000]], true]);
    same(
      `${name} a handler that hangs`,
      (await workers(bq, { queues: ["leased"] })).queues[0]!.workers.map((
        { recent, runningCount },
      ) => [recent!.hung, runningCount]),
      [[1, 1]],
    );
    same(`${name} a failing queue and a late schedule`, [
      busy!.status.condition,
      busy!.status.reason.includes(URN),
      others!.further.map(({ condition }) => condition),
    ], ["failing", true, ["scheduleLate"]]);
    same(
      `${name} schedules`,
      (await (await companionAdmin(bq)).schedules({ details: true })).map((
        { name, rule, overlap, lastAtMs, nextAtMs },
      ) => [
        name,
        typeof rule,
        overlap,
        lastAtMs && (lastAtMs - THEN) / HOUR,
        (nextAtMs! - THEN) / HOUR,
      ]),
      [
        ["ended", "string", "skip", -2, -1],
        ["leased", "string", "skip", 0, 1],
        ["nightly Zoë", "string", "skip", -3, 21],
        ["stopped", "string", undefined, undefined, -3],
      ],
    );
    const before = await timers(bq, "ticks");
    await declare(bq),
      same(
        `${name} a schedule that is declared again keeps its tick`,
        (await timers(bq, "ticks")).map((
          { id, dueAtMs, headers },
        ) => [id, dueAtMs, headers.tenant]),
        [[before[0]!.id, THEN + 21 * HOUR, "Zoë"]],
      );
    await (await planRunSchedule(bq, "nightly Zoë")).apply(),
      await consume(bq, "ticks"),
      same(`${name} an extra tick`, ran.splice(0), [["nightly", 1, "nightly Zoë", 5_000]]);

    await consume(bq, "ended"),
      await deliver(bq, "ended", bodies.done),
      same(`${name} ticks from before the end of the last run are skipped`, [
        ran.splice(0),
        types.filter((type) => type === "tickSkipped").length,
      ], [[], 2]);
    await deliver(bq, "ended", bodies.failed),
      await deliver(bq, "ended", bodies.extra),
      same(
        `${name} a failed tick and a manual run are not`,
        ran.splice(0).map((run) => run.slice(0, 3)),
        [["ended", 1, "ended"], ["ended", 1, "ended"]],
      );
    await deliver(bq, "leased", bodies.leased),
      same(`${name} the lease of a killed worker stands`, [
        ran,
        types.filter((type) => type === "tickSkipped").length,
      ], [[], 2]);
  });
  at(5 * MINUTE, async (bq, ran) => {
    await deliver(bq, "leased", bodies.leased),
      same(`${name} the interrupted tick runs when its lease has ended`, ran, [[
        "leased",
        1,
        "leased",
        0,
      ]]);
    await bq.publish(URN, { n: "newer", big: BIG, text: TEXT }, {
      queue: "series",
      messageId: "to-replace",
      delayMs: 4 * HOUR,
      cancelable: true,
    });
    same(`${name} a series is cancelled`, await bq.cancel("to-cancel"), true);
  });
  at(22 * HOUR, async (bq, ran) => {
    await consume(bq, "series"),
      same(
        `${name} a job's next run and both its retries; none of a cancelled or replaced job`,
        ran.splice(0).sort(),
        [["first", 2], ["newer", 1], ["second", 2], ["third", 1]],
      );
    await declare(bq),
      await consume(bq, "ticks"),
      same(`${name} the stored tick runs, and the schedule goes on`, [
        ran,
        (await timers(bq, "ticks")).map(({ dueAtMs }) => dueAtMs),
      ], [[["nightly", 1, "nightly Zoë", 21 * HOUR]], [THEN + 45 * HOUR]]);
  });

  part(`${name} idempotency`, () =>
    app({ concurrency: 8 }, async (bq, ran) => {
      const marks = marksOf(),
        again = async () => {
          for (const body of bodies.series) await deliver(bq, "again", body);
        };
      bq.use(idempotent(marks, { leaseMs: 1_500, deferMs: 100 })),
        await again(),
        same(`${name} the versions of a series are marked`, [
          ran.splice(0),
          await marks.seen("marked"),
        ], [[], true]);
      await marks.forget("marked"),
        await again(),
        same(`${name} forget finds them by their id`, ran.splice(0), [["first", 1], ["second", 1]]);
      same(`${name} an entry 'bq-waiting:' is no mark of its message`, [
        await marks.seen("dead"),
        await marks.seen("long"),
      ], [false, false]);
      for (
        const n of [
          ...Array.from({ length: 40 }, (_, n) => `m${n}`),
          "dead",
          "dead",
          "long",
          "long",
        ]
      ) await bq.publish(URN, { n, big: BIG, text: TEXT }, { messageId: n });
      void bq.run({}).catch(() => {}),
        await until(
          async () =>
            (({ ready, delayed, inFlight }) => ready + delayed + inFlight === 0)(await bq.size()),
          40_000,
        );
      same(
        `${name} marks of a batch hold, and postponed messages run once`,
        ran.map(([n]) => n).sort(),
        ["dead", "long"],
      );
    }), noStore);
}

for (const layout of ["legacy", "zset"] as const) {
  part(`${layout} crashes`, () =>
    app({ concurrency: 3, maxAttempts: 3 }, async (bq, ran) => {
      const outcome = async (queue: string) => {
        await until(
          async () => (await consume(bq, queue),
            await bq.size(queue).then(({ ready, inFlight }) => ready + inFlight === 0)),
          30_000,
        );
        return [
          ran.splice(0).map(([n]) => n).sort(),
          (await Array.fromAsync(search(bq, `${queue}.dlq`))).map(({ id }) => id),
        ];
      };
      same(
        `${layout} a message that has kept crashing alone is dead-lettered, and those behind it run`,
        await outcome("convicted"),
        [["a", "b"], ["poison"]],
      );
      same(
        `${layout} suspects, of which one has crashed alone once, all run`,
        await outcome("suspected"),
        [["a", "b", "c"], []],
      );
      const errors = (await Array.fromAsync(search(bq, "causes.dlq"))).map(({ deadLetter }) =>
        /\w+ is down/.exec(deadLetter!.error)?.[0]
      );
      same(`${layout} dead letters with causes`, [
        errors,
        (await groups(bq, "causes.dlq")).groups.map(({ error, count }) => [error, count]),
      ], [["north is down", "south is down"], [["fetch failed", 2]]]);
    }, redis(db(9), { layout })));
}
