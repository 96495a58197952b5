// deno-lint-ignore-file no-explicit-any
/**
 * A program written against what release 0.5.0 added to the API and to the command `bq`. Never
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
  memory,
  MemoryStore,
  monitor,
  type ScheduleOptions,
  type ScheduleRule,
} from "@bq/core";
import {
  type Companion,
  companionAdmin,
  defineCompanion,
  MemoryCompanionStore,
  type Schedule,
  sqlCompanion,
} from "@bq/core/companion";
import { BabelPublisher, defineMessage } from "@bq/core/edge";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import * as ops from "@bq/core/operations";
import { otel } from "@bq/core/otel";
import { mapProvider, schema } from "@bq/core/schema";
import { sqliteExecutor } from "@bq/core/sql";
import { drain, fakeClock } from "@bq/core/testing";
import { systemClock, tooLargeOutcome, type Transport } from "@bq/core/transport";
import type { QueueSize, ReportedHealth } from "@bq/core/types";
import { run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { redis, redisCompanion } from "@bq/redis";
import { Cron } from "croner";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { Readable } from "node:stream";
import { promisify } from "node:util";
import { z } from "zod";
import {
  absentRedis,
  aroundFile,
  type RunningBroker,
  startRedis,
} from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { platformPath } from "../../fixtures/child.ts";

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
const once = (bq: BabelQueue) => bq.consume({ waitMs: 0, maxMessages: 50 }),
  start = (bq: BabelQueue) => void bq.run({}).catch(nothing);
const soon = async (holds: () => unknown) =>
  assert.ok(await until(holds, 30_000), `never: ${holds}`);
const timers = (bq: BabelQueue, where?: string, queue = "orders") =>
  Array.fromAsync(ops.searchTimers(bq, queue, { where }));
const status = async (bq: BabelQueue) =>
  (await ops.statuses(bq, { queues: ["orders"], cheap: true }))[0]!;
const faults = async (bq: BabelQueue) =>
  (await ops.diagnose(bq, { queues: ["orders"] })).filter(({ level }) => level !== "ok").map((
    { check },
  ) => check);
const near = (ms: number, wanted: number) => Math.abs(ms - wanted) < MINUTE;
let server: RunningBroker, dir: string;
/** Each database of the server is used by one check. */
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

