// deno-lint-ignore-file no-explicit-any
/**
 * A program written against what release 0.3.0 added to the API and to the command `bq`. Never
 * adapt it to a change of the library. More keys in a result are allowed.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueEvent,
  type BabelQueueOptions,
  DependencyError,
  logEvents,
  memory,
  monitor,
} from "@bq/core";
import { NonRetriableError, RateLimitError } from "@bq/core";
import { idempotent, InMemoryStore, uuidFor } from "@bq/core/idempotency";
import * as ops from "@bq/core/operations";
import { type RateLimitStore, sqliteExecutor, sqlRateLimitStore } from "@bq/core/rate-limit";
import { inject } from "@bq/core/testing";
import { defineTransport, type Outgoing, PublishWindow, type Transport } from "@bq/core/transport";
import { receiveMessages } from "@bq/core/webhook";
import { run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { transportFromUrl as artemisUrl } from "@bq/artemis";
import { transportFromUrl as serviceBusUrl } from "@bq/azure-service-bus";
import { kafka, transportFromUrl as kafkaUrl } from "@bq/kafka";
import { pulsar, transportFromUrl as pulsarUrl } from "@bq/pulsar";
import { rabbitmq, transportFromUrl as rabbitmqUrl } from "@bq/rabbitmq";
import { redis, transportFromUrl as redisUrl } from "@bq/redis";
import { sqsLambda, transportFromUrl as sqsUrl } from "@bq/sqs";
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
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

const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));
const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown, ignore = false): void =>
  test(name, async () => void await run(), { sanitize: false, ignore, timeoutMs: 300_000 });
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
  nothing = () => {},
  text = (bytes: Uint8Array) => new TextDecoder().decode(bytes);
/** Runs `work` with a client on the queue "orders" and its events by type, then closes it. */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue, of: (type: string) => any[]) => unknown,
  transport: Transport = memory(),
) {
  const events: BabelQueueEvent[] = [];
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: true,
    shutdownTimeoutMs: 500,
    onEvent: (event) => void events.push(event),
    ...options,
  });
  await Promise.resolve().then(() =>
    work(bq, (type) => events.filter((event) => event.type === type))
  ).finally(() => bq.close());
}
const once = (bq: BabelQueue) => bq.consume({ waitMs: 0, maxMessages: 50 });
const fill = (bq: BabelQueue, all: object[]) =>
  bq.publishMany(all.map((data) => ({ message: URN, data: data as never })));
const start = (bq: BabelQueue) => void bq.run({}).catch(nothing);
const soon = async (holds: () => unknown) =>
  assert.ok(await until(holds, 30_000), `never: ${holds}`);
/** The condition comes true, and is still true a little later. */
const stays = async (
  holds: () => unknown,
) => (await soon(holds), await sleep(150), assert.ok(await holds(), `no longer: ${holds}`));
const found = (bq: BabelQueue, queue: string, options: ops.SearchOptions = {}) =>
  Array.fromAsync(ops.search(bq, queue, options));
const envelope = (data: object, id = "m1") =>
  JSON.stringify({
    job: URN,
    trace_id: crypto.randomUUID(),
    data,
    meta: { id, queue: "orders", lang: "php", schema_version: 1, created_at: 1 },
    attempts: 0,
  });

// ---- Flow
check("pause and resume", () =>
  app({}, async (bq, of) => {
    bq.handle(URN, nothing), await fill(bq, [{}, {}]), bq.pause("orders"), start(bq);
    await stays(() =>
      bq.health().queues[0]?.state === "paused" && bq.health().ok && of("handled").length === 0
    );
    assert.match(
      await (await monitor(bq)(new Request("http://127.0.0.1/metrics"))).text(),
      /^bq_paused\{(?=.*queue="orders")(?=.*reason="manual").*\} 1$/m,
    );
    bq.resume(), await soon(() => of("handled").length === 2);
    has([of("paused"), of("resumed")], [[{ queue: "orders", reason: "manual" }], [{
      queue: "orders",
    }]]);
  }));
