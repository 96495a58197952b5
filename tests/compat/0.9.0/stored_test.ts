// deno-lint-ignore-file no-explicit-any
/**
 * Reads what release 0.9.0 stored and 0.8.0 did not: the time of a job's last cancel, groups
 * without a deadline, the end of a pause, native properties in timers and exports, what was written
 * over HTTP, and the rows of `outbox.statement`. The four data files are frozen: never generate
 * them again. Each time in them lies in 2200. Artemis belongs to the long run.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { fileURLToPath } from "node:url";
import { artemis } from "@bq/artemis";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { type Companion, memoryCompanion, sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { planImport, planSendTimers, searchTimers, statuses } from "@bq/core/operations";
import { OutboxRelay, postgresStore, sqliteStore } from "@bq/core/outbox";
import { pgExecutor, sqliteExecutor } from "@bq/core/sql";
import { systemClock, type Transport } from "@bq/core/transport";
import { redis, redisCompanion } from "@bq/redis";
import * as http from "@bq/redis/http";
import { Redis } from "ioredis";
import pg from "pg";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";
import { Peer } from "../../transports/artemis/peer.ts";
import { TOKEN, withBridge } from "../../transports/redis/http_bridge.ts";

const file = (end: string) =>
    readFileSync(fileURLToPath(new URL(`./stored.${end}`, import.meta.url)), "utf8"),
  frozen = JSON.parse(file("json"));
const URN = "urn:babel:users:export",
  ZIP = "urn:babel:albums:zip",
  PAGE = "urn:babel:pages:read",
  TEXT = "Zoë 😀 \"q\" 'a' \\ / $1 ? \u2028\x7f\n",
  BIG = 9007199254740993n,
  MINUTE = 60_000,
  HOUR = 3_600_000,
  THEN = Date.UTC(2200, 0, 1);
const data = (n: unknown) => ({ n, big: BIG, text: TEXT });
const OWN = { own: true },
  noStores = await brokers.absentRedis(OWN) || await brokers.absentSql("postgres", OWN),
  noArtemis = IS_SHORT_RUN || noStores || await brokers.absentArtemis(OWN);
const same = (what: string, got: unknown, wanted: unknown) =>
  assert.deepEqual({ [what]: structuredClone(got) }, { [what]: wanted });
const opens = (name: string, run: () => Promise<unknown>, ignore: typeof noArtemis = noStores) =>
  test(`what 0.9.0 stored opens whole: ${name}`, async () => void await run(), {
    sanitize: false,
    ignore,
    timeoutMs: 300_000,
  });
/** One run as a text: `n`, if the rest of the data is whole, and a header. */
const textOf = ({ n, big, text }: any, { headers }: any) =>
  `${big === BIG && text === TEXT ? n : "spoiled"} ${headers.plan ?? ""}`.trim();
/** Runs one part with a client, so long after the data was stored. `work(queue)` gives the runs there, and `ends` the result or else the state of each job. */
async function at(
  what: string,
  ms: number,
  place: () => [Transport, Companion | true],
  part: (
    bq: BabelQueue,
    work: (queue: string) => Promise<string[]>,
    ends: (...ids: string[]) => Promise<unknown[]>,
    jobs: Jobs,
  ) => Promise<unknown>,
  passedMs = () => 0,
) {
  try {
    const [transport, companion] = place(),
      bq = new BabelQueue(transport, {
        companion,
        clock: { ...systemClock, now: () => THEN + ms + passedMs() },
        deadLetter: true,
        maxAttempts: 9,
        onEvent() {},
      }),
      jobs = new Jobs(bq),
      ran: string[] = [];
    bq.handle(PAGE, (given, ctx) => void ran.push(textOf(given, ctx)), { bigint: true });
    jobs.handle(URN, (given, ctx) => (ran.push(textOf(given, ctx)), `new ${given.n}`), {
      bigint: true,
    });
    jobs.handle(
      ZIP,
      async (
        given,
        ctx,
      ) => (ran.push(textOf(given, ctx)),
        (await ctx.parts()).map(({ state, result }) => result ?? state)),
      { bigint: true },
    );
    const work = async (queue: string) => {
      while ((await bq.consume({ queue, waitMs: 0 })).handled > 0);
      return ran.splice(0).sort();
    };
    await part(
      bq,
      work,
      (...ids) =>
        Promise.all(
          ids.map((id) => jobs.status(id).then((status) => status?.result ?? status?.state)),
        ),
      jobs,
    ).finally(() => bq.close());
  } catch (error) {
    throw new Error(`${what} after ${ms} ms`, { cause: error });
  }
}

let server: brokers.RunningBroker, postgres: brokers.RunningBroker, pool: pg.Pool;
const sqlite = new DatabaseSync(":memory:"),
  broker = brokers.brokerOfFile(noArtemis, () => brokers.startArtemis(OWN));
