// deno-lint-ignore-file no-explicit-any house/portable
/**
 * A program written against what release 0.6.0 added to the API and to the command `bq`. Never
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
  logEvents,
  memory,
  MemoryStore,
  monitor,
  type ScheduleOptions,
} from "@bq/core";
import {
  type Companion,
  companionAdmin,
  defineCompanion,
  MemoryCompanionStore,
  type RecentWork,
  sqlCompanion,
} from "@bq/core/companion";
import { BabelPublisher } from "@bq/core/edge";
import { idempotent, InMemoryStore, redisStore, sqlStore } from "@bq/core/idempotency";
import * as ops from "@bq/core/operations";
import { otel } from "@bq/core/otel";
import { sqliteExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import { systemClock, type Transport } from "@bq/core/transport";
import { run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { redis } from "@bq/redis";
import { Cron } from "croner";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { Readable } from "node:stream";
import {
  absentRedis,
  aroundFile,
  type RunningBroker,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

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
const URN = "urn:babel:orders:created",
  BIG = 9007199254740993n,
  MINUTE = 60_000,
  HOUR = 3_600_000,
  DAY = 24 * HOUR,
  THEN = Date.UTC(2200, 0, 1),
  nothing = () => {};
/** A running clock that begins in the year 2200, and can be set. */
function movable() {
  let byMs = THEN + 1_000 - Date.now();
  return {
    ...systemClock,
    now: () => Date.now() + byMs,
    set: (afterMs: number) => void (byMs = THEN + afterMs - Date.now()),
  };
}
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
    shutdownTimeoutMs: 2_000,
    onEvent: (event) => void events.push(event),
    ...options,
  });
  await Promise.resolve().then(() => work(bq, of)).finally(() => bq.close());
}
const once = (bq: BabelQueue) => bq.consume({ waitMs: 0, maxMessages: 500 }),
  start = (bq: BabelQueue) => void bq.run({}).catch(nothing);
const soon = async (holds: () => unknown) =>
  assert.ok(await until(holds, 30_000), `never: ${holds}`);
const timers = (bq: BabelQueue, where?: string) =>
  Array.fromAsync(ops.searchTimers(bq, "orders", { where }));
const status = async (bq: BabelQueue) =>
  (await ops.statuses(bq, { queues: ["orders"], cheap: true }))[0]!;
const faults = async (bq: BabelQueue) =>
  (await ops.diagnose(bq, { queues: ["orders"] })).filter(({ level }) => level !== "ok").map((
    { check },
  ) => check);
const near = (ms: number, wanted: number) => Math.abs(ms - wanted) < MINUTE,
  SKIP: ScheduleOptions = { overlap: "skip" };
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