// ---- Schedules, versions and timers, in each store. All clients of one place share broker and companion.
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
    `${name}: schedules by cron and interval, the latest declaration, missed ticks, unschedule`,
    async () => {
      const on = place(1),
        clock = movable(),
        nightly: ScheduleRule = new Cron("0 3 * * *", { timezone: "Europe/Berlin" }),
        options: ScheduleOptions = { headers: { tenant: "7" }, meta: { shop: "a" } };
      await on(
        { clock },
        async (
          bq,
        ) => (await bq.schedule("nightly", nightly, URN, { n: 1 }, options),
          await bq.schedule("sync", { everyMs: HOUR }, URN, {}, { queue: "stock" })),
      );
      await on({ clock }, async (bq) => {
        await bq.schedule("nightly", nightly, URN, { n: 2 }, options);
        const listed: readonly Schedule[] = await (await companionAdmin(bq)).schedules();
        has([listed, await timers(bq)], [[{
          name: "nightly",
          queue: "orders",
          urn: URN,
          nextAtMs: THEN + 2 * HOUR,
        }, { name: "sync", queue: "stock", nextAtMs: THEN + HOUR }], [{
          data: { n: 2 },
          dueAtMs: THEN + 2 * HOUR,
        }]]);
        same([
          await bq.unschedule("sync"),
          await bq.unschedule("sync"),
          await bq.unschedule("unknown"),
          await timers(bq, undefined, "stock"),
        ], [true, false, false, []]);
      });
      clock.set(5 * DAY),
        await on({ clock }, async (bq) => {
          const ran: any[] = [];
          bq.handle(
            URN,
            (data, { messageId, headers, envelope: { meta } }) =>
              ran.push({ data, headers, meta, isV7: /^\w{8}-\w{4}-7/.test(messageId) }),
          );
          await bq.schedule("nightly", nightly, URN, { n: 2 }, options),
            await once(bq),
            await once(bq);
          has([ran, await timers(bq)], [[{ data: { n: 2 }, ...options, isV7: true }], [{
            dueAtMs: THEN + 5 * DAY + 2 * HOUR,
          }]]);
        });
    },
  );
  check(
    `${name}: two instances publish each tick once`,
    (on = place(2)) =>
      on({}, (one) =>
        on({}, async (two) => {
          const ids: string[] = [];
          for (const bq of [one, two]) {
            bq.handle(URN, (_, ctx) => ids.push(ctx.messageId)),
              await bq.schedule("often", { everyMs: 300 }, URN, {}),
              start(bq);
          }
          await soon(() => ids.length >= 4),
            same([await one.unschedule("often"), new Set(ids).size], [true, ids.length]);
        })),
  );
  check(
    `${name}: each version runs once; cancel and a newer version remove a retry`,
    (clock = movable()) =>
      place(3)({ clock, retry: { baseMs: DAY } }, async (bq) => {
        const ran: unknown[] = [],
          later = (messageId: string, n: string) =>
            bq.publish(URN, { n }, { messageId, delayMs: 2 * MINUTE, cancelable: true });
        bq.use(idempotent(new InMemoryStore())),
          bq.handle(
            URN,
            (
              { n },
              { envelope },
            ) => (ran.push(n),
              has(envelope.meta, { bq_version: THERE, bq_due_at: THERE }),
              assert.notEqual(n, "fails")),
          );
        await later("a", "a1"),
          await later("b", "fails"),
          await later("c", "fails"),
          clock.set(HOUR),
          await once(bq),
          await later("a", "a2"),
          await later("b", "b2");
        same(await bq.cancel("c"), true),
          clock.set(3 * DAY),
          await once(bq),
          has([ran.sort(), await bq.size()], [["a1", "a2", "b2", "fails", "fails"], {
            ready: 0,
            timers: 0,
          }]);
      }),
  );
  check(
    `${name}: timers are filtered, exported, dropped, imported and sent`,
    () =>
      place(4)({ clock: movable() }, async (bq) => {
        for (const n of [1, 2, 3]) {
          await bq.publish(URN, { n, big: BIG }, {
            messageId: `m${n}`,
            delayMs: n * DAY,
            cancelable: true,
            headers: { tenant: "7" },
          });
        }
        has([
          await timers(bq, "due<36h"),
          await timers(bq, "due>2200-01-03T12:00Z"),
          await timers(bq, "due<0s"),
        ], [[{ id: "m1" }], [{ id: "m3" }], []]);
        const lines = await Array.fromAsync(ops.exportTimers(bq, "orders", { max: 2 })),
          before = await timers(bq),
          kept: string[] = [];
        has(lines.map((line) => JSON.parse(line)), [{
          queue: "orders",
          id: "m1",
          cancelable: true,
          dueAtMs: before[0]!.dueAtMs,
          body: THERE,
        }, { id: "m2" }]);
        const plan = await ops.planDropTimers(bq, "orders", {
          where: "data.n<3",
          keep: (some) => void kept.push(...some),
        });
        await bq.cancel("m2"),
          has([plan, await plan.apply(), kept.length], [
            { action: "drop", timers: true, count: 2 },
            { done: 1, total: 2, missing: 1 },
            1,
          ]);
        await (await ops.planImport(bq, () => lines)).apply(),
          has(
            await timers(bq),
            before.map(({ id, dueAtMs }) => ({ id, dueAtMs, cancelable: true })),
          );
        const send = await ops.planSendTimers(bq, "orders", { where: "id:m1" }),
          size = (): Promise<QueueSize> => bq.size("orders", { cheap: true });
        has([send, await send.apply(), await size()], [
          { action: "now", targets: { orders: 1 }, statuses: { orders: { state: THERE } } },
          { done: 1 },
          { ready: 1, timers: 2 },
        ]);
        has(await Array.fromAsync(ops.search(bq, "orders")), [{
          id: "m1",
          data: { big: BIG },
          headers: { tenant: "7" },
        }]);
      }),
  );
}
check("schedules need a companion with swap", async () => {
  const older = Object.assign(new MemoryCompanionStore(), { swap: undefined, find: undefined });
  for (const options of [{}, { companion: defineCompanion(older) }]) {
    await app(
      options,
      (bq) => assert.rejects(bq.schedule("a", { everyMs: DAY }, URN, {}), { code: "unsupported" }),
    );
  }
});
check("a timer that is too large is parked until it is sent", () => {
  const inner = memory(),
    refuses = { now: true },
    publish: Transport["publish"] = async (...given) =>
      refuses.now
        ? given[1].map(() => tooLargeOutcome("publish", "too large"))
        : await inner.publish(...given);
  return app({ companion: true }, async (bq, of) => {
    bq.handle(URN, nothing),
      await bq.publish(URN, {}, { delayMs: 20, cancelable: true }),
      start(bq),
      await soon(() => of("timerFailed").length > 0),
      refuses.now = false;
    has([await timers(bq, "state:parked"), (await faults(bq)).includes("timersParked")], [[{
      parked: THERE,
    }], true]);
    await (await ops.planSendTimers(bq, "orders", { where: "state:parked" })).apply(),
      await soon(() => of("handled").length === 1);
  }, { ...inner, publish });
});
check(
  "companionShared and companionClock",
  () =>
    app(
      { companion: redisCompanion(db(5)), clock: movable() },
      (one, of) =>
        app({ companion: redisCompanion(db(5)), clock: movable() }, async (two, ofTwo) => {
          for (const bq of [one, two]) {
            await bq.publish(URN, {}, { delayMs: DAY });
          }
          await soon(() =>
            of("companionClock").length > 0 &&
            [...of("companionShared"), ...ofTwo("companionShared")].length > 0
          );
          const found = await faults(one);
          same(["companionShared", "companionClock"].filter((name) => !found.includes(name)), []);
        }, redis(db(6))),
      redis(db(5)),
    ),
);

