/**
 * Tests `features/idempotency/` with killed worker processes, concurrent deliveries of one message,
 * and store outages. It uses real Redis, PostgreSQL and MariaDB servers.
 *
 * A worker _claims_ a message's id, runs the handler, and then _marks_ the id as done. The
 * handler's _effect_ is to add one entry to a table or a list, so two effects mean that the work
 * was repeated.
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

/** Returns a copy of message `m-1`. Trace ids differ, or a sorted set would keep only one copy. */
function bodyOf(copy: number): Uint8Array {
  return bytes(
    `{"job":"urn:babel:orders:created","trace_id":"t${copy}","data":{},"meta":{"id":"m-1",` +
      '"queue":"shop","lang":"go","schema_version":1,"created_at":1760000000123},"attempts":0}',
  );
}
const OUTPUT_DIR = fileURLToPath(new URL("../../../.out/", import.meta.url));

/** The counts that a worker prints before it exits. */
interface WorkerCounts {
  readonly runs: number;
  readonly duplicates: number;
  readonly deferred: number;
}

/** The queue and the store that one test's workers share. */
interface Scenario {
  /** The settings of a worker process. */
  readonly plan: Plan;
  countEffects(): Promise<number>;
}

/** Publishes `copies` of one message, creates the tables, runs `use`, and drops the tables. */
async function withScenario(
  client: Plan["client"],
  copies: number,
  use: (scenario: Scenario) => Promise<void>,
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
      sqlite: () => `${OUTPUT_DIR}${table}.db`,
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
    await use({ plan, countEffects: () => connection.llen(`${table}_effects`) });
    await connection.quit();
    return;
  }
  if (client === "sqlite") mkdirSync(OUTPUT_DIR, { recursive: true });
  const { executor, close } = client === "sqlite"
    ? await openSqlite(plan.storeUrl)
    : CLIENT_OPENERS[client](plan.storeUrl);
  await sqlStore(executor, { table }).migrate();
  await executor.execute(`CREATE TABLE ${table}_effects (message_id VARCHAR(255))`);
  await use({
    plan,
    async countEffects() {
      const [row] = await executor.query(`SELECT COUNT(*) AS n FROM ${table}_effects`);
      return Number(row?.["n"]);
    },
  });
  for (const used of [table, `${table}_effects`]) await executor.execute(`DROP TABLE ${used}`);
  await close();
  if (client === "sqlite") rmSync(plan.storeUrl);
}

/** Runs a worker process until it exits. Returns undefined if `plan.dieAt` made it kill itself. */
async function runWorker(plan: Plan): Promise<WorkerCounts | undefined> {
  const program = "tests/features/idempotency/programs/idempotent_worker.ts";
  const args = ["run", "-A", "--no-check", program, JSON.stringify(plan)];
  const { code, timedOut, stdout, stderr } = await child("deno", args, { timeoutMs: 90_000 });
  assert.equal(timedOut, false, `the worker did not exit: ${stderr}`);
  if (plan.dieAt === undefined) {
    assert.equal(code, 0, stderr);
    return JSON.parse(stdout);
  }
  assert.notEqual(code, 0, "the worker exited normally instead of killing itself");
  assert.equal(stdout, "", `the worker should have killed itself, but printed: ${stdout}`);
  return undefined;
}