// ---- Schedules and versions, in each store. All clients of one place share broker and companion.
const PLACES: Record<string, (at: number) => () => [Companion | true, Transport]> = {
  "memory": (_, store = new MemoryStore()) => () => [true, memory({ store })],
  "SQLite":
    (_, store = new MemoryStore(), executor = sqliteExecutor(new DatabaseSync(":memory:"))) =>
    () => [sqlCompanion(executor), memory({ store })],
  "Redis": (at) => () => [true, redis(db(at))],
};
for (const [name, placeAt] of Object.entries(PLACES)) {
  const place =
    (at: number, make = placeAt(at)) =>
    (options: BabelQueueOptions, work: Parameters<typeof app>[1]) =>
      (([companion, transport]) => app({ companion, ...options }, work, transport))(make());
  check(
    `${name}: with overlap "skip", two workers run one tick at a time; tickSkipped`,
    (on = place(1)) =>
      on({ concurrency: 3 }, (one, ofOne) =>
        on({ concurrency: 3 }, async (two, ofTwo) => {
          const gate = Promise.withResolvers<void>(),
            skipped = () => [...ofOne("tickSkipped"), ...ofTwo("tickSkipped")];
          let [runs, running, most] = [0, 0, 0];
          for (const bq of [one, two]) {
            bq.handle(
              URN,
              async () => (runs++, most = Math.max(most, ++running), await gate.promise, running--),
            );
            await bq.schedule("often", { everyMs: 300 }, URN, {}, SKIP), start(bq);
          }
          await soon(() => skipped().length >= 3),
            has([runs, skipped()[0]], [1, {
              level: "info",
              queue: "orders",
              urn: URN,
              messageId: THERE,
            }]);
          gate.resolve(), await soon(() => runs >= 3), same(most, 1);
        })),
  );
  check(
    `${name}: ctx.schedule, the details, extra ticks, and the retry of a tick`,
    (clock = movable()) =>
      place(2)({ clock, retry: { baseMs: 200 } }, async (bq) => {
        const ran: any[] = [],
          admin = await companionAdmin(bq),
          tick = { name: "nightly", atMs: THEN + 2 * HOUR },
          next = [{ dueAtMs: tick.atMs + DAY }];
        const declare = () =>
          bq.schedule("nightly", new Cron("0 3 * * *", { timezone: "Europe/Berlin" }), URN, {
            big: BIG,
          }, { ...SKIP, headers: { tenant: "7" } });
        bq.handle(
          URN,
          (data, { schedule, attempt, headers, messageId, envelope: { meta, trace_id } }) =>
            assert.notEqual(
              ran.push({ data, schedule, attempt, headers, messageId, meta, trace_id }),
              1,
            ),
          { bigint: true },
        );
        await declare(),
          clock.set(2 * HOUR + MINUTE),
          await once(bq),
          await declare(),
          clock.set(3 * HOUR),
          await soon(async () => (await once(bq), ran.length >= 2));
        has(ran, [{ schedule: tick, meta: { created_at: tick.atMs, bq_schedule: "nightly" } }, {
          schedule: tick,
          attempt: 2,
        }]);
        has(await admin.schedules({ details: true }), [{
          name: "nightly",
          rule: THERE,
          overlap: "skip",
          lastAtMs: tick.atMs,
          nextAtMs: tick.atMs + DAY,
        }]);
        for (
          const plan of [
            await ops.planRunSchedule(bq, "nightly", { signal: AbortSignal.timeout(30_000) }),
            await ops.planSendTimers(bq, "orders"),
          ]
        ) {
          has([plan, await plan.apply(), await timers(bq)], [{ action: "now", count: 1 }, {
            done: 1,
          }, next]), await once(bq);
          has([ran.at(-1), near(ran.at(-1).schedule.atMs, THEN + 3 * HOUR)], [{
            data: { big: BIG },
            headers: { tenant: "7" },
            schedule: { name: "nightly" },
          }, true]);
        }
        for (const field of ["messageId", "trace_id"]) {
          same(new Set(ran.map((one) => one[field])).size, 3);
        }
        await bq.publish(URN, {}),
          await once(bq),
          has([ran.length, ran[4].schedule], [5, undefined]),
          await assert.rejects(ops.planRunSchedule(bq, "unknown"), { code: "invalid_option" });
      }),
  );
  check(
    `${name}: a job that publishes its next run keeps its retry; retryReplaced`,
    (clock = movable()) =>
      place(3)({ clock, retry: { baseMs: HOUR } }, async (bq, of) => {
        const ran: string[] = [],
          later = (delayMs: number) => ({ messageId: "job", delayMs, cancelable: true });
        bq.handle(URN, async ({ n }, ctx) => {
          ran.push(`${n}.${ctx.attempt}`);
          if (ctx.attempt === 1) {
            await ctx.publish(URN, { n: Number(n) + 1 }, later(DAY)), assert.fail("no");
          }
        });
        await bq.publish(URN, { n: 1 }, later(MINUTE));
        for (const afterMs of [HOUR, 3 * HOUR, 2 * DAY]) clock.set(afterMs), await once(bq);
        await bq.publish(URN, { n: 9 }, later(DAY)), clock.set(2 * DAY + 3 * HOUR), await once(bq);
        has([ran, await timers(bq), of("retryReplaced")], [["1.1", "1.2", "2.1"], [{
          data: { n: 9 },
        }], [{ level: "warn", subject: { messageId: "job" } }]]);
      }),
  );
}
check(
  "scheduleConflict, optionIgnored, and message.unsent",
  (store = new MemoryStore()) =>
    app({ companion: true }, (one) =>
      app({ companion: true }, async (two, of) => {
        const unsent: unknown[] = [];
        two.use({
          name: "watch",
          publish: (message, next) => next().finally(() => unsent.push(message.unsent === true)),
        });
        await one.schedule("report", { everyMs: DAY }, URN, {}),
          await two.schedule("report", { everyMs: DAY }, "urn:babel:mails:send", {}, {
            queue: "mail",
            overlap: "allow",
          });
        await two.schedule("over", { nextRun: () => null }, URN, {}),
          has([of("scheduleConflict"), unsent], [[{ level: "warn" }], [false, true]]);
        await two.schedule("twice", new Cron("0 3 * * *", { maxRuns: 2 }), URN, {}),
          two.use(otel({ contrakt: "1.9" } as never)),
          has(of("optionIgnored"), [{ level: "warn" }, { level: "warn" }]);
        await assert.rejects(
          two.schedule("a", { everyMs: DAY }, URN, {}, { overlap: "queue" as never }),
          { code: "invalid_option" },
        );
      }, memory({ store })), memory({ store })),
);
check("schedule() waits for a store that starts late", () => {
  const upAtMs = Date.now() + 1_500,
    store = new Proxy(new MemoryCompanionStore(), {
      get: (inner: any, name) =>
        typeof inner[name] !== "function"
          ? inner[name]
          : (...given: unknown[]) =>
            Date.now() < upAtMs ? Promise.reject(new Error("down")) : inner[name](...given),
    });
  return app(
    { companion: defineCompanion(store) },
    async (
      bq,
    ) => (await bq.schedule("a", { everyMs: DAY }, URN, {}), has(await timers(bq), [{ urn: URN }])),
  );
});

