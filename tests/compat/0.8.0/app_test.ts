// deno-lint-ignore-file no-explicit-any
/**
 * A program written against what release 0.8.0 added to the API and to the command `bq`. Never
 * adapt it to a change of the library. More keys in a result are allowed, and neither wording nor
 * the exact order of turns in a fair queue is compared.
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
  memory,
  MemoryStore,
  monitor,
  NonRetriableError,
} from "@bq/core";
import {
  type Companion,
  type CompanionStore,
  defineCompanion,
  MemoryCompanionStore,
  sqlCompanion,
} from "@bq/core/companion";
import { Jobs, type JobWatchOptions } from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { sqliteExecutor } from "@bq/core/sql";
import { drain, type FakeClock, fakeClock } from "@bq/core/testing";
import type { SubscribeOptions, Transport } from "@bq/core/transport";
import type { ConcurrencyOptions } from "@bq/core/types";
import { type Io, run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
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
  nothing = () => {};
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
/** The same as `app`, with a companion and a fake clock, which runs on while the client closes. */
const timed = (
  options: BabelQueueOptions,
  work: (bq: BabelQueue, clock: FakeClock, of: (type: string) => any[]) => Promise<unknown>,
  clock = fakeClock(),
) =>
  app(
    { companion: true, clock, ...options },
    (bq, of) => work(bq, clock, of).finally(() => Promise.all([bq.close(), clock.advance(MINUTE)])),
  );
/** An object that is `inner`, except for the members of `own`. */
const but = <T extends object>(inner: T, own: object): T =>
  new Proxy(inner, {
    get: (_, name, __, value = (name in own ? own : inner as any)[name]) =>
      typeof value === "function" ? value.bind(inner) : value,
  });