// ---- Status and search
check(
  "statuses without a worker; bq_timer_overdue_seconds; who has paused",
  (clock = movable()) =>
    app({ companion: true, clock }, async (bq) => {
      has(await status(bq), {
        queue: "orders",
        ready: 0,
        status: { state: "idle", label: THERE, reason: THERE, cure: undefined },
        further: [],
      });
      await bq.publish(URN, {}, { delayMs: MINUTE, cancelable: true }),
        clock.set(HOUR),
        has([await status(bq), await faults(bq)], [{
          status: { state: "timersOverdue", cure: THERE },
        }, ["timersOverdue"]]);
      const scrape =
        await (await monitor(bq, { queues: ["orders"] })(new Request("http://127.0.0.1/metrics")))
          .text();
      assert.ok(
        near(
          Number(/^bq_timer_overdue_seconds\{.*queue="orders".*\} (\S+)/m.exec(scrape)![1]) * 1_000,
          HOUR - MINUTE,
        ),
      );
      await bq.publish(URN, {}),
        clock.set(2 * HOUR),
        has(await status(bq), {
          status: { state: "noWorker" },
          further: [{ state: "timersOverdue" }, { state: "fallingBehind" }],
        });
      await (await ops.planPause(bq, "orders", { by: "ada" })).apply({ waitMs: 0 });
      has([
        await status(bq),
        await (await companionAdmin(bq)).pauses(),
        (await faults(bq)).includes("status"),
      ], [{ status: { state: "paused" } }, [{ by: "ada" }], true]);
      await app(
        {},
        async (
          bare,
        ) => (await bare.publish(URN, {}),
          has([await status(bare), (await ops.findMessages(bare, "x")).gaps[0]], [{
            status: { state: "unknown" },
          }, { reason: "noCompanion" }])),
      );
    }),
);
check(
  "working, stalled and silent; findMessages; the inspector",
  (store = new MemoryStore()) =>
    app({ companion: true, stallAfterMs: 500 }, async (bq) => {
      const gate = Promise.withResolvers<void>(),
        traceId = "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b",
        ahead = { ...systemClock, now: () => Date.now() + MINUTE };
      bq.handle(URN, () => gate.promise),
        await bq.publish(URN, {}, { messageId: "runs" }),
        await bq.publish(URN, {}, {
          messageId: "waits-42",
          traceId,
          delayMs: DAY,
          cancelable: true,
        }),
        start(bq);
      await soon(async () => (await ops.findMessages(bq, "runs")).running.length === 1),
        has(await status(bq), { status: { state: "working" } });
      has([await ops.findMessages(bq, "runs"), await ops.findMessages(bq, traceId)], [{
        running: [{ queue: "orders", messageId: "runs", worker: THERE }],
        searched: THERE,
      }, { messages: [{ id: "waits-42", dueAtMs: THERE }], gaps: THERE }]);
      await bq.publish(URN, {}),
        await soon(async () => (await status(bq)).status.state === "stalled"),
        await bq.schedule("nightly-42", { nextRun: () => new Date(THEN) }, URN, {});
      await app({ companion: true, clock: ahead }, async (later) => {
        has([
          await status(later),
          await (await companionAdmin(later)).silentWorkers(),
          await ops.planPause(later, "orders"),
        ], [{ status: { state: "silent" } }, [{ name: THERE }], { silent: [{ queue: "orders" }] }]);
        has(await ops.workers(later, { lastMinutes: 5 }), {
          queues: [{ workers: [], silent: [{ queue: "orders" }] }],
        });
      }, memory({ store }));
      const page = async (path: string) =>
        (await inspector(bq, { authorize: () => true })(new Request(`http://127.0.0.1/${path}`)))
          .text();
      assert.match(await page("messages?queue=orders&timers=true"), /nightly-42/), gate.resolve();
    }, memory({ store })),
);
check("the filter field fingerprint", () =>
  app({ maxAttempts: 1 }, async (bq) => {
    bq.handle(URN, ({ n }) => Promise.reject(new Error(`the partner answered ${n}`)));
    for (const n of [7, 8, 503]) await bq.publish(URN, { n });
    await once(bq),
      has(
        await ops.planDrop(bq, "orders.dlq", { where: 'fingerprint="the partner answered <n>"' }),
        { count: 2 },
      );
  }));