// ---- Status
check(
  "a late schedule in the status, in doctor and in bq_schedule_late_seconds",
  async (store = new MemoryStore(), clock = movable()) => {
    await app(
      { companion: true, clock },
      (bq) => bq.schedule("hourly", { everyMs: HOUR }, URN, {}),
      memory({ store }),
    );
    clock.set(3 * HOUR),
      await app({ companion: true, clock }, async (bq) => {
        bq.handle(URN, nothing), await once(bq);
        has([await ops.statuses(bq), await faults(bq)], [[{
          queue: "orders",
          status: {
            state: "idle",
            condition: "scheduleLate",
            label: THERE,
            reason: THERE,
            cure: THERE,
          },
        }], ["scheduleLate"]]);
        const scrape =
          await (await monitor(bq, { queues: ["orders"] })(new Request("http://127.0.0.1/metrics")))
            .text();
        assert.ok(
          near(
            Number(/^bq_schedule_late_seconds\{.*queue="orders".*\} (\S+)/m.exec(scrape)![1]) *
              1_000,
            2 * HOUR,
          ),
        );
      }, memory({ store }));
  },
);
check(
  "the condition failing, perMinute, the recent work of a worker, and a planned pause",
  () =>
    app({ companion: true, maxAttempts: 1, stallAfterMs: HOUR }, async (bq) => {
      bq.handle(URN, ({ n }) => assert.ok(Number(n) < 10));
      for (let n = 0; n < 30; n++) await bq.publish(URN, { n });
      await bq.publish("urn:babel:orders:unknown", {}), start(bq);
      const work = async () => (await ops.workers(bq, { queues: ["orders"] })).queues[0]!;
      await soon(async () =>
        (await work()).minutes.reduce((sum, { failed }) => sum + failed, 0) === 21
      );
      const recent: RecentWork | undefined = (await work()).workers[0]!.recent,
        found = await status(bq);
      has([recent, recent!.failures[0]], [{
        onlyFailing: null,
        longestMs: [],
        hung: 0,
        waitedMs: THERE,
        hasStallLimit: true,
      }, [URN, THERE]]);
      has([
        found.status,
        found.perMinute!.failed > found.perMinute!.handled,
        (await faults(bq)).includes("failing"),
      ], [{ state: "idle", condition: "failing", cure: THERE }, true, true]);
      await (await ops.planPause(bq, "orders")).apply({ waitMs: 0 }),
        has(await status(bq), {
          status: { state: "paused", planned: true },
          further: [{ condition: "failing" }],
        });
    }),
);
check(
  "times as they are printed: momentOf, durationOf, instantOf and filters",
  () =>
    app({ companion: true, clock: movable() }, async (bq) => {
      same(
        ["in 3h", "5 min ago", "just now", "2200-01-01 01:00:00 UTC", "soon"].map((text) =>
          ops.momentOf(text, THEN)
        ),
        [THEN + 3 * HOUR, THEN - 5 * MINUTE, THEN, THEN + HOUR, undefined],
      );
      same([
        ops.durationOf("1 h 30 min"),
        ops.durationOf("2 days"),
        ops.instantOf("2200-01-01 02:00:00.5+02"),
      ], [90 * MINUTE, 2 * DAY, THEN + 500]);
      for (const minutes of [80, 100]) {
        await bq.publish(URN, {}, {
          messageId: `m${minutes}`,
          delayMs: minutes * MINUTE,
          cancelable: true,
        });
      }
      has([
        await timers(bq, "due<1h 30m"),
        await timers(bq, "due>in 90 min"),
        await timers(bq, "due<2200-01-01 01:30:00 UTC"),
      ], [[{ id: "m80" }], [{ id: "m100" }], [{ id: "m80" }]]);
    }),
);

