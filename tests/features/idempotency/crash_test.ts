/**
 * Workers of their own, killed between claim, effect and mark; many deliveries of one message over several
 * workers; stores that go away. Redis, PostgreSQL and MariaDB are real.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { mkdirSync, rmSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { Redis as Ioredis } from "ioredis";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { redis } from "@bq/redis";
import { bytes } from "../../fixtures/bytes.ts";
import {
  type ClaimingStore,
  idempotent,
  redisStore,
  sqlStore,
} from "../../../features/idempotency/mod.ts";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  type RunningBroker,
  startRedis,
  startSql,
} from "../../fixtures/brokers/mod.ts";
import { child, eventually, test } from "../../fixtures/harness.ts";
import { CLIENT_OPENERS, openSqlite, tableName } from "../../fixtures/databases.ts";
import type { Plan } from "./programs/idempotent_worker.ts";

const noRedis = await absentRedis({ own: true });
const noPostgres = await absentSql("postgres", { own: true });
const noMariadb = await absentSql("mariadb", { own: true });
const redisServer = brokerOfFile(noRedis, () => startRedis({ own: true, persistent: true }));
const postgresServer = brokerOfFile(noPostgres, () => startSql("postgres", { own: true }));
const mariadbServer = brokerOfFile(noMariadb, () => startSql("mariadb", { own: true }));

/** One delivery of the message: copies differ by a byte, or a sorted set would keep one of them. */
function bodyOf(copy: number): Uint8Array {
  return bytes(
    `{"job":"urn:babel:orders:created","trace_id":"t${copy}","data":{},"meta":{"id":"m-1",` +
      '"queue":"shop","lang":"go","schema_version":1,"created_at":1760000000123},"attempts":0}',
  );
}
const OUT = fileURLToPath(new URL("../../../.out/", import.meta.url));

/** The final output of a worker. */
interface Said {
  readonly runs: number;
  readonly duplicates: number;
  readonly deferred: number;
}

/** A queue and a store for some workers. */
interface Place {
  readonly plan: Plan;
  /** Counts the effects. */
  effects(): Promise<number>;
}

/** Makes queue, tables and messages for `use`, and takes the tables away. */
async function withPlace(
  client: Plan["client"],
  copies: number,
  use: (place: Place) => Promise<void>,
): Promise<void> {
  const table = tableName();
  const plan: Plan = {
    redisUrl: redisServer().url,
    queue: table,
    client,
    storeUrl: {
      redis: () => redisServer().url,
      postgres: () => postgresServer().url,
      pg: () => postgresServer().url,
      "Bun.sql": () => postgresServer().url,
      mysql2: () => mariadbServer().url,
      sqlite: () => `${OUT}${table}.db`,
    }[client](),
    table,
    transaction: false,
    concurrency: 1,
    workMs: 0,
    idleMs: 1_000,
  };
  const bq = new BabelQueue(redis({ url: plan.redisUrl, layout: "zset", retryAfterMs: 2_000 }), {
    queue: plan.queue,
  });
  for (let n = 0; n < copies; n++) await bq.publishRaw(plan.queue, bodyOf(n));
  await bq.close();
  if (client === "redis") {
    const connection = new Ioredis(plan.storeUrl);
    await use({ plan, effects: () => connection.llen(`${table}_effects`) });
    return void await connection.quit();
  }
  if (client === "sqlite") mkdirSync(OUT, { recursive: true });
  const { executor, close } = client === "sqlite"
    ? await openSqlite(plan.storeUrl)
    : CLIENT_OPENERS[client](plan.storeUrl);
  await sqlStore(executor, { table }).migrate();
  await executor.execute(`CREATE TABLE ${table}_effects (message_id VARCHAR(255))`);
  await use({
    plan,
    async effects() {
      const [row] = await executor.query(`SELECT COUNT(*) AS n FROM ${table}_effects`);
      return Number(row?.["n"]);
    },
  });
  for (const used of [table, `${table}_effects`]) await executor.execute(`DROP TABLE ${used}`);
  await close();
  if (client === "sqlite") rmSync(plan.storeUrl);
}

/** Runs a worker to its end, one that kills itself included. */
async function worker(plan: Plan): Promise<Said | undefined> {
  const program = "tests/features/idempotency/programs/idempotent_worker.ts";
  const args = ["run", "-A", "--no-check", program, JSON.stringify(plan)];
  const { code, timedOut, stdout, stderr } = await child("deno", args, { timeoutMs: 90_000 });
  assert.equal(timedOut, false, `it did not end: ${stderr}`);
  if (plan.dieAt === undefined) {
    assert.equal(code, 0, stderr);
    return JSON.parse(stdout);
  }
  assert.notEqual(code, 0, "it was to kill itself");
  assert.equal(stdout, "", "it was to kill itself");
  return undefined;
}

