// deno-lint-ignore-file no-explicit-any
/**
 * A program written against what release 0.9.0 added to the API and to the command `bq`. Never
 * adapt it to a change of the library. More keys in a result are allowed, and neither wording nor
 * the text of a statement is compared.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueEvent,
  type BabelQueueOptions,
  defineMessage,
  memory,
  RateLimitError,
} from "@bq/core";
import { type CompanionStore, defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, redisStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
import {
  InMemoryOutboxStore,
  mysqlStore,
  Outbox,
  OutboxRelay,
  type OutboxStatement,
  postgresStore,
  sqliteStore,
} from "@bq/core/outbox";
import { fakeClock } from "@bq/core/testing";
import { systemClock, type Transport } from "@bq/core/transport";
import { type Io, run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { redis, redisCompanion } from "@bq/redis";
import * as http from "@bq/redis/http";
import { createClient } from "@libsql/client/web";
import { neon, neonConfig } from "@neondatabase/serverless";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import process from "node:process";
import { pathToFileURL } from "node:url";
import { Readable } from "node:stream";
import { z } from "zod";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Gateway, libsqlGateway, neonGateway } from "../../outbox/gateways.ts";
import { startBridge, TOKEN, withBridge } from "../../transports/redis/http_bridge.ts";

const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const OWN = { own: true },
  ignore = await brokers.absentRedis(OWN) || await brokers.absentSql("postgres", OWN);
/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown): void =>
  test(name, async () => void await run(), { sanitize: false, ignore, timeoutMs: 300_000 });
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
  TEXT = "isn't it $1? \\ größe 😀\n",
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
/** An object that is `inner`, except for the members of `own`. */
const but = <T extends object>(inner: T, own: object): T =>
  new Proxy(inner, {
    get: (_, name, __, value = (name in own ? own : inner as any)[name]) =>
      typeof value === "function" ? value.bind(inner) : value,
  });
const aborted = (signal: AbortSignal) =>
  new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
let server: brokers.RunningBroker,
  postgres: brokers.RunningBroker,
  upstash: Gateway,
  neonService: Gateway,
  libsql: Gateway,
  dir: string;