// ---- Client and plug-ins
check(
  "close() and await using finish the publishes under way, for five seconds at most",
  async () => {
    const sent: Promise<string>[] = [];
    for (const Client of [BabelQueue, BabelPublisher]) {
      await using client = new Client(redis(db(4)), { queue: "orders", onEvent: nothing });
      sent.push(client.publish(URN, {}), client.publish(URN, {}));
    }
    await Promise.all(sent),
      await app({}, async (bq) => has(await bq.size(), { ready: 4 }), redis(db(4)));
    const clock = fakeClock(),
      bq = new BabelQueue(memory(), { clock, onEvent: nothing }).use({
        name: "hangs",
        publish: () => new Promise<string>(nothing),
      });
    const refused = assert.rejects(bq.publish(URN, {})), closed = bq.close();
    await clock.advance(5_000), await closed, await refused;
  },
);
check(
  "causes in a dead letter, in the log and in the JSON of an event; QueuePlan",
  () =>
    app({ maxAttempts: 1, deadLetter: { stack: true } }, async (bq, of) => {
      const lines: unknown[][] = [], write = (...parts: unknown[]) => void lines.push(parts);
      bq.handle(URN, ({ host }) =>
        Promise.reject(
          new Error("fetch failed", {
            cause: new AggregateError([new RangeError(`${host} is down`)], "no route"),
          }),
        ));
      for (const host of ["north", "south"]) await bq.publish(URN, { host });
      await once(bq),
        logEvents({ ...console, debug: write, info: write, warn: write, error: write })(
          of("failed")[0],
        );
      for (
        const text of [
          lines.join(),
          (await Array.fromAsync(ops.search(bq, "orders.dlq")))[0]!.deadLetter!.error,
        ]
      ) {
        assert.match(text, /no route[^]*north is down/);
      }
      has([
        JSON.parse(JSON.stringify(of("failed")[0])).error,
        (await ops.groups(bq, "orders.dlq")).groups,
      ], [{ cause: { errors: [{ name: "RangeError", message: "north is down" }] } }, [{
        count: 2,
        error: "fetch failed",
      }]]);
      const plan: ops.QueuePlan = await ops.planRedrive(bq, "orders.dlq"),
        action: "redrive" | "drop" | "edit" | "import" = plan.action;
      same([action, plan.noWorkerWarnings!.every((warning) => plan.warnings.includes(warning))], [
        "redrive",
        true,
      ]);
    }),
);
check("seen and forget cover the versions of a cancelable message, in each store", async () => {
  const table = sqlStore(sqliteExecutor(new DatabaseSync(":memory:")));
  await table.migrate();
  for (const store of [new InMemoryStore(), table, redisStore(own)]) {
    await app({ companion: true }, async (bq) => {
      const keys: string[] = [],
        seen = () => Promise.all(["job", ...keys].map((id) => store.seen(id)));
      bq.use(idempotent(store)).handle(
        URN,
        (_, { envelope }) => keys.push(`job@${envelope.meta.bq_version}`),
      );
      for (const n of [1, 2]) {
        await bq.publish(URN, {}, { messageId: "job", delayMs: 1, cancelable: true }),
          await soon(async () => (await once(bq), keys.length === n));
      }
      same(await seen(), [true, true, true]),
        await store.forget("job"),
        same(await seen(), [false, false, false]);
    });
  }
});
check("handlers that compute leave timers a turn", () =>
  app({ prefetch: 20 }, async (bq) => {
    let [runs, runsAtTimer] = [0, Infinity];
    bq.handle(URN, () => {
      if (runs++ === 0) setTimeout(() => runsAtTimer = runs, 0);
      for (const endMs = performance.now() + 40; performance.now() < endMs;);
    }), await bq.publishMany(Array.from({ length: 20 }, () => ({ message: URN, data: {} })));
    has([await once(bq), runsAtTimer < 10], [{ handled: 20 }, true]);
  }));
check(
  "redis(client); a plug-in with a field attach; cancel follows its signal",
  () =>
    app({ companion: true }, async (bq) => {
      const plugin = {
          name: "mail",
          attach: ["logo.png"],
          handle: (_: unknown, next: () => Promise<void>) => next(),
        },
        id = await bq.publish(URN, {}, { delayMs: DAY, cancelable: true });
      bq.use(plugin).handle(URN, nothing),
        await bq.publish(URN, {}),
        has([await own.llen("queues:orders"), await once(bq)], [1, { handled: 1 }]);
      await assert.rejects(bq.cancel(id, { signal: AbortSignal.abort() })),
        same(await bq.cancel(id), true);
    }, redis(own, { layout: "zset" })),
);

