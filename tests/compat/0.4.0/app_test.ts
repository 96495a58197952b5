// deno-lint-ignore-file no-explicit-any
/**
 * A program written against what release 0.4.0 added to the API and to the command `bq`. Never
 * adapt it to a change of the library. More keys in a result are allowed, and no wording is
 * compared.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueEvent,
  type BabelQueueOptions,
  DeferError,
  defineMessage,
  DependencyError,
  memory,
  MemoryStore,
  monitor,
} from "@bq/core";
import { NonRetriableError, RateLimitError, RetryAfterError } from "@bq/core";
import {
  companionAdmin,
  type CompanionStore,
  defineCompanion,
  KEPT_MS,
  memoryCompanion,
  MemoryCompanionStore,
  sqlCompanion,
  sqlCompanionDdl,
} from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import * as ops from "@bq/core/operations";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { runThreads } from "@bq/core/process";
import { redrive } from "@bq/core/redrive";
import { schema, schemaFile } from "@bq/core/schema";
import * as sql from "@bq/core/sql";
import { drain, fakeClock } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import type { Companion, Stall } from "@bq/core/types";
import { run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import {
  delayQueueOf,
  quorumDelayQueueOf,
  rabbitmq,
  transportFromUrl as rabbitmqUrl,
} from "@bq/rabbitmq";
import { redis, redisCompanion } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { sqs } from "@bq/sqs";
import { sqsFetch } from "@bq/sqs/fetch";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { copyFileSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { Readable } from "node:stream";
import { pathToFileURL } from "node:url";
import { z } from "zod";
import {
  absentRedis,
  aroundFile,
  type RunningBroker,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const noRedis = await absentRedis({ own: true });
/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown): void =>
  test(name, async () => void await run(), {
    sanitize: false,
    ignore: noRedis,
    timeoutMs: 300_000,
  });
const THERE = Symbol("any value"),
  same = (got: unknown, wanted: unknown, message?: string): void =>
    assert.deepEqual(got, wanted, message);
/** `got` has every member of `wanted`, at any depth, and may have more. Lists have the same length. */
function has(got: any, wanted: any, at = "result"): void {
  if (wanted === THERE) return assert.notEqual(got, undefined, `${at} is missing`);
  if (Object(wanted) !== wanted || Object(got) !== got) {
    return assert.equal(got, wanted, `${at} is ${String(got)}, not ${String(wanted)}`);
  }
  if (Array.isArray(wanted)) has(got.length, wanted.length, `${at}.length`);
  for (const name of Object.keys(wanted)) has(got[name], wanted[name], `${at}.${name}`);
}
const keys = (names: string) => Object.fromEntries(names.split(" ").map((name) => [name, THERE]));
const URN = "urn:babel:orders:created",
  BIG = 9007199254740993n,
  DAY = 86_400_000,
  nothing = () => {},
  text = (bytes: Uint8Array) => new TextDecoder().decode(bytes);
const FAR = new Date("2300-01-01T09:00:00Z"), FARTHER = new Date("2301-01-01T09:00:00Z");
/** Runs `work` with a client on the queue "orders" and its events by type or warning code, then closes it. */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue, of: (type: string) => any[]) => unknown,
  transport: Transport = memory(),
) {
  const events: BabelQueueEvent[] = [],
    of = (name: string) =>
      events.filter((event) =>
        event.type === name || event.type === "warning" && event.code === name
      );
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    shutdownTimeoutMs: 5_000,
    onEvent: (event) => void events.push(event),
    ...options,
  });
  await Promise.resolve().then(() => work(bq, of)).finally(() => bq.close());
}
const once = (bq: BabelQueue) => bq.consume({ waitMs: 0, maxMessages: 50 });
const fill = (bq: BabelQueue, all: object[]) =>
  bq.publishMany(all.map((data) => ({ message: URN, data: data as never })));
const start = (bq: BabelQueue) => void bq.run({}).catch(nothing);
const soon = async (holds: () => unknown) =>
  assert.ok(await until(holds, 30_000), `never: ${holds}`);
const found = (bq: BabelQueue, queue: string, options: ops.SearchOptions = {}) =>
  Array.fromAsync(ops.search(bq, queue, options));
const ids = async (bq: BabelQueue, queue: string) =>
  (await found(bq, queue)).map(({ id }) => id).join();
const ask = (serve: (request: Request) => Promise<Response>, path: string) =>
  serve(new Request(`http://127.0.0.1/${path}`));
