// deno-lint-ignore-file no-explicit-any ban-types no-extra-non-null-assertion
/**
 * A program written against what release 0.7.0 added to the API and to the command `bq`. Never
 * adapt it to a change of the library. More keys in a result are allowed, and no wording is
 * compared.
 *
 * @module
 * @level quick
 */

import {
  BabelQueue,
  BabelQueueError,
  type BabelQueueEvent,
  type BabelQueueOptions,
  DeferError,
  defineMessage,
  DependencyError,
  describeEvent,
  memory,
  MemoryStore,
  monitor,
  NonRetriableError,
  RateLimitError,
} from "@bq/core";
import {
  type Companion,
  type CompanionStore,
  defineCompanion,
  MemoryCompanionStore,
  type ReleasedUrn,
  sqlCompanion,
  type UrnWork,
} from "@bq/core/companion";
import { idempotent, InMemoryStore, sqlStore, withTransaction } from "@bq/core/idempotency";
import {
  type JobContext,
  type JobHandler,
  type JobPart,
  type JobPublishOptions,
  Jobs,
  type JobsOptions,
  type JobState,
  type JobStatus,
} from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
import { InMemoryOutboxStore, Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { redisRateLimitStore, sqlRateLimitStore } from "@bq/core/rate-limit";
import { sqliteExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import {
  markFull,
  SettleWriteError,
  type Subscription,
  systemClock,
  type Transport,
} from "@bq/core/transport";
import { run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { Readable } from "node:stream";
import { z } from "zod";
import {
  absentRedis,
  aroundFile,
  type RunningBroker,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const noRedis = await absentRedis({ own: true });
/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown): void =>
  test(name, async () => void await run(), {
    sanitize: false,
    ignore: noRedis,
    timeoutMs: 300_000,
  });
const THERE = Symbol("any value"), same: (got: unknown, wanted: unknown) => void = assert.deepEqual;
/** `got` has every member of `wanted`, at any depth, and may have more. Lists have the same length. */
function has(got: any, wanted: any, at = "result"): void {
  if (wanted === THERE) return assert.notEqual(got, undefined, `${at} is missing`);
  if (Object(wanted) !== wanted || Object(got) !== got) {
    return assert.equal(got, wanted, `${at} is ${String(got)}, not ${String(wanted)}`);
  }
  if (Array.isArray(wanted)) has(got.length, wanted.length, `${at}.length`);
  for (const name of Object.keys(wanted)) has(got[name], wanted[name], `${at}.${name}`);
}
const URN = "urn:babel:users:export",
  PART = "urn:babel:photos:resize",
  MINUTE = 60_000,
  HOUR = 3_600_000,
  DAY = 24 * HOUR,
  THEN = Date.UTC(2200, 0, 1),
  nothing = () => {};
/** A running clock that begins in the year 2200, and whose time of day can be set. */
function movable() {
  let byMs = THEN + 1_000 - Date.now();
  return {
    ...systemClock,
    now: () => Date.now() + byMs,
    set: (afterMs: number) => void (byMs = THEN + afterMs - Date.now()),
  };
}
/** Runs `work` with a client on the queue "orders" and its events by type, level or warning code, then closes it. */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue, of: (type: string) => any[]) => unknown,
  transport: Transport = memory(),
) {
  const events: BabelQueueEvent[] = [],
    of = (name: string) =>
      events.filter((event) =>
        event.type === name || event.level === name ||
        event.type === "warning" && event.code === name
      );
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    shutdownTimeoutMs: 2_000,
    onEvent: (event) => void events.push(event),
    ...options,
  });
  await Promise.resolve().then(() => work(bq, of)).finally(() => bq.close());
}
const once = (bq: BabelQueue, queue = "orders") =>
    bq.consume({ queue, waitMs: 0, maxMessages: 500 }),
  start = (bq: BabelQueue) => void bq.run({}).catch(nothing);
const soon = async (holds: () => unknown) =>
    assert.ok(await until(holds, 30_000), `never: ${holds}`),
  fail = (text: string) => Promise.reject(new RangeError(text));