const CRASH_SETUPS: readonly { client: Plan["client"]; transaction: boolean; ignore: boolean }[] = [
  { client: "redis", transaction: false, ignore: noRedis },
  { client: "postgres", transaction: false, ignore: noRedis || noPostgres },
  { client: "postgres", transaction: true, ignore: noRedis || noPostgres },
  { client: "pg", transaction: true, ignore: noRedis || noPostgres },
  { client: "mysql2", transaction: false, ignore: noRedis || noMariadb },
  { client: "mysql2", transaction: true, ignore: noRedis || noMariadb },
  { client: "sqlite", transaction: true, ignore: noRedis },
];
for (const { client, transaction, ignore } of CRASH_SETUPS) {
  const crashes = [
    {
      dieAt: "claimed",
      when: "after the claim",
      effectsAfterCrash: 0,
      finalEffects: 1,
      nextWorker: { runs: 1, duplicates: 0 },
    },
    {
      dieAt: "effect",
      when: "between the effect and the mark",
      // A transaction rolls the effect back. Otherwise it stays, and the next worker repeats it.
      effectsAfterCrash: transaction ? 0 : 1,
      finalEffects: transaction ? 1 : 2,
      nextWorker: { runs: 1, duplicates: 0 },
    },
    {
      dieAt: "marked",
      when: "after the mark",
      effectsAfterCrash: 1,
      finalEffects: 1,
      nextWorker: { runs: 0, duplicates: 1 },
    },
  ] as const;
  for (const { dieAt, when, effectsAfterCrash, finalEffects, nextWorker } of crashes) {
    const how = transaction ? "with a transaction" : "without a transaction";
    const howOften = finalEffects === 1 ? "once" : "twice";
    test(
      `${client}, ${how}: if a worker is killed ${when}, the effect happens ${howOften}`,
      async () => {
        await withScenario(client, 1, async ({ plan, countEffects }) => {
          await runWorker({ ...plan, transaction, dieAt });
          assert.equal(await countEffects(), effectsAfterCrash);

          // The message is redelivered to a second worker.
          const counts = await runWorker({ ...plan, transaction });
          assert.equal(await countEffects(), finalEffects);
          assert.deepEqual({ runs: counts?.runs, duplicates: counts?.duplicates }, nextWorker);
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
      await withScenario(client, 50, async ({ plan, countEffects }) => {
        // Three workers with 17 slots each can hold all 50 deliveries concurrently.
        const busy = { ...plan, concurrency: 17, workMs: 1_500, idleMs: 2_000 };
        const workers = await Promise.all([runWorker(busy), runWorker(busy), runWorker(busy)]);
        const sum = (name: keyof WorkerCounts): number =>
          workers.reduce((total, counts) => total + (counts?.[name] ?? 0), 0);
        assert.equal(await countEffects(), 1);
        assert.equal(sum("runs"), 1);
        assert.equal(sum("duplicates"), 49);
        assert.ok(sum("deferred") > 0, "no delivery was deferred while the handler ran");
      });
    },
    { ignore, timeoutMs: 180_000 },
  );
}

/** The stores whose server a test kills and restarts. */
const RESTARTABLE_STORES: readonly {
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
for (const { name, ignore, server, open } of RESTARTABLE_STORES) {
  test(
    `${name}: a store outage fails no handled message and uses no attempt, and work resumes afterwards`,
    async () => {
      const { store, close } = open(server().url);
      if ("migrate" in store) await (store.migrate as () => Promise<void>)();
      const events: BabelQueueEvent[] = [];
      const storeErrorIds: string[] = [];
      const bq = new BabelQueue(memory(), {
        queue: "shop",
        deadLetter: true,
        maxAttempts: 1,
        onEvent: (event) => void events.push(event),
      });
      bq.use(
        idempotent(store, { leaseMs: 2_000, onStoreError: (id) => void storeErrorIds.push(id) }),
      );
      let runs = 0;
      bq.handle("urn:babel:orders:created", async () => {
        runs++;
        if (runs === 1) await server().kill();
      });
      const countEvents = (type: BabelQueueEvent["type"]): number =>
        events.filter((event) => event.type === type).length;
      const stop = new AbortController();
      const running = bq.run({ signal: stop.signal });
      try {
        // The handler kills the store. The mark fails, but the message still counts as handled.
        await bq.publishRaw("shop", bodyOf(0));
        await eventually(() => countEvents("handled") === 1, { timeoutMs: 60_000 });
        assert.deepEqual(storeErrorIds, ["m-1"]);

        // A second message cannot be claimed, so its handler does not run.
        await bq.publish("urn:babel:orders:created", {});
        await eventually(() => countEvents("dependencyFailed") > 0, { timeoutMs: 60_000 });
        assert.equal(runs, 1);

        // The store comes back, and the second message still has its only attempt.
        await server().restart();
        await eventually(() => countEvents("handled") === 2, { timeoutMs: 60_000 });
        assert.equal(runs, 2);
        assert.equal(countEvents("deadLettered"), 0);
        assert.equal(countEvents("dropped"), 0);
      } finally {
        stop.abort();
        await running;
        await bq.close();
        await close();
        if (countEvents("handled") < 2) await server().restart();
      }
    },
    { ignore, timeoutMs: 200_000, sanitize: false },
  );
}