// ---- The command and the inspector
/** Runs the command as the function `run`, and demands its exit code. Gives the lines of the output, parsed after --json. An underscore is a space in a word. */
async function cli(code: number, line: string, env: Record<string, string>): Promise<any[]> {
  const seen = { out: "", err: "" },
    stream = (name: "out" | "err") => ({
      write: (part: string, done?: () => void) => (seen[name] += part, done?.(), true),
      on: nothing,
    });
  const ended = await run(line.split(" ").map((word) => word.replaceAll("_", " ")), {
    stdin: Readable.from([]),
    stdout: stream("out"),
    stderr: stream("err"),
    env,
    cwd: dir,
    signal: new AbortController().signal,
  });
  assert.equal(ended, code, `bq ${line} ended with ${ended}, not ${code}: ${seen.err}`);
  return seen.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
check(
  "bq schedules list, run and remove; publish --at; the rates in bq stats",
  () =>
    app({ companion: true }, async (bq, of) => {
      const env = { BQ_URL: db(5), BQ_COMPANION: db(5) },
        nightly = { name: "nightly", queue: "orders", urn: URN, nextAtMs: THEN };
      await bq.schedule("nightly", { nextRun: () => new Date(THEN) }, URN, {}, SKIP),
        await bq.schedule("sync", { everyMs: 36_500 * DAY }, URN, {}, { queue: "stock" });
      has([
        await cli(0, "schedules list --json", env),
        await cli(0, "schedules ls stock --json", env),
      ], [[{ ...nightly, rule: null, overlap: "skip" }, { name: "sync", rule: THERE }], [{
        name: "sync",
      }]]);
      for (
        const line of ["run nightly", "remove nightly", "run unknown --yes", "remove unknown --yes"]
      ) await cli(2, `schedules ${line}`, env);
      has([
        await cli(0, "schedules run nightly --dry-run --json", env),
        await cli(0, "schedules remove nightly --dry-run --json", env),
      ], [[{ count: 1, dryRun: true }], [{ ...nightly, dryRun: true, removed: false }]]);
      has([await cli(0, "schedules run nightly --yes --json", env), await bq.size()], [[{
        action: "now",
        done: 1,
        targets: { orders: 1 },
      }], { ready: 1, timers: 1 }]);
      has([
        await cli(0, "schedules remove nightly --yes --json", env),
        await cli(0, "schedules list --json", env),
        await timers(bq),
      ], [[{ name: "nightly", removed: true }], [{ name: "sync" }], []]);
      await cli(0, `publish ${URN} {} -q orders --at in_3h`, env),
        await cli(0, `publish ${URN} {} -q orders --at 2200-01-01_00:00:00_UTC`, env);
      same(
        (await timers(bq)).map(({ dueAtMs }, at) =>
          near(dueAtMs, [Date.now() + 3 * HOUR, THEN][at]!)
        ),
        [true, true],
      );
      bq.handle(URN, nothing),
        await once(bq),
        same(of("handled").length, 1),
        await soon(async () => (await cli(0, "stats orders --json", env))[0].perMinute.handled > 0);
    }, redis(db(5))),
);
check("the inspector runs and removes a schedule", () =>
  app({ companion: true }, async (bq) => {
    const ask = (write: boolean, path: string, body?: string) =>
      inspector(bq, { authorize: () => true, write })(
        new Request(
          `http://127.0.0.1/${path}`,
          body === undefined ? {} : {
            method: "POST",
            body,
            headers: {
              "sec-fetch-site": "same-origin",
              "content-type": "application/x-www-form-urlencoded",
            },
          },
        ),
      );
    await bq.schedule("nightly", { nextRun: () => new Date(THEN) }, URN, {});
    has([
      await ask(true, "plan?queue=orders&timers=true&schedule=nightly", "action=now"),
      await ask(true, "unschedule?schedule=nightly"),
      await ask(true, "unschedule?schedule=unknown", ""),
    ], [{ status: 303 }, { status: 200 }, { status: 404 }]);
    has([(await ask(false, "unschedule?schedule=nightly", "")).status >= 400, await timers(bq)], [
      true,
      [{ urn: URN }],
    ]);
    has([
      await ask(true, "unschedule?schedule=nightly", ""),
      await (await companionAdmin(bq)).schedules(),
    ], [{ status: 303 }, []]);
  }));