const CRASHES: readonly (readonly [Plan["client"], boolean, boolean])[] = [
  ["redis", false, noRedis],
  ["postgres", false, noRedis || noPostgres],
  ["postgres", true, noRedis || noPostgres],
  ["pg", true, noRedis || noPostgres],
  ["mysql2", false, noRedis || noMariadb],
  ["mysql2", true, noRedis || noMariadb],
  ["sqlite", true, noRedis],
];
for (const [client, transaction, ignore] of CRASHES) {
  for (const dieAt of ["claimed", "effect", "marked"] as const) {
    // Without a transaction the effect stands alone when the worker dies before the mark.
    const expected = dieAt === "effect" && !transaction ? 2 : 1;
    const how = transaction ? "with a transaction" : "without a transaction";
    const where = dieAt === "effect" ? "between effect and mark" : `once it had ${dieAt}`;
    test(
      `${client}, ${how}: a worker that is killed ${where} makes for ${expected} effect(s)`,
      async () => {
        await withPlace(client, 1, async ({ plan, effects }) => {
          await worker({ ...plan, transaction, dieAt });
          const before = await effects();
          assert.equal(before, dieAt === "claimed" || dieAt === "effect" && transaction ? 0 : 1);
          const said = await worker({ ...plan, transaction });
          assert.equal(await effects(), expected);
          const again = dieAt === "marked"
            ? { runs: 0, duplicates: 1 }
            : { runs: 1, duplicates: 0 };
          assert.deepEqual({ runs: said?.runs, duplicates: said?.duplicates }, again);
        });
      },
      { ignore, timeoutMs: 120_000 },
    );
  }
}

for (const client of ["redis", "postgres", "mysql2"] as const) {
  const ignore = noRedis || client === "postgres" && noPostgres || client === "mysql2" && noMariadb;
  test(
    `${client}: fifty deliveries of one message over three workers run its handler once`,
    async () => {
      await withPlace(client, 50, async ({ plan, effects }) => {
        const busy = { ...plan, concurrency: 17, workMs: 1_500, idleMs: 2_000 };
        const said = await Promise.all([worker(busy), worker(busy), worker(busy)]);
        const sum = (name: keyof Said): number =>
          said.reduce((all, one) => all + (one?.[name] ?? 0), 0);
        assert.equal(await effects(), 1);
        assert.deepEqual([sum("runs"), sum("duplicates")], [1, 49]);
        assert.ok(sum("deferred") > 0, "some came while the handler ran");
      });
    },
    { ignore, timeoutMs: 180_000 },
  );
}

/** A store whose server a test kills and starts again. */
const DOWN: readonly {
  readonly name: string;
  readonly ignore: boolean;
  readonly server: () => RunningBroker;
  readonly open: (url: string) => { store: ClaimingStore; close(): Promise<unknown> };
}[] = [
  {
    name: "redis",
    ignore: noRedis,
    server: redisServer,
    open(url) {
      const client = new Ioredis(url, { maxRetriesPerRequest: 1, retryStrategy: () => 50 });
      client.on("error", () => {});
      const store = redisStore(client, { prefix: `${tableName()}:` });
      return { store, close: () => Promise.resolve(client.disconnect()) };
    },
  },
  ...(["postgres", "pg", "mysql2"] as const).map((client) => ({
    name: client,
    ignore: client === "mysql2" ? noMariadb : noPostgres,
    server: client === "mysql2" ? mariadbServer : postgresServer,
    open(url: string) {
      const { executor, close } = CLIENT_OPENERS[client](url);
      return { store: sqlStore(executor, { table: tableName() }), close };
    },
  })),
];
for (const { name, ignore, server, open } of DOWN) {
  test(
    `${name}: a store that is down uses no attempt and fails no mark, and is used again when it is back`,
    async () => {
      const { store, close } = open(server().url);
      if ("migrate" in store) await (store.migrate as () => Promise<void>)();
      const events: BabelQueueEvent[] = [];
      const reported: string[] = [];
      const bq = new BabelQueue(memory(), {
        queue: "shop",
        deadLetter: true,
        maxAttempts: 1,
        onEvent: (event) => void events.push(event),
      });
      bq.use(idempotent(store, { leaseMs: 2_000, onStoreError: (id) => void reported.push(id) }));
      let runs = 0;
      bq.handle("urn:babel:orders:created", async () => {
        if (++runs === 1) await server().kill();
      });
      const count = (type: BabelQueueEvent["type"]): number =>
        events.filter((event) => event.type === type).length;
      const stop = new AbortController();
      const running = bq.run({ signal: stop.signal });
      try {
        await bq.publishRaw("shop", bodyOf(0));
        await eventually(() => count("handled") === 1, { timeoutMs: 60_000 });
        assert.deepEqual(reported, ["m-1"], "the mark was not written, and the message is settled");
        await bq.publish("urn:babel:orders:created", {});
        await eventually(() => count("dependencyFailed") > 0, { timeoutMs: 60_000 });
        assert.equal(runs, 1, "no handler while nothing can be claimed");
        await server().restart();
        await eventually(() => count("handled") === 2, { timeoutMs: 60_000 });
        assert.deepEqual([runs, count("deadLettered"), count("dropped")], [2, 0, 0]);
      } finally {
        stop.abort();
        await running;
        await bq.close();
        await close();
        if (count("handled") < 2) await server().restart();
      }
    },
    { ignore, timeoutMs: 200_000, sanitize: false },
  );
}
