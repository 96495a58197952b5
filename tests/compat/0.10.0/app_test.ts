// deno-lint-ignore-file no-explicit-any house/portable
/**
 * A program written against what release 0.10.0 added to the API and to the command `bq`. Never
 * adapt it to a change of the library. More keys in a result are allowed, and wording is not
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
  type WarningCode,
} from "@bq/core";
import { BabelPublisher } from "@bq/core/edge";
import { AesGcmCipher, gdpr, keyRing } from "@bq/core/gdpr";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
import { otel } from "@bq/core/otel";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { redrive } from "@bq/core/redrive";
import { fakeClock } from "@bq/core/testing";
import { systemClock, type Transport } from "@bq/core/transport";
import { run } from "@bq/cli";
import { inspector } from "@bq/cli/inspector";
import { pulsar, type PulsarClientConsumer } from "@bq/pulsar";
import { redis } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { BasicTracerProvider } from "@opentelemetry/sdk-trace-base";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createCipheriv, createDecipheriv, randomBytes } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import process from "node:process";
import { DatabaseSync } from "node:sqlite";
import { Readable } from "node:stream";
import { runInNewContext } from "node:vm";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withHttp } from "../../fixtures/http.ts";
import { startBridge, TOKEN } from "../../transports/redis/http_bridge.ts";

const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const OWN = { own: true }, ignore = await brokers.absentRedis(OWN);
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
  ZIP = "urn:babel:albums:zip",
  TEXT = "isn't it $1? \\ größe 😀\n",
  HOUR = 3_600_000,
  nothing = () => {};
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
    maxAttempts: 1,
    shutdownTimeoutMs: 2_000,
    onEvent: (event) => void events.push(event),
    ...options,
  });
  await Promise.resolve().then(() => work(bq, of)).finally(() => bq.close());
}
const once = (bq: BabelQueue, queue = "orders") =>
    bq.consume({ queue, waitMs: 0, maxMessages: 500 }),
  soon = async (holds: () => unknown) => assert.ok(await until(holds, 30_000), `never: ${holds}`);
/** An object that is `inner`, except for the members of `own`. */
const but = <T extends object>(inner: T, own: object): T =>
  new Proxy(inner, {
    get: (_, name, __, value = (name in own ? own : inner as any)[name]) =>
      typeof value === "function" ? value.bind(inner) : value,
  });