/** The value of one sample of a scrape. */
async function sample(
  serve: (request: Request) => Promise<Response>,
  name: string,
  ...labels: string[]
) {
  const lines = (await (await ask(serve, "metrics")).text()).split("\n");
  return lines.find((line) =>
    line.split(/[{ ]/)[0] === name && labels.every((one) => line.includes(one))
  )?.split(" ").at(-1);
}
/** A store of one's own: the one in memory, which fails while `down.now` is true. */
const failingStore = (down: { now: boolean }): CompanionStore =>
  new Proxy(new MemoryCompanionStore(), {
    get(store, name) {
      const member = Reflect.get(store, name);
      return typeof member !== "function"
        ? member
        : (...given: unknown[]) =>
          down.now && name !== "close"
            ? Promise.reject(new Error("down"))
            : member.apply(store, given);
    },
  });
mkdirSync(".out", { recursive: true });
const dir = mkdtempSync(`${process.cwd()}/.out/bq-`), children = new Set<number>();
let server: RunningBroker, raw: Redis;
/** Each database of the server is used by one check. */
const db = (number: number, query = "") => `redis://${new URL(server.url).host}/${number}${query}`;

aroundFile(async () => {
  if (noRedis) return;
  server = await startRedis({ own: true }), raw = new Redis(server.url);
  // The first use loads the client of Redis, which can take long on a busy machine.
  await app(
    { companion: true },
    (bq) => until(() => bq.cancel("none").then(() => true, () => false), 30_000),
    redis(db(0)),
  );
}, async () => {
  for (const pid of children) process.kill(-pid, "SIGKILL");
  raw?.disconnect(), await server?.stop(), rmSync(dir, { recursive: true, force: true });
});

// ---- The companion, in each store
const STORES: Record<string, (at: number) => [Companion | true, Transport]> = {
  "memory": () => [memoryCompanion({ name: "billing-1" }), memory()],
  "a store of one's own":
    () => [defineCompanion(failingStore({ now: false }), { name: "billing-1" }), memory()],
  "SQLite": () => [
    sqlCompanion(sql.sqliteExecutor(new DatabaseSync(":memory:")), {
      name: "billing-1",
      table: "shop_companion",
    }),
    memory(),
  ],
  "Redis beside another broker": (
    at,
  ) => [
    redisCompanion(server.url, { name: "billing-1", keyPrefix: `shop${at}:companion` }),
    memory(),
  ],
  "the Redis of the transport": (at) => [true, redis(db(at))],
};
for (const [name, make] of Object.entries(STORES)) {
  const on = (at: number, options: BabelQueueOptions, work: Parameters<typeof app>[1]) =>
    (([companion, transport]) => app({ companion, ...options }, work, transport))(make(at));
  check(
    `${name}: at, cancel, debounce, and the timers as a tool sees them`,
    () =>
      on(1, {}, async (bq) => {
        const admin = await companionAdmin(bq),
          first = await bq.publish(URN, { n: 1 }, { at: FAR, cancelable: true });
        same([await bq.cancel(first), await bq.cancel(first), await bq.cancel("unknown")], [
          true,
          false,
          false,
        ]);
        for (const [n, queue] of [[1, "mail"], [2, "orders"], [3, "orders"]] as const) {
          await bq.publish(URN, { n, big: BIG }, {
            queue,
            messageId: "index-42",
            at: FAR,
            cancelable: true,
            headers: { tenant: "7" },
          });
        }
        await bq.publishMany([{
          message: URN,
          data: { n: 4 },
          messageId: "later",
          at: FARTHER,
          cancelable: true,
        }]);
        has([
          await bq.size(),
          await bq.size("mail"),
          await admin.queues(),
          await admin.countTimers("orders"),
        ], [{ ready: 0, delayed: 2, timers: 2 }, { timers: 0 }, ["orders"], {
          count: 2,
          nextDueAtMs: THERE,
        }]);
        const timers = await Array.fromAsync(admin.timers("orders")),
          near = (ms: number, date: Date) => Math.abs(ms - date.getTime()) < 60_000;
        has([timers, near(timers[0]!.dueAtMs, FAR), near(timers[1]!.dueAtMs, FARTHER)], [
          [{ state: "delayed", cancelable: true, headers: { tenant: "7" } }, { cursor: THERE }],
          true,
          true,
        ]);
        same(
          (await Array.fromAsync(admin.timers("orders", { after: timers[0]!.cursor, max: 1 }))).map(
            ({ body }) => JSON.parse(text(body)).meta.id,
          ),
          ["later"],
        );
        has(await Array.fromAsync(ops.searchTimers(bq, "orders", { where: "data.n:3", max: 5 })), [{
          id: "index-42",
          urn: URN,
          data: { big: BIG },
          cancelable: true,
          dueAtMs: THERE,
        }]);
        has([await ops.stats(bq, { queues: ["orders"] }), await ops.statsWithTimers(bq)], [[{
          delayed: 2,
          timers: 2,
        }], [{ queue: "orders", delayed: 2, timers: 2, nextDueAtMs: THERE }]]);
        has([
          ops.hasCompanion(bq),
          bq.health().companion,
          await Array.fromAsync(bq.peek("orders")),
          Array.isArray(await admin.diagnose()),
        ], [true, { error: null }, [{ state: "delayed" }, { state: "delayed" }], true]);
      }),
  );
  check(
    `${name}: a timer and a retry come, not early; workers and minutes`,
    () =>
      on(2, { retry: { baseMs: 300 } }, async (bq) => {
        const runs: { attempt: number; tenant: unknown; atMs: number }[] = [],
          gate = Promise.withResolvers<void>(),
          admin = await companionAdmin(bq),
          dueMs = Date.now() + 300;
        bq.handle(URN, (_, ctx) =>
          runs.push({ attempt: ctx.attempt, tenant: ctx.headers.tenant, atMs: Date.now() }) === 1
            ? Promise.reject(new Error("no"))
            : gate.promise);
        await bq.publish(URN, {}, {
          messageId: "m1",
          at: new Date(dueMs),
          cancelable: true,
          headers: { tenant: "7" },
        });
        start(bq),
          await soon(async () => (await admin.workers())[0]?.queues[0]?.running[0]?.attempt === 2);
        has([
          runs,
          runs[0]!.atMs >= dueMs - 5,
          runs[1]!.atMs - runs[0]!.atMs >= 295,
          await bq.cancel("m1"),
        ], [[{ attempt: 1, tenant: "7" }, { attempt: 2, tenant: "7" }], true, true, false]);
        const work = {
          queue: "orders",
          fullName: admin.fullNameOf("orders"),
          state: THERE,
          concurrency: 1,
          runningCount: 1,
          handled: 0,
          failed: 1,
          running: [{ urn: URN, messageId: "m1", sinceMs: THERE }],
        };
        const named = {
          name: name.endsWith("transport") ? THERE : "billing-1",
          ...keys("id sinceMs seenAtMs"),
        };
        has([await admin.workers(), await ops.workers(bq)], [[{
          ...named,
          scope: THERE,
          queues: [work],
        }], {
          pauseOfAll: null,
          queues: [{ queue: "orders", pause: null, workers: [{ ...named, ...work }] }],
        }]);
        const sum = (all: readonly any[], what: string) =>
          all.reduce((sum, one) =>
            sum + one[what], 0);
        gate.resolve(),
          await soon(async () => sum(await admin.minutes("orders"), "handled") === 1);
        const minutes = await admin.minutes("orders"), bars = ops.barsOf(minutes, Date.now(), 24);
        has([
          sum(minutes, "failed"),
          minutes[0]!.minuteMs % 60_000,
          bars.length,
          sum(bars, "handled"),
          KEPT_MS,
        ], [1, 0, 24, 1, DAY]);
      }),
  );
  check(
    `${name}: a pause holds for a worker that starts later, until its resume`,
    () =>
      on(3, {}, async (bq, of) => {
        const admin = await companionAdmin(bq);
        same([
          await admin.pause("orders", { reason: "migration" }),
          await admin.pause("orders"),
          await admin.pause(null),
          await admin.resume(null),
          await admin.resume("mail"),
        ], [true, false, true, true, false]);
        has(await admin.pauses(), [{ queue: "orders", reason: "migration", sinceMs: THERE }]);
        bq.handle(URN, nothing),
          await bq.publish(URN, {}, { delayMs: 50, cancelable: true }),
          start(bq),
          await soon(() => bq.health().queues[0]?.paused === "manual");
        bq.resume(),
          await soon(async () => (await bq.size()).timers === 0),
          await sleep(200),
          has([of("handled"), await bq.size(), bq.health().ok], [[], { ready: 1 }, true]);
        const plan = await ops.planResume(bq, "orders");
        has(plan, {
          action: "resume",
          queue: "orders",
          pause: { reason: "migration" },
          workers: [{ queue: "orders" }],
          ...keys("location warnings"),
        });
        has(await plan.apply({ waitMs: 30_000 }), {
          changed: true,
          followed: [{ queue: "orders" }],
          pending: [],
          remaining: [],
          stopped: false,
        }), await soon(() => of("handled").length === 1);
        has(await (await ops.planPause(bq, null, { reason: "all" })).apply({ waitMs: 30_000 }), {
          changed: true,
          followed: [{ paused: "manual" }],
          pending: [],
        });
        has([
          await (await ops.planResume(bq, "orders")).apply({ waitMs: 0 }),
          await ops.workers(bq, { queues: ["orders"] }),
        ], [{ changed: false, remaining: [{ queue: null }] }, {
          pauseOfAll: { queue: null, reason: "all" },
        }]);
      }),
  );
}
check("a companion that is down", () => {
  const down = { now: false };
  return app({ companion: defineCompanion(failingStore(down)) }, async (bq, of) => {
    const serve = monitor(bq), admin = await companionAdmin(bq);
    bq.handle(URN, nothing),
      start(bq),
      await soon(async () => await sample(serve, "bq_companion_up") === "1"),
      down.now = true;
    await assert.rejects(
      bq.publish(URN, {}, { at: FAR, cancelable: true }),
      ({ code }) => ["publish_failed", "publish_uncertain"].includes(code),
    );
    await Promise.all(
      [bq.cancel("m1"), admin.workers(), ops.workers(bq), ops.planPause(bq, "orders")].map((call) =>
        assert.rejects(call, { code: "connection" })
      ),
    );
    await bq.publish(URN, {}), await soon(() => of("handled").length === 1);
    has([
      of("companionDown"),
      bq.health().ok,
      bq.health().companion!.error instanceof Error,
      await sample(serve, "bq_companion_up"),
    ], [[{ level: "warn" }], true, true, "0"]);
    has(await ops.statsWithTimers(bq, { queues: ["orders"] }), [{
      timers: null,
      delayed: 0,
      timersError: THERE,
    }]);
    down.now = false,
      await bq.publish(URN, {}, { delayMs: 50, cancelable: true }),
      await soon(() => of("handled").length === 2);
  });
});
check("timerFailed: a timer that the broker refuses stays", () => {
  const inner = memory(),
    refuses = { now: true },
    publish: Transport["publish"] = (...given) =>
      refuses.now ? Promise.reject(new Error("refused")) : inner.publish(...given);
  return app({ companion: memoryCompanion() }, async (bq, of) => {
    bq.handle(URN, nothing),
      await bq.publish(URN, {}, { delayMs: 50, cancelable: true }),
      start(bq),
      await soon(() => of("timerFailed").length > 0);
    has(await bq.size(), { timers: 1 }),
      refuses.now = false,
      await soon(() => of("handled").length === 1);
  }, { ...inner, publish });
});
check(
  "runTimers releases for the consumers of other SDKs",
  () =>
    app({ companion: memoryCompanion() }, async (bq) => {
      for (const queue of ["php", "go"]) {
        await bq.publish(URN, {}, { queue, messageId: queue, delayMs: 20, cancelable: true });
      }
      const stop = new AbortController(),
        progress: number[] = [],
        running = (await companionAdmin(bq)).runTimers({
          queues: ["php"],
          signal: stop.signal,
          onProgress: (count) => void progress.push(count),
        });
      await soon(() => progress.includes(1)),
        stop.abort(),
        has([await running, await bq.size("php"), await bq.size("go")], [
          1,
          { ready: 1, timers: 0 },
          { ready: 0, timers: 1 },
        ]);
    }),
);
check("waits of days on the limits of Redis, by a fake clock", () => {
  const clock = fakeClock();
  return app({ clock, companion: memoryCompanion() }, async (bq, of) => {
    const errors = [new RetryAfterError(40 * DAY), new DeferError(DAY)],
      attempts: number[] = [],
      settle = () => drain(bq).catch(nothing);
    bq.handle(
      URN,
      (_, ctx) => (attempts.push(ctx.attempt), errors.length && Promise.reject(errors.shift())),
    ), await bq.publish(URN, {}, { delayMs: 400 * DAY });
    for (
      const [days, seen] of [[399, ""], [1, "1"], [39, "1"], [1, "1,2"], [1, "1,2,2"]] as const
    ) {
      await clock.advance(days * DAY + 1_000),
        await settle(),
        has(attempts.join(), seen, `after ${days} days`);
    }
    has([of("delayCut"), of("handled")], [[], [{ attempt: 2 }]]);
  }, memory({ like: redis() }));
});
check("without a companion; memory({ like })", async () => {
  await app({}, async (bq) => {
    for (
      const call of [
        bq.cancel("m1"),
        companionAdmin(bq),
        ops.workers(bq),
        ops.planPause(bq, "orders"),
        Array.fromAsync(ops.searchTimers(bq, "orders")),
      ]
    ) await assert.rejects(call, { code: "unsupported" });
    await assert.rejects(bq.publish(URN, {}, { at: FAR, cancelable: true })),
      await assert.rejects(bq.publish(URN, {}, { at: new Date(NaN) }), { code: "invalid_option" });
    await bq.publish(URN, {}, { at: FAR }), await bq.publish(URN, {}, { at: new Date(0) });
    has([
      ops.hasCompanion(bq),
      bq.health().companion,
      await bq.size("orders", { gaps: true }),
      await ops.statsWithTimers(bq),
    ], [false, undefined, { ready: 1, delayed: 1, timers: undefined }, [{ ready: 1, delayed: 1 }]]);
  });
  await app({ maxAttempts: 5 }, async (bq, of) => {
    await assert.rejects(bq.publish(URN, {}, { delayMs: 1_000 }), { code: "unsupported" });
    bq.handle(URN, (_, ctx) => ctx.publish(URN, {}, { at: FAR })), await fill(bq, [{}]);
    has([await once(bq), of("failed")], [{ retried: 0, deadLettered: 1 }, [{ attempt: 1 }]]);
  }, memory({ like: redis() }));
  await app(
    {},
    async (bq) => {
      await bq.publish(URN, {}, { delayMs: 900_000 }),
        await assert.rejects(bq.publish(URN, {}, { delayMs: 901_000 }), { code: "unsupported" });
    },
    memory({
      like: sqs("sqs://us-east-1?endpoint=http://127.0.0.1:9324"),
      store: new MemoryStore(),
    }),
  );
});
check("@bq/core/sql, sqlCompanionDdl and migrate", async () => {
  for (
    const name
      of "postgresExecutor pgExecutor mysqlExecutor sqliteExecutor postgresRunner pgRunner mysqlRunner sqliteRunner kyselyRunner drizzleRunner"
        .split(" ")
  ) has(typeof (sql as any)[name], "function", name);
  for (const dialect of ["postgres", "mysql"] as const) {
    assert.ok(
      sqlCompanionDdl(dialect, { table: "shop", schema: "ops" }).some((one) =>
        one.includes("shop_timers")
      ),
    );
  }
  const [byHand, byCall] = [new DatabaseSync(":memory:"), new DatabaseSync(":memory:")];
  for (const statement of sqlCompanionDdl("sqlite")) byHand.exec(statement);
  await sqlCompanion(sql.sqliteExecutor(byCall), { migrate: false }).migrate();
  for (const database of [byHand, byCall]) {
    await app(
      { companion: sqlCompanion(sql.sqliteExecutor(database), { migrate: false }) },
      (bq) => bq.publish(URN, {}, { at: FAR, cancelable: true }),
    );
    has(
      await sql.sqliteExecutor(database).query(
        "SELECT COUNT(*) AS n FROM babelqueue_companion_timers",
      ),
      [{ n: 1 }],
    );
  }
});
check(
  "redisCompanion: a client of one's own, options alone, key_prefix, and the data of companion: true",
  async () => {
    await app(
      { companion: redisCompanion(raw, { keyPrefix: "own" }) },
      (bq) => bq.publish(URN, {}, { messageId: "m1", at: FAR, cancelable: true }),
    );
    for (
      const companion of [
        redisCompanion(`${server.url}?key_prefix=own`),
        redisCompanion({
          url: server.url,
          keyPrefix: "own",
          minReplicas: 0,
          credentialsRefreshMs: null,
        }),
      ]
    ) await app({ companion }, async (bq) => has(await bq.size(), { timers: 1 }));
    same([await raw.ping(), (await raw.keys("{own}:*")).length > 0], ["PONG", true]);
    await app(
      { companion: true },
      (bq) => bq.publish(URN, {}, { messageId: "m2", at: FAR, cancelable: true }),
      redis(db(4)),
    );
    await app(
      { companion: redisCompanion(db(4)) },
      async (bq) => same(await bq.cancel("m2"), true),
      redis(db(4), { layout: "zset" }),
    );
  },
);

// ---- The worker
const STALLS: Record<
  string,
  [BabelQueueOptions, (bq: BabelQueue, gate: Promise<void>) => unknown]
> = {
  handlersBusy: [{}, (bq, gate) => bq.handle(URN, () => gate)],
  manual: [{}, (bq) => (bq.handle(URN, nothing), bq.pause("orders"))],
  retryAfter: [{}, (bq) => bq.handle(URN, () => Promise.reject(new RateLimitError(600_000)))],
  circuitOpen: [
    { maxAttempts: 9, circuitBreaker: { window: 1, failureRate: 1, openMs: 600_000 } },
    (bq) => bq.handle(URN, () => Promise.reject(new Error("down"))),
  ],
  rateLimit: [{ rateLimit: { max: 1, perMs: 600_000 } }, (bq) => bq.handle(URN, nothing)],
  rateLimitStore: [{
    rateLimit: { max: 9, perMs: 1_000, store: { take: () => Promise.reject(new Error("down")) } },
  }, (bq) => bq.handle(URN, nothing)],
  dependency: [{}, (bq) => bq.handle(URN, () => Promise.reject(new DependencyError("down")))],
  batch: [{}, (bq) => bq.handleBatch(URN, nothing, { maxSize: 99, maxWaitMs: 600_000 })],
};
for (const [reason, [options, prepare]] of Object.entries(STALLS)) {
  check(`a stall: ${reason}`, () =>
    app({ stallAfterMs: 300, ...options }, async (bq, of) => {
      const gate = Promise.withResolvers<void>(),
        serve = monitor(bq, { maxStallMs: 300 }),
        stall = (): Stall | undefined => bq.health().queues[0]?.stalled;
      prepare(bq, gate.promise),
        await fill(bq, [{}, {}, {}]),
        start(bq),
        await soon(() =>
          stall()?.reason === reason && of("stalled").some((one) => one.reason === reason)
        );
      has([stall(), of("stalled").findLast((one) => one.reason === reason)], [keys("sinceMs"), {
        queue: "orders",
        sinceMs: THERE,
        level: ["manual", "batch"].includes(reason) ? "info" : "warn",
      }]);
      await soon(async () =>
        Number(await sample(serve, "bq_stalled_seconds", 'queue="orders"', `reason="${reason}"`)) >
          0
      );
      if (reason !== "handlersBusy") return same((await ask(serve, "live")).status, 200);
      await soon(async () => (await ask(serve, "live")).status === 503),
        same(bq.health().ok, true),
        gate.resolve(),
        await soon(() => of("handled").length === 3 && stall() === undefined);
      has([
        of("stallEnded")[0],
        (await ask(serve, "live")).status,
        await sample(serve, "bq_stalled_seconds"),
      ], [{ queue: "orders", level: "info", forMs: THERE }, 200, undefined]);
    }));
}
check("window, bq_window, and a fixed prefetch", () =>
  app({ prefetch: 3 }, async (bq) => {
    const serve = monitor(bq), gate = Promise.withResolvers<void>();
    bq.handle(URN, () => gate.promise),
      await fill(bq, Array(9).fill({})),
      start(bq),
      await soon(() => bq.health().queues[0]?.window === 3 && bq.health().queues[0]!.inFlight > 0);
    same([await sample(serve, "bq_window", 'queue="orders"'), (await bq.size()).ready >= 6], [
      "3",
      true,
    ]), gate.resolve();
  }, redis(db(14))));
check(
  "a 429 keeps the order of a key; a Unix time; at most a day",
  () =>
    app({ concurrency: { perKey: 1, key: () => "k" }, maxAttempts: 1 }, async (bq, of) => {
      const seen: unknown[] = [];
      bq.handle(URN, ({ n }) => seen.push(n) === 1 && Promise.reject(new RateLimitError(30))),
        await fill(bq, [1, 2, 3].map((n) => ({ n }))),
        start(bq),
        await soon(() => of("handled").length === 3);
      const inAnHour = Date.now() + 3_600_000,
        near = (error: RateLimitError) => error.delayMs > 3_000_000 && error.delayMs <= 3_600_000;
      same([
        seen,
        near(new RateLimitError(`${Math.floor(inAnHour / 1_000)}`)),
        near(new RateLimitError(inAnHour)),
        new RateLimitError("999999").delayMs,
      ], [[1, 1, 2, 3], true, true, DAY]);
    }),
);
check("promiseLimited for a retry with perKey: 1; keyDropped on Redis", async () => {
  await app({ concurrency: { perKey: 1, key: () => "k" } }, async (bq, of) => {
    bq.handle(URN, (_, ctx) => ctx.attempt === 1 && Promise.reject(new Error("no"))),
      await fill(bq, [{}]),
      start(bq),
      await soon(() => of("handled").length === 1);
    has(of("promiseLimited")[0], { type: "warning", level: "warn", message: THERE });
  });
  await app(
    { queue: "keyed" },
    async (
      bq,
      of,
    ) => (await bq.publish(URN, {}, { key: "a" }),
      await bq.publish(URN, {}, { key: "b" }),
      has(of("keyDropped"), [{ level: "warn" }])),
    redis(db(4)),
  );
});
check(
  "a throw of a batch handler dead-letters only the bad item",
  () =>
    app({ maxAttempts: 1 }, async (bq) => {
      bq.handleBatch(URN, (items) =>
        items.some(({ data }) =>
            data.n === 2
          )
          ? Promise.reject(new Error("bad row"))
          : undefined, { maxSize: 3, maxWaitMs: 5_000 });
      await fill(bq, [1, 2, 3].map((n) => ({ n }))),
        has([await once(bq), await found(bq, "orders.dlq")], [{ handled: 2, deadLettered: 1 }, [{
          data: { n: 2 },
        }]]);
    }),
);
check("deadLetter: { stack: true }", async () => {
  for (const stack of [true, false]) {
    await app({ deadLetter: { stack } }, async (bq) => {
      bq.handle(URN, function chargeTheCard() {
        throw new NonRetriableError("no stock");
      }),
        await fill(bq, [{}]),
        await once(bq);
      const { error } = (await found(bq, "orders.dlq"))[0]!.deadLetter!;
      has([
        error.startsWith("no stock"),
        error.includes("chargeTheCard"),
        (await ops.groups(bq, "orders.dlq")).groups,
      ], [true, stack, [{ error: "no stock" }]]);
    });
  }
});
check("the messages of a killed worker on Redis are handled", async () => {
  await app({ queue: "crash" }, (bq) => fill(bq, [{}, {}]), redis(db(5)));
  // A worker that takes both and is killed.
  writeFileSync(
    `${dir}/dies.ts`,
    `import { BabelQueue } from "@bq/core"; import { redis } from "@bq/redis"; import process from "node:process"; let n = 0;
    const bq = new BabelQueue(redis("${
      db(5)
    }", { retryAfterMs: 2_000 }), { queue: "crash", deadLetter: true, concurrency: 2 });
    await bq.handle("${URN}", () => new Promise(() => ++n === 2 && process.kill(process.pid, "SIGKILL"))).run({});`,
  );
  copyFileSync("deno.lock", `${dir}/deno.lock`);
  const child = spawn(process.execPath, [
    "run",
    "-A",
    `--lock=${dir}/deno.lock`,
    "--config",
    "deno.json",
    `${dir}/dies.ts`,
  ], { stdio: "ignore", detached: true });
  children.add(child.pid!),
    await new Promise((done) => child.on("close", done)),
    children.delete(child.pid!);
  await app({ queue: "crash", concurrency: 2 }, async (bq, of) => {
    bq.handle(URN, () => sleep(50)), start(bq), await soon(() => of("handled").length === 2);
    has(of("deadLettered"), []);
  }, redis(db(5)));
});
check("runThreads: events, health, monitor, a thread that dies, stop", async () => {
  const head =
    `import { BabelQueue } from "@bq/core"; import { shutdownSignal } from "@bq/core/process"; import { redis } from "@bq/redis";`;
  writeFileSync(
    `${dir}/worker.ts`,
    `${head} import { existsSync, writeFileSync } from "node:fs";
    const bq = new BabelQueue(redis("${
      db(6)
    }", { retryAfterMs: 2_000 }), { queue: "orders", deadLetter: true, onEvent() {} }), { stop, force } = shutdownSignal(), mark = ${
      JSON.stringify(`${dir}/died`)
    };
    bq.handle("${URN}", ({ die }) => { if (die && !existsSync(mark)) writeFileSync(mark, ""), setTimeout(() => { throw new Error("uncaught"); }, 50); });
    await bq.run({ signal: stop, forceSignal: force }), await bq.close();`,
  );
  writeFileSync(
    `${dir}/wrong.ts`,
    `${head} new BabelQueue(redis("${db(6)}"), { maxAttempts: 0 });`,
  );
  const events: any[] = [],
    of = (type: string) => events.filter((event) => event.type === type),
    { signal } = new AbortController();
  const threads = runThreads(pathToFileURL(`${dir}/worker.ts`), {
      threads: 2,
      signal,
      forceSignal: signal,
      stopTimeoutMs: 35_000,
      onEvent: (event, thread) => void events.push({ ...event, from: thread }),
    }),
    serve = monitor(threads);
  await app({}, async (bq) => {
    await soon(() => of("started").length === 2 && threads.health().ok),
      await fill(bq, [{}, {}, {}]),
      await soon(() => of("handled").length === 3);
    has([
      of("started").map(({ from }) => from).sort(),
      threads.health(),
      (await ask(serve, "ready")).status,
    ], [[1, 2], { alive: true, queues: [{ queue: "orders" }] }, 200]);
    same(await sample(serve, "bq_deliveries_total", 'outcome="handled"'), "3"),
      await fill(bq, [{ die: true }]),
      await soon(() => of("started").length === 3);
    has(of("threadDied"), [{ level: "error", ...keys("thread error backOffMs") }]);
  }, redis(db(6))).finally(() => threads.stop());
  await threads,
    await assert.rejects(
      runThreads(pathToFileURL(`${dir}/wrong.ts`), { threads: 1, signal, onEvent: nothing }),
      { code: "invalid_option" },
    );
});

// ---- Plug-ins and the outbox
const UserCreated = defineMessage(
  "urn:babel:users:created",
  z.object({ id: z.number(), email: z.string().meta({ "x-gdpr-sensitive": true }) }),
);
check("gdpr() and schema() take definitions; schemaFile", () =>
  app({}, async (bq) => {
    const seen: unknown[] = [];
    bq.use(schema([UserCreated], { onWarning: nothing })),
      bq.use(gdpr({ schemas: [UserCreated], cipher: new AesGcmCipher(`hex:${"07".repeat(32)}`) })),
      bq.handle(UserCreated, ({ email }) => void seen.push(email));
    await assert.rejects(bq.publish(UserCreated.urn, { id: "1", email: "a" }), {
      code: "invalid_payload",
    }), await bq.publish(UserCreated.urn, { id: 1, email: "ada@example.com" });
    same([
      text((await found(bq, "orders"))[0]!.body).includes("ada@"),
      (await once(bq)).handled,
      seen,
    ], [false, 1, ["ada@example.com"]]);
    writeFileSync(`${dir}/id.json`, '{"type":"integer"}'),
      writeFileSync(`${dir}/user.json`, '{"type":"object","properties":{"id":{"$ref":"id.json"}}}');
    assert.match(JSON.stringify(await schemaFile(`${dir}/user.json`)), /"integer"/);
  }));
check(
  "the relay: at, health, forceSignal, monitor({ relays }), bq_outbox_up",
  () =>
    app({}, async (bq) => {
      const database = new DatabaseSync(":memory:"),
        store = sqliteStore(database),
        force = new AbortController();
      await store.migrate();
      const relay = new OutboxRelay(bq, store),
        serve = monitor(bq, { relays: [relay] }),
        state = async () => [
          relay.health().ok,
          (await ask(serve, "ready")).status,
          await sample(serve, "bq_outbox_up"),
        ];
      await new Outbox(bq, store).publish(database, URN, {}, { at: new Date(0) }),
        same([await state(), relay.health().reasons.length > 0], [[false, 503, "0"], true]);
      const running = relay.run({
        signal: new AbortController().signal,
        forceSignal: force.signal,
      });
      await soon(async () => (await bq.size()).ready === 1),
        same(await state(), [true, 200, "1"]),
        force.abort(),
        await running,
        same(relay.health().ok, false);
    }),
);

// ---- Factories
check("every factory takes a URL and options; locationOf; nothing connects", async () => {
  const login = { username: "app", password: "made-up" },
    bus = "Endpoint=sb://127.0.0.1;SharedAccessKeyName=app;SharedAccessKey=made-up";
  const all: [string, Transport, object][] = [
    [
      "redis",
      redis("redis://app:made-up@127.0.0.1:6379/0", {
        layout: "zset",
        minReplicas: 1,
        credentialsRefreshMs: null,
      }),
      { layout: "zset" },
    ],
    [
      "redis",
      redis("redis://127.0.0.1:6379/0?layout=zset&min_replicas=1", {
        credentials: () => login,
        credentialsRefreshMs: 5_000,
      }),
      { layout: "zset" },
    ],
    [
      "rabbitmq",
      rabbitmq("amqp://app:made-up@127.0.0.1,127.0.0.1:5673/shop", {
        delay: "queues",
        managementUrl: "http://127.0.0.1:15672",
      }),
      {},
    ],
    ["rabbitmq", rabbitmq({ url: ["amqp://127.0.0.1:5672", "amqp://127.0.0.1:5673"] }), {}],
    ["rabbitmq", rabbitmqUrl("amqp://127.0.0.1?management_url=http://127.0.0.1:15672"), {}],
    ["kafka", kafka("kafka://127.0.0.1:9092", { groupId: "billing" }), { group: "billing" }],
    ["artemis", artemis("artemis://127.0.0.1:5672,127.0.0.1:5673", { credentials: login }), {}],
    ["pulsar", pulsar("ws://127.0.0.1:8080,127.0.0.1:8081", { subscription: "billing" }), {
      subscription: "billing",
    }],
    ["sqs", sqs("sqs://us-east-1", { endpoint: "http://127.0.0.1:9324" }), {}],
    ["azure-service-bus", serviceBus(bus, { sessions: true }), {}],
  ];
  for (const [broker, transport, settings] of all) {
    await app(
      {},
      (bq) =>
        has(
          [
            ops.locationOf(bq),
            JSON.stringify(ops.locationOf(bq)).includes("made-up"),
            bq.health().connected,
          ],
          [{ broker, settings, ...keys("host text") }, false, false],
          broker,
        ),
      transport,
    );
  }
  const edge = [
    redisHttp("http://127.0.0.1:8079", { credentials: { token: "made-up" } }),
    serviceBusRest(bus, { sessions: true }),
    sqsFetch("sqs://us-east-1", {
      endpoint: "http://127.0.0.1:9324",
      credentials: { accessKeyId: "test", secretAccessKey: "test" },
    }),
  ];
  for (const transport of edge) await app({}, nothing, transport);
  same([quorumDelayQueueOf("orders", 5_000), delayQueueOf("orders", 5_000)], [
    "orders.delay.005000",
    "orders.delay.5000",
  ]);
});
check("moveFromOtherLayout, whyEmpty and foreignPrefix", async () => {
  const zset = redis(db(7), { layout: "zset" });
  await app(
    {},
    async (
      bq,
    ) => (await bq.publish(URN, {}, { messageId: "m1" }),
      await bq.publish(URN, {}, { messageId: "m2" })),
    redis(db(7)),
  );
  await app({}, async (bq, of) => {
    bq.handle(URN, nothing), await once(bq), await soon(() => of("foreignPrefix").length > 0);
    has([(await ops.whyEmpty(bq, ["orders"])).length > 0, await ops.locate(bq, "orders")], [true, {
      broker: "redis",
      host: new URL(server.url).host,
      settings: { layout: "zset" },
    }]);
    has([await zset.moveFromOtherLayout("orders"), await ids(bq, "orders")], [
      { moved: 2, left: 0 },
      "m1,m2",
    ]);
  }, zset);
});

// ---- Operations and the inspector
/** Leaves the dead letters m1 to m<count> on `<queue>.dlq`. */
async function wreck(bq: BabelQueue, count: number, queue = "orders", more = {}) {
  for (let n = 1; n <= count; n++) {
    await bq.publish(URN, { n, ...more }, { queue, messageId: `m${n}` });
  }
  await bq.consume({ queue, waitMs: 0 });
}
const failing = (bq: BabelQueue) =>
  bq.handle(
    URN,
    ({ n }) => Promise.reject(new Error(`HTTP ${n === 1 ? 404 : 503} after ${n}00 ms`)),
  );
check(
  "a plan has location, consumers, groups and warnings; refs; missing; a status stays in a cause",
  () =>
    app({ maxAttempts: 1, companion: memoryCompanion() }, async (bq) => {
      failing(bq),
        await wreck(bq, 4),
        same((await ops.groups(bq, "orders.dlq")).groups.map(({ count }) => count), [3, 1]);
      const refs = (await found(bq, "orders.dlq")).map(({ ref }) => ref),
        plan = await ops.planRedrive(bq, "orders.dlq", {
          refs: refs.slice(0, 2),
          toQueue: "ordres",
          everyGroup: true,
        });
      has([plan, plan.warnings.length > 0], [{
        count: 2,
        location: { broker: "memory", ...keys("settings text") },
        consumers: { ordres: 0 },
        groups: {},
      }, true]);
      await (await ops.planDrop(bq, "orders.dlq", { where: "id:m1" })).apply(),
        has(await plan.apply(), {
          done: 1,
          total: 2,
          missing: 1,
          stopped: false,
          error: undefined,
        });
      has([
        await found(bq, "orders.dlq", { onUnseen: nothing, onUnsure: nothing }),
        await redrive(bq, "orders.dlq", { everyGroup: true }),
      ], [[{ id: "m3" }, { id: "m4" }], { redriven: 2 }]);
      await bq.publish(URN, {}, { queue: "half" });
      const [line] = await Array.fromAsync(ops.exportMessages(bq, "half"));
      has(await ops.planImport(bq, () => [line!, line!.slice(0, 60)], { queue: "copy" }), {
        count: 1,
        skipped: { cut: 1 },
      });
    }),
);
check(
  "the inspector: workers, pause, resume, timers, label, ticked rows, a trial, another target",
  () =>
    app({ maxAttempts: 1, companion: memoryCompanion({ name: "billing-1" }) }, async (bq) => {
      const mount = (options: object) =>
          inspector(bq, {
            basePath: "/ops",
            label: "canary-7:yellow",
            authorize: () => true,
            write: true,
            ...options,
          }),
        writer = mount({}),
        admin = await companionAdmin(bq),
        DEAD = "queue=orders&dead=true";
      const ask = (path: string, form?: string, handler = writer) =>
        handler(
          new Request(new URL(path, "http://127.0.0.1/ops/"), {
            ...form === undefined ? {} : { method: "POST", body: form },
            headers: { "sec-fetch-site": "same-origin" },
          }),
        );
      failing(bq),
        await wreck(bq, 9),
        await bq.publish("urn:babel:orders:remind", {}, { at: FAR, cancelable: true });
      void bq.run({ queues: ["mail"] }).catch(nothing),
        await soon(async () => (await admin.workers()).length === 1);
      const pages = {
        "": "canary-7",
        "workers": "billing-1",
        "workers?queue=mail&span=day": "billing-1",
        "pause?queue=mail": "billing-1",
        "resume?all=true": "billing-1",
        "messages?queue=orders&timers=true": "orders:remind",
        [`messages?${DEAD}&newest=true`]: "after 900",
      };
      for (const [path, part] of Object.entries(pages)) {
        has(
          await ask(path).then(async (page) => [page.status, (await page.text()).includes(part)]),
          [200, true],
          path,
        );
      }
      const refused = [
        ask("pause?queue=mail", "", mount({ write: false })),
        ask("pause?all=true", "", mount({ queues: ["mail"] })),
        ask("pause", ""),
      ];
      has([(await Promise.all(refused)).map(({ status }) => status >= 400), await admin.pauses()], [
        [true, true, true],
        [],
      ]);
      await ask("pause?queue=mail", "reason=migration"),
        has(await admin.pauses(), [{ queue: "mail", reason: "migration" }]),
        await ask("resume?queue=mail", ""),
        has(await admin.pauses(), []);
      assert.match(
        (await ask(`export?${DEAD}`)).headers.get("content-disposition")!,
        /orders\.dlq-\d{8}T\d{6}Z\.ndjson/,
      );
      const refs = (await found(bq, "orders.dlq")).map(({ ref }) => ref);
      for (
        const [query, form, left] of [[
          "&picked=true",
          `action=drop&ref=${refs[0]}&ref=${refs[8]}`,
          "m2,m3,m4,m5,m6,m7,m8",
        ], ["", "action=redrive&trial=true&to=sandbox", "m7,m8"]]
      ) {
        await ask(
          (await ask(`plan?${DEAD}${query}`, form)).headers.get("location")!.replace(
            "job?",
            "apply?",
          ),
          "",
        ), await soon(async () => await ids(bq, "orders.dlq") === left);
      }
      same(await ids(bq, "sandbox"), "m2,m3,m4,m5,m6");
    }),
);

// ---- The command
type Seen = { out: string; err: string };
/** Runs the command as the function `run`, and demands its exit code. Ctrl-C follows `during`. Gives the lines of the output, parsed after --json. */
async function cli(
  code: number,
  line: string,
  env: Record<string, string>,
  during?: (seen: Seen) => Promise<unknown>,
): Promise<any[]> {
  const seen = { out: "", err: "" },
    stop = new AbortController(),
    stream = (name: keyof Seen) => ({
      write: (part: string, done?: () => void) => (seen[name] += part, done?.(), true),
      on: nothing,
    });
  const ended = run(line.split(" "), {
    stdin: Readable.from([]),
    stdout: stream("out"),
    stderr: stream("err"),
    env,
    cwd: dir,
    signal: stop.signal,
  });
  await during?.(seen).finally(() => stop.abort());
  assert.equal(await ended, code, `bq ${line} ended with ${await ended}, not ${code}: ${seen.err}`);
  return seen.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
check(
  "bq workers, pause and resume, on the Redis of the URL",
  () =>
    app({ companion: true }, async (bq, of) => {
      const env = { BQ_URL: db(8) },
        admin = await companionAdmin(bq),
        worker = {
          queue: "orders",
          concurrency: 1,
          ...keys("id name state sinceMs seenAtMs runningCount running handled failed"),
        };
      bq.handle(URN, nothing),
        await fill(bq, [{}]),
        start(bq),
        await soon(async () => (await admin.minutes("orders")).length > 0);
      has(await cli(0, "workers orders --json", env), [{
        queue: "orders",
        pause: null,
        workers: [worker],
        minutes: [{ handled: 1, failed: 0, minuteMs: THERE }],
      }]);
      for (const line of ["pause orders", "pause --yes", "resume orders --all --yes"]) {
        await cli(2, line, env);
      }
      has([await cli(0, "pause orders --dry-run --json", env), await admin.pauses()], [[{
        action: "pause",
        queue: "orders",
        dryRun: true,
        changed: false,
        workers: [worker],
        warnings: [],
      }], []]);
      const report = {
        changed: true,
        followed: [worker],
        pending: [],
        remaining: [],
        stopped: false,
        error: null,
        location: { broker: "redis" },
      };
      has([
        await cli(0, "pause orders --reason migration --yes --label live:red --json", env),
        bq.health().queues[0],
      ], [[{ ...report, action: "pause", label: "live" }], { paused: "manual" }]);
      has([await cli(0, "workers --json", env), await cli(0, "pause --all -y --json", env)], [[{
        pause: { queue: "orders", reason: "migration", sinceMs: THERE },
      }], [{ queue: null, changed: true }]]);
      await admin.resume(null),
        await fill(bq, [{}]),
        has(await cli(0, "resume orders --yes --json", { ...env, BQ_LABEL: "staging" }), [{
          ...report,
          action: "resume",
          label: "staging",
        }]);
      await soon(() => of("handled").length === 2),
        await cli(0, "pause --all --yes", env),
        has(await cli(0, "resume --all --yes --json", env), [{ queue: null, changed: true }]);
    }, redis(db(8))),
);
check("bq publish, stats, peek and timers run, with a companion in SQLite", async () => {
  const file = new DatabaseSync(`${dir}/companion.db`),
    env = { BQ_URL: db(9), BQ_COMPANION: "sqlite:companion.db" };
  file.exec("PRAGMA busy_timeout = 4000"),
    await sqlCompanion(sql.sqliteExecutor(file)).migrate(),
    file.close();
  const [later] = await cli(0, `publish ${URN} {"n":1} --queue php --delay 864000 --json`, env),
    timer = { id: later.id, state: "delayed", data: { n: 1 }, cancelable: false, dueAtMs: THERE };
  has(await cli(0, "stats --json", env), [{
    queue: "php",
    ready: 0,
    delayed: 1,
    timers: 1,
    nextDueAtMs: THERE,
  }]);
  has([
    await cli(0, "peek php --json", env),
    await cli(
      0,
      `--companion sqlite:companion.db peek php --timers --where data.n:1 --json`,
      { BQ_URL: db(9) },
    ),
  ], [[timer], [timer]]);
  await cli(0, `publish ${URN} {"n":2} --queue php --delay 1`, env);
  await app(
    {},
    async (bq) =>
      has(
        await cli(0, "timers run php --json", env, () =>
          soon(async () =>
            (await bq.size("php")).ready === 1
          )),
        [{ released: 1 }],
      ),
    redis(db(9)),
  );
  has(await cli(0, "peek php --json", env), [{ state: "ready", data: { n: 2 } }, timer]);
  const rounds = await cli(
    0,
    "stats php --watch --every 0.1 --json",
    env,
    (seen) => soon(() => seen.out.split("\n").length > 2),
  );
  has(rounds[1], { queue: "php", ready: 1, readyPerSecond: 0, deadPerSecond: 0, emptyInMs: null });
});
check("bq with a config that has a companion and a label", async () => {
  writeFileSync(
    `${dir}/other.config.ts`,
    `import { defineConfig } from "@bq/cli"; import { redisCompanion } from "@bq/redis";
    export default defineConfig({ url: "${
      db(10)
    }", label: "production", options: { companion: redisCompanion("${
      db(10)
    }", { keyPrefix: "configured" }) } });`,
  );
  has(await cli(0, "pause orders --yes --json --config other.config.ts", {}), [{
    changed: true,
    label: "production",
    workers: [],
    warnings: { 0: THERE },
  }]);
  has(
    await cli(0, "workers --json", {
      BQ_URL: db(10),
      BQ_COMPANION: db(10, "?key_prefix=configured"),
    }),
    [{ queue: "orders", pause: { queue: "orders" }, workers: [] }],
  );
});
check("bq: exit codes without a companion, and while it is down", async () => {
  const mute = createServer((socket) => socket.destroy());
  await new Promise<void>((done) => mute.listen(0, "127.0.0.1", done));
  const port = (mute.address() as any).port,
    env = { BQ_URL: db(11), BQ_COMPANION: `redis://127.0.0.1:${port}` };
  for (const line of ["workers", "pause orders --yes", "resume orders --yes", "timers run"]) {
    await cli(2, line, { BQ_URL: `amqp://127.0.0.1:${port}` });
  }
  const [stats] = await Promise.all([
    cli(3, "stats orders --json", env),
    cli(4, "workers", env),
    cli(4, "pause orders --yes", env),
  ]).finally(() => mute.close());
  has(stats, [{ queue: "orders", ready: 0, delayed: 0, timers: null }]);
});
check(
  "bq: the new members of a plan, --every-group, --not-encrypted, --full, doctor, serve --public-url",
  () =>
    app({ maxAttempts: 1 }, async (bq) => {
      const env = { BQ_URL: db(12) },
        token = "Zm9vYmFyMTIzNDU2Nzg5MEFCQ0RFRkdISUpLTE1OT1BRUlNUVVZX";
      failing(bq), await wreck(bq, 3, "orders", { token, long: `${"a b ".repeat(6_000)}the-end` });
      const plan = {
        count: 1,
        done: 1,
        missing: 0,
        label: null,
        location: {
          broker: "redis",
          host: new URL(server.url).host,
          settings: { layout: "legacy" },
          text: THERE,
        },
        ...keys("consumers groups warnings"),
      };
      has(await cli(0, "dlq redrive orders.dlq m1 --every-group --yes --json", env), [plan]);
      has([
        await cli(
          0,
          "dlq edit orders.dlq m2 --set token=new --not-encrypted --every-group --yes --json",
          env,
        ),
        await found(bq, "orders"),
      ], [[plan], [{ id: "m1" }, { data: { token: "new" } }]]);
      assert.match((await cli(0, "dlq show orders.dlq m3 --full", env)).join(""), /the-end/);
      await raw.call(
        "EVAL",
        "redis.call('SELECT', 12) return redis.call('EXPIRE', 'orders', 9999)",
        0,
      );
      const findings = await ops.diagnose(bq, { queues: ["orders"] });
      has([
        findings.find(({ check, level }) => check === "expiry" && level !== "ok"),
        findings.find(({ check }) => check === "eviction"),
      ], [{ queue: "orders", cure: THERE }, { level: "ok" }]);
      const visit = async (seen: Seen) => {
        await soon(() => seen.out.includes("\n"));
        const { url, port } = JSON.parse(seen.out),
          first = await fetch(`http://127.0.0.1:${port}/queues/${new URL(url).search}`, {
            redirect: "manual",
          });
        same([url.startsWith("https://ops.example/queues"), first.headers.has("set-cookie")], [
          true,
          true,
        ]);
      };
      await cli(0, "serve --port 0 --public-url https://ops.example/queues --json", env, visit);
    }, redis(db(12))),
);
check(
  "bq contracts check follows references; exit 1 where it cannot judge, 3 for a reference that it cannot read",
  async () => {
    const files = {
      int: { type: "integer" },
      str: { type: "string" },
      a: { $ref: "int.json" },
      b: { $ref: "str.json" },
      c: { $ref: "none.json" },
      p: { type: "string", pattern: "^a" },
      q: { type: "string", pattern: "^b" },
    };
    for (const [name, id] of Object.entries(files)) {
      writeFileSync(
        `${dir}/${name}.json`,
        JSON.stringify(name.length > 1 ? id : { type: "object", properties: { id } }),
      );
    }
    has((await cli(1, "contracts check a.json b.json --json", {}))[0], { path: "id" });
    for (
      const [code, pair] of [[0, "a.json a.json"], [1, "p.json q.json"], [
        3,
        "c.json c.json",
      ]] as const
    ) await cli(code, `contracts check ${pair}`, {});
  },
);
check(
  "as a process: bq timers run ends with 0 on Ctrl-C",
  () =>
    app({ companion: true }, async (bq) => {
      await bq.publish(URN, {}, { delayMs: 20 });
      const child = spawn(process.execPath, [
          "task",
          "--quiet",
          "bq",
          "timers",
          "run",
          "--json",
          "--url",
          db(13),
        ], { detached: true, stdio: ["ignore", "pipe", "ignore"] }),
        seen = { out: "" };
      const ended = new Promise((done) => child.on("close", done)).finally(() =>
        children.delete(child.pid!)
      );
      children.add(child.pid!),
        child.stdout.on("data", (part) => seen.out += part),
        await soon(async () => (await bq.size()).timers === 0),
        process.kill(-child.pid!, "SIGINT");
      has([await ended, JSON.parse(seen.out), await bq.size()], [0, { released: 1 }, { ready: 1 }]);
    }, redis(db(13))),
);