brokers.aroundFile(async () => {
  if (noStores) return;
  [server, postgres] = await Promise.all([
    brokers.startRedis(OWN),
    brokers.startSql("postgres", OWN),
  ]), pool = new pg.Pool({ connectionString: postgres.url }).on("error", () => {});
  const raw = new Redis(server.url);
  for (const [command, ...args] of frozen.redis) {
    await raw.call(
      command,
      ...args.map((one: any) => one.hex ? Buffer.from(one.hex, "hex") : one),
    );
  }
  raw.disconnect(), sqlite.exec(file("sqlite.sql")), await pool.query(file("postgres.sql"));
}, async () => {
  if (!noStores) await pool.end(), await server.stop(), await postgres.stop();
});
const STORES: Record<string, () => Companion> = {
  redis: () => redisCompanion(server.url),
  sqlite: () => sqlCompanion(sqliteExecutor(sqlite)),
  postgres: () => sqlCompanion(pgExecutor(pool)),
};

// ---- Cancels, groups and a pause
for (const [name, companion] of Object.entries(STORES)) {
  opens(`cancels, groups and a pause in ${name}`, async (store = new MemoryStore()) => {
    await at(name, 5_000, () => [memory({ store }), companion()], async (bq, work, ends) => {
      const { pausedUntilMs } = (await statuses(bq, { queues: ["paused"] }))[0]!.status;
      same(
        `${name} the end of a pause after a 429`,
        Math.abs(pausedUntilMs! - THEN - HOUR / 2) < 5 * MINUTE,
        true,
      );
      same(
        `${name} the states of the jobs`,
        await ends("twice", "restarted", "corrected", "group", "sentNow"),
        ["cancelled", "waiting", "old correction", "waiting", "waiting"],
      );
      for (const [of, queue, body] of frozen.bodies) {
        if (of === name) {
          await bq.publishRaw(queue, Buffer.from(body));
        }
      }
      same(`${name} a message from between two cancels does not run`, [
        await work("twice"),
        await ends("twice"),
      ], [[], ["cancelled"]]);
      await bq.publish(URN, data("later"), { queue: "twice", messageId: "twice" }),
        same(`${name} one from after both does`, [await work("twice"), await ends("twice")], [[
          "later",
        ], ["new later"]]);
      same(`${name} a job that was started anew runs, and its cancelled duplicate does not`, [
        await work("restarted"),
        await ends("restarted"),
      ], [["restarted"], ["new restarted"]]);
      same(`${name} a cancelled duplicate does not run after its correction`, [
        await work("corrected"),
        (await bq.size("corrected")).ready,
      ], [[], 0]);
      same(`${name} a cancelled duplicate does not start a parent`, [
        await work("group"),
        await ends("group"),
      ], [[], ["waiting"]]);
      await (await planSendTimers(bq, "sentNow", { where: "id=sentNow" })).apply(),
        same(`${name} a parent that is sent now runs`, [
          await work("sentNow"),
          await ends("sentNow"),
        ], [["sentNow"], [["old 0", "waiting"]]]);
    });
    await at(
      name,
      2 * HOUR,
      () => [memory({ store }), companion()],
      async (_, work, ends) =>
        same(`${name} the last part runs, and then its job`, [
          await work("group"),
          await ends("group"),
        ], [["1", "group"], [["old 0", "new 1"]]]),
    );
  });
}

// ---- What was written over HTTP, read over HTTP and over TCP
for (
  const [name, own, keyPrefix] of [["HTTP", {}, undefined], ["HTTP with prefixes", {
    layout: "zset",
    prefix: "shop:",
  }, { keyPrefix: "shop:companion" }]] as const
) {
  opens(name, () =>
    withBridge(server.port, async (gateway) => {
      const options = { url: gateway.url, credentials: { token: TOKEN }, ...own },
        IDS = ["job", "cancelledJob", "laterJob", "album"];
      const edge = (): [
          Transport,
          Companion,
        ] => [http.redisHttp(options), http.redisHttpCompanion({ ...options, ...keyPrefix })],
        worker = (): [
          Transport,
          Companion | true,
        ] => [redis(server.url, own), keyPrefix ? redisCompanion(server.url, keyPrefix) : true];
      await at(name, 5_000, edge, async (bq, _, ends, jobs) => {
        same(`${name}: the edge reads its jobs`, await ends(...IDS), [
          "waiting",
          "cancelled",
          "waiting",
          "waiting",
        ]),
          same(`${name}: the edge cancels what still waits`, [
            await bq.cancel("toCancel"),
            await bq.cancel("withdrawn"),
          ], [true, false]);
        await bq.publish(PAGE, data("replaced"), {
          queue: "edge",
          messageId: "toReplace",
          cancelable: true,
          delayMs: HOUR,
        }), await jobs.publish(URN, data("second click"), { queue: "edge", messageId: "job" });
      });
      await at(name, 50 * MINUTE, worker, async (bq, work) => {
        same(`${name}: the jobs run once, and nothing runs early`, await work("edge"), [
          "0",
          "1",
          "album",
          "job",
        ]);
        if (!keyPrefix) {
          same(
            `${name}: a body that is not UTF-8 has kept its bytes`,
            (await Array.fromAsync(searchTimers(bq, "bytes"))).map(({ body }) =>
              Buffer.from(body).toString("hex")
            ),
            ["00ff80c3280a7b"],
          );
        }
      });
      await at(name, 70 * MINUTE, worker, async (_, work) =>
        same(`${name}: the timers run, each in its last version`, await work("edge"), [
          "delayed",
          "edit2",
          "laterJob",
          "replaced",
        ]));
      await at(name, 70 * MINUTE, edge, async (_, __, ends) =>
        same(`${name}: the edge reads the results`, await ends(...IDS), [
          "new job",
          "cancelled",
          "new laterJob",
          ["new 0", "new 1"],
        ]));
    }));
}

