// deno-lint-ignore-file no-explicit-any
/**
 * A program written against what release 0.12.0 added to the API. Never adapt it to a change of the
 * library. More keys in a result are allowed, and wording is not compared.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueOptions,
  type HandlerContext,
  memory,
  type WarningCode,
} from "@bq/core";
import { idempotent, InMemoryStore, sqlStore, withTransaction } from "@bq/core/idempotency";
import { type JobPublishOptions, Jobs } from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
import { sqliteExecutor } from "@bq/core/sql";
import { drain } from "@bq/core/testing";
import { type Subscription, systemClock, type Transport } from "@bq/core/transport";
import { inspector } from "@bq/cli/inspector";
import { redis } from "@bq/redis";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).then(() => true, () => false);
const OWN = { own: true }, ignore = await brokers.absentRedis(OWN);
/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown): void =>
  test(name, async () => void await run(), { sanitize: false, ignore, timeoutMs: 300_000 });
const same: (got: unknown, wanted: unknown) => void = assert.deepEqual;
const URN = "urn:babel:users:export", OTHER = "urn:babel:photos:resize", nothing = () => {};
const soon = async (holds: () => unknown) =>
  assert.ok(await until(holds, 20_000), `never: ${holds}`);
let server: brokers.RunningBroker;
brokers.aroundFile(async () => {
  if (!ignore) server = await brokers.startRedis(OWN);
}, async () => {
  if (!ignore) await server.stop();
});
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`;
/** Runs `work` with a client on the queue "orders" and the codes of its warnings, then closes it. */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue, codes: string[]) => unknown,
  transport: Transport = memory(),
) {
  const codes: string[] = [],
    onEvent = (event: any) => void (event.type === "warning" && codes.push(event.code));
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: { stack: true },
    maxAttempts: 1,
    shutdownTimeoutMs: 2_000,
    onEvent,
    ...options,
  });
  await Promise.resolve().then(() => work(bq, codes)).finally(() => bq.close());
}
const aborted = ({ signal }: { signal: AbortSignal }) =>
  new Promise((done) => signal.addEventListener("abort", done));

for (
  const [name, transport] of [["memory", () => memory()], ["Redis", () => redis(db(1))]] as const
) {
  check(
    `restart: "finished" on ${name} runs a done or failed id again, also under idempotent, and drops a publish while it is unfinished`,
    () =>
      app({ companion: true }, async (bq) => {
        const ran: number[] = [], jobs = new Jobs(bq.use(idempotent(new InMemoryStore())));
        const publish = (n: number, restart: boolean | "finished" = "finished") =>
          jobs.publish(URN, { n }, { messageId: "a", restart });
        const end = (state: string) =>
          soon(
            async () => (await bq.consume({ waitMs: 0 }),
              (await jobs.status("a"))?.state === state),
          );
        jobs.handle(
          URN,
          async (
            { n }: any,
          ) => (ran.push(n), await publish(-1), n === 3 ? Promise.reject(new Error("gone")) : n),
        );
        await publish(1),
          await publish(-2),
          await end("done"),
          await publish(-3, true),
          await publish(2),
          await end("done"),
          same(await jobs.result("a"), 2);
        await publish(3),
          await end("failed"),
          await publish(4),
          await end("done"),
          same([ran, await jobs.result("a")], [[1, 2, 3, 4], 4]);
        for (
          const options of [{ messageId: "a", restart: "always" }, { restart: "finished" }]
        ) {
          await assert.rejects(jobs.publish(URN, {}, options as never), { code: "invalid_option" });
        }
      }, transport()),
  );
}
check(
  "ctx.maxAttempts is the handler's limit, or else the client's, also in a job",
  () =>
    app({ companion: true, maxAttempts: 4 }, async (bq) => {
      const seen: unknown[] = [],
        note = (_: unknown, ctx: any) => void seen.push(ctx.maxAttempts),
        jobs = new Jobs(bq).handle("urn:babel:a:job", note, { maxAttempts: 7 });
      bq.handle(URN, note).handle(OTHER, note, { maxAttempts: 2 }),
        await bq.publish(URN, {}),
        await bq.publish(OTHER, {}),
        await jobs.publish("urn:babel:a:job", {}),
        await drain(bq),
        same(seen, [4, 2, 7]);
    }),
);

