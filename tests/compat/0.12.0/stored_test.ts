// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.12.0 stored and 0.11.0 did not: jobs of `restart: "finished"`, with
 * `messageVersion` and `previous` in the record, a `bq_version` that ends in `_job`, and their
 * idempotency records; and an outbox with the index of parked rows. The three data files are frozen:
 * never generate them again. Each time in them lies in 2200.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { fileURLToPath } from "node:url";
import { BabelQueue } from "@bq/core";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { idempotent, sqlStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
import { OutboxRelay, postgresStore, sqliteStore } from "@bq/core/outbox";
import { pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { systemClock } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import pg from "pg";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const file = (end: string) =>
  readFileSync(fileURLToPath(new URL(`./stored.${end}`, import.meta.url)), "utf8");
const URN = "urn:babel:users:export",
  HOUR = 3_600_000,
  aheadMs = Date.UTC(2200, 0, 1) + HOUR - Date.now(),
  clock = { ...systemClock, now: () => Date.now() + aheadMs };
const OWN = { own: true },
  ignore = await brokers.absentRedis(OWN) || await brokers.absentSql("postgres", OWN);

test("what 0.12.0 stored opens whole: restarted jobs and an outbox, in three stores", async () => {
  const [server, postgres] = await Promise.all([
    brokers.startRedis(OWN),
    brokers.startSql("postgres", OWN),
  ]);
  const raw = new Redis(server.url),
    pool = new pg.Pool({ connectionString: postgres.url }).on("error", () => {}),
    sqlite = new DatabaseSync(":memory:"),
    lite = sqliteExecutor(sqlite);
  try {
    const only = (start: string, end: string) =>
      file(end).split("\n").filter((line) => line.startsWith(start)).join("\n");
    sqlite.exec(only("CREATE", "sqlite.sql")), await pool.query(only("CREATE", "postgres.sql"));
    const STORES: Record<string, Companion> = {
      redis: redisCompanion(server.url),
      sqlite: sqlCompanion(lite),
      postgres: sqlCompanion(pgExecutor(pool)),
    };

    // Only a watcher that has seen an earlier start reads `previous`. So it sees one, and then the stored data takes its place.
    const apps = await Promise.all(
      Object.entries(STORES).map(async ([name, companion]) => {
        const bq = new BabelQueue(redis(server.url), {
            companion,
            clock,
            deadLetter: true,
            maxAttempts: 2,
            retry: { baseMs: HOUR },
            onEvent() {},
          }),
          jobs = new Jobs(bq),
          watcher = jobs.watch("again");
        await until(
          () =>
            jobs.publish(URN, {}, { messageId: "again", restart: "finished", delayMs: HOUR }).catch(
              () => false,
            ),
          30_000,
        ), await watcher.next();
        return { name, bq, jobs, watcher };
      }),
    );
    await raw.flushall(),
      sqlite.exec(
        `DELETE FROM babelqueue_companion_timers; DELETE FROM babelqueue_companion_workers; ${
          only("INSERT", "sqlite.sql")
        }`,
      );
    await pool.query(
      `DELETE FROM babelqueue_companion_timers; DELETE FROM babelqueue_companion_workers; ${
        only("INSERT", "postgres.sql")
      }`,
    );
    for (const [command, ...args] of JSON.parse(file("json")).redis) {
      await raw.call(
        command,
        ...args.map((one: any) => one.hex ? Buffer.from(one.hex, "hex") : one),
      );
    }

    for (const { name, bq, jobs, watcher } of apps) {
      const same = async (what: string, wanted: unknown, read: () => Promise<unknown>) =>
        assert.deepEqual({ name, [what]: structuredClone(await read()) }, { name, [what]: wanted });
      const ran: unknown[] = [],
        facts = (job: any) => `${job?.state} ${job?.result ?? ""}`.trim(),
        publish = (id: string, n: string) =>
          jobs.publish(URN, { n }, { messageId: id, queue: `${name}-${id}`, restart: "finished" });
      jobs.handle(
        URN,
        (
          { n },
          ctx,
        ) => (ran.push(n),
          n === "first" && ctx.attempt === 1 ? Promise.reject(new Error("later")) : `new ${n}`),
      );
      /** Works on the queue of a job until it has a state, and gives its runs and then its facts. */
      const work = async (
        id: string,
        state = "done",
      ) => (await until(
        async () => (await bq.consume({ queue: `${name}-${id}`, waitMs: 0 }),
          (await jobs.status(id))?.state === state),
        30_000,
      ),
        [...ran.splice(0), facts(await jobs.status(id))]);

      await same(
        "the states",
        ["waiting", "failed", "done old one", "waiting"],
        () =>
          Promise.all(
            ["first", "failed", "done", "again"].map(async (id) => facts(await jobs.status(id))),
          ),
      );
      await same(
        "a watcher gets the result of the start before",
        "done old one",
        async () => facts((await watcher.next()).value),
      );
      await same("a late duplicate runs, and leaves the record to the restart", [
        "one",
        "two",
        "done new two",
      ], () => work("again"));
      await same(
        "a publish beside a waiting start is dropped, and bq.cancel leaves its retry",
        [["first", "retrying"], false, 1],
        async () => [
          (await publish("first", "dropped"), await work("first", "retrying")),
          await bq.cancel("first"),
          (await bq.size(`${name}-first`)).delayed,
        ],
      );
      bq.use(idempotent(sqlStore(lite)));
      await same("the stored mark skips a duplicate, and a done job restarts", [["done old one"], [
        "three",
        "done new three",
      ]], async () => [await work("done"), (await publish("done", "three"), await work("done"))]);
      await same(
        "a failed start is retried",
        [1, ["bad", "done new bad"]],
        async () => [
          (await (await ops.planRetryJobs(bq, { queue: `${name}-failed` })).apply()).done,
          await work("failed"),
        ],
      );
      const store = name === "sqlite"
        ? sqliteStore(lite)
        : name === "postgres"
        ? postgresStore(pool)
        : undefined;
      if (store) {
        await same("the outbox migrates beside its index, counts, and sends both rows", [
          1,
          1,
          1,
          2,
        ], async () => {
          const { pending, parked } = (await store.migrate(), await store.backlog());
          return [
            pending,
            parked,
            await store.unpark(),
            (await new OutboxRelay(bq, store).drain(), await bq.size(`${name}-outbox`)).ready,
          ];
        });
      }
      await bq.close();
    }
  } finally {
    raw.disconnect(), await pool.end(), await server.stop(), await postgres.stop();
  }
}, { sanitize: false, ignore, timeoutMs: 300_000 });