/** The value of the sample that has a name and at least these labels. */
const sample = (text: string, name: string, labels: Record<string, string> = {}) =>
  Number(
    text.split("\n").find((line) =>
      line.split(/[{ ]/)[0] === name &&
      Object.entries(labels).every(([label, value]) => line.includes(`${label}="${value}"`))
    )?.split(" ").at(-1),
  );
const get = async (serve: (request: Request) => Response | Promise<Response>, path: string) =>
  (await serve(new Request(`http://127.0.0.1/${path}`))).text();
const ends = (jobs: Jobs, bq: BabelQueue, id: string, state: string) =>
  soon(async () => (await once(bq), (await jobs.status(id))?.state === state));
let server: RunningBroker, dir: string;
/** Each database of the server is used by one sub-check. */
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`;
aroundFile(async () => {
  if (noRedis) return;
  server = await startRedis({ own: true }), dir = mkdtempSync(`${process.cwd()}/.out/bq-`);
  // The first use loads the client of Redis, which can take long on a busy machine.
  await app(
    { companion: true },
    (bq) => until(() => bq.cancel("none").then(() => true, () => false), 30_000),
    redis(db(0)),
  );
}, async () => {
  if (!noRedis) await server.stop(), rmSync(dir, { recursive: true, force: true });
});

const FAIR: ConcurrencyOptions = { max: 2, key: ({ data }) => data.tenant, fair: true };
const burst = (bq: BabelQueue, tenant: string, length: number) =>
  bq.publishMany(
    Array.from(
      { length },
      (_, n) => ({
        message: URN,
        data: { tenant, n },
        messageId: `${tenant}-${n}`,
        headers: { plan: tenant },
      }),
    ),
  );
/** Lets a fair worker move most of a backlog to the companion, and stops it. Its handlers end only at the stop, so no message is handled. */
async function moveBacklog(bq: BabelQueue) {
  await bq.size(),
    bq.handle(URN, (_, { signal }) => aborted(signal)),
    void bq.run({ concurrency: FAIR }).catch(nothing);
  await soon(async () =>
    (({ ready, inFlight }) => ready + inFlight < 50)(await bq.transport.size!("orders"))
  );
}

// ---- Fair queues and jobs, in each store. All clients of a sub-check share broker and companion.
const PLACES: Record<string, (at: number) => () => [Companion | true, Transport]> = {
  "memory": (_, store = new MemoryStore()) => () => [true, memory({ store })],
  "SQLite": (_, store = new MemoryStore(), executor = sql()) => () => [
    sqlCompanion(executor),
    memory({ store }),
  ],
  "Redis": (at) => () => [true, redis(db(at))],
};
for (const [name, placeAt] of Object.entries(PLACES)) {
  const clients =
    (at: number, options: BabelQueueOptions = {}, make = placeAt(at)) =>
    (work: (bq: BabelQueue, jobs: Jobs) => unknown, [companion, transport] = make()) =>
      app({ companion, ...options }, (bq) => work(bq, new Jobs(bq)), transport);
  check(
    `${name}: with fair, a small tenant passes a backlog, and each message runs once with its headers`,
    () =>
      clients(1)(async (bq) => {
        const ran: string[] = [], small = () => ran.indexOf("small-0 small 1");
        await burst(bq, "big", 300), await burst(bq, "small", 1);
        bq.handle(
          URN,
          (
            _,
            { messageId, headers, attempt },
          ) => (ran.push(`${messageId} ${headers.plan} ${attempt}`), small() < 0 && sleep(200)),
        ), void bq.run({ concurrency: FAIR }).catch(nothing);
        await soon(() => small() >= 0 || ran.length > 150),
          assert.ok(
            small() >= 0 && small() <= 150,
            "the small tenant has waited behind half of the backlog",
          ),
          await soon(() => ran.length >= 301);
        same([ran.length, new Set(ran.filter((one) => one.endsWith(" big 1"))).size], [301, 300]);
      }),
  );
  check(
    `${name}: a moved backlog is counted, searched and dropped as ready messages, and a worker without fair empties it`,
    (on = clients(2, { shutdownTimeoutMs: 300 })) =>
      on(async (bq) => {
        const ran = new Set<string>();
        await burst(bq, "a", 150),
          await burst(bq, "b", 50),
          await on(moveBacklog),
          assert.ok((await bq.transport.size!("orders")).ready < 100);
        has([
          await bq.size(),
          await status(bq),
          (await Array.fromAsync(ops.search(bq, "orders"))).length,
          await Array.fromAsync(ops.searchTimers(bq, "orders")),
        ], [{ ready: 200, delayed: 0 }, { ready: 200, timers: 0 }, 200, []]);
        const serve = monitor(bq, { queues: ["orders"] });
        await soon(async () =>
          sample(await get(serve, "metrics"), "bq_queue_depth", {
            queue: "orders",
            state: "ready",
          }) === 200
        ),
          await (await ops.planDrop(bq, "orders", { where: "data.tenant=b" })).apply(),
          has(await bq.size(), { ready: 150 });
        bq.handle(URN, (_, { messageId }) => void ran.add(messageId)),
          await soon(async () => (await once(bq), ran.size >= 150)),
          has([[...ran].filter((id) => id.startsWith("b")), await bq.size()], [[], { ready: 0 }]);
      }),
  );
  check(
    `${name}: lastProgress outlasts a stop, a failed attempt and a redrive; a job that starts anew has none`,
    (on = clients(3, { maxAttempts: 2 })) =>
      on(async (bq, jobs) => {
        const seen: unknown[] = [], id = await jobs.publish(URN, {}, { messageId: "import-7" });
        await on((
          first,
          own,
        ) => (own.handle(
          URN,
          (_, ctx) => (seen.push(ctx.lastProgress), ctx.progress({ row: 1 }), aborted(ctx.signal)),
        ),
          start(first),
          soon(async () => (await jobs.status(id))!.progress))
        );
        has(await jobs.status(id), { state: "waiting" });
        jobs.handle(
          URN,
          async (
            { isNew },
            ctx,
          ) => (seen.push(ctx.lastProgress),
            isNew ? "made" : (seen.length === 2 && await ctx.progress({ row: 2 }), fail("no"))),
        );
        await ends(jobs, bq, id, "failed"),
          await (await ops.planRedrive(bq, "orders.dlq")).apply(),
          await soon(async () => (await once(bq), seen.length === 5));
        await jobs.publish(URN, { isNew: true }, { messageId: id }),
          await ends(jobs, bq, id, "done"),
          same(seen, [undefined, { row: 1 }, { row: 2 }, { row: 2 }, { row: 2 }, undefined]);
      }),
  );
  check(
    `${name}: jobs.parts and parts.failed show a failed part, until its redrive succeeds`,
    () =>
      clients(4, { maxAttempts: 1 })(async (bq, jobs) => {
        const id = await jobs.publish(URN, {}, {
            after: [0, 1, 2].map((n) => ({
              message: PART,
              data: { n },
              queue: n === 2 ? "nobody" : "orders",
            })),
          }),
          counts = async () => (await jobs.status(id))!.parts!;
        let works = false;
        jobs.handle(PART, ({ n }) => n === 1 && !works ? fail("bad photo") : `small-${n}`),
          has(await counts(), { total: 3, ended: 0, failed: 0 }),
          await soon(async () => (await once(bq), (await counts()).ended === 2));
        const parts = await jobs.parts<string>(id);
        has([await counts(), parts], [{ failed: 1 }, [
          { id: THERE, state: "done", result: "small-0" },
          { state: "failed", error: { message: "bad photo" } },
          { state: "waiting" },
        ]]);
        works = true,
          await (await ops.planRedrive(bq, "orders.dlq")).apply(),
          await ends(jobs, bq, parts[1]!.id, "done"),
          has(await counts(), { total: 3, ended: 2, failed: 0 });
      }),
  );
}

// ---- Fair queues
check(
  "fair is refused without a companion, without a key, and with perKey 1; a transport is told of it",
  async () => {
    for (
      const [options, concurrency] of [[{}, FAIR], [{ companion: true }, { max: 2, fair: true }], [{
        companion: true,
      }, { ...FAIR, perKey: 1 }]] as const
    ) {
      await app(
        options,
        (bq) =>
          assert.rejects(
            async () => await bq.handle(URN, nothing).consume({ waitMs: 0, concurrency }),
            { code: /^(invalid_option|unsupported)$/ },
          ),
      );
    }
    const inner: Transport = memory(),
      told: boolean[] = [],
      subscribe = (
        queue: string,
        options: SubscribeOptions,
      ) => (told.push(options.fair === true), inner.subscribe!(queue, options));
    await app(
      { companion: true },
      async (
        bq,
      ) => (await bq.handle(URN, nothing).consume({ waitMs: 0, concurrency: FAIR }),
        await once(bq),
        same(told, [true, false])),
      but(inner, { subscribe }),
    );
  },
);
check(
  "a tenant that is alone gets every slot; perKey caps it; keyBacklog warns once, and only without fair",
  async () => {
    for (
      const [more, wanted] of [[{}, [8, 0]], [{ perKey: 2 }, [2, 0]], [{ perKey: 2, fair: false }, [
        2,
        1,
      ]]] as const
    ) {
      await timed({ concurrency: { ...FAIR, max: 8, ...more } }, async (bq, clock, of) => {
        let [running, most] = [0, 0];
        bq.handle(
          URN,
          async () => (most = Math.max(most, ++running), await clock.sleep(1_000), running--),
        ),
          await burst(bq, "big", 300),
          start(bq),
          await clock.advance(MINUTE),
          same([most, of("keyBacklog").length], wanted);
      });
    }
  },
);

// ---- Jobs
check(
  "ifUnknown: 'wait' follows a job of the outbox from before its record",
  () =>
    app({ companion: true }, async (bq) => {
      const jobs = new Jobs(bq).handle(URN, () => "made"),
        rows = new InMemoryOutboxStore(),
        id = await new Outbox(bq, rows).publish(null, URN, {}),
        options: JobWatchOptions = { ifUnknown: "wait", signal: AbortSignal.timeout(30_000) };
      await assert.rejects(jobs.result(id, { ifUnknown: "throw" }), { code: "unknown_job" }),
        await assert.rejects(jobs.result(id, { ...options, signal: AbortSignal.timeout(50) }), {
          name: "TimeoutError",
        });
      const [result, seen] = await Promise.all([
        jobs.result(id, options),
        Array.fromAsync(jobs.watch(id, options)),
        sleep(100).then(() => new OutboxRelay(bq, rows).drain()).then(() => once(bq)),
      ]);
      has([result, seen.at(-1)], ["made", { id, state: "done" }]);
    }),
);
check(
  "a job with an id goes straight to the broker; restart: false leaves it as it has ended; another URN cannot take its id",
  () =>
    app({ companion: true, maxAttempts: 1 }, async (bq) => {
      const ran: string[] = [],
        jobs = new Jobs(bq).handle(URN, (_, { messageId }) => (ran.push(messageId), fail("no"))),
        publish = (messageId: string) => jobs.publish(URN, {}, { messageId, restart: false });
      await publish("a"),
        await publish("b"),
        await soon(async () => (await bq.transport.size!("orders")).ready === 2);
      await assert.rejects(jobs.publish(PART, {}, { messageId: "a" }), { code: "invalid_option" }),
        await assert.rejects(jobs.publish(URN, {}, { restart: false }), { code: "invalid_option" });
      await jobs.cancel("b"),
        await once(bq),
        same([await publish("a"), await publish("b")], ["a", "b"]),
        await once(bq),
        has([ran, await jobs.status("a"), await jobs.status("b")], [["a"], { state: "failed" }, {
          state: "cancelled",
        }]);
    }),
);
check(
  "a handler that computes and awaits its progress is seen and cancelled; a late cancel shows attempt and result",
  () =>
    app({ companion: true }, async (bq) => {
      const jobs = new Jobs(bq), id = await jobs.publish(URN, {});
      jobs.handle(URN, async (_, ctx) => {
        for (
          let [step, end] = [1, performance.now() + 15_000];
          !ctx.signal.aborted && performance.now() < end;
        ) await ctx.progress(step++);
        return "so far";
      });
      start(bq),
        await soon(async () => (await jobs.status(id))!.progress),
        same(await jobs.cancel(id), true),
        await soon(async () => (await jobs.status(id))!.result),
        has(await jobs.status(id), { state: "cancelled", attempt: 1, result: "so far" });
    }),
);
check(
  "a job is done only after the middleware has returned",
  () =>
    app({ companion: true, maxAttempts: 1 }, async (bq) => {
      const jobs = new Jobs(bq).handle(URN, () => "made"),
        wasDone: boolean[] = [],
        ids = [
          await jobs.publish(URN, { commits: true }),
          await jobs.publish(URN, { commits: false }),
        ];
      bq.use({
        name: "commit",
        handle: async (ctx, next) =>
          void (await next(),
            wasDone.push((await jobs.status(ctx.messageId))!.state === "done"),
            (ctx.data as any).commits || await fail("no commit")),
      }), await once(bq);
      has([wasDone, await Promise.all(ids.map((id) => jobs.status(id)))], [[false, false], [{
        state: "done",
        result: "made",
      }, { state: "failed", result: undefined, error: { message: "no commit" } }]]);
    }),
);
check(
  "a job fails when a tool drops its message or its timer",
  () =>
    app({ companion: true }, async (bq) => {
      const jobs = new Jobs(bq),
        ids = [
          await jobs.publish(URN, {}),
          await jobs.publish(URN, {}, { delayMs: HOUR, messageId: "later" }),
        ];
      await (await ops.planDrop(bq, "orders")).apply(),
        await (await ops.planDropTimers(bq, "orders")).apply(),
        has(
          await Promise.all(ids.map((id) => jobs.status(id))),
          ids.map(() => ({ state: "failed", error: THERE })),
        );
    }),
);
check(
  "the warnings resultIgnored, partsOnDefaultQueue, optionIgnored and laravelJob",
  () =>
    app({ companion: true, maxAttempts: 1 }, async (bq, of) => {
      const jobs = new Jobs(bq).handle(URN, () => new Map([[1, 2]])),
        id = await jobs.publish(URN, {}),
        laravel = {
          uuid: "7",
          displayName: "App\\Jobs\\Mail",
          job: "Illuminate\\Queue\\CallQueuedHandler@call",
          maxTries: null,
          data: {},
          attempts: 0,
        };
      await once(bq),
        has([await jobs.status(id), await dead(bq)], [{ state: "done", result: undefined }, []]),
        await bq.publishRaw("orders", new TextEncoder().encode(JSON.stringify(laravel))),
        await once(bq);
      await jobs.publish(URN, {}, { queue: "albums", after: [{ message: PART, data: {} }] }),
        await bq.publishMany([{ message: URN, data: {}, timeoutMs: 5_000 } as never]);
      same(
        ["resultIgnored", "partsOnDefaultQueue", "optionIgnored", "laravelJob"].map((code) =>
          of(code).length
        ),
        [1, 1, 1, 1],
      );
    }),
);
check(
  "drain reads the queues of definitions, unless one queue is named",
  () =>
    app({}, async (bq) => {
      const Mail = defineMessage("urn:babel:mails:send", z.object({}), { queue: "mail" });
      await bq.handle(Mail, nothing).publish(Mail, {}),
        has([await drain(bq, { queue: "orders" }), await drain(bq)], [{ handled: 0 }, {
          handled: 1,
        }]);
    }),
);

// ---- For authors of transports and stores
check(
  "originalQueueOf chooses original_queue by the queue",
  (inner: Transport = memory()) =>
    app({}, async (bq) => {
      await bq.handle(URN, () => Promise.reject(new NonRetriableError("no"))).publish(URN, {}, {
        queue: "source",
      });
      const [{ body }] = await Array.fromAsync(ops.search(bq, "source")) as [ops.FoundMessage];
      for (
        const [queue, originalQueue] of [["received", "received"], ["meta", "source"]] as const
      ) {
        await bq.publishRaw(queue, body),
          await once(bq, queue),
          has(await Array.fromAsync(ops.search(bq, `${queue}.dlq`)), [{
            deadLetter: { originalQueue },
          }]);
      }
    }, but(inner, { policy: { ...inner.policy, originalQueueOf: (queue: string) => queue } })),
);
check(
  "a store of one's own: countEach counts many queues in one call, and the end of a job is written evenIfFull",
  async () => {
    const inner: CompanionStore = new MemoryCompanionStore(),
      counted: number[] = [],
      forced: boolean[] = [],
      queues = Array.from({ length: 20 }, (_, n) => `q${n}`);
    const own: Partial<CompanionStore> = {
      place: inner,
      countEach: (
        names,
        signal,
        max,
      ) => (counted.push(names.length),
        Promise.all(names.map((name) => inner.count(name, signal, max)))),
      swap: (
        swaps,
        signal,
        evenIfFull,
      ) => (forced.push(evenIfFull === true), inner.swap!(swaps, signal, evenIfFull)),
    };
    await app({ companion: defineCompanion(but(inner, own)) }, async (bq) => {
      await new Jobs(bq).handle(URN, nothing).publish(URN, {}),
        await once(bq),
        same([forced[0], forced.at(-1)], [false, true]),
        await bq.publish(URN, {}, { queue: "q7", delayMs: HOUR, cancelable: true });
      same([
        (await ops.statuses(bq, { queues, cheap: true })).filter(({ timers }) => timers).map((
          { queue },
        ) => queue),
        Math.max(...counted) >= 5,
      ], [["q7"], true]);
    });
  },
);

// ---- Status and metrics
check(
  "publishFailed and bq_publish_failures_total count failed publishes, but not invalid input",
  () =>
    app(
      {},
      async (bq, of) => {
        const serve = monitor(bq, { queues: ["orders"] }),
          failures = async () =>
            sample(await get(serve, "metrics"), "bq_publish_failures_total", { queue: "orders" });
        await assert.rejects(bq.publish(URN, {}, { delayMs: -1 })),
          same(await failures(), 0),
          await assert.rejects(bq.publish(URN, {})),
          await assert.rejects(burst(bq, "a", 3));
        has([
          of("publishFailed")[0],
          of("publishFailed").reduce((sum, { count }) => sum + count, 0),
          await failures(),
        ], [{ queue: "orders", count: 1, error: THERE }, 4, 4]);
      },
      but(memory(), {
        publish: (_: string, messages: unknown[]) =>
          Promise.resolve(messages.map(() => ({ status: "failed", error: new Error("refused") }))),
      }),
    ),
);
check(
  "a job with new progress is no stall, and shows progressAtMs; the histograms reach a day",
  async () => {
    for (const advances of [true, false]) {
      await timed({ concurrency: 1 }, async (bq, clock, of) => {
        const serve = monitor(bq, { queues: ["orders"] }),
          jobs = new Jobs(bq),
          id = await jobs.publish(URN, {});
        jobs.handle(URN, async (_, ctx) => {
          for (let step = 0; step < 20; step++) {
            ctx.progress(advances ? step : 0), await clock.sleep(10_000, ctx.signal);
          }
        }),
          await jobs.publish(URN, {}),
          start(bq),
          await clock.advance(3 * MINUTE);
        const times = [
          (await ops.workers(bq, { queues: ["orders"] })).queues[0]!.workers[0]!.running[0]!
            .progressAtMs,
          (await ops.findMessages(bq, id)).running[0]!.progressAtMs,
        ];
        same([of("stalled").length === 0, ...times.map((atMs) => clock.now() - atMs! < MINUTE)], [
          advances,
          advances,
          advances,
        ]), await clock.advance(30_000);
        const text = await get(serve, "metrics");
        same([
          ...["120", "600", "3600", "86400"].map((le) =>
            sample(text, "bq_handler_duration_seconds_bucket", { le })
          ),
          sample(text, "bq_queue_time_seconds_bucket", { le: "86400" }),
        ], [0, 1, 1, 1, 2]);
      });
    }
  },
);
check(
  "a URN that is only deferred is a problem, and a backlog behind a rate limit is planned",
  async () => {
    await timed({}, async (bq, clock) => {
      bq.handle(URN, () => Promise.reject(new DeferError(MINUTE))),
        await burst(bq, "a", 3),
        start(bq),
        await clock.advance(5 * MINUTE),
        has((await status(bq)).status, { condition: undefined });
      await clock.advance(55 * MINUTE),
        has((await status(bq)).status, { condition: "failing", cure: THERE });
    });
    await timed(
      { rateLimit: { max: 1, perMs: 30_000 } },
      async (
        bq,
        clock,
      ) => (bq.handle(URN, nothing),
        await burst(bq, "a", 300),
        start(bq),
        await clock.advance(20 * MINUTE),
        has((await status(bq)).status, { planned: true })),
    );
  },
);
check(
  "the inspector's /metrics has status, problem, depths and age; the new alerts have their names",
  () =>
    timed({ maxAttempts: 1 }, async (bq, clock) => {
      await bq.handle(PART, () => fail("no")).publish(PART, {}),
        await once(bq),
        await burst(bq, "a", 3),
        await bq.publish(URN, {}, { delayMs: 9 * HOUR }),
        await clock.advance(HOUR);
      const text = await get(
          inspector(bq, { authorize: () => true, basePath: "/admin", queues: ["orders"] }),
          "admin/metrics",
        ),
        of = (name: string, labels = {}) =>
          sample(text, `bq_inspector_${name}`, { queue: "orders", ...labels });
      same([
        sample(text, "bq_inspector_up"),
        sample(text, "bq_inspector_companion_up"),
        of("status", { state: "noWorker" }),
        of("problem", { condition: "noWorker" }),
        of("age_seconds"),
      ], [1, 1, 1, 1, 3_600]);
      same(
        ["ready", "delayed", "inFlight", "deadLettered"].map((state) => of("depth", { state })),
        [3, 1, 0, 1],
      );
      for (
        const alert of [
          "QueueHasProblem",
          "InspectorDown",
          "CompanionDown",
          "PublishesFail",
          "QueueOnlyDefers",
        ]
      ) {
        assert.ok(
          readFileSync("examples/prometheus/alerts.yaml", "utf8").includes(`alert: ${alert}\n`),
          alert,
        );
      }
    }),
);

// ---- The command and the inspector
/** Runs the command as the function `run`, and demands its exit code. Gives the lines of the output, parsed after --json. */
async function cli(
  code: number,
  line: string,
  env: Record<string, string>,
  io: Partial<Io> = {},
  seen = { out: "", err: "" },
): Promise<any[]> {
  const stream = (name: "out" | "err") => ({
    write: (part: string, done?: () => void) => (seen[name] += part, done?.(), true),
    on: nothing,
  });
  const ended = await run(line.split(" "), {
    stdin: Readable.from([]),
    stdout: stream("out"),
    stderr: stream("err"),
    env,
    cwd: dir,
    signal: new AbortController().signal,
    ...io,
  });
  assert.equal(ended, code, `bq ${line} ended with ${ended}, not ${code}: ${seen.err}`);
  return seen.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
/** Runs a command that goes on until Ctrl-C, for as long as `work` takes. */
async function during(
  line: string,
  env: Record<string, string>,
  work: (seen: { out: string }) => Promise<unknown>,
  stop = new AbortController(),
  seen = { out: "", err: "" },
) {
  await Promise.all([
    cli(0, line, env, { signal: stop.signal }, seen),
    work(seen).finally(() => stop.abort()),
  ]);
}
/** Runs `work` while the job "export-7" runs, "export-8" is done, and "album-7" has one failed part and one that waits. */
const withJobs = (
  at: number,
  work: (bq: BabelQueue, jobs: Jobs, env: Record<string, string>) => unknown,
) =>
  app({ companion: true, maxAttempts: 1, concurrency: 4 }, async (bq) => {
    const jobs = new Jobs(bq).handle(
      URN,
      (
        { user },
        ctx,
      ) => (ctx.progress({ rows: 471_100 }), user === 7 ? aborted(ctx.signal) : "secret-result"),
    ).handle(PART, () => fail("bad-photo"));
    for (const user of [7, 8]) await jobs.publish(URN, { user }, { messageId: `export-${user}` });
    await jobs.publish(URN, {}, {
      messageId: "album-7",
      after: [{ message: PART, data: {} }, { message: PART, data: {}, delayMs: HOUR }],
    }), start(bq);
    await soon(async () =>
      (await jobs.status("export-7"))!.progress && (await jobs.status("album-7"))!.parts!.ended
    ),
      await jobs.result("export-8"),
      await work(bq, jobs, { BQ_URL: db(at), BQ_COMPANION: db(at) });
  }, redis(db(at)));
check("bq jobs list and show", () =>
  withJobs(5, async (_bq, _jobs, env) => {
    const running = {
        id: "export-7",
        queue: "orders",
        urn: URN,
        state: "running",
        attempt: 1,
        progress: { rows: 471_100 },
        updatedAtMs: THERE,
      },
      parent = { id: "album-7", state: "waiting", parts: { total: 2, ended: 1, failed: 1 } };
    const show = async (id: string) => (await cli(0, `jobs show ${id} --json`, env))[0],
      album = await show("album-7");
    for (const line of ["jobs list --json", "jobs ls orders --json"]) {
      has(Object.groupBy(await cli(0, line, env), ({ id }) => id), {
        "export-7": [running],
        "album-7": [parent],
      });
    }
    has([album, await show(album.failedParts[0].id), await show("export-8")], [
      { ...parent, failedParts: [{ urn: PART, state: "failed", error: { message: "bad-photo" } }] },
      { parentId: "album-7" },
      { state: "done", result: undefined },
    ]);
    await soon(async () => (await show("export-7")).worker),
      has(await show("export-7"), { ...running, sinceMs: THERE }),
      assert.match((await cli(0, "jobs show album-7", env)).join(), /bad-photo/),
      await cli(2, "jobs show none", env);
  }));
check(
  "bq jobs cancel: consent, the dry run, parts, and the exit codes",
  () =>
    withJobs(6, async (_bq, jobs, env) => {
      await cli(2, "jobs cancel export-7", env),
        has([
          await cli(0, "jobs cancel export-7 --dry-run --json", env),
          await jobs.status("export-7"),
        ], [[{ dryRun: true, cancelled: false }], { state: "running" }]);
      for (const id of ["export-7", "album-7"]) {
        has([await cli(0, `jobs cancel ${id} --yes --json`, env), await jobs.status(id)], [[{
          id,
          dryRun: false,
          cancelled: true,
        }], { state: "cancelled" }]);
      }
      await cli(1, "jobs cancel export-8 --yes", env),
        await cli(2, "jobs cancel none --yes", env),
        has([await jobs.parts("album-7"), await jobs.status("none")], [[{ state: "failed" }, {
          state: "cancelled",
        }], undefined]);
    }),
);
check(
  "the inspector lists and shows jobs without their result, and cancels one only with write",
  () =>
    withJobs(7, async (bq, jobs) => {
      const [reader, writer, other] = [{}, { write: true }, { queues: ["mail"] }].map((more) =>
        inspector(bq, { authorize: () => true, ...more })
      );
      const cancel = async (
        serve = reader!,
      ) => [
        (await serve(
          new Request("http://127.0.0.1/cancel?id=export-7", {
            method: "POST",
            headers: { origin: "http://127.0.0.1" },
          }),
        )).status < 400,
        (await jobs.status("export-7"))!.state,
      ];
      for (
        const [path, shown] of [
          ["jobs", /export-7/],
          ["jobs", /album-7/],
          ["jobs?id=export-7", /471100/],
          ["jobs?id=album-7", /bad-photo/],
          ["jobs?id=export-8", /^(?!.*secret-result).*471100/s],
        ] as const
      ) assert.match(await get(reader!, path), shown);
      same([
        (await other!(new Request("http://127.0.0.1/jobs?id=export-7"))).status,
        await cancel(reader),
        await cancel(writer),
      ], [404, [false, "running"], [true, "cancelled"]]);
    }),
);
check(
  "bq serve answers /metrics to BQ_METRICS_TOKEN, which opens no page",
  () =>
    during(
      "serve orders --json",
      { BQ_URL: db(8), BQ_METRICS_TOKEN: "token-of-this-case" },
      async (seen) => {
        const ask = async (
          path: string,
          headers: Record<string, string> = { authorization: "Bearer token-of-this-case" },
        ) =>
          await fetch(new URL(path, JSON.parse(seen.out).url), { headers }).then(async (answer) =>
            [answer.status, await answer.text()] as const
          );
        await soon(() => seen.out.includes("\n")),
          await soon(async () => sample((await ask("/metrics"))[1], "bq_inspector_up") === 1),
          same([(await ask("/metrics", {}))[0], (await ask("/"))[0] >= 400], [401, true]);
      },
    ),
);
check(
  "bq stats counts a moved backlog, and bq timers run sends it back to the broker",
  () =>
    app({}, async (bare) => {
      const env = { BQ_URL: db(9), BQ_COMPANION: db(9) };
      await burst(bare, "a", 200),
        await app({ companion: true, shutdownTimeoutMs: 300 }, moveBacklog, redis(db(9))),
        assert.ok((await bare.size()).ready < 100),
        has(await cli(0, "stats orders --json", env), [{ ready: 200 }]);
      await during("timers run orders", env, () =>
        soon(async () =>
          (await bare.size()).ready >= 200
        )), has(await cli(0, "stats orders --json", env), [{ ready: 200 }]);
    }, redis(db(9))),
);
check(
  "the command is also installed as babelqueue, and its help and completion use that name",
  async () => {
    const { bin } = JSON.parse(readFileSync("cli/package.json", "utf8")),
      text = async (line: string, io: Partial<Io> = {}) => (await cli(0, line, {}, io)).join("\n");
    has(bin, { bq: THERE, babelqueue: THERE }),
      assert.match(await text("jobs --help", { name: "babelqueue" }), /babelqueue jobs/),
      assert.match(await text("jobs --help"), /\bbq jobs/);
    for (
      const script of [
        await text("completion bash --name babelqueue"),
        await text("completion bash", { name: "babelqueue" }),
      ]
    ) assert.match(script, /^\s*complete .* babelqueue$/m);
  },
);