// ---- The outbox: the rows, and then the same statements on the migrated table
for (
  const [name, storeOf, run] of [[
    "sqlite",
    () => sqliteStore(sqlite),
    (sql: string, params: any[]) => sqlite.prepare(sql).run(...params),
  ], [
    "postgres",
    () => postgresStore(pool),
    (sql: string, params: any[]) => pool.query(sql, params),
  ]] as const
) {
  opens(`the outbox in ${name}`, async (store = storeOf()) => {
    for (const kind of ["rows", "statements"]) {
      // The broker in memory has no keys, so this one notes them.
      const inner: Transport = memory(),
        keys: Record<string, unknown> = {},
        note = (
          { key, ...rest }: any,
        ) => (keys[JSON.parse(Buffer.from(rest.body).toString()).meta.id] =
          key instanceof Uint8Array ? [...key] : key ?? null,
          rest);
      const own: any = {
        capabilities: { ...inner.capabilities, keys: true },
        publish: (queue: string, messages: unknown[], ...rest: [any]) =>
          inner.publish(queue, messages.map(note), ...rest),
      };
      const keyed = new Proxy(inner, {
        get: (_, name, __, value = (name in own ? own : inner)[name]) =>
          typeof value === "function" ? value.bind(inner) : value,
      });
      await at(`${name} ${kind}`, 0, () => [keyed, true], async (bq, work) => {
        await store.migrate();
        if (kind === "statements") {
          for (const [of, sql, params] of frozen.statements) {
            if (of === name) await run(sql, params);
          }
        }
        await new OutboxRelay(bq, store).drain();
        const { pending, parked } = await store.backlog();
        same(`${name} the outbox's ${kind} keep ids and keys`, [
          keys.plain,
          keys.headers,
          keys.key,
          keys.bytes,
        ], [null, null, "größe?7", [0, 255]]);
        same(`${name} the outbox's ${kind} run whole, and the delayed one waits`, [
          await work("orders"),
          (await bq.size("orders")).delayed! + pending,
          parked,
        ], [["bytes", "headers Zoë", "key", "plain"], 1, 0]);
      });
    }
  });
}

// ---- Artemis. The broker discards a copy that has lost one of the properties of this filter, or its type.
const FILTER =
  `amount = 99 AND rate = 1.5 AND isUrgent = TRUE AND note = '' AND plan = 'Zoë' AND bq_app_id = 'billing' AND AMQPriority = 7 AND JMSCorrelationID = 'order-7' AND AMQTimestamp = ${
    THEN - HOUR
  }`;
opens("the native properties of Artemis", async () => {
  const peer = await Peer.connect(broker().port),
    lines = file("export.ndjson").split("\n").filter(Boolean),
    queues: [string, string[]][] = [...frozen.moved, [
      "imported",
      lines.map((line) => JSON.parse(line).id).sort(),
    ]];
  for (const [name] of queues) {
    await peer.manage("broker", "createAddress", name, "ANYCAST");
    await peer.manage(
      "broker",
      "createQueue",
      JSON.stringify({
        name,
        "address": name,
        "routing-type": "ANYCAST",
        "durable": true,
        "filter-string": name.startsWith("retry") ? `${FILTER} AND AMQGroupID = 'shop-7'` : FILTER,
      }),
    );
  }
  await peer.close();
  // The clock runs here, or the lease of a claim that has timed out on a busy machine would never end.
  const startMs = Date.now();
  await Promise.all(
    queues.map(([queue, ids]) =>
      at(
        queue,
        3 * HOUR,
        () => [
          artemis(broker().url, { scheduler: false }),
          (STORES[queue.split("-")[1]!] ?? memoryCompanion)(),
        ],
        async (bq) => {
          const ran: string[] = [], stop = new AbortController();
          if (queue === "imported") await (await planImport(bq, () => lines, { queue })).apply();
          bq.use(({ messageId, attempt }, next) => (ran.push(`${messageId} ${attempt}`), next()));
          await Promise.all([
            bq.run({ queue, signal: stop.signal, concurrency: 8 }),
            eventually(() => ran.length >= ids.length, { timeoutMs: 60_000 }).finally(() =>
              stop.abort()
            ),
          ]);
          same(
            `the copies of '${queue}' pass the filter`,
            ran.sort(),
            ids.map((id) => `${id} ${id.startsWith("retry") ? 2 : 1}`).sort(),
          );
        },
        () => Date.now() - startMs,
      )
    ),
  );
}, noArtemis);
