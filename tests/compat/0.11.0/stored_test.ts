// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.11.0 stored and 0.10.0 did not: a job's `cause`, a record with
 * `keepFailedMs`, and erased records. The three data files are frozen: never generate them again.
 * Each time in them lies in 2200.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";
import { BabelQueue } from "@bq/core";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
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
  ZIP = "urn:babel:albums:zip",
  TEXT = "Zoë 😀 \"q\" 'a' \\ / $1 ? \u2028\x7f\n",
  DAY = 86_400_000,
  THEN = Date.UTC(2200, 0, 1);
const OWN = { own: true },
  ignore = await brokers.absentRedis(OWN) || await brokers.absentSql("postgres", OWN);
const same = async (what: string, wanted: unknown, read: () => Promise<unknown>) =>
  assert.deepEqual({ [what]: structuredClone(await read()) }, { [what]: wanted });
let server: brokers.RunningBroker, postgres: brokers.RunningBroker, raw: Redis, pool: pg.Pool;
const sqlite = new DatabaseSync(":memory:");
brokers.aroundFile(async () => {
  if (ignore) return;
  [server, postgres] = await Promise.all([
    brokers.startRedis(OWN),
    brokers.startSql("postgres", OWN),
  ]);
  raw = new Redis(server.url);
  pool = new pg.Pool({ connectionString: postgres.url }).on("error", () => {});
  for (const [command, ...args] of JSON.parse(file("json")).redis) {
    await raw.call(
      command,
      ...args.map((one: any) => one.hex ? Buffer.from(one.hex, "hex") : one),
    );
  }
  sqlite.exec(file("sqlite.sql")), await pool.query(file("postgres.sql"));
}, async () => {
  if (!ignore) raw.disconnect(), await pool.end(), await server.stop(), await postgres.stop();
});
const STORES: Record<string, () => Companion> = {
  redis: () => redisCompanion(server.url),
  sqlite: () => sqlCompanion(sqliteExecutor(sqlite)),
  postgres: () => sqlCompanion(pgExecutor(pool)),
};

for (const [name, companionOf] of Object.entries(STORES)) {
  test(`what 0.11.0 stored opens whole: causes and erased jobs in ${name}`, async () => {
    const companion = companionOf();
    let aheadMs = THEN + DAY - Date.now();
    const clock = { ...systemClock, now: () => Date.now() + aheadMs }, ran: string[] = [];
    const bq = new BabelQueue(redis(server.url), {
        companion,
        clock,
        deadLetter: true,
        maxAttempts: 1,
        onEvent() {},
      }),
      jobs = new Jobs(bq);
    for (const urn of [URN, ZIP]) {
      jobs.handle(urn, ({ n }, ctx) => (ran.push([n, ctx.lastProgress].join(" ").trim()), "new"));
    }
    /** Gives the state of a job, and the names of the data that it has. */
    const facts = async (id: string, job?: any) =>
      [
        (job = { ...await jobs.status(id), ...await ops.findJob(bq, id) }).state,
        ...["result", "progress", "lastProgress", "error", "cause"].filter((key) =>
          job[key] !== undefined
        ),
      ].join(" ");
    /** Empties the queue of a job, and gives its runs and then its facts. */
    const work = async (
      id: string,
      queue = `${name}-${id}`,
    ) => (await until(
      async () => (await bq.consume({ queue, waitMs: 0 }), (await bq.size(queue)).ready === 0),
      15_000,
    ),
      [...ran.splice(0), await facts(id)]);
    const retry = async (id: string, where?: string) =>
      (await (await ops.planRetryJobs(bq, { queue: `${name}-${id}`, where })).apply()).done;
    const redrive = async (id: string) =>
      (await (await ops.planRedrive(bq, `${name}-${id}.dlq`)).apply()).done;

    // The first connection can take long on a busy machine.
    await until(() => facts("kept").then(() => true, () => false), 30_000);
    await same("the states and their data", [
      "failed lastProgress error cause",
      "done",
      "cancelled",
      "cancelled",
      "cancelled",
    ], () => Promise.all(["kept", "done", "failed", "waiting", "group"].map((id) => facts(id))));
    await same(
      "the tools get both causes, and the status gets none",
      [true, true, false],
      async (
        cause?: string,
      ) => [
        (cause = (await ops.findJob(bq, "kept"))!.cause!).includes(TEXT.slice(0, -3)),
        cause.includes("EPIPE"),
        inspect(await jobs.status("kept"), { depth: 9 }).includes("EPIPE"),
      ],
    );
    await same(
      "erase removes a stored cause",
      [true, "cancelled"],
      async () => [await jobs.erase("toErase"), await facts("toErase")],
    );
    await same(
      "an erased done job keeps its id",
      ["done"],
      async () => (await jobs.publish(URN, { n: "again" }, {
        messageId: "done",
        queue: `${name}-done`,
        restart: false,
      }),
        await work("done")),
    );
    await same(
      "an erased waiting job is dropped",
      [false, ["cancelled"], true],
      async () => [await jobs.erase("waiting"), await work("waiting"), await jobs.erase("waiting")],
    );
    await same(
      "an erased failed job is not retried",
      [0, ["cancelled"]],
      async () => [await retry("failed"), await work("failed")],
    );
    await same("neither a retry nor a redrive runs an erased parent or its part", [0, 2, [
      "cancelled",
    ]], async () => [await retry("group"), await redrive("group"), await work("group")]);
    await same(
      "a new message may use an erased id, without the old progress",
      ["anew", "done result"],
      async () => (await bq.publish(URN, { n: "anew" }, {
        messageId: "failed",
        queue: `${name}-failed`,
      }),
        await work("failed")),
    );
    aheadMs += 28 * DAY;
    await same(
      "after 29 days a kept job is retried by its cause, and the erased done one has expired",
      [1, ["kept 40", "done result"], ""],
      async () => [await retry("kept", "error~EPIPE"), await work("kept"), await facts("done")],
    );
    await bq.close();
  }, { sanitize: false, ignore, timeoutMs: 300_000 });
}