const HTTP = { url: "", credentials: { token: TOKEN } };
/** Each database of the server is used by one sub-check, apart from the first, which is behind the gateway. */
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`;
brokers.aroundFile(async () => {
  if (ignore) return;
  [server, postgres] = await Promise.all([
    brokers.startRedis(OWN),
    brokers.startSql("postgres", OWN),
  ]), dir = mkdtempSync(`${process.cwd()}/.out/bq-`);
  upstash = await startBridge(server.port),
    neonService = await neonGateway(postgres.url),
    libsql = await libsqlGateway();
  HTTP.url = upstash.url, neonConfig.fetchEndpoint = neonService.url;
  // The first use loads the client of Redis, which can take long on a busy machine.
  await app(
    { companion: true },
    (bq) => until(() => bq.cancel("none").then(() => true, () => false), 30_000),
    redis(db(0)),
  );
}, async () => {
  if (ignore) return;
  for (const gateway of [upstash, neonService, libsql]) await gateway.close();
  await server.stop(), await postgres.stop(), rmSync(dir, { recursive: true, force: true });
});

// ---- The companion over HTTP
/** One request of an edge function, with a client of its own. */
function request<T>(
  queue: string,
  { keyPrefix, name, ...options }: http.RedisHttpCompanionOptions,
  work: (bq: BabelQueue, jobs: Jobs) => Promise<T>,
): Promise<T> {
  const bq = new BabelQueue(http.redisHttp(options), {
    queue,
    companion: http.redisHttpCompanion({
      ...options,
      ...(keyPrefix && { keyPrefix }),
      ...(name && { name }),
    }),
    onEvent: nothing,
  });
  return work(bq, new Jobs(bq)).finally(() => bq.close());
}
for (
  const [name, keys, more] of [["the defaults", {}, {}], ["every option", {
    layout: "zset",
    prefix: "shop:",
  }, {
    keyPrefix: "shop:companion",
    name: "edge-7",
    credentials: () => Promise.resolve({ token: TOKEN }),
  }]] as const
) {
  const options = {
    ...HTTP,
    get url() {
      return HTTP.url;
    },
    ...keys,
    ...more,
  };
  const worker = (queue: string, aheadMs: number, work: (bq: BabelQueue) => unknown) =>
    app(
      {
        queue,
        concurrency: 4,
        maxAttempts: 1,
        clock: { ...systemClock, now: () => Date.now() + aheadMs },
        companion: "keyPrefix" in more
          ? redisCompanion(db(0), { keyPrefix: more.keyPrefix })
          : true,
      },
      work,
      redis(db(0), keys),
    );
  check(`redisHttpCompanion with ${name}: delay, debounce and cancel`, async () => {
    const ran: unknown[] = [],
      send = (n: string, more = {}) =>
        request(
          "mail",
          options,
          (bq) => bq.publish(URN, { n }, { delayMs: HOUR, cancelable: true, ...more }),
        ),
      cancel = (id: string) => request("mail", options, (bq) => bq.cancel(id));
    await send(TEXT, { cancelable: "layout" in keys }),
      await send("edit 1", { messageId: "index" }),
      await send("edit 2", { messageId: "index" }),
      same([await cancel(await send("cancelled")), await cancel("none")], [true, false]);
    for (const [aheadMs, wanted] of [[0, []], [2 * HOUR, ["edit 2", TEXT]]] as const) {
      await worker(
        "mail",
        aheadMs,
        (bq) => once(bq.handle(URN, ({ n }) => void ran.push(n)), "mail"),
      ), same(ran.sort(), wanted);
    }
  });
  check(
    `redisHttpCompanion with ${name}: publish, follow and cancel jobs, also with parts`,
    () =>
      worker("exports", 0, async (bq) => {
        const edge = <T>(work: (jobs: Jobs) => Promise<T>) =>
            request("exports", options, (_, jobs) => work(jobs)),
          ran: unknown[] = [];
        const long = await edge((jobs) => jobs.publish(URN, { n: "long" })),
          album = await edge((jobs) =>
            jobs.publish(URN, { n: "album" }, { after: [{ message: PART, data: {} }] })
          );
        for (const n of [TEXT, "second click"]) {
          await edge((jobs) => jobs.publish(URN, { n }, { messageId: "report-7" }));
        }
        has(await edge((jobs) => Promise.all([jobs.status(long), jobs.status("none")])), [{
          state: "waiting",
        }, undefined]);
        new Jobs(bq).handle(
          URN,
          ({ n }, ctx) => (ran.push(n), ctx.progress(50), n === "long" ? aborted(ctx.signal) : n),
        ).handle(PART, () => fail("bad photo")), start(bq);
        same(await edge((jobs) => Promise.all([jobs.result("report-7"), jobs.result(album)])), [
          TEXT,
          "album",
        ]),
          has(await edge((jobs) => jobs.parts(album)), [{
            state: "failed",
            error: { message: "bad photo" },
          }]);
        await soon(async () => (await edge((jobs) => jobs.status(long)))!.progress === 50),
          same(await edge((jobs) => jobs.cancel(long)), true);
        has([(await edge((jobs) => Array.fromAsync(jobs.watch(long)))).at(-1), ran.sort()], [{
          state: "cancelled",
        }, ["album", TEXT, "long"]]);
      }),
  );
}
check(
  "redisHttpCompanion repeats after a 429, and has codes for a lost answer, a refused token and a wrong option",
  () =>
    withBridge(server.port, async (own) => {
      const options = { ...HTTP, url: own.url },
        publish = (messageId: string) =>
          request("faults", options, (_, jobs) => jobs.publish(URN, {}, { messageId }));
      own.faults.push(...[1, 2].map(() => Response.json({ error: "slow down" }, { status: 429 }))),
        same(await publish("throttled"), "throttled");
      own.intercept = (pass) => pass().then(() => new Response("", { status: 502 })),
        await assert.rejects(publish("lost"), { code: "publish_uncertain" });
      await assert.rejects(
        request("faults", { ...HTTP, credentials: { token: "expired" } }, (_, jobs) =>
          jobs.status("lost")),
        { code: "connection" },
      ),
        assert.throws(() => http.redisHttpCompanion({ ...HTTP, keyPrefix: "a{" }), {
          code: "invalid_option",
        });
    }),
);

// ---- The outbox in a batch
const BATCHES: Record<
  string,
  () => [
    storeOf: typeof sqliteStore,
    client: unknown,
    batch: (statement: OutboxStatement) => Promise<unknown>,
  ]
> = {
  "Neon": (
    sql = neon(postgres.url),
  ) => [postgresStore, sql, (one) => sql.transaction([sql.query(one.sql, one.params)])],
  "Neon's tag": (
    sql = neon(postgres.url),
  ) => [postgresStore, sql, (one) => sql.transaction([sql(one.strings, ...one.params)])],
  "libSQL": (
    client = createClient({ url: libsql.url }),
  ) => [sqliteStore, client, ({ sql, params }) => client.batch([{ sql, args: params }], "write")],
};
for (const [at, [name, make]] of Object.entries(BATCHES).entries()) {
  check(
    `${name}: outbox.statement with queue, id, key, headers and delay; the client migrates, counts and relays, and is no transaction`,
    () =>
      app({}, async (bq) => {
        const [storeOf, client, batch] = make(),
          options = { table: `outbox_${at}` },
          store = storeOf(client, options),
          outbox = new Outbox(bq, storeOf(undefined, options)),
          first = await outbox.statement(URN, { note: TEXT }, {
            key: "k?",
            headers: { plan: TEXT.trim() },
          });
        await (at === 0 ? storeOf(undefined, options).migrate(client) : store.migrate()),
          await batch(first),
          await batch(await outbox.statement(URN, {}, { queue: "mail", messageId: "mail-7" })),
          await outbox.statement(URN, {}),
          has(await store.backlog(), { pending: 2 });
        await batch(await outbox.statement(URN, {}, { queue: "later", delayMs: HOUR })),
          await assert.rejects(outbox.publish(client, URN, {}), { code: "invalid_option" }),
          await new OutboxRelay(bq, store).drain();
        const seen: unknown[] = [];
        bq.handle(URN, ({ note }, { messageId, headers }) =>
          void seen.push([messageId, note, headers.plan])),
          await once(bq),
          await once(bq, "mail");
        has([first.params.includes("k?"), seen, await bq.size("later")], [true, [[
          first.id,
          TEXT,
          TEXT.trim(),
        ], ["mail-7", undefined, undefined]], { ready: 0, delayed: 1 }]);
      }),
  );
}
const encrypting = () =>
  gdpr({
    cipher: new AesGcmCipher(new Uint8Array(32)),
    schemas: {
      schemaFor: () => ({
        properties: { email: { "type": "string", "x-gdpr-sensitive": "contact" } },
      }),
    },
  });
check(
  "outbox.statement checks a definition, encrypts, has placeholders for MySQL, and asks a store of one's own for statementOfRow",
  () =>
    app({}, async (bq) => {
      const Mail = defineMessage(URN, z.object({ email: z.string() }), { queue: "mail" }),
        outbox = new Outbox(bq.use(encrypting()), mysqlStore()),
        { sql, params, strings } = await outbox.statement(Mail, { email: "ada@example.com" });
      same([
        strings.join("?"),
        strings.raw.length,
        params.includes("mail"),
        /ada@/.test(JSON.stringify(params)),
      ], [sql, params.length + 1, true, false]),
        await assert.rejects(outbox.statement(Mail, {} as never), { code: "invalid_payload" });
      await assert.rejects(
        new Outbox(bq, { save: () => Promise.resolve("1") }).statement(URN, {}),
        { code: "unsupported" },
      );
      const own = but(new InMemoryOutboxStore(), {
        statementOfRow: (body: string, queue: string, { key }: any) => ({
          sql: "own",
          strings,
          params: [JSON.parse(body).job, queue, key],
        }),
      });
      has(await new Outbox(bq, own).statement(URN, {}, { key: "k", messageId: "m" }), {
        id: "m",
        sql: "own",
        params: [URN, "orders", "k"],
      });
    }),
);

// ---- Types
const TYPED = `import { defineMessage } from "@bq/core";
import type { CompanionStore } from "@bq/core/companion";
import type { Job, JobContext, JobId, Jobs, JobStatus } from "@bq/core/jobs";
import type { QueueStatus } from "@bq/core/operations";
import type { OutboxStatement } from "@bq/core/outbox";
import type { PromiseException } from "@bq/core/transport";
import type { WarningCode } from "@bq/core";
import { redisHttpCompanion, type RedisHttpCompanionOptions } from "@bq/redis/http";
import { z } from "zod";
type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends (<T>() => T extends B ? 1 : 2) ? true : false;
declare const jobs: Jobs, fromUrl: string, made: OutboxStatement, store: CompanionStore, queue: QueueStatus;
const Message = defineMessage("${URN}", z.object({ user: z.string().transform(Number) }));
const Export: Job<typeof Message, { url: string }, number> = Message, OnlyResult: Job<typeof Message, string> = Message, Bare: Job<typeof Message> = Message;
const handler = ({ user }: { user: number }, ctx: JobContext<number>) => (ctx.progress((ctx.lastProgress ?? 0) + 1), { url: user.toFixed() });
jobs.handle(Export, handler).handle(OnlyResult, async ({ user }, ctx) => (await ctx.progress("any"), user.toFixed()), { maxAttempts: 2 }).handle(Bare, () => {});
// @ts-expect-error The result is wrong.
jobs.handle(Export, () => "");
// @ts-expect-error The progress is wrong.
jobs.handle(Export, (_, ctx) => (ctx.progress("half"), { url: "" }));
// @ts-expect-error The data is wrong.
await jobs.publish(Export, { user: 7 });
const id: JobId<typeof Export> = await jobs.publish(Export, { user: "7" }, { delayMs: 1 }), result = await jobs.result(fromUrl as JobId<typeof Export>), status = await jobs.status(id);
true satisfies Same<[typeof result, typeof status], [{ url: string }, JobStatus<{ url: string }, number> | undefined]>;
for await (const { progress, result } of jobs.watch(id, { ifUnknown: "wait" })) progress?.toFixed(), result?.url.trim();
await jobs.cancel(id), encodeURIComponent(id), queue.pausedUntilMs?.toFixed(), store.listBack satisfies CompanionStore["list"] | undefined;
made satisfies { id: string; sql: string; params: (string | number | null)[]; strings: TemplateStringsArray };
redisHttpCompanion({ url: "", credentials: { token: "" }, keyPrefix: "a", name: "b", layout: "zset" } satisfies RedisHttpCompanionOptions);
["spareTimersLeft", "storeFull"] satisfies WarningCode[], "artemisFilter" satisfies PromiseException;
`;
check(
  "Job, JobId, the Progress parameter, and the other new types compile; each slip is caught",
  () => {
    const file = `${dir}/typed.ts`;
    // `deno check` skips this folder, so Deno runs a program that only imports the types.
    writeFileSync(file, TYPED),
      writeFileSync(`${dir}/main.ts`, 'import type {} from "./typed.ts";');
    const compiled = spawnSync(process.execPath, ["run", "--check", "-q", `${dir}/main.ts`], {
      encoding: "utf8",
    });
    assert.equal(compiled.status, 0, compiled.stderr);
  },
);

// ---- Cancels, pauses and warnings
check(
  "a cancel drops every earlier message with its id, a repeated cancel counts anew, and a later message runs",
  (clock = fakeClock()) =>
    app({ companion: true, clock }, async (bq) => {
      const ran: unknown[] = [], jobs = new Jobs(bq).handle(URN, ({ n }) => void ran.push(n));
      for (const step of [1, 2, "cancel", "work", 3, "cancel", 4, "work"]) {
        await (step === "cancel"
          ? jobs.cancel("order-7")
          : step === "work"
          ? once(bq)
          : bq.publish(URN, { n: step }, { messageId: "order-7" })), await clock.advance(MINUTE);
      }
      has([ran, await jobs.status("order-7")], [[4], { state: "done" }]);
    }),
);
check(
  "on a fair queue without a rate limit, keyOnly pauses one tenant",
  () =>
    app(
      { companion: true, concurrency: { max: 1, key: ({ data }) => data.tenant, fair: true } },
      async (bq) => {
        const ran: unknown[] = [];
        bq.handle(
          URN,
          (
            { tenant },
          ) => (ran.push(tenant),
            tenant === "a" && Promise.reject(new RateLimitError(HOUR, { keyOnly: true }))),
        ),
          await bq.publish(URN, { tenant: "a" }),
          start(bq),
          await soon(() => ran.length);
        for (const tenant of "abb") await bq.publish(URN, { tenant });
        await soon(() => ran.length >= 3), same(ran.join(""), "abb");
      },
    ),
);
check(
  "delayCut warns of an inherited maxMs, and keyMissing of an encrypted key",
  () =>
    app({
      retry: { maxMs: MINUTE },
      concurrency: {
        max: 2,
        perKey: 1,
        key: ({ data }) => data.email,
      },
    }, async (bq, of) => {
      bq.use(encrypting()).handle(URN, nothing, { retry: { baseMs: HOUR } }).handle(PART, nothing, {
        retry: { baseMs: HOUR, maxMs: 0 },
      });
      await bq.publish(URN, { email: "ada@example.com" }),
        await once(bq),
        same([of("delayCut").length, of("keyMissing").length], [1, 1]);
    }),
);
check(
  "spareTimersLeft warns when a client closes before the broker has confirmed a job",
  () =>
    app(
      { companion: true },
      async (bq, of) => {
        await new Jobs(bq).publish(URN, {}, { messageId: "export-7" }),
          await bq.close(),
          same(of("spareTimersLeft").length, 1);
      },
      but(memory(), {
        publish: (_: string, messages: unknown[]) =>
          sleep(2_500).then(() =>
            messages.map(() => ({ status: "uncertain", error: new Error("no answer") }))
          ),
      }),
    ),
);
check("storeFull warns once of marks in a full Redis", () =>
  app({}, async (bq, of) => {
    const full = await brokers.startRedis({
        own: true,
        conf: [["maxmemory-policy", "noeviction"]],
      }),
      client = new Redis(full.url);
    try {
      await client.config("SET", "maxmemory", 1),
        bq.use(idempotent(redisStore(client))).handle(URN, nothing),
        await bq.publishMany(Array(5).fill({ message: URN, data: {} })),
        has([await once(bq), of("storeFull").length], [{ handled: 5 }, 1]);
    } finally {
      client.disconnect(), await full.stop();
    }
  }));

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
const envOf = (at: number) => ({ BQ_URL: db(at), BQ_COMPANION: db(at) });
/** Leaves jobs in every state, each with that state in its id. The three that have failed did so in the order of their numbers. */
async function fill(bq: BabelQueue) {
  const jobs = new Jobs(bq).handle(PART, () => fail("bad-photo"), { maxAttempts: 1 });
  jobs.handle(
    URN,
    ({ state }, ctx) =>
      state === "done" ? "secret-result" : state === "running" ? aborted(ctx.signal) : fail("busy"),
    { retry: { baseMs: HOUR, maxMs: 0 } },
  ), start(bq);
  for (
    const id of [
      "failed-1",
      "failed-2",
      "failed-3",
      "done-1",
      "running-1",
      "retrying-1",
      "waiting-1",
      "cancelled-1",
    ]
  ) {
    const state = id.slice(0, -2);
    await jobs.publish(state === "failed" ? PART : URN, { state }, {
      messageId: id,
      ...(/waiting|cancelled/.test(id) && { queue: "mail" }),
    }), state === "cancelled" && await jobs.cancel(id);
    await soon(async () => (await jobs.status(id))!.state === state), await sleep(5);
  }
}
check(
  "bq jobs list with --state, --urn, --max and --after",
  () =>
    app({ companion: true, concurrency: 4 }, async (bq) => {
      const env = envOf(1),
        seen = { out: "", err: "" },
        ids = async (words: string, into?: typeof seen) =>
          (await cli(0, `jobs list ${words} --json`, env, {}, into)).map(({ id }) => id);
      await fill(bq),
        has(
          await cli(0, "jobs list --state failed --json", env),
          [3, 2, 1].map((n) => ({
            id: `failed-${n}`,
            queue: "orders",
            urn: PART,
            state: "failed",
            attempt: 1,
            updatedAtMs: THERE,
            error: { name: "RangeError", message: "bad-photo" },
          })),
        );
      for (const state of ["done", "running", "retrying", "waiting", "cancelled"]) {
        same(await ids(`--state ${state}`), [`${state}-1`]);
      }
      same([
        await ids(`--state failed --urn ${URN}`),
        await ids(`--state done --urn ${URN}`),
        await ids(`--urn ${PART}`),
        await ids("orders --state waiting"),
        await ids("--state failed --max 2", seen),
      ], [[], ["done-1"], [], [], ["failed-3", "failed-2"]]);
      same(await ids(`--state failed ${/--after \S+/.exec(seen.err)![0]}`), ["failed-1"]),
        await cli(2, "jobs list --state lost", env),
        await cli(2, "jobs list --state done --after nowhere", env);
    }, redis(db(1))),
);
check(
  "the inspector lists jobs by state and URN; a store of one's own needs no listBack, and with it the newest come first",
  async () => {
    for (const isBack of [true, false]) {
      const inner: CompanionStore = new MemoryCompanionStore();
      await app({
        companion: defineCompanion(but(inner, isBack ? {} : { listBack: undefined })),
        concurrency: 4,
        shutdownTimeoutMs: 100,
      }, async (bq) => {
        const ids = async (
          query: string,
        ) => [
          ...new Set((await (await inspector(bq, {
            authorize: () => true,
          })(new Request(`http://127.0.0.1/jobs?${query}`))).text()).match(
            /(failed|done)-\d|secret-result/g,
          )),
        ];
        await fill(bq),
          same([
            isBack ? await ids("state=failed") : (await ids("state=failed")).sort().reverse(),
            await ids(`state=failed&urn=${URN}`),
            await ids("state=done"),
          ], [["failed-3", "failed-2", "failed-1"], [], ["done-1"]]);
        const { signal } = new AbortController();
        for (const queue of await inner.queues(signal)) {
          const timers = await inner.list(queue, { max: 99 }, signal);
          same(
            await inner.listBack!(queue, { max: 3, after: timers.at(-1)! }, signal),
            timers.toReversed().slice(1, 4),
          );
        }
      });
    }
  },
);
check(
  "bq status is bq stats, with the cure of a problem, and with pausedUntilMs after a 429",
  () =>
    app({ companion: true }, async (bq) => {
      const env = envOf(2),
        status = async (queue = "orders") =>
          (await cli(0, `status ${queue} --json`, env))[0].status,
        endMs = Date.now() + 10 * MINUTE;
      await bq.handle(URN, () => Promise.reject(new RateLimitError(10 * MINUTE))).publish(URN, {}),
        start(bq),
        await soon(async () => (await status()).pausedUntilMs);
      for (
        const { pausedUntilMs } of [
          await status(),
          (await ops.statuses(bq, { queues: ["orders"] }))[0]!.status,
          (await ops.workers(bq, { queues: ["orders"] })).queues[0]!.workers[0]!,
        ]
      ) assert.ok(Math.abs(pausedUntilMs - endMs) < MINUTE);
      await app(
        { clock: { ...systemClock, now: () => Date.now() - HOUR } },
        (early) => early.publish(URN, {}, { queue: "mail" }),
        redis(db(2)),
      );
      assert.ok(
        (await cli(0, "stats mail", env)).join(" ").replace(/\s+/g, " ").includes(
          (await status("mail")).cure,
        ),
      );
    }, redis(db(2))),
);
check(
  "the package behind the git URL has the program babelqueue, and exports the command and the inspector",
  async () => {
    const { bin, exports } = JSON.parse(readFileSync("package.json", "utf8")),
      load = (name: string) => import(pathToFileURL(exports[name]).href);
    has([existsSync(bin.babelqueue), await load("./cli"), await load("./cli/inspector")], [true, {
      run: THERE,
      defineConfig: THERE,
    }, { inspector: THERE }]);
  },
);