const status = async (bq: BabelQueue) =>
    (await ops.statuses(bq, { queues: ["orders"], cheap: true }))[0]!,
  dead = (bq: BabelQueue) => Array.fromAsync(ops.search(bq, "orders.dlq"));
const sql = () => sqliteExecutor(new DatabaseSync(":memory:")),
  aborted = (signal: AbortSignal) =>
    new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
const Export = defineMessage(URN, z.object({ user: z.number() }));
let server: RunningBroker, dir: string, own: Redis;
/** Each database of the server is used by one check. */
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`;
aroundFile(async () => {
  if (noRedis) return;
  server = await startRedis({ own: true }),
    dir = mkdtempSync(`${process.cwd()}/.out/bq-`),
    own = new Redis(db(0));
  // The first use loads the client of Redis, which can take long on a busy machine.
  await app(
    { companion: true },
    (bq) => until(() => bq.cancel("none").then(() => true, () => false), 30_000),
    redis(db(0)),
  );
}, async () => {
  if (!noRedis) {
    own.disconnect(), await server.stop(), rmSync(dir, { recursive: true, force: true });
  }
});

// ---- Jobs, in each store. A web server and a worker share broker and companion.
const PLACES: Record<string, (at: number) => () => [Companion | true, Transport]> = {
  "memory": (_, store = new MemoryStore()) => () => [true, memory({ store })],
  "SQLite": (_, store = new MemoryStore(), executor = sql()) => () => [
    sqlCompanion(executor),
    memory({ store }),
  ],
  "Redis": (at) => () => [true, redis(db(at))],
};
for (const [name, placeAt] of Object.entries(PLACES)) {
  const both = (
    at: number,
    options: BabelQueueOptions,
    work: (web: Jobs, worker: Jobs, bq: BabelQueue, of: (type: string) => any[]) => unknown,
    own: JobsOptions = {},
    make = placeAt(at),
  ) => {
    const on = (then: Parameters<typeof app>[1], [companion, transport] = make()) =>
      app({ companion, ...options }, then, transport);
    return on((web) => on((bq, of) => work(new Jobs(web), new Jobs(bq, own), bq, of)));
  };
  check(
    `${name}: a job is watched through its progress to its result, which is kept for keepMs`,
    (clock = movable()) =>
      both(1, { clock }, async (web, worker, bq) => {
        const gate = Promise.withResolvers<void>(), seen: JobStatus<{ url: string }>[] = [];
        const handler: JobHandler<{ user: number }> = async (
          { user },
          ctx: JobContext,
        ) => (ctx.progress({ rows: 10 }),
          await gate.promise,
          same(await ctx.parts(), []),
          { url: `/${user}.csv` });
        const id = await web.publish(Export, { user: 7 });
        has([await web.status(id), worker.handle(Export, handler) === worker], [{
          id,
          state: "waiting",
          attempt: 0,
          updatedAtMs: THERE,
        }, true]);
        await assert.rejects(web.result(id, { signal: AbortSignal.timeout(50) }), {
          name: "TimeoutError",
        }), start(bq);
        for await (
          const one of web.watch<{ url: string }>(id, { signal: AbortSignal.timeout(30_000) })
        ) if (seen.push(one), one.progress) gate.resolve();
        has(seen.slice(-2), [{
          state: "running" satisfies JobState,
          attempt: 1,
          progress: { rows: 10 },
        }, { id, state: "done", attempt: 1, progress: { rows: 10 }, result: { url: "/7.csv" } }]);
        clock.set(4 * HOUR),
          same(await web.result(id), { url: "/7.csv" }),
          clock.set(6 * HOUR),
          same(await web.status(id), undefined);
        await assert.rejects(web.result(id), { code: "unknown_job" }),
          await assert.rejects(Array.fromAsync(web.watch("none")), { code: "unknown_job" });
      }, { keepMs: 5 * HOUR }),
  );
  check(
    `${name}: retrying, failed, job_failed, a redrive, and a repeated publish`,
    () =>
      both(2, { maxAttempts: 2 }, async (web, worker, bq) => {
        const hooked: unknown[] = [],
          options: JobPublishOptions = { messageId: "export-7" },
          state = () => web.status("export-7");
        let [runs, works] = [0, false];
        worker.handle(Export, () => (runs++, works ? "made" : fail("disk full")), {
          onFinalFailure: (error) => hooked.push(error),
        });
        same([
          await web.publish(Export, { user: 7 }, options),
          await web.publish(Export, { user: 7 }, options),
        ], ["export-7", "export-7"]);
        await soon(async () => (await bq.consume({ waitMs: 0, maxMessages: 1 }), runs > 0)),
          has(await state(), {
            state: "retrying",
            attempt: 1,
            error: { name: "RangeError", message: "disk full" },
          });
        await soon(async () => (await once(bq), runs > 1)),
          has([await state(), hooked], [{
            state: "failed",
            attempt: 2,
            error: { message: "disk full" },
          }, [{ message: "disk full" }]]);
        await assert.rejects(web.result("export-7"), { code: "job_failed" }),
          works = true,
          await (await ops.planRedrive(bq, "orders.dlq")).apply(),
          await once(bq);
        await web.publish(Export, { user: 7 }, options),
          await once(bq),
          has([await state(), runs], [{ state: "done", result: "made", error: undefined }, 3]);
      }),
  );
  check(
    `${name}: cancel while a job waits or runs; job_cancelled`,
    () =>
      both(3, { maxAttempts: 3 }, async (web, worker, bq, of) => {
        const ran: number[] = [],
          waiting = await web.publish(Export, { user: 1 }),
          later = await web.publish(Export, { user: 2 }, { messageId: "later", delayMs: DAY });
        worker.handle(
          Export,
          ({ user }, { signal }) => (ran.push(user), user === 3 ? aborted(signal) : user),
        );
        same([
          await web.cancel(waiting),
          await web.cancel(waiting),
          await web.cancel(later),
          await web.cancel("foreign"),
        ], [true, false, true, false]);
        await assert.rejects(web.publish(Export, { user: 1 }, { messageId: waiting }), {
          code: "job_cancelled",
        }), await bq.publish(Export, { user: 4 }, { messageId: "foreign" });
        const running = await web.publish(Export, { user: 3 });
        start(bq),
          await soon(() => ran.length),
          same(await web.cancel(running), true),
          await assert.rejects(web.result(running), { code: "job_cancelled" });
        same(await web.result(await web.publish(Export, { user: 5 }, { messageId: later })), 5);
        has([ran, await web.status(running), await dead(bq), of("retried")], [
          [3, 5],
          { state: "cancelled" },
          [],
          [],
        ]);
      }),
  );
  check(
    `${name}: a job after its parts, at its deadline, and cancelled with them`,
    (clock = movable()) =>
      both(4, { clock, maxAttempts: 1 }, async (web, worker, bq) => {
        const parts = (queue: string): JobPart[] =>
          [0, 1, 2].map((n) => ({ message: PART, data: { n }, ...(n === 2 && { queue }) }));
        const ended = (id: string) =>
            soon(async () => (await once(bq), (await web.status(id))!.state === "done")),
          two = (id: string) =>
            soon(async () => (await once(bq), (await web.status(id))!.parts!.ended === 2));
        let runs = 0;
        worker.handle(PART, ({ n }) => (runs++, n === 1 ? fail("bad photo") : `small-${n}`)).handle(
          URN,
          async (_, ctx) =>
            (await ctx.parts()).map(({ state, result, error }) =>
              result ?? error?.message ?? state
            ),
        );
        const id = await web.publish(URN, {}, { after: parts("slow") });
        await two(id),
          has(await web.status(id), { state: "waiting", parts: { total: 3, ended: 2 } }),
          await once(bq, "slow"),
          await ended(id),
          same(await web.result(id), ["small-0", "bad photo", "small-2"]);
        const late = await web.publish(URN, {}, { after: parts("nobody"), deadlineMs: HOUR });
        await two(late),
          clock.set(2 * HOUR),
          await ended(late),
          same(await web.result(late), ["small-0", "bad photo", "waiting"]);
        await web.cancel(await web.publish(URN, {}, { after: parts("orders") })),
          await once(bq),
          same(runs, 5);
      }),
  );
}
check(
  "jobs: bad input, progressIgnored, a result that is too large, a message of the outbox, and withTransaction",
  () =>
    app({ companion: true, maxAttempts: 3 }, async (bq, of) => {
      const jobs = new Jobs(bq), marks = sqlStore(sql()), rows = new InMemoryOutboxStore();
      await app({}, (bare) => assert.throws(() => new Jobs(bare), { code: "unsupported" })),
        await marks.migrate();
      for (
        const options of [{ cancelable: true }, { deadlineMs: HOUR }, {
          after: [{ message: PART, data: {}, messageId: "a" }],
        }]
      ) await assert.rejects(jobs.publish(URN, {}, options as never), { code: "invalid_option" });
      await assert.rejects(
        jobs.publish(PART, {}, { after: [{ message: Export, data: { user: "7" } }] }),
        { code: "invalid_payload" },
      ), has(await bq.size(), { ready: 0, delayed: 0 });
      jobs.handle(
        PART,
        ({ size }, ctx) => (ctx.progress("x".repeat(Number(size))), "x".repeat(Number(size))),
      );
      jobs.handle(
        Export,
        withTransaction(
          marks,
          async ({ user }, ctx, tx) => (ctx.progress(1), await tx.query("SELECT 1"), user + 1),
        ),
      );
      const ids = [
        await jobs.publish(PART, { size: 4_000 }),
        await jobs.publish(PART, { size: 65_000 }),
        await jobs.publish(PART, { size: 70_000 }),
        await new Outbox(bq, rows).publish(null, Export, { user: 7 }),
      ];
      await new OutboxRelay(bq, rows).drain(),
        await once(bq),
        has(of("progressIgnored")[0], { level: "warn" });
      has(await Promise.all(ids.map((id) => jobs.status(id))), [
        { state: "done", progress: THERE },
        { state: "done", result: THERE },
        { state: "failed", attempt: 1 },
        { state: "done", result: 8 },
      ]);
    }),
);

// ---- onFinalFailure
check(
  "onFinalFailure is awaited before the dead letter, for each cause and for batches",
  () =>
    app({ maxAttempts: 2, concurrency: 1 }, async (bq) => {
      const heard: Record<string, unknown> = {},
        onFinalFailure = async (error: any, { messageId, attempt, data }: any) =>
          void (await sleep(20),
            heard[messageId] = [
              error.code ?? error.message,
              attempt,
              data,
              (await dead(bq)).some(({ id }) => id === messageId),
            ]);
      bq.handle(Export, ({ user }, { signal }) =>
        [() =>
          fail("no"), () =>
          Promise.reject(new NonRetriableError("never")), () =>
          aborted(signal), nothing][user]!(), { timeoutMs: 1_000, onFinalFailure });
      bq.handleBatch(PART, () =>
        fail("no batch"), { maxWaitMs: 0, onFinalFailure });
      for (const user of [0, 1, 2, 3, "x"]) {
        await bq.publish(URN, { user }, { messageId: `u${user}` });
      }
      await bq.publish(PART, {}, { messageId: "item" }),
        start(bq),
        await soon(async () => (await dead(bq)).length === 5);
      has(heard, {
        u0: ["no", 2, { user: 0 }, false],
        u1: ["non_retriable", 1, THERE, false],
        u2: ["handler_timeout", 2, THERE, false],
        u3: undefined,
        ux: ["invalid_payload", THERE, { user: "x" }, false],
        item: ["no batch", 2, {}, false],
      });
    }),
);
check(
  "a hook is repeated after a DependencyError; hookFailed after another error",
  () =>
    app({ maxAttempts: 1 }, async (bq, of) => {
      let [runs, hooks] = [0, 0];
      bq.handle(URN, () => (runs++, fail("no")), {
        onFinalFailure: () =>
          Promise.reject(++hooks === 1 ? new DependencyError("down") : new Error("bug")),
      });
      await bq.publish(URN, {}),
        start(bq),
        await soon(async () => (await dead(bq)).length),
        has([runs, hooks, of("hookFailed"), await dead(bq)], [1, 2, [{ level: "warn" }], [{
          deadLetter: { error: "no" },
        }]]);
    }),
);

// ---- Limits
for (const name of ["no store", "SQLite", "Redis"]) {
  check(`keyOnly pauses one key and uses no attempt: ${name}`, async () => {
    const table = sqlRateLimitStore(sql()),
      store = name === "Redis"
        ? redisRateLimitStore(own)
        : name === "SQLite" && (await table.migrate(), table),
      ran: string[] = [];
    const options = {
      concurrency: 2,
      rateLimit: {
        max: 100,
        perMs: 1_000,
        key: ({ data }: any) => data.shop,
        ...(store && { store }),
      },
    };
    const work = async (bq: BabelQueue, shops: string[]) => {
      bq.handle(URN, ({ shop }, { attempt }) => {
        if (ran.push(`${shop}.${attempt}`), shop === "spent") {
          throw new RateLimitError("3600", { keyOnly: true });
        }
        if (shop === "short" && ran.filter((one) => one === "short.1").length === 1) {
          throw new RateLimitError(300, "busy", { keyOnly: true, cause: "429" });
        }
      }), start(bq);
      for (const shop of shops) {
        await bq.publish(URN, { shop }),
          await (shop === "spent" && ran.length > 0
            ? sleep(500)
            : soon(() => ran.includes(`${shop}.1`)));
      }
    };
    await app(
      options,
      async (
        bq,
        of,
      ) => (await work(bq, ["spent", "a", "spent", "short"]),
        await soon(() => ran.length === 4),
        has([ran, of("keyMissing"), of("paused")], [
          ["spent.1", "a.1", "short.1", "short.1"],
          [],
          [],
        ])),
    );
    if (store) {
      await app(
        options,
        async (bq) => (await work(bq, ["spent", "b"]), same(ran.slice(4), ["b.1"])),
      );
    }
  });
}
check(
  "keyMissing: for keyOnly without a key, and for a function that finds none; null is meant",
  async () => {
    await app({}, async (bq, of) => {
      bq.handle(URN, () => Promise.reject(new RateLimitError(HOUR, { keyOnly: true }))),
        await bq.publish(URN, {}),
        start(bq),
        await soon(() => of("keyMissing").length && bq.health().queues[0]!.paused);
      same([
        new RateLimitError(1, { keyOnly: true }).keyOnly,
        new RateLimitError(1).keyOnly === true,
      ], [true, false]);
    });
    for (const [key, count] of [[undefined, 1], [null, 0]]) {
      await app(
        { concurrency: { perKey: 1, key: () => key } },
        async (
          bq,
          of,
        ) => (await bq.handle(URN, nothing).publishMany(
          Array(400).fill({ message: URN, data: {} }),
        ),
          await once(bq),
          same(of("keyMissing").length, count)),
      );
    }
  },
);

// ---- Client and plug-ins
check(
  "the queue of a definition, in each way to publish; unreadQueue; a tick's bq_due_at",
  (clock = movable()) =>
    app({ companion: true, clock }, async (bq, of) => {
      const Mail = defineMessage("urn:babel:mails:send", z.object({ by: z.string() }), {
          queue: "mail",
        }),
        rows = new InMemoryOutboxStore(),
        ran: string[] = [];
      bq.handle(Mail, ({ by }, { queue, schedule, envelope }) =>
        void ran.push(
          `${by} ${queue}${schedule ? ` ${Number(envelope.meta.bq_due_at) - THEN}` : ""}`,
        )).handle(URN, (_, ctx) => ctx.publish(Mail, { by: "handler" }));
      await bq.publish(Mail, { by: "publish" }),
        await bq.publishMany([{ message: Mail, data: { by: "many" } }]),
        await new Jobs(bq).publish(Mail, { by: "job" }),
        await bq.publish(Mail, { by: "named" }, { queue: "orders" });
      await new Outbox(bq, rows).publish(null, Mail, { by: "outbox" }),
        await new OutboxRelay(bq, rows).drain(),
        await bq.schedule("hourly", { everyMs: HOUR }, Mail, { by: "tick" }),
        await bq.publish(URN, {});
      await once(bq),
        clock.set(HOUR + 1_000),
        await once(bq, "mail"),
        same([Mail.queue, ran.sort()], ["mail", [
          "handler mail",
          "job mail",
          "many mail",
          "named orders",
          "outbox mail",
          "publish mail",
          `tick mail ${HOUR}`,
        ]]);
      start(bq),
        await soon(() => of("unreadQueue").length === 1),
        assert.throws(() => defineMessage(URN, z.object({}), { queue: "" }), {
          code: "invalid_option",
        });
    }),
);
check(
  "an option of BullMQ is refused with the name of ours; a line of the log has no control character",
  () =>
    app({ maxAttempts: 1 }, async (bq, of) => {
      for (
        const [theirs, ours] of Object.entries({
          delay: /delayMs/,
          jobId: /messageId/,
          attempts: /maxAttempts/,
        })
      ) {
        await assert.rejects(bq.publish(URN, {}, { [theirs]: 1 }), {
          code: "invalid_option",
          message: ours,
        });
      }
      await bq.handle(URN, () => fail("a\nb\x1b[2J")).publish(URN, {}),
        await once(bq),
        assert.doesNotMatch(describeEvent(of("failed")[0]), /\p{Cc}/u);
    }),
);
check(
  "instanceof knows the errors of a second copy of this release, and stays exact for a subclass",
  () =>
    app({ maxAttempts: 3 }, async (bq) => {
      // The classes as the other copy defines them.
      class Base extends Error {
        static bqName = "BabelQueueError";
      }
      class Final extends Base {
        static override bqName = "NonRetriableError";
        code = "non_retriable";
      }
      class Mine extends NonRetriableError {}
      same(
        [NonRetriableError, BabelQueueError, DeferError, Mine].map((
          type,
        ) => [new Final() instanceof type, new Mine("a") instanceof type]),
        [[true, true], [true, true], [false, false], [false, true]],
      );
      await bq.handle(URN, () => Promise.reject(new Final("no"))).publish(URN, {}),
        has(await once(bq), { failed: 1, deadLettered: 1 });
    }),
);
check(
  "a duplicate of a running message holds no slot, uses no attempt, and leaves the worker ready",
  () =>
    app({ concurrency: 2, maxAttempts: 1 }, async (bq, of) => {
      const gate = Promise.withResolvers<void>(), ran: string[] = [];
      bq.use(idempotent(new InMemoryStore(), { deferMs: 100 })).handle(
        URN,
        (_, { messageId }) => (ran.push(messageId), messageId === "long" && gate.promise),
      );
      for (const messageId of ["long", "long", "a", "b"]) await bq.publish(URN, {}, { messageId });
      start(bq),
        await soon(() =>
          ran.length === 3 && of("deferred").length > 2 &&
          bq.health().queues[0]!.delayedLocally === 1
        ),
        same(bq.health().ok, true);
      gate.resolve(),
        await soon(() => of("handled").length === 4),
        same([ran, of("warn"), of("error")], [["long", "a", "b"], [], []]);
    }),
);
check(
  "markFull: a retry without room runs in the worker, at its time and with its count",
  () =>
    app({ maxAttempts: 3, retry: { baseMs: 200, multiplier: 1, jitter: "none" } }, async (bq) => {
      const ran: [number, number][] = [],
        refusal = () =>
          Promise.reject(new SettleWriteError("refused", { cause: markFull(new Error("full")) }));
      const full = (inner: Subscription): Subscription =>
        new Proxy(inner, {
          get: (_, name: keyof Subscription) =>
            name === "settle"
              ? (batch: any[]) =>
                batch.map((one) =>
                  one.settlement.kind === "retry" ? refusal() : inner.settle([one])[0]!
                )
              : typeof inner[name] === "function"
              ? (inner[name] as Function).bind(inner)
              : inner[name],
        });
      bq.use({ name: "full", subscription: full }).handle(
        URN,
        (_, { attempt }) => (ran.push([attempt, performance.now()]), fail("no")),
      );
      await bq.publish(URN, {}),
        start(bq),
        await soon(async () => (await dead(bq)).length),
        same([ran.map(([attempt]) => attempt), ran[2]![1] - ran[0]![1] >= 390], [[1, 2, 3], true]);
    }),
);
check(
  "a store of one's own: requests share a call where it names its place; list gets maxBytes",
  async () => {
    const inner: CompanionStore = new MemoryCompanionStore(), calls: any[][] = [];
    const store = new Proxy(inner, {
      get: (_, name: keyof CompanionStore) =>
        name === "place" ? inner : typeof inner[name] !== "function" ? inner[name] : (
          ...given: unknown[]
        ) => (calls.push([name, ...given]), (inner[name] as Function)(...given)),
    });
    await app({ companion: defineCompanion(store) }, async (bq) => {
      await Promise.all(
        Array.from({ length: 100 }, () => bq.publish(URN, {}, { delayMs: DAY, cancelable: true })),
      ), assert.ok(calls.length < 20);
      same((await Array.fromAsync(ops.searchTimers(bq, "orders", { max: 500 }))).length, 100),
        assert.ok(calls.some(([name, , range]) => name === "list" && range.maxBytes > 0));
    });
  },
);

// ---- Status and metrics
check("the rows of URNs, and a URN that is released for long", async (clock = fakeClock()) => {
  const bq = new BabelQueue(memory(), {
    queue: "orders",
    companion: true,
    clock,
    deadLetter: true,
    maxAttempts: 1,
    onUnknownUrn: "release",
    unknownUrnReleaseDelayMs: 30_000,
    onEvent: nothing,
  });
  bq.handle(URN, ({ n }) => n === 2 ? fail("postgres://app:secret@db is down") : clock.sleep(40)),
    start(bq);
  for (const n of [0, 1, 2]) await bq.publish(URN, { n }, { messageId: `m${n}` });
  await bq.publish("urn:babel:mails:unknown", {}), await clock.advance(5 * MINUTE);
  const { urns, status: early } = await status(bq),
    { recent } = (await ops.workers(bq, { queues: ["orders"] })).queues[0]!.workers[0]!,
    row: UrnWork = urns![0]!,
    released: ReleasedUrn = recent!.released![0]!;
  has([urns, recent!.urns, early.condition], [
    [{
      urn: URN,
      handled: 2,
      failed: 1,
      typicalMs: 40,
      lastError: { atMs: THERE, messageId: "m2" },
    }],
    [row],
    undefined,
  ]), assert.match(row.lastError!.message, /^postgres:(?!.*secret).*is down/);
  has(released, { urn: "urn:babel:mails:unknown", sinceMs: THERE, atMs: THERE, backByMs: THERE }),
    await clock.advance(55 * MINUTE),
    has((await status(bq)).status, { condition: "failing", cure: THERE });
  await Promise.all([bq.close(), clock.advance(MINUTE)]);
});
check("doctor says what it cannot check without a companion", () =>
  app({}, async (bq) => {
    await bq.publish(URN, {}, { delayMs: HOUR }),
      has(
        (await ops.diagnose(bq, { queues: ["orders"] })).filter(({ check }) => check === "status"),
        [{ level: "warning", unchecked: true, queue: "orders", cure: THERE }],
      );
  }));
check(
  "the metrics of the backlog's age, the start, threads and the outbox",
  async (clock = fakeClock()) => {
    const bq = new BabelQueue(memory(), { queue: "orders", clock, onEvent: nothing }),
      serve = monitor(bq, { queues: ["orders"] }),
      database = new DatabaseSync(":memory:"),
      rows = sqliteStore(database),
      startedMs = clock.now(),
      stop = new AbortController();
    const value = async (name: string) =>
      Number(
        new RegExp(`^${name} (\\S+)$`, "m").exec(
          await (await serve(new Request("http://127.0.0.1/metrics"))).text(),
        )?.[1],
      );
    await rows.migrate(), database.exec("BEGIN");
    for (const _ of [1, 2]) await new Outbox(bq, rows).publish(database, URN, {});
    database.exec("COMMIT");
    const relay = new OutboxRelay(bq, rows, { backlogIntervalMs: 10_000 }).run({
      signal: stop.signal,
    });
    await clock.advance(20_000), await value("bq_ok"), await clock.advance(10 * MINUTE);
    const names = [
      'bq_backlog_age_seconds{queue="orders"}',
      "bq_start_time_seconds",
      "bq_thread_deaths_total",
      'bq_outbox_published_total{table="[^"]+"}',
      'bq_outbox_rows{table="[^"]+",state="pending"}',
      'bq_outbox_rows{table="[^"]+",state="parked"}',
      'bq_outbox_age_seconds{table="[^"]+"}',
    ];
    const [age, ...others] = await Promise.all(
      names.map((name) => value(name.replace(/[{}]/g, "\\$&"))),
    );
    same([age! >= 600 && age! <= 620, others], [true, [startedMs / 1_000, 0, 2, 0, 0, 0]]),
      stop.abort(),
      await Promise.all([relay, clock.advance(MINUTE)]),
      await bq.close();
  },
);

// ---- The command and the inspector
/** Runs the command as the function `run`, and demands its exit code. Gives the lines of the output, parsed after --json. */
async function cli(
  code: number,
  line: string,
  env: Record<string, string>,
  cwd = dir,
): Promise<any[]> {
  const seen = { out: "", err: "" },
    stream = (name: "out" | "err") => ({
      write: (part: string, done?: () => void) => (seen[name] += part, done?.(), true),
      on: nothing,
    });
  const ended = await run(line.split(" "), {
    stdin: Readable.from([]),
    stdout: stream("out"),
    stderr: stream("err"),
    env,
    cwd,
    signal: new AbortController().signal,
  });
  assert.equal(ended, code, `bq ${line} ended with ${ended}, not ${code}: ${seen.err}`);
  return seen.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
check(
  "findMessages, bq trace and the inspector show a job; bq stats and a queue's page show its error",
  () =>
    app({ companion: true, maxAttempts: 1 }, async (bq) => {
      const env = { BQ_URL: db(5), BQ_COMPANION: db(5) },
        jobs = new Jobs(bq),
        page = async (path: string) =>
          (await inspector(bq, { authorize: () => true })(new Request(`http://127.0.0.1/${path}`)))
            .text();
      jobs.handle(
        Export,
        (
          { user },
          ctx,
        ) => (ctx.progress({ rows: 4711 }),
          user === 1 ? { secret: "of the application" } : fail("quota-exceeded")),
      ), start(bq);
      const [good, bad] = [
          await jobs.publish(Export, { user: 1 }),
          await jobs.publish(Export, { user: 2 }),
        ],
        job = {
          id: good,
          queue: "orders",
          state: "done",
          attempt: 1,
          progress: { rows: 4711 },
          updatedAtMs: THERE,
          result: undefined,
        };
      await soon(async () => (await status(bq)).urns?.[0]!.failed);
      const found: readonly ops.FoundJob[] =
        (await ops.findMessages(bq, good, { onWholeQueue: nothing })).jobs!;
      has([
        found,
        await cli(0, `trace ${good} --json`, env),
        (await cli(0, `trace ${bad} --json`, env)).filter(({ state }) => state === "failed"),
      ], [[job], [job], [{ id: bad, error: { name: "RangeError", message: "quota-exceeded" } }]]);
      has(await cli(0, "stats orders --json", env), [{
        urns: [{
          urn: URN,
          handled: 1,
          failed: 1,
          typicalMs: THERE,
          lastError: { message: "quota-exceeded", messageId: bad, atMs: THERE },
        }],
      }]);
      assert.match((await cli(0, "stats orders", env)).join(), /quota-exceeded/),
        assert.match(await page("messages?queue=orders"), /quota-exceeded/),
        await soon(async () => /4711/.test(await page(`trace?id=${good}`)));
    }, redis(db(5))),
);
check("bq publish uses the queue of a definition in the config", () =>
  app({}, async (bq) => {
    const env = { BQ_URL: db(6) }, cwd = `${dir}/configured`;
    mkdirSync(cwd),
      writeFileSync(
        `${cwd}/bq.config.mjs`,
        `export default { definitions: [{ urn: "${URN}", queue: "exports", schema: { "~standard": { version: 1, vendor: "own", validate: (value) => ({ value }) } } }] };`,
      );
    await cli(0, `publish ${URN} {}`, env, cwd),
      await cli(0, `publish ${URN} {} -q orders`, env, cwd),
      has([await bq.size("exports"), await bq.size()], [{ ready: 1 }, { ready: 1 }]);
  }, redis(db(6))));