check(
  "Group.causes counts the folded causes, the most frequent first, and is absent without any",
  () =>
    app({}, async (bq) => {
      bq.handle(URN, ({ why }: any) =>
        Promise.reject(
          why ? new Error("fetch failed", { cause: new Error(why) }) : new Error("gone"),
        ));
      for (const why of ["EPIPE", "no shop 17", "no shop 28", ""]) await bq.publish(URN, { why });
      await bq.consume({ waitMs: 0 });
      const [first, second] = (await ops.groups(bq, "orders.dlq")).groups;
      same([
        first!.causes!.map(({ error, count }) => [/no shop|EPIPE/.exec(error)?.[0], count]),
        second!.causes,
      ], [[["no shop", 2], ["EPIPE", 1]], undefined]);
    }),
);
check(
  "the inspector's /retry?all=true obeys queue and where, refuses a foreign queue, and trial=true takes only a few",
  () =>
    app({ companion: true }, async (bq) => {
      const jobs = new Jobs(bq).handle(URN, ({ why }) => Promise.reject(new Error(`${why}`))),
        serve = inspector(bq, { authorize: () => true, queues: ["orders", "mail"], write: true }),
        origin = "http://127.0.0.1";
      const post = (path: string, body = "") =>
        serve(
          new Request(`${origin}/${path}`, {
            method: "POST",
            headers: { origin, "content-type": "application/x-www-form-urlencoded" },
            body,
          }),
        );
      const kinds = {
          mail: ["mail", "EPIPE", 1],
          access: ["orders", "EACCES", 1],
          pipe: ["orders", "EPIPE", 30],
        } as const,
        ids: string[][] = [];
      for (const [queue, why, length] of Object.values(kinds)) {
        ids.push(
          await Promise.all(Array.from({ length }, () => jobs.publish(URN, { why }, { queue }))),
        );
      }
      for (const queue of ["orders", "mail"]) await bq.consume({ queue, waitMs: 0 });
      const waiting = () =>
        Promise.all(ids.map(async (some) =>
          (await Promise.all(some.map((id) => jobs.status(id)))).filter((job) =>
            job!.state === "waiting"
          ).length
        ));
      async function retry(query: string, body?: string) {
        const { search } = new URL(
          (await post(`retry?all=true&${query}`, body)).headers.get("location")!,
          origin,
        );
        const progress = new URL((await post(`apply${search}`)).headers.get("location")!, origin);
        // The page offers to stop a plan for as long as it runs.
        await soon(async () =>
          !(await (await serve(new Request(progress))).text()).includes("stop?id=")
        );
        return await waiting();
      }
      assert.ok((await post("retry?all=true&queue=secret")).status >= 400);
      same([await retry("queue=mail"), await retry("where=error~EACCES")], [[1, 0, 0], [1, 1, 0]]);
      assert.ok((await retry("queue=orders", "trial=true"))[2]! <= 10),
        same(await retry("queue=orders"), [1, 1, 30]);
    }),
);