// ---- Client, plug-ins and test tools
check("BabelPublisher; the hook attach; notPortable", async () => {
  const store = new MemoryStore(),
    Order = defineMessage(URN, z.object({ id: z.int() })),
    codes: unknown[] = [],
    attached: unknown[] = [];
  {
    const publisher = new BabelPublisher(memory({ store }), {
      queue: "orders",
      shutdownTimeoutMs: 1_000,
      onEvent: (event) => void (event.type === "warning" && codes.push(event.code)),
    });
    publisher.use({
      name: "shop",
      attach: ({ transport, emit }) => void attached.push(transport, typeof emit),
      publish: (_, next) => next({ headers: { app: "shop" } }),
    });
    has([
      await publisher.publish(Order, { id: 1 }, { messageId: "m1" }),
      await publisher.publishMany([2, 3].map((id) => ({ message: Order, data: { id } }))),
    ], ["m1", [THERE, THERE]]);
    await assert.rejects(publisher.publish(Order, { id: 1.5 }), { code: "invalid_payload" });
    for (const _ of [1, 2]) {
      await publisher.publish(URN, { cut: "😀".slice(0, 1) }, { queue: "other" });
    }
    await publisher[Symbol.asyncDispose]();
  }
  same([attached, codes], [["memory", "function"], ["notPortable"]]);
  await app(
    {},
    async (bq) =>
      has(
        await Array.fromAsync(ops.search(bq, "orders")),
        [1, 2, 3].map((id) => ({ data: { id }, headers: { app: "shop" } })),
      ),
    memory({ store }),
  );
});
check(
  "a handler's retry overrides only its own fields",
  (clock = fakeClock()) =>
    app({ clock, retry: { baseMs: 1_000, multiplier: 3 } }, async (bq, of) => {
      bq.handle(URN, () => Promise.reject(new Error("no")), { retry: { baseMs: 5_000 } }),
        await bq.publish(URN, {});
      await once(bq),
        await clock.advance(5_000),
        await once(bq),
        has(of("retried"), [{ delayMs: 5_000 }, { delayMs: 15_000 }]);
    }),
);
check(
  "drain does not wait for a rate limit on a fake clock",
  (clock = fakeClock()) =>
    app({ clock, rateLimit: { max: 2, perMs: MINUTE } }, async (bq) => {
      bq.handle(URN, nothing),
        await bq.publishMany([1, 2, 3].map((n) => ({ message: URN, data: { n } })));
      has(await drain(bq), { handled: 2 }),
        await clock.advance(MINUTE),
        has(await drain(bq), { handled: 1 });
    }),
);
check("run({ queue }) and unreadQueue", () =>
  app({}, async (bq, of) => {
    bq.handle(URN, nothing, { queue: "mail" }),
      bq.handle(URN, nothing, { queue: "forgotten" }),
      await bq.publish(URN, {}, { queue: "mail" });
    void bq.run({ queue: "mail" }).catch(nothing), await soon(() => of("handled").length === 1);
    const health: ReportedHealth = bq.health();
    has([of("unreadQueue"), health.queues], [[{ level: "warn" }], [{
      queue: "mail",
      window: THERE,
    }]]);
  }));
