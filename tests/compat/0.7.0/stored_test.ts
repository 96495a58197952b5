// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.7.0 stored and 0.6.0 did not. In a companion: the records of jobs in every
 * state, groups in every stage, a worker's rows of URNs, a crash loop, and a tick with its due
 * time. In the stores of rate limits: the pauses of single keys. The three data files are frozen:
 * never generate them again. Each time in them lies in 2200, or is moved by the age of the files.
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
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { findMessages, planRedrive, statuses, workers } from "@bq/core/operations";
import { type RateLimitStore, redisRateLimitStore, sqlRateLimitStore } from "@bq/core/rate-limit";
import { pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { systemClock } from "@bq/core/transport";
import { redisCompanion } from "@bq/redis";
import { Redis } from "ioredis";
import pg from "pg";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";

const file = (end: string) =>
    readFileSync(fileURLToPath(new URL(`./stored.${end}`, import.meta.url)), "utf8"),
  frozen = JSON.parse(file("json"));
const URN = "urn:babel:users:export",
  ZIP = "urn:babel:albums:zip",
  TEXT = "Zoë 😀 \"q\" 'a' \\ / \u2028\x7f\n",
  BIG = 9007199254740993n,
  MINUTE = 60_000,
  HOUR = 3_600_000,
  DAY = 24 * HOUR,
  THEN = Date.UTC(2200, 0, 1);
const data = (n: unknown) => ({ n, big: BIG, text: TEXT }), progress = { percent: 40, text: TEXT };
const OWN = { own: true },
  noRedis = await brokers.absentRedis(OWN),
  noPostgres = IS_SHORT_RUN || noRedis || await brokers.absentSql("postgres", OWN);
const same = (what: string, got: unknown, wanted: unknown) =>
  assert.deepEqual({ [what]: structuredClone(got) }, { [what]: wanted });
/** The members of a status that 0.7.0 had, without its id and time. */
const known = (status: any) =>
  status &&
  Object.fromEntries(["state", "attempt", "progress", "result", "error", "parts"].flatMap((name) =>
    status[name] === undefined ? [] : [[name, status[name]]]
  ));

let server: brokers.RunningBroker, postgres: brokers.RunningBroker, raw: Redis, pool: pg.Pool;
const sqlite = new DatabaseSync(":memory:");
brokers.aroundFile(async () => {
  if (noRedis) return;
  server = await brokers.startRedis(OWN), raw = new Redis(server.url);
  if (!noPostgres) {
    postgres = await brokers.startSql("postgres", OWN),
      pool = new pg.Pool({ connectionString: postgres.url }).on("error", () => {});
  }
  for (const [command, ...args] of frozen.redis) {
    await raw.call(
      command,
      ...args.map((one: any) => one.hex === undefined ? one : Buffer.from(one.hex, "hex")),
    );
  }
  // A store of rate limits goes by the time of its server.
  const ageMs = Date.now() - frozen.storedAtMs,
    moved =
      `UPDATE babelqueue_rate_limits SET paused_until = paused_until + ${ageMs}, expires_at = expires_at + ${ageMs}`;
  sqlite.exec(`${file("sqlite.sql")} ${moved}`),
    await pool?.query(`${file("postgres.sql")} ${moved}`);
  for (const key of await raw.keys("bq:rate:*")) await raw.hincrby(key, "paused", ageMs);
}, async () => {
  if (!noRedis) raw.disconnect(), await pool?.end(), await server.stop(), await postgres?.stop();
});
const STORES: Record<string, [() => Companion, () => RateLimitStore]> = {
  redis: [() => redisCompanion(server.url), () => redisRateLimitStore(raw)],
  sqlite: [
    () => sqlCompanion(sqliteExecutor(sqlite)),
    () => sqlRateLimitStore(sqliteExecutor(sqlite)),
  ],
  postgres: [() => sqlCompanion(pgExecutor(pool)), () => sqlRateLimitStore(pgExecutor(pool))],
};

for (const [name, [companion, limitStore]] of Object.entries(STORES)) {
  test(`what 0.7.0 stored opens whole: ${name}`, async () => {
    const limits = limitStore();
    const store = new MemoryStore(),
      id: Record<string, string> = frozen.ids[name],
      ran: unknown[] = [];
    /** Runs one part with a client whose time of day stands so long after the data was stored. `work(queue)` gives the runs there: `n`, if the rest of the data is whole, and the attempt. */
    async function at(
      ms: number,
      part: (
        bq: BabelQueue,
        jobs: Jobs,
        status: (job: string) => Promise<any>,
        work: (queue: string) => Promise<unknown[]>,
      ) => Promise<unknown>,
    ) {
      const bq = new BabelQueue(memory({ store }), {
          companion: companion(),
          clock: {
            ...systemClock,
            now: () => THEN + ms,
          },
          deadLetter: true,
          maxAttempts: 9,
          onEvent() {},
        }),
        jobs = new Jobs(bq);
      const note = ({ n, big, text }: any, { attempt, headers, schedule, envelope }: any) =>
        ran.push(
          [
            big === BIG && text === TEXT ? n : "spoiled",
            attempt,
            headers.tenant,
            schedule && envelope.meta.bq_due_at - THEN,
          ].filter((one) => one !== undefined).join(" "),
        );
      jobs.handle(URN, (given, ctx) => (note(given, ctx), `new ${given.n}`), { bigint: true });
      jobs.handle(
        ZIP,
        async (
          given,
          ctx,
        ) => (note(given, ctx),
          (await ctx.parts()).map(({ state, result, error }) =>
            state === "failed" ? error : result ?? state
          )),
        { bigint: true, allowFailedParts: true },
      );
      const work = async (queue: string) => {
        while ((await bq.consume({ queue, waitMs: 0 })).handled > 0);
        return ran.splice(0).sort();
      };
      await part(bq, jobs, async (job) => known(await jobs.status(id[job]!)), work).finally(() =>
        bq.close()
      );
    }
    const done = (n: unknown) => ({ n, text: TEXT }),
      broken = { name: "TypeError", message: `broken ${TEXT}` },
      waiting = { state: "waiting", attempt: 0 },
      cancelled = { state: "cancelled", attempt: 0 };

    await at(5_000, async (bq, jobs, status, work) => {
      for (const [queue, body] of frozen.bodies[name]) {
        await bq.publishRaw(queue, Buffer.from(body));
      }
      for (
        const [job, wanted] of Object.entries({
          waiting,
          delayed: waiting,
          spare: waiting,
          cancelled,
          dropped: cancelled,
          foreign: cancelled,
          part5: cancelled,
          running: { state: "running", attempt: 1, progress },
          retrying: {
            state: "retrying",
            attempt: 1,
            progress,
            error: { name: "RangeError", message: `busy ${TEXT}` },
          },
          done: { state: "done", attempt: 1, progress, result: done("done") },
          kept: { state: "done", attempt: 1, progress },
          failed: { state: "failed", attempt: 1, progress, error: broken },
          half: { ...waiting, parts: { total: 11, ended: 5 } },
          complete: { ...waiting, parts: { total: 2, ended: 2 } },
          deadline: { ...waiting, parts: { total: 2, ended: 1 } },
          unsent: { ...waiting, parts: { total: 2, ended: 0 } },
          finished: { state: "done", attempt: 1, result: ["done"], parts: { total: 1, ended: 1 } },
          abandoned: { ...cancelled, parts: { total: 2, ended: 0 } },
        })
      ) {
        same(`${name} the status of the job '${job}'`, await status(job), wanted);
      }
      same(
        `${name} results`,
        await Promise.all(
          ["done", "failed", "cancelled"].map((job) =>
            jobs.result(id[job]!).catch(({ code }) => code)
          ),
        ),
        [done("done"), "job_failed", "job_cancelled"],
      );
      same(
        `${name} a search finds a job`,
        (await findMessages(bq, id.retrying!)).jobs?.map((
          { id, queue, state, updatedAtMs },
        ) => [id, queue, state, updatedAtMs]),
        [[id.retrying, "retrying", "retrying", THEN]],
      );

      const [busy, crashing] = await statuses(bq, { queues: ["work", "crashing"] }),
        { recent } = (await workers(bq, { queues: ["work"] })).queues[0]!.workers[0]!;
      same(
        `${name} the rows of URNs`,
        busy!.urns?.map((
          { urn, handled, failed, typicalMs, lastError },
        ) => [
          urn,
          handled,
          failed,
          typeof typicalMs,
          lastError?.message,
          lastError?.messageId,
          lastError && Math.round((lastError.atMs - THEN) / (10 * MINUTE)),
        ]),
        [
          [ZIP, 0, 1, "number", `postgres://***@db ${TEXT}`, "zip/7", -2],
          [URN, 3, 0, "number", undefined, undefined, undefined],
        ],
      );
      same(`${name} a URN without a handler`, [
        recent!.released?.map((
          { urn, sinceMs, atMs },
        ) => [urn, Math.round((atMs - sinceMs) / (10 * MINUTE))]),
        busy!.status.condition,
        busy!.status.reason.includes("urn:babel:mails:unknown"),
      ], [[["urn:babel:mails:unknown", 2]], "failing", true]);
      same(
        `${name} a crash loop`,
        [crashing!.status, ...crashing!.further].some(({ condition, reason }) =>
          condition === "failing" && reason.includes("pod-3")
        ),
        true,
      );

      for (const job of ["waiting", "delayed", "running", "done"]) {
        await jobs.publish(URN, data("twice"), { queue: "twice", messageId: id[job]! });
      }
      same(`${name} a repeated publish adds nothing`, await work("twice"), []);
      same(
        `${name} the id of a cancelled job is refused while its message is on its way`,
        await jobs.publish(URN, data("anew"), { queue: "cancelled", messageId: id.cancelled! })
          .catch(({ code }) => code),
        "job_cancelled",
      );
      await bq.publish(URN, data("foreign"), { queue: "cancelled", messageId: id.foreign! }),
        await jobs.publish(URN, data("anew"), { queue: "cancelled", messageId: id.dropped! });
      same(
        `${name} cancelled jobs and parts do not run, and a free id starts anew`,
        await work("cancelled"),
        ["anew 1"],
      );
      await (await planRedrive(bq, "failed.dlq")).apply();
      for (
        const [job, attempt] of Object.entries({ waiting: 1, running: 1, retrying: 2, failed: 1 })
      ) {
        same(`${name} the job '${job}' runs to its end`, [
          await work(job),
          await status(job).then(({ state, result, error }) => [state, result, error]),
        ], [[`${job} ${attempt}`], ["done", `new ${job}`, undefined]]);
      }
      await work("again"),
        same(`${name} a part that ends again counts once, and keeps its result`, [
          (await status("half")).parts,
          (await status("part9")).result,
        ], [{ total: 11, ended: 5 }, done(9)]);
      same(`${name} a job whose parts have all ended runs`, [
        await work("complete"),
        (await status("complete")).result,
      ], [["complete 1"], [done(0), broken]]);
      await jobs.publish(ZIP, data("twice"), {
        queue: "unsent",
        messageId: id.unsent!,
        after: [0, 1].map((n) => ({ message: URN, data: data(n), queue: "unsent" })),
      });
      same(`${name} a repeat completes the group of a dead publisher`, [
        await work("unsent"),
        (await status("unsent")).result,
      ], [["0 1", "1 1", "unsent 1"], ["new 0", "new 1"]]);
      same(`${name} nothing runs before its time`, [
        await work("half"),
        await work("deadline"),
        await work("spare"),
        await work("waiting"),
      ], [["7 2"], [], [], []]);
    });
    await at(90 * MINUTE, async (_bq, _jobs, status, work) => {
      same(`${name} the other parts run, and then their job, once`, [
        await work("half"),
        await status("half"),
      ], [["1 1", "10 1", "4 1", "6 1", "8 1", "half 1"], {
        state: "done",
        attempt: 1,
        parts: { total: 11, ended: 11 },
        result: [
          done(0),
          "new 1",
          done(2),
          broken,
          "new 4",
          "cancelled",
          "new 6",
          "new 7",
          "new 8",
          done(9),
          "new 10",
        ],
      }]);
      same(`${name} a delayed job, that of a dead publisher, and a tick`, [
        await work("waiting"),
        await work("spare"),
        await work("ticks"),
        await work("cancelled"),
      ], [["delayed 1 Zoë"], ["spare 1"], [`tick 1 ${HOUR}`], []]);
      same(`${name} a record lasts for the keepMs of its worker`, [
        await status("done"),
        await status("finished"),
        (await status("kept"))?.state,
      ], [undefined, undefined, "done"]);
    });
    await at(
      3 * DAY,
      async (_bq, _jobs, status, work) =>
        same(`${name} a job runs at its deadline`, [
          await work("deadline"),
          (await status("deadline")).result,
        ], [["deadline 1"], [done(0), "waiting"]]),
    );

    const bq = new BabelQueue(memory(), {
      deadLetter: true,
      shutdownTimeoutMs: 2_000,
      onEvent() {},
    }).handle(URN, ({ shop }, { queue }) => void ran.push(`${queue} ${shop}`));
    for (const [queue, more] of [["partner", {}], ["other", { name: "Zoë's API" }]] as const) {
      for (const shop of ["Zoë/1", 42, "Zoë/2"]) {
        await bq.publish(URN, { shop }, { queue });
      }
      void bq.run({
        queues: [queue],
        rateLimit: {
          max: 100,
          perMs: 1_000,
          key: ({ data }) => data.shop,
          store: limits,
          ...more,
        },
      }).catch(() => {});
    }
    await eventually(() => ran.length >= 2, { timeoutMs: 30_000 }).finally(() => bq.close()),
      same(`${name} paused keys wait, and another goes on`, ran.sort(), [
        "other Zoë/2",
        "partner Zoë/2",
      ]);
  }, { sanitize: false, ignore: name === "postgres" ? noPostgres : noRedis, timeoutMs: 300_000 });
}