check(
  "clientOptions.keyPrefix goes before every key, on both layouts and in the companion, without a warning",
  async () => {
    for (const [layout, url] of [["legacy", db(2)], ["zset", db(3)]] as const) {
      await app({ companion: true }, async (bq, codes, raw = new Redis(url)) => {
        const jobs = new Jobs(bq).handle(URN, () => "Ada"), id = await jobs.publish(URN, {});
        await bq.consume({ waitMs: 0 }), await bq.publish(URN, {});
        const keys = await raw.keys("*").finally(() => raw.disconnect());
        same([
          await jobs.result(id),
          keys.length > 1,
          keys.filter((key) => !key.startsWith("shop:")),
          await Array.fromAsync(bq.transport.queues!()),
          codes.includes("setting"),
        ], ["Ada", true, [], ["orders"], false]);
      }, redis(url, { layout, clientOptions: { keyPrefix: "shop:" } }));
    }
  },
);
check(
  "queues({ cheap }) on a large Redis is at most a minute old, and without it is current",
  (aheadMs = 0) =>
    app(
      { clock: { ...systemClock, elapsed: () => systemClock.elapsed() + aheadMs } },
      async (bq, _, raw = new Redis(db(4))) => {
        await raw.eval("for n = 1, 80000 do redis.call('SET', 'cache:' .. n, '') end", 0).finally(
          () => raw.disconnect(),
        );
        const list = async (cheap?: boolean) =>
            (await Array.fromAsync(bq.transport.queues!(cheap ? { cheap } : {}))).sort().join(),
          add = (queue: string) => bq.publish(URN, {}, { queue });
        await add("a"),
          same(await list(true), "a"),
          await add("b"),
          same(await list(), "a,b"),
          await add("c"),
          aheadMs += 61_000,
          same(await list(true), "a,b,c");
      },
      redis(db(4)),
    ),
);
check(
  "handlerTimeoutOf of a transport's subscription gets the handler's limit, and its result counts",
  async (inner = memory(), asked: number[] = []) => {
    const but = (target: any, own: any) =>
      new Proxy(target, {
        get: (_, name) => own[name] ?? target[name]?.bind?.(target) ?? target[name],
      });
    const subscribe = async (...given: [any, any]) =>
      but(await inner.subscribe(...given), {
        handlerTimeoutOf: (ms: number) => (asked.push(ms), 20),
      });
    await app({}, async (bq) => {
      bq.handle(URN, (_, ctx) => aborted(ctx), { timeoutMs: 600_000 }),
        await bq.publish(URN, {}),
        void bq.run().catch(nothing);
      await soon(async () => (await bq.size("orders.dlq")).ready), same(asked[0], 600_000);
    }, but(inner, { subscribe }));
  },
);

const WARNINGS: Record<string, (bq: BabelQueue) => unknown> = {
  abortIgnored: (bq) =>
    bq.use(idempotent(new InMemoryStore())).handle(URN, (_, ctx) => aborted(ctx), {
      timeoutMs: 200,
    }),
  async workAfterMark(bq, store = sqlStore(sqliteExecutor(new DatabaseSync(":memory:")))) {
    const step = withTransaction(store, nothing);
    await store.migrate(),
      bq.handle(URN, async (data, ctx) => void (await step(data, ctx), await step(data, ctx)));
  },
  handlerSkipped: (bq) => bq.use((_ctx) => Promise.resolve()).handle(URN, nothing),
  publishSkipped: (bq) =>
    bq.use({ name: "log", publish: (message) => Promise.resolve(message.messageId) }),
  longDelay: (bq) => bq.handle(URN, nothing).publish(URN, {}, { delayMs: Date.now() + 60_000 }),
};
for (const [code, setUp] of Object.entries(WARNINGS)) {
  check(
    `the warning ${code}`,
    () =>
      app(
        {},
        async (
          bq,
          codes,
        ) => (await setUp(bq),
          await bq.publish(URN, {}),
          await bq.consume({ waitMs: 0 }),
          await soon(() => codes.includes(code))),
      ),
  );
}

/** Never runs: `deno check` shows that the types of the release still compile. */
function _types(
  ctx: HandlerContext,
  group: ops.Group,
  transport: Transport,
  keyPrefix: string | undefined,
) {
  ctx.attempt >= ctx.maxAttempts!,
    group.causes?.map(({ error, count }) => error.trim() + count.toFixed()),
    transport.queues?.({ cheap: true }),
    redis("redis://host", { clientOptions: { keyPrefix } });
  [{ restart: "finished" }, { restart: true }] satisfies JobPublishOptions[],
    [{ handlerTimeoutOf: (ms) => ms - 1 }] satisfies Partial<Subscription>[];
  [
    "abortIgnored",
    "workAfterMark",
    "handlerSkipped",
    "publishSkipped",
    "longDelay",
  ] satisfies WarningCode[];
}