check("maxLength and a list of types", () =>
  app({}, async (bq) => {
    bq.use(
      schema(
        mapProvider({
          [URN]: {
            type: "object",
            properties: { note: { type: ["string", "null"], maxLength: 2 } },
          },
        }),
      ),
    );
    for (const note of ["😀😀", null]) await bq.publish(URN, { note });
    for (const [note, why] of [["abc", "above_max_length"], [1, "not_in_types"]]) {
      await assert.rejects(bq.publish(URN, { note }), {
        code: "invalid_payload",
        violation: `note: ${why}`,
      });
    }
  }));
for (
  const [options, system] of [[{ contract: "1.9", consumerGroup: "billing" }, "redis"], [{
    contract: "1.9",
    system: "shop",
  }, "shop"], [{ contract: "1.8" }, "babelqueue"]] as const
) {
  check(`otel(${JSON.stringify(options)})`, () =>
    app({ maxAttempts: 2 }, async (bq, of) => {
      const seen: Record<string, any> = {},
        instrument = (name: string, add = (_: number, attributes = {}) =>
          void (seen[name] = attributes)) => ({ add, record: add }),
        made = (name: string) =>
          instrument(name);
      const startSpan = (name: string, { attributes = {} } = {}) =>
        ((own: any) => ({
          spanContext: () => ({ traceId: "4".repeat(32), spanId: "2".repeat(16), traceFlags: 1 }),
          setAttribute: (key: string, value: unknown) => own[key] = value,
          recordException: nothing,
          setStatus: nothing,
          end: nothing,
        }))(seen[name] = { ...attributes });
      bq.use(
        otel({
          ...options,
          tracer: { startSpan } as never,
          meter: { createCounter: made, createUpDownCounter: made, createHistogram: made } as never,
        }),
      );
      bq.handle(URN, () => Promise.reject(new RangeError("no"))),
        await bq.publish(URN, {}, { messageId: "m1", traceId: "order-42" }),
        start(bq),
        await soon(() => of("deadLettered").length === 1);
      const point = { "messaging.system": system, "messaging.destination.name": "orders" },
        span = {
          ...point,
          "babelqueue.urn": URN,
          "babelqueue.schema_version": 1,
          "messaging.message.id": "m1",
          "messaging.message.conversation_id": "order-42",
        };
      has(
        seen,
        options.contract === "1.8"
          ? {
            [`publish ${URN}`]: { "messaging.system": system },
            [`process ${URN}`]: THERE,
            "messaging.babelqueue.retried": THERE,
          }
          : {
            "send orders": { ...span, "messaging.operation.name": "send" },
            "process orders": {
              ...span,
              "babelqueue.attempts": 1,
              "error.type": "RangeError",
              "messaging.consumer.group.name": system === "redis" ? "billing" : undefined,
            },
            ...Object.fromEntries(
              [
                "messaging.client.sent.messages",
                "messaging.client.consumed.messages",
                "messaging.process.duration",
                "babelqueue.retries",
                "babelqueue.dlq.messages",
              ].map((name) => [name, point]),
            ),
          },
      );
    }, system === "redis" ? redis(db(7)) : memory()));
}