let server: brokers.RunningBroker, dir: string;
brokers.aroundFile(async () => {
  if (ignore) return;
  server = await brokers.startRedis(OWN);
  dir = mkdtempSync(`${process.cwd()}/.out/bq-`);
}, async () => {
  if (ignore) return;
  await server.stop();
  rmSync(dir, { recursive: true, force: true });
});
/** Each database of the server is used by one sub-check. */
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`;

// ---- Retrying jobs
/** Runs `work` with jobs that fail until `mend`, unless their `n` is "good". A parent fails with its parts. `ahead` moves the clock. */
function failing(work: (it: ReturnType<typeof tools>) => unknown, transport?: Transport) {
  let aheadMs = 0;
  return app(
    { companion: true, clock: { ...systemClock, now: () => Date.now() + aheadMs } },
    (bq) => work(tools(bq, (ms) => aheadMs += ms)),
    transport,
  );
}
function tools(bq: BabelQueue, ahead: (ms: number) => number) {
  const jobs = new Jobs(bq), ran: unknown[] = [];
  let isDown = true;
  for (const urn of [URN, PART]) {
    jobs.handle(urn, async ({ n }, ctx) => {
      if (isDown && n !== "good") throw (await ctx.progress(40), new RangeError("down"));
      return ran.push(n), [n, ctx.attempt, ctx.lastProgress ?? null];
    });
  }
  jobs.handle(
    ZIP,
    async (
      _,
      ctx,
    ) => (assert.ok((await ctx.parts()).every(({ state }) => state === "done")),
      ran.push("parent"),
      "zipped"),
  );
  const states = (...ids: string[]) =>
    Promise.all(ids.map(async (id) => (await jobs.status(id))?.state));
  const reach = (id: string, state: string) =>
    soon(async () => (await once(bq, "mail"), await once(bq), (await states(id))[0] === state));
  const fail = async (
    id: string,
    { urn = URN, n = id, ...options }: any = {},
  ) => (ahead(5),
    await jobs.publish(urn, { n }, { messageId: id, ...options }),
    await reach(id, n === "good" ? "done" : "failed"));
  const album = (id: string) =>
    fail(id, {
      urn: ZIP,
      after: ["good", "large"].map((n) => ({ message: PART, data: { n }, queue: "mail" })),
    });
  return {
    bq,
    jobs,
    ran,
    ahead,
    states,
    reach,
    fail,
    album,
    mend: () => (ran.length = 0, isDown = false),
    letters: async () => (await bq.size("orders.dlq")).ready,
  };
}
for (
  const [name, transport] of [["memory", () => memory()], ["Redis", () => redis(db(1))], [
    "Redis with the layout zset",
    () => redis(db(2), { layout: "zset" }),
  ]] as const
) {
  check(
    `planRetryJobs on ${name}: a job waits at once, and runs once with its data, its progress and new attempts`,
    () =>
      failing(async ({ bq, jobs, fail, mend, reach, states, letters, ran }) => {
        await fail("a", { n: TEXT }), await fail("b"), mend();
        const plan = await ops.planRetryJobs(bq, { id: "a" }),
          second = await ops.planRetryJobs(bq, { id: "a" }),
          progress: unknown[] = [];
        has([plan, await states("a")], [{
          action: "redrive",
          queue: "orders.dlq",
          count: 1,
          examined: THERE,
          skipped: {},
          targets: { orders: 1 },
          sample: [{ id: "a" }],
          warnings: THERE,
          notes: THERE,
        }, ["failed"]]);
        has([
          await plan.apply({ rate: 100, onProgress: (one) => progress.push(one) }),
          progress.at(-1),
          await second.apply(),
        ], [{ done: 1, failed: 0, stopped: false }, { done: 1 }, { done: 0 }]);
        has([await jobs.status("a"), await states("b"), await letters()], [
          { state: "waiting", attempt: 0, error: undefined },
          ["failed"],
          1,
        ]);
        await reach("a", "done"), same([await jobs.result("a"), ran], [[TEXT, 1, 40], [TEXT]]);
      }, transport()),
  );
}
check(
  "planRetryJobs selects by id, URN, queue and queues, and has codes for what it refuses",
  () =>
    failing(async ({ bq, fail }) => {
      await fail("a"), await fail("b", { urn: PART }), await fail("c", { queue: "mail" });
      const ids = async (options: object) =>
        (await ops.planRetryJobs(bq, options)).sample.map(({ id }) => id).sort().join("");
      for (
        const [options, wanted] of [
          [{ urn: URN }, "ac"],
          [{ urn: "photos:resize" }, "b"],
          [{ urn: "users:*", queues: ["mail"] }, "c"],
          [{ queue: "orders", receive: true }, "ab"],
          [{ queue: "orders", urn: URN }, "a"],
          [{ id: "a", urn: PART }, ""],
          [{ id: "none" }, ""],
        ] as const
      ) same(await ids(options), wanted);
      for (const options of [{}, { queue: "orders", queues: ["mail"] }]) {
        await assert.rejects(ids(options), { code: "invalid_option" });
      }
      await assert.rejects(ids({ id: "a", signal: AbortSignal.abort() })),
        await app(
          {},
          (plain) => assert.rejects(ops.planRetryJobs(plain, { id: "a" }), { code: "unsupported" }),
        );
    }),
);
check(
  "planRetryJobs names what it skips, runs only the latest letter, and takes an expired job by its id",
  () =>
    failing(async ({ bq, jobs, fail, mend, reach, ahead, ran, letters }) => {
      await fail("expired"), ahead(2 * HOUR);
      for (const id of ["done", "twice", "waiting", "cancelled", "moved"]) await fail(id);
      await fail("done", { n: "good" }),
        await fail("twice", { n: "latest" }),
        await fail("moved", { queue: "mail" });
      for (const messageId of ["waiting", "cancelled"]) {
        await jobs.publish(URN, {}, { messageId, delayMs: HOUR });
      }
      const plan = await jobs.cancel("cancelled").then(() =>
        ops.planRetryJobs(bq, { queue: "orders" })
      );
      has(plan, {
        count: 1,
        skipped: { noRecord: 1, done: 1, older: 1, waiting: 1, cancelled: 1, otherJob: 1 },
      }),
        mend(),
        await plan.apply(),
        await (await ops.planRetryJobs(bq, { id: "expired" })).apply();
      await reach("twice", "done"),
        await reach("expired", "done"),
        same([ran.sort(), await letters()], [["expired", "latest"], 5]);
    }),
);
check(
  "a parent is retried with its failed part and waits for it, unless that part is outside the allowed queues",
  () =>
    failing(async ({ bq, jobs, album, mend, reach, ran }) => {
      await album("album"),
        mend(),
        has(await ops.planRetryJobs(bq, { urn: ZIP, queues: ["orders"] }), {
          count: 0,
          skipped: { partsElsewhere: 1 },
        });
      await assert.rejects(ops.planRetryJobs(bq, { id: "album", queues: ["orders"] }), {
        code: "invalid_option",
      }), has(await (await ops.planRetryJobs(bq, { id: "album" })).apply(), { done: 2 });
      await once(bq),
        has(await jobs.status("album"), {
          state: "waiting",
          parts: { total: 2, ended: 1, failed: 0 },
        }),
        await reach("album", "done"),
        same(ran, ["large", "parent"]);
    }),
);
check(
  "a retried job can fail and be retried again, and can be cancelled",
  () =>
    failing(async ({ bq, jobs, fail, mend, reach, ran }) => {
      const retry = async () =>
        has(await (await ops.planRetryJobs(bq, { urn: URN })).apply(), { done: 2 });
      await fail("a"),
        await fail("b"),
        await retry(),
        await reach("a", "failed"),
        await reach("b", "failed"),
        await retry(),
        mend(),
        same(await jobs.cancel("a"), true),
        await reach("b", "done"),
        same(ran, ["b"]);
    }),
);
check(
  "a retry whose send is refused reports that; its job still runs once, and a repeat removes the letter",
  (inner: Transport = memory(), isFull = false) =>
    failing(
      async ({ bq, fail, mend, reach, ahead, ran, letters }) => {
        const retry = async () => (await ops.planRetryJobs(bq, { id: "a" })).apply();
        await fail("a"),
          mend(),
          isFull = true,
          has(await retry(), { done: 0, failed: 1, error: THERE }),
          isFull = false;
        await retry(),
          ahead(60_000),
          await reach("a", "done"),
          same([ran, await letters()], [["a"], 0]);
      },
      but(inner, {
        publish: (...given: Parameters<Transport["publish"]>) =>
          isFull
            ? Promise.resolve(
              given[1].map(() => ({ status: "failed", error: new Error("refused") })),
            )
            : inner.publish(...given),
      }),
    ),
);

// ---- The command and the inspector
/** Runs the command, and demands its exit code. Gives the lines of the output, parsed after --json. */
async function cli(at: number, code: number, line: string): Promise<any[]> {
  const ran = { out: "", err: "" };
  const stream = (name: "out" | "err") => ({
    write: (part: string, done?: () => void) => (ran[name] += part, done?.(), true),
    on: nothing,
  });
  const ended = await run(line.split(" "), {
    stdin: Readable.from([]),
    stdout: stream("out"),
    stderr: stream("err"),
    env: { BQ_URL: db(at) },
    cwd: dir,
    signal: new AbortController().signal,
  });
  assert.equal(ended, code, `bq ${line} ended with ${ended}, not ${code}: ${ran.out}${ran.err}`);
  return ran.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
check(
  "bq jobs retry: id, --urn, --queue, --rate, --receive, the dry run, consent, JSON and exit codes",
  () =>
    failing(async ({ fail, states }) => {
      await fail("a"),
        await fail("b", { urn: PART }),
        await fail("c", { queue: "mail" }),
        await fail("d"),
        await fail("e"),
        await fail("e", { n: "good" });
      for (
        const [code, words] of [
          [2, "a"],
          [2, "--yes"],
          [2, "--urn= --yes"],
          [1, "none --yes"],
          [1, "none --dry-run"],
          [1, "e --yes"],
          [0, "--urn none:* --yes"],
        ] as const
      ) await cli(3, code, `jobs retry ${words}`);
      has([await cli(3, 0, "jobs retry a --dry-run --json"), await states("a")], [[{
        action: "retry",
        count: 1,
        done: 0,
        dryRun: true,
        targets: { orders: 1 },
      }], ["failed"]]);
      for (const words of ["a", "--urn photos:* --receive", "--queue mail --rate 50"]) {
        has(await cli(3, 0, `jobs retry ${words} --yes --json`), [{
          action: "retry",
          count: 1,
          done: 1,
          failed: 0,
          missing: 0,
          stopped: false,
          error: null,
        }]);
      }
      has([await cli(3, 3, "jobs retry --queue orders --yes --json"), await states(..."abcde")], [[{
        done: 1,
        skipped: { done: 1 },
      }], ["waiting", "waiting", "waiting", "waiting", "done"]]);
    }, redis(db(3))),
);
check(
  "bq jobs list and show have dueAtMs and sinceMs, and --urn takes a short form or a pattern",
  () =>
    failing(async ({ jobs }) => {
      const dueAtMs = Date.now() + HOUR;
      await jobs.publish(URN, {}, { messageId: "later", at: new Date(dueAtMs) }),
        await jobs.publish(PART, {}, { messageId: "ready" });
      for (const words of ["show later", "list --state waiting --urn users:export"]) {
        has(
          (await cli(4, 0, `jobs ${words} --json`)).map((job) =>
            Math.abs(job.dueAtMs - dueAtMs) < 30_000
          ),
          [true],
        );
      }
      has(await cli(4, 0, "jobs list --state waiting --urn photos:* --json"), [{
        id: "ready",
        dueAtMs: undefined,
        sinceMs: THERE,
      }]), same(await cli(4, 0, "jobs list ordres --json"), []);
    }, redis(db(4))),
);
check(
  "the inspector's /retry makes a plan, and only with write, in its queues and from its own origin",
  () =>
    failing(async ({ bq, fail, states }) => {
      const [reader, writer, other] = [{}, { write: true }, { write: true, queues: ["mail"] }].map((
          more,
        ) => inspector(bq, { authorize: () => true, ...more })
        ),
        HOME = "http://127.0.0.1";
      const post = (serve: typeof reader, path: string, origin = HOME) =>
        serve!(new Request(`${HOME}/${path}`, { method: "POST", headers: { origin } }));
      await fail("a"),
        same(
          await Promise.all(
            [reader!, writer!].map(async (serve) =>
              /retry\?id=a/.test(await (await serve(new Request(`${HOME}/jobs?id=a`))).text())
            ),
          ),
          [false, true],
        );
      for (
        const refused of [
          post(reader, "retry?id=a"),
          post(other, "retry?id=a"),
          post(writer, "retry?id=a", `${HOME}:2`),
        ]
      ) assert.ok((await refused).status >= 400);
      const { search } = new URL((await post(writer, "retry?id=a")).headers.get("location")!, HOME);
      same(await states("a"), ["failed"]),
        await post(writer, `apply${search}`),
        await soon(async () => (await states("a"))[0] === "waiting");
    }),
);

// ---- Plug-ins that are added twice
const KEY = new Uint8Array(32).fill(7), tracer = () => new BasicTracerProvider().getTracer("shop");
const encrypting = (field = "email") =>
  gdpr({
    cipher: new AesGcmCipher(KEY),
    schemas: {
      schemaFor: () => ({
        properties: { [field]: { "type": "string", "x-gdpr-sensitive": true } },
      }),
    },
  });
const PAIRS = {
  gdpr: (isSame: boolean) => [encrypting(), encrypting(isSame ? "email" : "name")],
  idempotent: (
    isSame: boolean,
    store = new InMemoryStore(),
  ) => [idempotent(store), idempotent(isSame ? store : new InMemoryStore())],
  otel: (
    isSame: boolean,
    first = tracer(),
  ) => [otel({ tracer: first }), otel({ tracer: isSame ? first : tracer() })],
};
for (const [name, pair] of Object.entries(PAIRS)) {
  check(`pluginRepeated warns once of ${name} twice, and not of a pair that works`, async () => {
    for (const isSame of [true, false]) {
      await app(
        {},
        async (bq, of, seen: unknown[] = [], data = { email: "ada@example.com", name: "Ada" }) => {
          pair(isSame).forEach((plugin) => bq.use(plugin)),
            bq.handle(URN, (given) => void seen.push(given)),
            await bq.publish(URN, data),
            await bq.publish(URN, data),
            void bq.run().catch(nothing);
          await soon(() => isSame ? of("pluginRepeated").length : seen.length === 2),
            has(of("pluginRepeated"), isSame ? [{ level: "warn", message: THERE }] : []),
            isSame || same(seen, [data, data]);
        },
      );
    }
  });
}
check("BabelPublisher warns with pluginRepeated too", async (codes: unknown[] = []) => {
  await using publisher = new BabelPublisher(memory(), {
    onEvent: (event) => void (event.type === "warning" && codes.push(event.code)),
  });
  await publisher.use(encrypting()).use(encrypting()).publish(URN, { email: "ada@example.com" }),
    assert.ok(codes.includes("pluginRepeated"));
});

// ---- Other languages and realms
check(
  "the cipher and a key ring read PHP's order of nonce, tag and bytes, and write the tag last",
  async () => {
    const nonce = randomBytes(12),
      php = createCipheriv("aes-256-gcm", KEY, nonce),
      sealed = Buffer.concat([php.update(TEXT), php.final()]),
      text = Buffer.concat([nonce, php.getAuthTag(), sealed]).toString("base64"),
      other = new Uint8Array(32);
    for (
      const cipher of [new AesGcmCipher(KEY), keyRing({ current: "other", keys: { other, KEY } })]
    ) same(Buffer.from(await cipher.decrypt(text)).toString(), TEXT);
    await assert.rejects(new AesGcmCipher(other).decrypt(text), { name: "DecryptError" });
    const ours = Buffer.from(
        await new AesGcmCipher(KEY).encrypt(new TextEncoder().encode(TEXT)),
        "base64",
      ),
      reader = createDecipheriv("aes-256-gcm", KEY, ours.subarray(0, 12));
    reader.setAuthTag(ours.subarray(-16)),
      same(Buffer.concat([reader.update(ours.subarray(12, -16)), reader.final()]).toString(), TEXT);
  },
);
check(
  "the filter queue: finds the work queue behind a URL of SQS or a side queue, and a redrive takes the name in a URL",
  () =>
    app({}, async (bq) => {
      for (
        const [id, original_queue] of Object.entries({
          url: "https://sqs.example.com/123456789012/orders",
          symfony: "delay_messages_orders_1000_retry",
          side: "orders.retry",
          other: "mail",
        })
      ) {
        const meta = {
            id,
            queue: "orders",
            lang: "php",
            schema_version: 1,
            created_at: Date.now(),
          },
          dead_letter = {
            reason: "failed",
            error: "down",
            failed_at: Date.now(),
            original_queue,
            attempts: 3,
            lang: "php",
          };
        await bq.publishRaw(
          "failed",
          Buffer.from(
            JSON.stringify({
              job: URN,
              trace_id: crypto.randomUUID(),
              data: {},
              meta,
              attempts: 0,
              dead_letter,
            }),
          ),
        );
      }
      same(
        (await Array.fromAsync(ops.search(bq, "failed", { where: "queue:orders" }))).map(({ id }) =>
          id
        ),
        ["url", "symfony", "side"],
      );
      await redrive(bq, "failed", { select: ({ meta }) => meta.id === "url" }),
        has(await bq.size("orders"), { ready: 1 });
    }),
);
check(
  "bytes of another realm serve as a body and as the key of a cipher",
  () =>
    app({}, async (bq, _, bytes = runInNewContext("new Uint8Array(32).fill(7)")) => {
      await bq.publishRaw("orders", bytes),
        has([await bq.size(), [
          ...await new AesGcmCipher(KEY).decrypt(
            await new AesGcmCipher(bytes).encrypt(new Uint8Array([1])),
          ),
        ]], [{ ready: 1 }, [1]]);
    }),
);

// ---- The outbox
async function withRow(options = {}) {
  const database = new DatabaseSync(":memory:"), store = sqliteStore(database, options);
  await store.migrate(), await app({}, (bq) => new Outbox(bq, store).publish(database, URN, {}));
  return { store, rows: () => database.prepare("SELECT attempts FROM babelqueue_outbox").all() };
}
check(
  "drain deletes rows whose keepPublishedMs is over, but not with a limit or with backlogIntervalMs: 0",
  () =>
    app({}, async (bq) => {
      const { store, rows } = await withRow({ keepPublishedMs: 1 }),
        relay = new OutboxRelay(bq, store);
      await relay.flush(),
        await sleep(1_100),
        await relay.drain(5),
        await new OutboxRelay(bq, store, { backlogIntervalMs: 0 }).drain(),
        same(rows().length, 1),
        await relay.drain(),
        same(rows().length, 0);
    }),
);
check(
  "flush and drain reject at a refused token or a closed client, and the row keeps its attempts and is free",
  async () => {
    const gateway = await startBridge(server.port),
      { store, rows } = await withRow(),
      over = (token: string) => redisHttp({ url: gateway.url, credentials: { token } });
    for (const how of ["flush", "drain"] as const) {
      await app({}, (bq) => assert.rejects(new OutboxRelay(bq, store)[how]()), over("expired"));
    }
    await app(
      {},
      (bq, _, relay = new OutboxRelay(bq, store)) =>
        bq.close().then(() => assert.rejects(relay.flush(), { code: "closed" })),
      over(TOKEN),
    ), has(rows(), [{ attempts: 0 }]);
    await app(
      {},
      async (bq) => has(await new OutboxRelay(bq, store).flush(), { published: 1 }),
      over(TOKEN),
    ), await gateway.close();
  },
);

// ---- Pulsar's native client
check(
  "a worker reports an outage by isConnected of a Pulsar consumer, recovers, and also runs without that method",
  () =>
    withHttp(() => new Response(null, { status: 404 }), async (adminUrl) => {
      for (const tells of [true, false]) {
        let isUp = true;
        const clock = fakeClock(),
          done = () => Promise.resolve(),
          consumer = {
            receive: () => new Promise<never>(nothing),
            acknowledge: done,
            negativeAcknowledge: nothing,
            close: done,
            ...(tells && { isConnected: () => isUp }),
          };
        const ifUp = <T>(value: T) =>
          isUp ? Promise.resolve(value) : Promise.reject(new Error("ConnectError"));
        const client = {
            subscribe: () => ifUp({ ...consumer }),
            createProducer: () => ifUp({ send: done, close: done }),
            getPartitionsForTopic: (topic: string) => ifUp([topic]),
          },
          types: string[] = [];
        const bq = new BabelQueue(pulsar({ client, adminUrl }), {
          clock,
          deadLetter: true,
          onEvent: ({ type }) => void types.push(type),
        }).handle(URN, nothing);
        const healthy = () => soon(async () => (await clock.advance(500), bq.health().ok));
        void bq.run().catch(nothing),
          await healthy(),
          types.length = 0,
          isUp = false,
          await clock.advance(40_000),
          same([types.includes("disconnected"), bq.health().ok], [tells, !tells]),
          isUp = true,
          await healthy();
      }
    }),
);

/** Never runs: `deno check` shows that the types of the release still compile. */
async function _types(
  bq: BabelQueue,
  text: string | undefined,
  signal: AbortSignal,
  consumer: Omit<PulsarClientConsumer, "isConnected">,
) {
  const plan = await ops.planRetryJobs(bq, {
    id: text,
    urn: text,
    queue: text,
    queues: ["a"] as const,
    receive: true,
    signal,
  }) satisfies ops.Plan;
  plan.skipped["done"]?.toFixed(),
    plan.sample[0]?.id.trim(),
    (await plan.apply({ rate: 5, signal })).done.toFixed();
  "pluginRepeated" satisfies WarningCode,
    [consumer, { ...consumer, isConnected: () => true }] satisfies PulsarClientConsumer[];
}
