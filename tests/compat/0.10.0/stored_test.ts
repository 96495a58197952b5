// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.10.0 stored and 0.9.0 did not: retried jobs, with the field `retried`, their
 * timers and their dead letters. Some retries were killed half way. The three data files are
 * frozen: never generate them again. Each time in them lies in 2200.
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
  BIG = 9007199254740993n,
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
  test(`what 0.10.0 stored opens whole: retried jobs in ${name}`, async () => {
    const companion = companionOf();
    // Five minutes later, so that each timer which a killed retry has left is due.
    const aheadMs = THEN + 300_000 - Date.now(),
      clock = {
        ...systemClock,
        now: () => Date.now() + aheadMs,
      },
      ran: string[] = [];
    const bq = new BabelQueue(redis(server.url), {
        companion,
        clock,
        deadLetter: true,
        maxAttempts: 1,
        onEvent() {},
      }),
      jobs = new Jobs(bq);
    /** Notes one run: `n`, if the rest of the data is whole, the attempt, the last progress and a header. */
    const note = ({ n, big, text }: any, ctx: any) =>
      ran.push(
        [
          big === BIG && text === TEXT ? n : "spoiled",
          ctx.attempt,
          ctx.lastProgress,
          ctx.headers.plan,
        ].join(" ").trim(),
      );
    jobs.handle(URN, (given, ctx) => (note(given, ctx), `new ${given.n}`), { bigint: true });
    jobs.handle(
      ZIP,
      async (
        given,
        ctx,
      ) => (note(given, ctx),
        (await ctx.parts()).map(({ state, result }) => result ?? state).join()),
      { bigint: true },
    );
    const end = (id: string) => jobs.status(id).then((status) => status?.result ?? status?.state);
    /** Gives the runs on the queue of a job, and then its result or state. */
    const work = async (
      id: string,
    ) => (await until(
      async () =>
        (await bq.consume({ queue: `${name}-${id}`, waitMs: 0 })).handled === 0 &&
        await end(id) !== "waiting",
      15_000,
    ),
      [...ran.splice(0), await end(id)]);
    /** Repeats the retry, and gives the number of dead letters that are left. */
    const retry = async (
      id: string,
    ) => (await (await ops.planRetryJobs(bq, { id })).apply(),
      (await bq.size(`${name}-${id}.dlq`)).ready);

    // The first connection can take long on a busy machine.
    await until(() => end("whole").then(() => true, () => false), 30_000);
    await same(
      "the states",
      ["waiting", "waiting", "old sent", "failed", "failed", "waiting", "failed", "waiting"],
      () =>
        Promise.all(
          ["whole", "unsent", "sent", "again", "older", "group", "halfGroup", "foreign"].map(end),
        ),
    );
    await same(
      "a retried job runs with its progress",
      ["whole 1 40 Zoë", "new whole"],
      () => work("whole"),
    );
    await same("a worker sends what a killed retry has only stored", [
      "unsent 1 40 Zoë",
      "new unsent",
    ], () => work("unsent"));
    await same(
      "a repeat then only removes its letter",
      [0, ["new unsent"]],
      async () => [await retry("unsent"), await work("unsent")],
    );
    await same("a repeat removes the letter and the timer of a job that was sent and is done", [0, [
      "old sent",
    ]], async () => [await retry("sent"), await work("sent")]);
    await same("a job that has failed again runs once, and loses both letters", [0, [
      "again 1 40 Zoë",
      "new again",
    ]], async () => [await retry("again"), await work("again")]);
    await same(
      "a letter from before the retried one does not run",
      [1, ["failed"]],
      async () => [await retry("older"), await work("older")],
    );
    await same("a retried parent runs after its part", [
      "part 1 40",
      "group 1",
      "old good,new part",
    ], () => work("group"));
    await same("a repeat completes a retry that was killed between part and parent", [0, [
      "part 1 40",
      "halfGroup 1",
      "old good,new part",
    ]], async () => [await retry("halfGroup"), await work("halfGroup")]);
    // The parent's message overtakes that of its part.
    await raw.lmove(`${name}-foreign`, `${name}-foreign`, "LEFT", "RIGHT");
    await same("a parent that was sent at once waits for its part", [
      "part 1 40",
      "foreign 1",
      "old good,new part",
    ], () => work("foreign"));
    await bq.close();
  }, { sanitize: false, ignore, timeoutMs: 300_000 });
}
