// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.8.0 stored in a companion and 0.7.0 did not: the lines of fair queues, the
 * new fields of jobs' records and of workers' rows, and the spare timers of direct sends. The three
 * data files are frozen: never generate them again. Each time in them lies in 2200. PostgreSQL
 * belongs to the long run.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { fileURLToPath } from "node:url";
import { isDeepStrictEqual } from "node:util";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import {
  planDrop,
  planRedrive,
  search,
  searchTimers,
  statuses,
  workers,
} from "@bq/core/operations";
import { pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { systemClock } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import pg from "pg";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";

const file = (end: string) =>
    readFileSync(fileURLToPath(new URL(`./stored.${end}`, import.meta.url)), "utf8"),
  frozen = JSON.parse(file("json"));
const URN = "urn:babel:users:export",
  ZIP = "urn:babel:albums:zip",
  PAGE = "urn:babel:pages:read",
  TEXT = "Zoë 😀 \"q\" 'a' \\ / \u2028\x7f\n",
  BIG = 9007199254740993n,
  MINUTE = 60_000,
  THEN = Date.UTC(2200, 0, 1);
const data = (n: unknown) => ({ n, big: BIG, text: TEXT }), progress = { row: 40, text: TEXT };
const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const OWN = { own: true },
  noRedis = await brokers.absentRedis(OWN),
  noPostgres = IS_SHORT_RUN || noRedis || await brokers.absentSql("postgres", OWN);
const same = (what: string, got: unknown, wanted: unknown) =>
  assert.deepEqual({ [what]: structuredClone(got) }, { [what]: wanted });
const pick = (from: any, ...names: string[]) =>
  from &&
  Object.fromEntries(names.flatMap((name) => from[name] === undefined ? [] : [[name, from[name]]]));
/** The members of a status that 0.8.0 had, without its id and time. */
const known = (status: any) =>
  pick(
    status &&
      {
        ...status,
        error: pick(status.error, "name", "message"),
        parts: pick(status.parts, "total", "ended", "failed"),
      },
    "state",
    "attempt",
    "progress",
    "result",
    "error",
    "parts",
  );
/** A clock whose time of day stands so long after the data was stored. */
const after = (ms: number) => ({ ...systemClock, now: () => THEN + ms });
/** One run as a text: `n`, if the rest of the data is whole, the attempt, a header, and whether it got the stored progress. */
const textOf = ({ n, big, text }: any, { attempt, headers, lastProgress }: any) =>
  [
    big === BIG && text === TEXT ? n : "spoiled",
    attempt,
    headers.plan,
    lastProgress && (isDeepStrictEqual(lastProgress, progress) ? "resumed" : "spoiled"),
  ].filter((one) => one !== undefined).join(" ");
const FAIR = { max: 1, key: ({ data }: any) => data.tenant, fair: true };

let server: brokers.RunningBroker, postgres: brokers.RunningBroker, raw: Redis, pool: pg.Pool;
const sqlite = new DatabaseSync(":memory:");
brokers.aroundFile(async () => {
  if (noRedis) return;
  server = await brokers.startRedis(OWN), raw = new Redis(server.url);
  if (!noPostgres) {
    postgres = await brokers.startSql("postgres", OWN),
      pool = new pg.Pool({ connectionString: postgres.url }).on("error", () => {});
  }
  for (const [command, ...args] of frozen.redis) await raw.call(command, ...args);
  sqlite.exec(file("sqlite.sql")), await pool?.query(file("postgres.sql"));
}, async () => {
  if (!noRedis) raw.disconnect(), await pool?.end(), await server.stop(), await postgres?.stop();
});
const STORES: Record<string, () => Companion> = {
  redis: () => redisCompanion(server.url),
  sqlite: () => sqlCompanion(sqliteExecutor(sqlite)),
  postgres: () => sqlCompanion(pgExecutor(pool)),
};

for (const [name, companion] of Object.entries(STORES)) {
  test(`what 0.8.0 stored opens whole: ${name}`, async () => {
    const store = new MemoryStore(),
      moved: Record<"fair" | "claimed", string[]> = frozen.moved[name],
      ran: string[] = [];
    /** Runs one part with a client at a later time. `work(queue)` gives the runs there. */
    async function at(
      ms: number,
      part: (
        bq: BabelQueue,
        jobs: Jobs,
        status: (id: string) => Promise<any>,
        work: (queue: string) => Promise<string[]>,
      ) => Promise<unknown>,
    ) {
      const bq = new BabelQueue(memory({ store }), {
          companion: companion(),
          clock: after(ms),
          deadLetter: true,
          maxAttempts: 9,
          onEvent() {},
        }),
        jobs = new Jobs(bq);
      bq.handle(PAGE, (given, ctx) => void ran.push(textOf(given, ctx)), { bigint: true });
      jobs.handle(URN, (given, ctx) => (ran.push(textOf(given, ctx)), `new ${given.n}`), {
        bigint: true,
      });
      jobs.handle(
        ZIP,
        async (
          given,
          ctx,
        ) => (ran.push(textOf(given, ctx)),
          (await ctx.parts()).map(({ state, result }) => result ?? state)),
        { bigint: true, allowFailedParts: true },
      );
      const work = async (queue: string) => {
        while ((await bq.consume({ queue, waitMs: 0 })).handled > 0);
        return ran.splice(0).sort();
      };
      await part(bq, jobs, async (id) => known(await jobs.status(id)), work).finally(() =>
        bq.close()
      );
    }
    /** Runs a worker until there are so many runs and its queue is empty, and gives them in their order. */
    async function empty(
      bq: BabelQueue,
      queue: string,
      count: number,
      options = {},
      stop = new AbortController(),
    ) {
      const isEmpty = async () =>
        ran.length >= count &&
        await bq.size(queue).then(({ ready, inFlight }) => ready + inFlight === 0);
      await Promise.all([
        bq.run({ queue, signal: stop.signal, ...options }),
        until(isEmpty, 20_000).finally(() => stop.abort()),
      ]);
      return ran.splice(0);
    }
    const waiting = { state: "waiting", attempt: 0 },
      cancelled = { state: "cancelled", attempt: 0 },
      busy = { name: "RangeError", message: `busy ${TEXT}` },
      old = Array.from({ length: 10 }, (_, n) => `old ${n}`);

    const earlier = new BabelQueue(memory({ store }), { clock: after(-30 * MINUTE) });
    await earlier.publishMany(Array(200).fill({ message: PAGE, data: {}, queue: "limited" })),
      await earlier.close();
    await at(5_000, async (bq, jobs, status, work) => {
      const [deferring, limited] = await statuses(bq, { queues: ["deferring", "limited"] }),
        { running } = (await workers(bq, { queues: ["running"] })).queues[0]!.workers[0]!;
      same(`${name} a URN that is only deferred`, [
        deferring!.status.condition,
        deferring!.status.reason.includes(PAGE),
      ], ["failing", true]);
      same(
        `${name} the backlog of a worker that waits for its limit is planned`,
        limited!.status.planned,
        true,
      );
      same(
        `${name} the time of a running job's progress`,
        running.map((
          { messageId, progressAtMs },
        ) => [messageId, Math.abs(THEN - progressAtMs!) < MINUTE]),
        [["running", true]],
      );

      for (const [queue, body] of frozen.bodies[name]) {
        await bq.publishRaw(queue, Buffer.from(body));
      }
      for (
        const [id, wanted] of Object.entries({
          movedJob: waiting,
          refused: waiting,
          spare: waiting,
          cancelled,
          gone: cancelled,
          movedCancelled: cancelled,
          late: { state: "cancelled", attempt: 1, result: { n: "late", text: TEXT } },
          stopped: { state: "waiting", attempt: 1, progress },
          running: { state: "running", attempt: 1, progress },
          marked: { state: "running", attempt: 1 },
          retrying: { state: "retrying", attempt: 2, error: busy },
          failed: { state: "failed", attempt: 2, error: busy },
          album: { ...waiting, parts: { total: 11, ended: 10, failed: 2 } },
        })
      ) {
        same(`${name} the status of the job '${id}'`, await status(id), wanted);
      }
      same(
        `${name} a job whose message was dropped has failed`,
        await jobs.result("dropped", { signal: AbortSignal.timeout(10_000) }).catch(({ code }) =>
          code
        ),
        "job_failed",
      );
      same(
        `${name} a record knows its URN`,
        await Promise.all(
          [URN, ZIP].map((urn) =>
            jobs.publish(urn, data("twice"), { queue: "stopped", messageId: "stopped" }).catch((
              { code },
            ) => code)
          ),
        ),
        ["stopped", "invalid_option"],
      );

      await (await planRedrive(bq, "failed.dlq")).apply();
      for (
        const [id, attempt] of Object.entries({ stopped: 1, running: 1, retrying: 3, failed: 1 })
      ) {
        same(`${name} the job '${id}' goes on from its progress`, [
          await work(id),
          (await status(id)).result,
        ], [[`${id} ${attempt} resumed`], `new ${id}`]);
      }
      await bq.publish(URN, data("other"), { queue: "reused", messageId: "reused" }),
        same(
          `${name} another message with the id of a job does not get its progress`,
          await work("reused"),
          ["other 1"],
        );
      same(`${name} the message of a cancelled job does not run`, [
        await work("cancelled"),
        (await bq.size("cancelled")).ready,
        await status("cancelled"),
      ], [[], 0, cancelled]);
      for (const id of ["gone", "late", "dropped"]) {
        await jobs.publish(URN, data(id), { queue: "anew", messageId: id });
      }
      same(`${name} the ids of jobs whose messages are gone start anew`, [
        await work("anew"),
        (await status("late")).result,
      ], [["dropped 1", "gone 1", "late 1"], "new late"]);

      same(
        `${name} the parts of a job`,
        (await jobs.parts("album")).map(({ state, result, error }) =>
          result ?? error?.message ?? state
        ),
        [...old.with(3, `broken ${TEXT}`).with(9, `broken ${TEXT}`), "waiting"],
      );
      await (await planRedrive(bq, "album.dlq", { where: "data.n=9" })).apply(),
        same(`${name} a redriven part no longer counts as failed`, [
          await work("album"),
          (await status("album")).parts,
        ], [["9 1"], { total: 11, ended: 10, failed: 1 }]);

      const marks = new InMemoryStore();
      await marks.remember("marked", 0), bq.use(idempotent(marks));
      same(
        `${name} a job whose worker died after its idempotency mark ends with the stored result`,
        [await work("marked"), await status("marked")],
        [[], { state: "done", attempt: 1, result: { n: "marked", text: TEXT } }],
      );
    });
    await at(10 * MINUTE, async (bq, _jobs, status, work) => {
      const found = await Array.fromAsync(search(bq, "fair")),
        rows = await statuses(bq, { queues: ["fair", "claimed"] });
      same(`${name} lines count as ready messages with an age, and not as timers`, [
        rows.map(({ queue, ready, delayed, oldestAgeMs }) => [queue, ready, delayed, oldestAgeMs])
          .sort(),
        await Array.fromAsync(searchTimers(bq, "fair")),
      ], [[["claimed", 29, 0, 10 * MINUTE], ["fair", 54, 0, 10 * MINUTE]], []]);
      same(
        `${name} a search finds each message of a line`,
        found.map(({ id }) => id).sort(),
        moved.fair.toSorted(),
      );
      same(
        `${name} the message of another SDK has kept its bytes`,
        found.filter(({ id }) => id === "foreign").map(({ body }) => Buffer.from(body).toString()),
        [frozen.foreign],
      );
      same(
        `${name} a cancelable message in a line is cancelled`,
        await bq.cancel("toCancel"),
        true,
      ),
        await bq.publish(PAGE, data("replaced"), {
          queue: "fair",
          messageId: "toReplace",
          cancelable: true,
          delayMs: 0,
        });
      await (await planDrop(bq, "fair", { where: "id=toDrop" })).apply(),
        same(`${name} a drop from a line ends its job`, (await status("toDrop")).state, "failed");

      const wanted = [
          ...moved.fair.filter((id) => /^[ab]\d/.test(id)).map((id) => `${id} 1`),
          "headers 1 Zoë",
          "foreign 3",
          "movedJob 1",
          "replaced 1",
        ].sort(),
        order = await empty(bq, "fair", wanted.length, { concurrency: FAIR });
      same(
        `${name} a fair worker runs each message of a line once, but none that is cancelled, replaced or dropped`,
        [order.toSorted(), (await status("movedJob")).result],
        [wanted, "new movedJob"],
      );
      same(
        `${name} the small tenant, who came last, does not wait for the whole backlog`,
        order.findLastIndex((one) => one[0] === "b") < order.findLastIndex((one) => one[0] === "a"),
        true,
      );
      same(
        `${name} a worker without fair empties a line, with what a dead worker had claimed`,
        (await empty(bq, "claimed", 29)).sort(),
        moved.claimed.map((id) => `${id} 1`).sort(),
      );
      same(`${name} the jobs that the broker had refused, or never confirmed, run once`, [
        await work("refused"),
        await work("spare"),
      ], [["refused 1"], ["spare 1"]]);
    });
    await at(90 * MINUTE, async (bq, _jobs, status) => {
      same(`${name} the last part runs, and then its job`, [
        await empty(bq, "album", 2),
        await status("album"),
      ], [["10 1", "album 1"], {
        state: "done",
        attempt: 1,
        parts: { total: 11, ended: 11, failed: 1 },
        result: [...old.with(3, "failed").with(9, "new 9"), "new 10"],
      }]);
    });
  }, { sanitize: false, ignore: name === "postgres" ? noPostgres : noRedis, timeoutMs: 300_000 });
}

test("what 0.8.0 stored opens whole: a fair queue on Redis", async () => {
  // Redis as both broker and companion: one message is in the list, and the others are in the line.
  const ran: string[] = [],
    bq = new BabelQueue(redis(server.url), {
      queue: "orders",
      companion: true,
      clock: after(MINUTE),
      deadLetter: true,
      onEvent() {},
    }).handle(PAGE, (given, ctx) => void ran.push(textOf(given, ctx)), { bigint: true });
  const { ready } = await bq.size();
  void bq.run({ concurrency: FAIR }).catch(() => {}),
    await until(() => ran.length >= 30, 15_000),
    await bq.close();
  same("a fair queue on Redis is counted, and runs whole", [ready, ran.sort()], [
    30,
    Array.from({ length: 30 }, (_, n) => `r${n} 1`).sort(),
  ]);
}, { sanitize: false, ignore: noRedis });