const circuitBreaker = {
  window: 4,
  failureRate: 1,
  openMs: 600_000,
  maxOpenMs: 600_000,
  when: (error: unknown) => error instanceof RangeError,
};
check(
  "circuitBreaker opens, and resume() closes it",
  () =>
    app({ circuitBreaker, maxAttempts: 9 }, async (bq, of) => {
      let up = false;
      bq.handle(URN, () => up || Promise.reject(new RangeError("down"))),
        await fill(bq, [{}, {}, {}, {}, {}, {}]),
        start(bq);
      await stays(() =>
        of("paused")[0]?.reason === "circuitOpen" && of("failed").length === 4 && !bq.health().ok &&
        bq.health().reasons.length > 0
      );
      up = true, bq.resume(), await soon(() => of("handled").length === 6 && bq.health().ok);
    }),
);
check(
  "circuitBreaker: failed probes are not dead-lettered, and a good one closes",
  () =>
    app(
      { circuitBreaker: { ...circuitBreaker, openMs: 10, maxOpenMs: 20 }, maxAttempts: 1 },
      async (bq, of) => {
        let runs = 0;
        bq.handle(URN, () => ++runs > 7 || Promise.reject(new RangeError("down"))),
          await fill(bq, [{}, {}, {}, {}, {}, {}]),
          start(bq);
        await stays(() =>
          of("handled").length === 2 && of("deadLettered").length === 4 && bq.health().ok
        );
      },
    ),
);
check(
  "rateLimit for the queue and by key",
  () =>
    app({
      concurrency: 9,
      rateLimit: [{ max: 4, perMs: 600_000, name: "partner" }, {
        max: 1,
        perMs: 600_000,
        key: ({ data }: any) => data.shop,
      }],
    }, async (bq) => {
      const seen: unknown[] = [];
      bq.handle(URN, ({ shop }) => void seen.push(shop)),
        await fill(bq, [..."aab"].map((shop) => ({ shop }))),
        start(bq);
      await stays(() => seen.toSorted().join("") === "ab");
      await fill(bq, [..."cdef"].map((shop) => ({ shop }))),
        await stays(() => seen.length >= 3 && seen.length <= 4);
    }),
);
check("rateLimit shared through SQLite", async () => {
  const store = sqlRateLimitStore(sqliteExecutor(new DatabaseSync(":memory:")), {
      table: "shop_limits",
    }),
    limit = { max: 3, perMs: 600_000 };
  await store.migrate();
  for (const [given, handled] of [[2, 2], [5, 1]]) {
    await app({ rateLimit: { ...limit, store } }, async (bq, of) => {
      bq.handle(URN, nothing),
        await fill(bq, Array(given).fill({})),
        start(bq),
        await stays(() => of("handled").length === handled);
    });
  }
  await store.pause("held", 600_000);
  const take = (name: string) => store.take(name, { count: 2, ...limit });
  has([await take("orders/600000"), await take("held"), await take("new"), await store.purge()], [
    { taken: 0, left: 0 },
    { taken: 0 },
    { taken: 2, left: 1, waitMs: 0 },
    0,
  ]);
});
let asked = 0;
const shaky: RateLimitStore = {
  take: (_, { count }) =>
    asked++
      ? Promise.resolve({ taken: count, left: 9, waitMs: 0 })
      : Promise.reject(new Error("down")),
};
check(
  "a rate-limit store of one's own that fails once",
  () =>
    app({ rateLimit: { max: 10, perMs: 1_000, store: shaky } }, async (bq, of) => {
      bq.handle(URN, nothing),
        await fill(bq, [{}]),
        start(bq),
        await soon(() => of("handled").length === 1);
      has([of("rateLimitStoreFailed"), of("handled")], [[{
        queue: "orders",
        ...keys("error backOffMs"),
      }], [{ attempt: 1 }]]);
    }),
);
check(
  "RateLimitError and DependencyError use no attempt",
  () =>
    app({ maxAttempts: 1 }, async (bq, of) => {
      const errors = [new RateLimitError(30), new DependencyError("down")], attempts: number[] = [];
      bq.handle(
        URN,
        (_, ctx) => (attempts.push(ctx.attempt), errors.length && Promise.reject(errors.shift())),
      ),
        await fill(bq, [{}]),
        start(bq);
      await soon(() => of("handled").length === 1);
      has([attempts, of("paused"), of("dependencyFailed"), of("failed")], [
        [1, 1, 1],
        [{ reason: "retryAfter" }],
        [keys("error backOffMs")],
        [],
      ]);
      same(new RateLimitError("120").delayMs, 120_000);
    }),
);
check(
  "concurrency.perKey and ctx.key",
  () =>
    app(
      { concurrency: { max: 9, perKey: 1, lookAhead: 20, key: ({ data }: any) => data.n[0] } },
      async (bq) => {
        const gate = Promise.withResolvers<void>(), seen: string[] = [];
        bq.handle(URN, ({ n }, ctx) => (seen.push(`${n}${ctx.key}`), gate.promise));
        await fill(bq, ["a1", "a2", "a3", "b1"].map((n) => ({ n }))),
          start(bq),
          await stays(() => seen.join() === "a1a,b1b");
        gate.resolve(), await soon(() => seen.join() === "a1a,b1b,a2a,a3a");
      },
    ),
);
check("handleBatch", () =>
  app({}, async (bq) => {
    const calls: unknown[] = [];
    bq.handleBatch(URN, (items) => {
      for (const item of items) if (item.data.n === 2) item.fail(new NonRetriableError("no"));
      calls.push(items.map(({ data, ctx }) => `${data.n}/${ctx.attempt}`));
    }, { maxSize: 3, maxWaitMs: 200 });
    await fill(bq, [1, 2, 3, 4].map((n) => ({ n })));
    has([await once(bq), calls, await found(bq, "orders.dlq")], [{ handled: 3, deadLettered: 1 }, [[
      "1/1",
      "2/1",
      "3/1",
    ], ["4/1"]], [{ data: { n: 2 } }]]);
  }));
check("messageId and uuidFor", () =>
  app({}, async (bq) => {
    const messageId = await uuidFor("charge:order-1042"), seen: string[] = [];
    bq.use(idempotent(new InMemoryStore(), { storeTimeoutMs: 5_000 })),
      bq.handle(URN, (_, ctx) => void seen.push(ctx.messageId));
    same([
      await bq.publish(URN, {}, { messageId }),
      await bq.publishMany([{ message: URN, data: {}, messageId }]),
    ], [messageId, [messageId]]);
    await once(bq), same(seen, ["f5fa8799-147f-52b8-b98a-b29819d83863"]);
    await assert.rejects(bq.publish(URN, {}, { messageId: "x".repeat(101) }));
  }));
check(
  "limits",
  () =>
    app({ limits: { maxBytes: 2_000, maxValues: 100, maxNesting: 5 } }, async (bq, of) => {
      bq.handle(URN, nothing),
        await fill(bq, [{ a: [1] }, { a: "x".repeat(2_000) }, { a: Array(200).fill(0) }, {
          a: [[[[[1]]]]],
        }]);
      has([await once(bq), of("poison").length, await bq.size("orders.dlq")], [{ handled: 1 }, 3, {
        ready: 3,
      }]);
    }),
);