// ---- The command
/** Runs the command as the function `run`, and demands its exit code. Gives the lines of the output, parsed after --json. */
async function cli(code: number, line: string, env: Record<string, string>): Promise<any[]> {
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
    cwd: dir,
    signal: new AbortController().signal,
  });
  assert.equal(ended, code, `bq ${line} ended with ${ended}, not ${code}: ${seen.err}`);
  return seen.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
check(
  "bq publish --at and --delay 2d; timers list, export, drop and now; import",
  () =>
    app({ companion: true }, async (bq) => {
      const env = { BQ_URL: db(8), BQ_COMPANION: db(8) },
        publish = async (n: number, when: string) =>
          (await cli(0, `publish ${URN} {"n":${n}} -q mail ${when} --json`, env))[0].id;
      const [first, second] = [
          await publish(1, "--delay 2d"),
          await publish(2, "--at 2200-01-01T01:00+01:00"),
        ],
        listed = await cli(0, "timers list mail --json", env);
      has([listed, near(listed[0].dueAtMs, Date.now() + 2 * DAY), near(listed[1].dueAtMs, THEN)], [
        [{
          id: first,
          queue: "mail",
          urn: URN,
          state: "delayed",
          cancelable: false,
          data: { n: 1 },
        }, { id: second }],
        true,
        true,
      ]);
      has([
        await cli(0, "timers list --where due>1w --json", env),
        await cli(0, "timers list mail --max 1 --json", env),
        await cli(0, `trace ${first} --json`, env),
      ], [[{ id: second }], [{ id: first }], [{ id: first, dueAtMs: THERE }]]);
      await cli(0, "timers export mail --where data.n:2 --out timers.ndjson", env),
        has(JSON.parse(readFileSync(`${dir}/timers.ndjson`, "utf8")), {
          id: second,
          dueAtMs: listed[1].dueAtMs,
          cancelable: false,
        });
      for (
        const line of [
          "timers drop mail",
          "timers now mail",
          "timers list --where due:soon",
          `publish ${URN} {} --at nonsense`,
          `publish ${URN} {} --delay 5m --at 2200-01-01T00:00Z`,
        ]
      ) await cli(2, line, env);
      has([
        await cli(0, "timers drop mail --dry-run --json", env),
        await cli(0, "timers drop mail --where data.n:9 --yes --json", env),
      ], [[{ action: "drop", queue: "mail", count: 2, dryRun: true }], [{ count: 0 }]]);
      has([
        await cli(0, "timers drop mail --keep kept.ndjson --yes --json", env),
        await bq.size("mail"),
      ], [[{ count: 2, done: 2, missing: 0 }], { timers: 0 }]);
      await cli(0, "import kept.ndjson --yes", env),
        has(
          await cli(0, "timers list mail --json", env),
          listed.map(({ id, dueAtMs }) => ({ id, dueAtMs })),
        );
      has([
        await cli(0, `timers now mail ${second} --rate 50 --yes --json`, env),
        await bq.size("mail"),
      ], [
        [{ action: "now", done: 1, targets: { mail: 1 }, statuses: { mail: { state: THERE } } }],
        { ready: 1, timers: 1 },
      ]);
      await bq.schedule("nightly", { nextRun: () => new Date(THEN) }, URN, {});
      has((await cli(0, "timers list orders --json", env)).filter(({ schedule }) => schedule), [{
        name: "nightly",
        queue: "orders",
        urn: URN,
        nextAtMs: THEN,
      }]);
    }, redis(db(8))),
);
check(
  "bq stats, workers and doctor have the status; trace finds a running handler",
  () =>
    app({ companion: true }, async (bq) => {
      const env = { BQ_URL: db(9), BQ_COMPANION: db(9), USER: "ada" },
        gate = Promise.withResolvers<void>(),
        told = (state: string) => ({ status: { state, label: THERE, reason: THERE } });
      await bq.publish(URN, {}, { messageId: "m1" }),
        has(await cli(0, "pause empty --yes --json", env), [{ silent: [] }]);
      for (const line of ["stats --json", "workers --json"]) {
        has(await cli(0, line, env), [{ queue: "empty", ...told("paused") }, {
          queue: "orders",
          ...told("noWorker"),
        }]);
      }
      has([
        await cli(0, "workers empty --json", env),
        (await cli(0, "doctor empty --json", env)).filter(({ check }) => check === "status"),
      ], [[{ pause: { by: "ada" } }], [{ level: "warning", queue: "empty", cure: THERE }]]);
      bq.handle(URN, () => gate.promise),
        start(bq),
        await soon(async () => (await ops.findMessages(bq, "m1")).running.length === 1);
      has((await cli(0, "trace m1 --json", env)).filter(({ state }) => state === "running"), [{
        id: "m1",
        queue: "orders",
        urn: URN,
      }]), gate.resolve();
    }, redis(db(9))),
);
check("bq timers: exit codes without a companion, and while it is down", async () => {
  const mute = createServer((socket) => socket.destroy()),
    lines = [
      "timers list",
      "timers export mail",
      "timers drop mail --yes",
      "timers now mail --yes",
    ];
  await new Promise<void>((done) => mute.listen(0, "127.0.0.1", done));
  const port = (mute.address() as any).port,
    down = { BQ_URL: db(10), BQ_COMPANION: `redis://127.0.0.1:${port}` };
  await Promise.all(
    lines.flatMap((
      line,
    ) => [cli(2, line, { BQ_URL: `amqp://127.0.0.1:${port}` }), cli(4, line, down)]),
  ).finally(() => mute.close());
});
check("on Bun: Bun.redis as transport and companion", async () => {
  const program =
    `import { BabelQueue } from "@bq/core"; import { redis, redisCompanion } from "@bq/redis";
    const bq = new BabelQueue(redis({ client: Bun.redis }), { companion: redisCompanion(Bun.redis), onEvent() {} });
    bq.handle("${URN}", ({ name }) => (console.log(name), process.exit(0)));
    await bq.publish("${URN}", { name: "Zoë" }, { delayMs: 50, cancelable: true }), await bq.run({});`;
  const { stdout } = await promisify(execFile)(platformPath("bun")!, [
    "--no-install",
    "-e",
    program,
  ], { env: { ...process.env, REDIS_URL: db(11), VALKEY_URL: db(11) }, timeout: 40_000 });
  same(stdout.trim(), "Zoë");
});