// ---- Health, metrics, logs
check("health and monitor", () =>
  app({ maxAttempts: 1 }, async (bq, of) => {
    const serve = monitor(bq, { queues: ["orders"] }),
      get = (path: string) => serve(new Request(`http://127.0.0.1/any/${path}`));
    bq.handle(URN, ({ bad }) => bad && Promise.reject(new Error("no"))),
      await fill(bq, [{}, { bad: true }]),
      start(bq);
    await soon(() => of("deadLettered").length === 1);
    has([bq.health(), (await get("live")).status, (await get("ready")).status], [
      { ok: true, alive: true, reasons: [] },
      200,
      200,
    ]);
    const lines = (await (await get("metrics")).text()).split("\n"),
      q = 'queue="orders"',
      urn = `urn="${URN}"`;
    const value = (name: string, ...labels: string[]) =>
      lines.find((line) =>
        line.split(/[{ ]/)[0] === name && labels.every((one) => line.includes(one))
      )?.split(" ").at(-1);
    same([
      value("bq_ok"),
      value("bq_connected"),
      value("bq_deliveries_total", q, urn, 'outcome="handled"'),
      value("bq_deliveries_total", q, urn, 'outcome="failed"'),
    ], ["1", "1", "1", "1"]);
    same([
      value("bq_settlements_total", q, 'settlement="deadLettered"'),
      value("bq_queue_depth", q, 'state="deadLettered"'),
      value("bq_queue_depth", q, 'state="ready"'),
    ], ["1", "1", "0"]);
    same([
      value("bq_handler_duration_seconds_count", q, urn),
      value("bq_queue_time_seconds_bucket", q, 'le="+Inf"'),
      value("bq_in_flight", q),
    ], ["2", "2", "0"]);
    assert.ok(lines.includes("# TYPE bq_problems_total counter"));
    await bq.close(),
      same([bq.health().alive, (await get("live")).status, (await get("ready")).status], [
        false,
        503,
        503,
      ]);
  }));
const logged: any[] = [],
  logger = Object.fromEntries(
    ["debug", "info", "warn", "error"].map((
      level,
    ) => [level, (_: string, fields: object) => logged.push({ ...fields, level })]),
  );
check(
  "logEvents",
  () =>
    app({ maxAttempts: 1, onEvent: logEvents(logger as never, { level: "debug" }) }, async (bq) => {
      bq.handle(URN, ({ bad }) => bad && Promise.reject(new RangeError("no stock")));
      const [good, bad] = await fill(bq, [{}, { bad: true }]);
      await once(bq);
      const wanted = [{ level: "debug", messageId: good, urn: URN }, {
        level: "warn",
        messageId: bad,
        error: { name: "RangeError", message: "no stock", stack: THERE },
      }];
      has(["handled", "failed"].map((type) => logged.find((line) => line.type === type)), wanted);
    }),
);

// ---- Operations
/** Leaves the dead letters m1 to m4 on `<queue>.dlq`: three time-outs and a wrong currency. */
async function wreck(bq: BabelQueue, queue = "orders") {
  for (
    const [n, shop, currency] of [[1, 7, "EUR"], [2, 7, "EUR"], [3, 8, "EUR"], [
      4,
      8,
      "EURO",
    ]] as const
  ) {
    await bq.publish(URN, { n, shop, currency, big: BIG, items: [{ sku: `s${n}` }] }, {
      queue,
      messageId: `m${n}`,
      traceId: `${queue}-${shop}`,
      headers: { tenant: `t${shop}` },
    });
  }
  await bq.consume({ queue, waitMs: 0 });
}
const failing = (bq: BabelQueue) =>
  bq.handle(
    URN,
    ({ n }) =>
      Promise.reject(
        n === 4 ? new RangeError("bad currency") : new Error(`Timeout after ${n}00 ms`),
      ),
    { bigint: true },
  );
const wrecked = (work: (bq: BabelQueue) => unknown) =>
  app({ maxAttempts: 1 }, async (bq) => (failing(bq), await wreck(bq), await work(bq)));
const ids = async (bq: BabelQueue, queue: string, options: ops.SearchOptions = {}) =>
  (await found(bq, queue, options)).map(({ id }) => id.slice(1)).join("");
check("stats, search, groups, trace, diagnose, checkEnvelope", () =>
  wrecked(async (bq) => {
    await bq.publish(URN, {}, { messageId: "m5", traceId: "orders-7" });
    has(await ops.stats(bq), [{
      queue: "orders",
      ready: 1,
      delayed: 0,
      inFlight: 0,
      deadLetterQueue: "orders.dlq",
      deadLetters: 4,
      oldestAgeMs: THERE,
    }]);
    const [first] = await found(bq, "orders.dlq", { max: 1 }),
      deadLetter = {
        reason: "failed",
        error: "Timeout after 100 ms",
        originalQueue: "orders",
        attempts: 1,
      };
    has(first, {
      id: "m1",
      urn: URN,
      traceId: "orders-7",
      state: "ready",
      headers: { tenant: "t7" },
      data: { big: BIG },
      problem: null,
      deadLetter,
    });
    same([
      await ids(bq, "orders.dlq", { after: first!.cursor!, max: 2 }),
      await ids(bq, "orders.dlq", { where: `ref:${first!.ref}` }),
    ], ["23", "1"]);
    const result = await ops.groups(bq, "orders.dlq");
    has(result, {
      examined: 4,
      matched: 4,
      ungrouped: 0,
      groups: [{ count: 3, urn: URN, reason: "failed", ...keys("firstAtMs lastAtMs") }, {
        count: 1,
        error: "bad currency",
        sample: { id: "m4" },
      }],
    });
    same([
      await ids(bq, "orders.dlq", { where: result.groups[0]!.filter }),
      (await ops.trace(bq, "orders-7")).map(({ id }) => id).sort(),
    ], ["123", ["m1", "m2", "m5"]]);
    assert.ok((await ops.diagnose(bq, { queues: ["orders"] })).some(({ level, queue, cure }) =>
      level === "warning" && queue?.startsWith("orders") && cure
    ));
    same(
      [envelope({}), "{}"].map((body) =>
        ops.checkEnvelope(body).some(({ level, rule }) =>
          level === "error" && rule
        )
      ),
      [false, true],
    );
  }));
check("the filter", () =>
  wrecked(async (bq) => {
    const wanted = {
      "urn:orders:* reason:failed data.shop:7 error~timeout age<1h30m": "12",
      "id:m1,m4": "14",
      "id=m*": "",
      "-data.shop:7": "34",
      "!id:m1 id!=m2 error!~CURRENCY": "3",
      "data.n>2": "34",
      "data.n>=2 data.n<=3": "23",
      "age>1d": "",
      '"BAD currency"': "4",
      "error:'after 200'": "2",
      "data.items.sku:s3": "3",
      "data.items.0.sku:s2": "2",
      "data.big:9007199254740993": "1234",
      "data.big:9007199254740992": "",
      "data.none:*": "",
      "data~euro": "4",
      "trace:orders-8 -key:k8 header.tenant:t8": "34",
      "exception:RangeError cause~currency": "4",
      "attempts:1 state:ready queue:orders meta.schema_version:1": "1234",
      'reason:""': "",
    };
    for (const [where, matches] of Object.entries(wanted)) {
      has(await ids(bq, "orders.dlq", { where }), matches, where);
    }
    assert.throws(() => ops.parseFilter("id:m1 eror:x"), (error) =>
      error instanceof ops.FilterError && error.position === 6);
  }));
check("planRedrive, planEdit, planDrop, exportMessages, planImport", () =>
  wrecked(async (bq) => {
    const lines = await Array.fromAsync(ops.exportMessages(bq, "orders.dlq")),
      bodies = (await found(bq, "orders.dlq")).map(({ body }) => text(body)),
      kept: string[] = [];
    has(JSON.parse(lines[3]!), {
      queue: "orders.dlq",
      id: "m4",
      urn: URN,
      reason: "failed",
      error: "bad currency",
      headers: { tenant: "t8" },
      body: bodies[3],
    });
    const plan = await ops.planRedrive(bq, "orders.dlq", { where: "data.shop:7", max: 1 });
    has([plan, await ids(bq, "orders.dlq")], [{
      action: "redrive",
      count: 1,
      targets: { orders: 1 },
      sample: [{ id: "m1" }],
      ...keys("skipped notes"),
    }, "1234"]);
    has(await plan.apply({ rate: 200, onProgress: nothing }), {
      done: 1,
      total: 1,
      failed: 0,
      stopped: false,
      error: undefined,
    });
    await assert.rejects(plan.apply());
    const edit = {
      where: "id:m4",
      toQueue: "mended",
      change: (data: any) => ops.mergePatch(data, { currency: "EUR", items: null }),
    };
    await assert.rejects(
      ops.planEdit(bq, "orders.dlq", { ...edit, check: () => assert.fail("refused") }),
    );
    await (await ops.planEdit(bq, "orders.dlq", edit)).apply();
    await (await ops.planDrop(bq, "orders.dlq", {
      where: "id:m2",
      keep: (some) => void kept.push(...some),
    })).apply();
    has(await found(bq, "mended"), [{
      id: "m4",
      deadLetter: null,
      data: { currency: "EUR", big: BIG, items: undefined },
    }]);
    same([await ids(bq, "orders"), await ids(bq, "orders.dlq"), kept], ["1", "3", [lines[1]]]);
    has(await (await ops.planImport(bq, () => lines, { queue: "copy", skip: 1, max: 2 })).apply(), {
      done: 2,
    });
    same((await found(bq, "copy")).map(({ body, headers }) => [text(body), headers.tenant]), [[
      bodies[1],
      "t7",
    ], [bodies[2], "t8"]]);
  }));
check("the inspector, mounted", () =>
  wrecked(async (bq) => {
    const mount = (write: boolean) =>
      inspector(bq, {
        basePath: "/admin/queues",
        hosts: ["ops.example"],
        queues: ["orders"],
        write,
        check: nothing,
        authorize: (request) => request.headers.get("cookie") === "admin",
      });
    const writer = mount(true),
      DEAD = "queue=orders&dead=true",
      [first] = await found(bq, "orders.dlq");
    const ask = (path: string, form?: string, headers = {}, handler = writer) =>
      handler(
        new Request(new URL(path, "http://127.0.0.1/admin/queues/"), {
          ...form === undefined ? {} : { method: "POST", body: form },
          headers: { cookie: "admin", "sec-fetch-site": "same-origin", ...headers },
        }),
      );
    const pages = {
      "": "orders",
      [`causes?${DEAD}`]: "bad currency",
      [`messages?${DEAD}&where=id:m3`]: "after 300",
      [`message?${DEAD}&ref=${first!.ref}`]: `${BIG}`,
      "trace?id=orders-8": "orders.dlq",
      [`edit?${DEAD}&ref=${first!.ref}`]: "currency",
      [`bytes?${DEAD}&ref=${first!.ref}`]: text(first!.body),
      [`export?${DEAD}`]: '"id":"m4"',
    };
    for (const [path, part] of Object.entries(pages)) {
      has(
        await ask(path).then(async (
          page,
        ) => [
          page.status,
          (await page.text()).includes(part),
          page.headers.has("content-security-policy"),
        ]),
        [200, true, true],
        path,
      );
    }
    const refused = [
      ask("", undefined, { cookie: "guest" }),
      ask("", undefined, { host: "other.example" }),
      ask(`plan?${DEAD}`, "action=drop", { "sec-fetch-site": "cross-site" }),
      ask(`plan?${DEAD}`, "action=drop", {}, mount(false)),
    ];
    same(
      (await Promise.all([...refused, ask("", undefined, { host: "ops.example" })])).map((
        { status },
      ) => status),
      [403, 403, 403, 403, 200],
    );
    for (
      const [id, form, before] of [["m1", "action=redrive", "1234"], ["m2", "action=drop", "234"], [
        "m4",
        'action=edit&text={"currency":"EUR"}',
        "34",
      ]]
    ) {
      const job = (await ask(`plan?${DEAD}&where=id:${id}`, form)).headers.get("location")!;
      same([(await ask(job)).status, await ids(bq, "orders.dlq")], [200, before]);
      await ask(job.replace("job?", "apply?"), ""),
        await soon(async () => await ids(bq, "orders.dlq", { where: `id:${id}` }) === "");
    }
    has([await found(bq, "orders"), await ids(bq, "orders.dlq")], [[{ id: "m1" }, {
      id: "m4",
      data: { currency: "EUR", big: BIG },
    }], "3"]);
  }));

// ---- Pushed messages and transports
check("sqsLambda, and pushed messages with a key", () =>
  app({ maxAttempts: 3 }, async (bq) => {
    const seen: string[] = [];
    bq.handle(
      URN,
      (
        { bad },
        ctx,
      ) => (seen.push(`${ctx.messageId} ${ctx.attempt} ${ctx.queue}`),
        bad && Promise.reject(new Error("no"))),
    );
    const record = (id: string, bad: boolean, count: string, group: string) => ({
      messageId: `sqs-${id}`,
      receiptHandle: "r",
      body: envelope({ bad }, id),
      messageAttributes: {},
      eventSource: "aws:sqs",
      awsRegion: "us-east-1",
      attributes: { ApproximateReceiveCount: count, MessageGroupId: group },
      eventSourceARN: "arn:aws:sqs:us-east-1:000000000000:shop.fifo",
    });
    const Records = [
      record("a", true, "2", "x"),
      record("b", false, "1", "x"),
      record("c", false, "1", "y"),
      record("d", true, "3", "z"),
    ];
    has(await sqsLambda(bq)({ Records }, { getRemainingTimeInMillis: () => 60_000 }), {
      batchItemFailures: [{ itemIdentifier: "sqs-a" }, { itemIdentifier: "sqs-b" }],
    });
    same(seen.splice(0).sort(), ["a 2 shop.fifo", "c 1 shop.fifo", "d 3 shop.fifo"]);
    await assert.rejects(sqsLambda(bq, { queue: "orders" })({ detail: {} } as never));
    await receiveMessages(
      bq,
      [true, false].map((bad) => ({ body: envelope({ bad }, `${bad}`), attempt: 1, key: "k" })),
      { timeoutMs: 10_000 },
    );
    same(seen, ["true 1 orders"]);
  }));
check("defineTransport and PublishWindow with a tiny driver", () => {
  const { capabilities, policy } = memory(),
    queues: Record<string, Uint8Array[]> = {},
    log: string[] = [];
  const tiny = defineTransport<PublishWindow<Outgoing>, Uint8Array>({
    name: "tiny",
    capabilities: {
      ...capabilities,
      headers: false,
      keys: false,
      publishDelay: { kind: "none" },
      leases: false,
      peek: false,
    },
    policy: {
      ...policy,
      retryDelay: { kind: "local" },
      writeFailed: { kind: "return", localDelayMs: 0 },
    },
    open: (_, { closed }) =>
      new PublishWindow({
        closed,
        limits: { maxItems: 10, maxOpen: 1 },
        send: (queue, batch) =>
          Promise.resolve(
            batch.forEach((
              one,
            ) => (one.sent = true,
              (queues[queue] ??= []).push(one.message.body.slice()),
              one.end({ status: "confirmed" }))
            ),
          ),
      }),
    publish: (window, queue, messages, signal) => window.publish(queue, messages, signal),
    listen: (window, book) => ({
      receive: (max) =>
        Promise.resolve(
          queues[book.queue]!.splice(0, max).map((body) =>
            book.enter(
              { queue: book.queue, body, headers: Object.create(null), counting: {} },
              body,
            )
          ),
        ),
      async settle(entry, how) {
        const copy = how.kind === "retry"
          ? [book.queue, how.body] as const
          : how.kind === "deadLetter"
          ? [how.queue, how.record] as const
          : null;
        log.push(how.kind);
        return !copy ||
            await book.write(
              entry,
              copy[0],
              (over) => window.publish(copy[0], [{ body: copy[1] } as Outgoing], over),
            )
          ? "settled"
          : "expired";
      },
      giveBack: (body) => queues[book.queue]!.unshift(body),
    }),
    admin: {
      size: (_, queue) =>
        Promise.resolve({ ready: queues[queue]?.length ?? 0, delayed: 0, inFlight: 0 }),
    },
    close: () => void log.push("close"),
  });
  return app({ maxAttempts: 2 }, async (bq) => {
    bq.handle(URN, ({ bad }) => bad && Promise.reject(new Error("no"))),
      await fill(bq, [{}, { bad: true }]),
      await once(bq),
      await once(bq);
    await assert.rejects(bq.publish(URN, {}, { delayMs: 1_000 }), { code: "unsupported" });
    has([await bq.size("orders.dlq"), await bq.close(), log], [{ ready: 1 }, undefined, [
      "ack",
      "retry",
      "deadLetter",
      "close",
    ]]);
  }, tiny);
});
const credentials = { username: "app", password: "made-up" };
const TRANSPORTS: Record<string, () => Transport[]> = {
  redis: () => [
    redisUrl("redis://127.0.0.1:6379/0?layout=zset&prefix=shop:"),
    redisUrl("redis://127.0.0.1:7000?cluster=1"),
    redisUrl("redis://127.0.0.1?processing_suffix=:busy&pool_size=5"),
  ],
  rabbitmq: () => [
    rabbitmqUrl("amqp://127.0.0.1?queues=declare&queue_type=quorum&delay=queues"),
    rabbitmqUrl("amqp://127.0.0.1?delay_exchange=later"),
    rabbitmq({ url: "amqp://a:b@127.0.0.1", credentials }),
  ],
  kafka: () => [
    kafka({ url: "kafka://127.0.0.1", order: "key", commit: "background" }),
    kafka({ url: "kafka://127.0.0.1", order: "partition", commit: "each" }),
    kafkaUrl(
      "kafka://a:b@127.0.0.1:9092?ssl=1&sasl=plain&group=billing&prefix=shop.&tiers=5000,60000&reinject_group=again",
    ),
  ],
  artemis: () => [artemisUrl("artemis://app:made-up@127.0.0.1:5672?scheduler=false")],
  pulsar: () => [
    pulsar({ url: "pulsar://127.0.0.1:6650", receiverQueueSize: 0 }),
    pulsarUrl("pulsar+ssl://127.0.0.1:6651?admin_url=http://127.0.0.1:8080"),
    pulsarUrl(
      "ws://127.0.0.1:8080?tenant=shop&namespace=eu&prefix=q-&subscription=billing&subscription_type=KeyShared&token=made-up",
    ),
  ],
  sqs: () => [sqsUrl("sqs://us-east-1?endpoint=http://127.0.0.1:9324")],
  "azure-service-bus": () => [
    serviceBusUrl("sb://app:made-up@127.0.0.1?sessions=orders,mail"),
    serviceBusUrl(
      "Endpoint=sb://127.0.0.1;SharedAccessKeyName=app;SharedAccessKey=made-up;Sessions=true",
    ),
  ],
};
check("new options and transportFromUrl of every transport; nothing connects", async () => {
  for (const [name, make] of Object.entries(TRANSPORTS)) {
    for (const one of make()) {
      await app(
        { circuitBreaker: true, deadLetter: { queue: null } },
        (bq) =>
          has([one, bq.health().connected], [{
            name,
            ...keys(name === "rabbitmq" ? "diagnose" : "diagnose queues"),
          }, false], name),
        one,
      );
    }
  }
  assert.throws(() => kafkaUrl("kafka://127.0.0.1?grop=billing"), { code: "invalid_option" });
});

// ---- The command, on Redis
const noRedis = await absentRedis({ own: true });
mkdirSync(".out", { recursive: true });
const dir = mkdtempSync(".out/bq-"),
  CONFIG = `--config ${dir}/bq.config.ts`,
  children = new Set<number>();
let server: RunningBroker, client: BabelQueue;
aroundFile(async () => {
  if (noRedis) return;
  server = await startRedis({ own: true });
  client = new BabelQueue(redis(server.url), {
    deadLetter: true,
    maxAttempts: 1,
    onEvent: nothing,
  });
  failing(client);
  for (const queue of ["look", "mend", "move", "slow"]) await wreck(client, queue);
  writeFileSync(
    `${dir}/bq.config.ts`,
    `import { defineConfig } from "@bq/cli"; import { defineMessage } from "@bq/core"; import { AesGcmCipher } from "@bq/core/gdpr"; import { z } from "zod";
  export default defineConfig({ url: "${server.url}", options: { queue: "users" }, queues: ["users"], cipher: new AesGcmCipher("hex:${
      "07".repeat(32)
    }"), plugins: [], bypass: { keys: { k1: "hex:${"03".repeat(32)}" } },
    definitions: [defineMessage("urn:babel:users:created", z.object({ id: z.number(), email: z.string().meta({ "x-gdpr-sensitive": "contact" }), phone: z.string().optional() }))] });`,
  );
}, async () => {
  for (const pid of children) process.kill(-pid, "SIGKILL");
  await client?.close(), await server?.stop(), rmSync(dir, { recursive: true, force: true });
});
/** Runs `deno task --quiet bq <line>` and demands its exit code. `during` gets the output so far, and Ctrl-C follows it. Gives the lines of the output, parsed after --json. */
async function bq(
  code: number,
  line: string,
  input = "",
  during?: (seen: { out: string }) => Promise<unknown>,
): Promise<any[]> {
  const env = { ...process.env, BQ_URL: line.includes("--config") ? undefined : server.url },
    seen = { out: "", err: "" };
  const child = spawn(process.execPath, ["task", "--quiet", "bq", ...line.split(" ")], {
    env: JSON.parse(JSON.stringify(env)),
    detached: true,
  });
  children.add(child.pid!),
    child.stdout.on("data", (part) => seen.out += part),
    child.stderr.on("data", (part) => seen.err += part),
    child.stdin.on("error", nothing).end(input);
  const ended = new Promise((done) => child.on("close", done)).finally(() =>
    children.delete(child.pid!)
  );
  await during?.(seen).finally(() =>
    children.has(child.pid!) && process.kill(-child.pid!, "SIGINT")
  );
  assert.equal(await ended, code, `bq ${line} ended with ${await ended}, not ${code}: ${seen.err}`);
  return seen.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
const SHOWN = keys(
  "queue state ref id urn traceId attempts createdAtMs data problem deadLetter headers key bytes",
);
const report = (
  action: string,
  count: number,
  done = count,
) => [{
  action,
  count,
  done,
  failed: 0,
  stopped: false,
  error: null,
  ...keys("queue examined skipped targets notes dryRun"),
}];
const COMMANDS: Record<string, () => Promise<unknown>> = {
  async "stats, trace, dlq groups, dlq ls, dlq show, doctor"() {
    has(await bq(0, `--url ${server.url} --timeout 20 stats look --json`), [{
      queue: "look",
      ready: 0,
      delayed: 0,
      inFlight: 0,
      deadLetterQueue: "look.dlq",
      deadLetters: 4,
      oldestAgeMs: null,
    }]);
    has(await bq(0, `trace look-8 look --reveal --receive --json ${CONFIG}`), [{
      ...SHOWN,
      id: "m3",
      queue: "look.dlq",
    }, { id: "m4" }]);
    has(
      await bq(0, `dlq groups look.dlq --where age<1h --max 1 --reveal --receive --json ${CONFIG}`),
      [{
        count: 3,
        urn: URN,
        reason: "failed",
        sample: SHOWN,
        ...keys("error filter firstAtMs lastAtMs"),
      }],
    );
    has(
      await bq(
        0,
        `dlq ls look.dlq --where error~timeout --where -id:m1 --max 1 --reveal --receive --json ${CONFIG}`,
      ),
      [{ ...SHOWN, id: "m2", headers: { tenant: "t7" } }],
    );
    const deadLetter = {
      reason: "failed",
      error: "bad currency",
      exception: "RangeError",
      originalQueue: "look",
      attempts: 1,
      failedAtMs: THERE,
    };
    has(
      await bq(0, `dlq show look.dlq m4 --where data.shop:8 --reveal --receive --json ${CONFIG}`),
      [{ ...SHOWN, data: { currency: "EURO" }, deadLetter }],
    );
    has((await bq(0, "doctor look --json")).find(({ check }) => check === "connection"), {
      level: "ok",
      message: THERE,
    });
  },
  async "publish and peek, with a config"() {
    has(
      await bq(
        0,
        `publish urn:babel:users:created - --dry-run --json ${CONFIG}`,
        '{"id":1,"email":"a"}',
      ),
      [{ urn: "urn:babel:users:created", dryRun: true }],
    );
    const [sent] = await bq(
      0,
      `publish urn:babel:users:created {"id":2,"email":"ada@example.com"} --key k --header tenant=7 --trace-id t-1 --json ${CONFIG}`,
    );
    has([sent, text((await found(client, "users"))[0]!.body).includes("ada@")], [{
      urn: "urn:babel:users:created",
      queue: "users",
    }, false]);
    has(await bq(0, `peek users --where data.id:2 --max 5 --reveal --receive --json ${CONFIG}`), [{
      ...SHOWN,
      id: sent.id,
      traceId: "t-1",
      headers: { tenant: "7" },
      data: { email: "ada@example.com" },
    }]);
    await bq(0, `publish ${URN} {} --queue later --delay 600 --url ${server.url}?layout=zset`);
    await app(
      {},
      async (zset) => has(await zset.size("later"), { ready: 0, delayed: 1 }),
      redisUrl(`${server.url}?layout=zset`),
    );
  },
  async "dlq redrive, dlq edit, dlq drop"() {
    has(
      await bq(
        0,
        `dlq redrive mend.dlq --where data.shop:7 --max 1 --rate 50 --to again --bypass --receive --yes --json ${CONFIG}`,
      ),
      report("redrive", 1),
    );
    has(
      await bq(
        0,
        'dlq edit mend.dlq m4 --where data.shop:8 --max 9 --rate 50 --set currency=EUR --unset items --patch {"n":40} --to again --receive --yes --json',
      ),
      report("edit", 1),
    );
    has(await found(client, "again"), [{ id: "m1", headers: { "bq-replay-bypass": THERE } }, {
      id: "m4",
      data: { currency: "EUR", n: 40, big: BIG, items: undefined },
    }]);
    has(
      await bq(
        0,
        `dlq drop mend.dlq --where error~timeout --max 1 --rate 50 --keep ${dir}/kept.ndjson --receive --yes --json`,
      ),
      report("drop", 1),
    );
    has([JSON.parse(readFileSync(`${dir}/kept.ndjson`, "utf8")), await ids(client, "mend.dlq")], [{
      id: "m2",
    }, "3"]);
    await inject(client, "mend.dlq", "no message"),
      has(await bq(3, "dlq redrive mend.dlq --yes --json"), [{
        done: 1,
        targets: { mend: 1 },
        skipped: { unreadable: 1 },
      }]);
  },
  async "export, import, check"() {
    has(
      await bq(
        0,
        `export move.dlq --out ${dir}/night.ndjson --where -id:m1 --max 9 --receive --json`,
      ),
      [{ file: `${dir}/night.ndjson`, done: 3, stopped: false }],
    );
    has(
      await bq(
        0,
        `import ${dir}/night.ndjson --queue copy --skip 1 --max 1 --rate 50 --yes --json`,
      ),
      report("import", 1),
    );
    same(
      (await found(client, "copy")).map(({ body }) => text(body)),
      (await found(client, "move.dlq", { where: "id:m3" })).map(({ body }) => text(body)),
    );
    has(await bq(1, "check - --json", `${envelope({})}\n{"job":""}\n`), [{
      line: 1,
      valid: true,
      ...keys("file problems"),
    }, { line: 2, valid: false, problems: { 0: keys("rule level message") } }]);
  },
  async "completion"() {
    for (const shell of ["bash", "zsh", "fish", "powershell"]) {
      assert.match((await bq(0, `completion ${shell}`)).join("\n"), /\bbq\b/);
    }
  },
  async "contracts"() {
    has(await bq(0, `contracts export ${dir}/contracts --json ${CONFIG}`), [
      keys("file"),
      keys("file"),
    ]);
    await bq(
      0,
      `contracts asyncapi ${dir}/contracts --out ${dir}/api.json --title Shop --doc-version 2.0.0`,
    );
    has(JSON.parse(readFileSync(`${dir}/api.json`, "utf8")), {
      asyncapi: THERE,
      info: { title: "Shop", version: "2.0.0" },
      channels: THERE,
    });
    has(await bq(1, `contracts gdpr --require --json ${CONFIG}`), [{
      urn: "urn:babel:users:created",
      path: "email",
      category: "contact",
      encrypted: true,
    }, { path: "phone", encrypted: false }]);
    writeFileSync(`${dir}/new.json`, '{"type":"object","required":["id"]}');
    has(
      await bq(1, `contracts check - ${dir}/new.json --only producers --json`, '{"type":"object"}'),
      [{ path: "id", change: THERE, breaks: ["producers"] }],
    );
  },
  async "serve and demo end with 0 on Ctrl-C"() {
    const visit = async (seen: { out: string }) => {
      assert.ok(await until(() => seen.out.includes("\n"), 30_000));
      const url = new URL(JSON.parse(seen.out).url),
        first = await fetch(url, { redirect: "manual" }),
        cookie = first.headers.get("set-cookie")!.split(";")[0]!;
      same([
        url.hostname,
        (await fetch(url.origin, { headers: { cookie } })).status,
        (await fetch(url.origin)).ok,
      ], ["127.0.0.1", 200, false]);
    };
    for (
      const line of ["serve look --port 0 --host 127.0.0.1 --write --json", "demo --port 0 --json"]
    ) has(await bq(0, line, "", visit), [{ url: THERE, write: true }]);
  },
  async "exit codes 2, 4 and 130"() {
    await bq(2, "dlq drop slow.dlq");
    const mute = createServer((socket) => socket.destroy());
    await new Promise<void>((done) => mute.listen(0, "127.0.0.1", done));
    await bq(4, `stats --timeout 0.5 --url redis://127.0.0.1:${(mute.address() as any).port}`)
      .finally(() => mute.close());
    has(
      await bq(
        130,
        "dlq redrive slow.dlq --rate 0.2 --yes --json",
        "",
        () => until(async () => await ids(client, "slow") !== "", 30_000),
      ),
      [{ count: 4, stopped: true }],
    );
    same(await ids(client, "slow") + await ids(client, "slow.dlq"), "1234");
  },
  async "as the function run(): short flags, dry runs, help, usage errors"() {
    const DRY = "-w id:m1 -n 1 -y --dry-run",
      lines: Record<string, [code: number, part: string]> = {
        "-V": [0, "."],
        "--version": [0, "."],
        "-h": [0, "dlq"],
        "--help": [0, "dlq"],
        "help dlq": [0, "redrive"],
        "dlq help ls": [0, "--where"],
        "contracts help gdpr": [0, "--require"],
        "stats --nope": [2, ""],
        "peek look -w eror:x": [2, ""],
        "peek look.dlq -w id:m2 -n 1": [0, "m2"],
        "dlq ls look.dlq -w id:m2 -n 1": [0, "m2"],
        "dlq groups look.dlq -w id:m4 -n 1": [0, "bad currency"],
        "dlq show look.dlq -w id:m2": [0, `${BIG}`],
        [`dlq redrive look.dlq ${DRY}`]: [0, "m1"],
        [`dlq drop look.dlq ${DRY}`]: [0, "m1"],
        [`dlq edit look.dlq --set n=2 ${DRY}`]: [0, "m1"],
        "dlq show look.dlq m9": [1, ""],
        "dlq drop look.dlq m9 -y": [0, ""],
        "export look.dlq -w id:m2 -n 1 -o one.ndjson": [0, ""],
        "import one.ndjson -q none -n 1 -y --dry-run": [0, "none"],
        "check one.ndjson": [0, ""],
        [`publish ${URN} {} -q short -H a=b --json`]: [0, '"short"'],
        "contracts asyncapi -o short.json": [0, "short.json"],
        "serve -p 0": [0, "token="],
        "demo -p 0": [0, "token="],
      };
    for (const [line, [code, part]] of Object.entries(lines)) {
      let out = "";
      const stop = new AbortController(),
        stream = (take: (part: string) => unknown) => ({
          write: (part: string, done?: () => void) => (take(part), done?.(), true),
          on: nothing,
        });
      const stdout = stream((part) =>
        (out += part).includes("token=") && setTimeout(() => stop.abort())
      );
      has(
        [
          await run(line.split(" "), {
            stdin: Readable.from([]),
            stdout,
            stderr: stream(nothing),
            env: { BQ_URL: server.url },
            cwd: dir,
            signal: stop.signal,
          }),
          out.includes(part),
        ],
        [code, true],
        line,
      );
    }
    same([await ids(client, "look.dlq"), await ids(client, "none")], ["1234", ""]);
  },
};
for (const [name, work] of Object.entries(COMMANDS)) check(`bq: ${name}`, work, noRedis);
