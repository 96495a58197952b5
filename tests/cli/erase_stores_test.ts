/**
 * Tests what `bq erase` leaves in Redis, PostgreSQL, MySQL and SQLite, by reading every key and row
 * without the library.
 *
 * Redis is the broker. The companion (timers and jobs) and the outbox are in the store under test.
 * Everything that a customer's messages and jobs store contains that customer's _canary_, a unique
 * text. Customer 4711 is erased, and customer 47110 must be unaffected.
 *
 * @module
 * @level long
 */

import { BabelQueue, type JsonObject, NonRetriableError } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { planErase } from "@bq/core/operations";
import {
  InMemoryOutboxStore,
  mysqlStore,
  Outbox,
  postgresStore,
  sqliteStore,
  type SqlOutboxStore,
} from "@bq/core/outbox";
import { mysqlExecutor, pgExecutor, type SqlExecutor, sqliteExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import mysql from "mysql2/promise";
import assert from "node:assert/strict";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import pg from "pg";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  RespClient,
  startRedis,
  startSql,
} from "../fixtures/brokers/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { assertExitCode, folderWith, folderWithConfig, runBq, valuesIn } from "./command.ts";

const MAIL = "urn:babel:mail:send";
const EXPORT = "urn:babel:exports:build";
const HOUR_MS = 3_600_000;
const ignore = await absentRedis({ own: true });
const broker = brokerOfFile(ignore, () => startRedis({ own: true }));

const canaryOf = (customer: number): string => `canary-${customer}-end`;

/** A database with the companion's tables and the outbox. */
interface Database {
  readonly url: string;
  readonly executor: SqlExecutor;
  readonly outbox: SqlOutboxStore;
  /** A statement that returns each table's `name`. */
  readonly listTables: string;
  query(statement: string): Promise<Record<string, unknown>[]>;
}

async function emptyRedis(): Promise<void> {
  const server = await RespClient.connect(broker().port);
  await server.call("FLUSHALL").finally(() => server.close());
}

/** Returns one line for each entry of each key. */
async function readRedis(): Promise<string[]> {
  const server = await RespClient.connect(broker().port);
  const readers: Record<string, (key: string) => Promise<string[]>> = {
    string: async (key) => [await server.text("GET", key)],
    list: (key) => server.list("LRANGE", key, 0, -1),
    set: (key) => server.list("SMEMBERS", key),
    zset: (key) => server.list("ZRANGE", key, 0, -1),
    hash: (key) => server.list("HGETALL", key),
    // The key has expired since it was listed.
    none: () => Promise.resolve([]),
  };
  const lines: string[] = [];
  try {
    for (const key of await server.list("KEYS", "*")) {
      const entries = await readers[await server.text("TYPE", key)]!(key);
      lines.push(...entries.map((entry) => `${key} ${entry}`));
    }
  } finally {
    await server.close();
  }
  return lines;
}

/** Returns one line for each row of each table. */
async function readTables({ listTables, query }: Database): Promise<string[]> {
  const textOf = (value: unknown) => value instanceof Uint8Array ? text(value) : String(value);
  const lines: string[] = [];
  for (const { name } of await query(listTables)) {
    const rows = await query(`SELECT * FROM ${name}`);
    lines.push(...rows.map((row) => `${name} ${Object.values(row).map(textOf).join(" ")}`));
  }
  return lines;
}

/** Leaves both customers' data in every kind of place. Only the queue `work` gets a worker. */
async function storeCustomers(url: string, database: Database | undefined): Promise<void> {
  const bq = new BabelQueue(redis(url), {
    companion: database ? sqlCompanion(database.executor) : true,
    deadLetter: true,
    retry: { baseMs: HOUR_MS, maxMs: HOUR_MS },
    onEvent() {},
  });
  const jobs = new Jobs(bq);
  const handle = ({ note, outcome }: JsonObject) => {
    if (outcome === "failed") throw new NonRetriableError(`no account for ${note}`);
    if (outcome === "retrying") throw new Error(`try ${note} later`);
    return { file: note! };
  };
  bq.handle(MAIL, handle);
  jobs.handle(EXPORT, async (data, ctx) => {
    await ctx.progress({ reading: data.note! });
    return handle(data);
  });
  try {
    for (const customer of [4711, 47110]) {
      const note = canaryOf(customer);
      const data = { customer, note };
      await bq.publish(MAIL, data, { queue: "mail" });
      await bq.publish(MAIL, data, { queue: "mail", delayMs: HOUR_MS, cancelable: true });
      await bq.schedule(`digest-${customer}`, { everyMs: 24 * HOUR_MS }, MAIL, data);
      for (const outcome of ["failed", "retrying"]) {
        await bq.publish(MAIL, { ...data, outcome }, { queue: "work" });
      }
      for (const outcome of ["done", "failed", "retrying"]) {
        const messageId = `${outcome}-${customer}`;
        await jobs.publish(EXPORT, { ...data, outcome }, { queue: "work", messageId });
      }
      // The parts do not repeat the customer's id. One finishes, and the other keeps waiting.
      const after = ["work", "photos"].map((queue) => ({ message: EXPORT, queue, data: { note } }));
      await jobs.publish(EXPORT, data, { queue: "albums", after });
      for (const status of database ? ["pending", "parked", "published"] : []) {
        const { executor, outbox, query } = database!;
        await executor.transaction((tx) =>
          new Outbox(bq, outbox).publish(tx, MAIL, { ...data, status }, { queue: "mail" })
        );
        await query(
          `UPDATE ${outbox.table} SET status = '${status}' WHERE body LIKE '%"status":"${status}"%'`,
        );
      }
    }
    await bq.consume({ queue: "work", waitMs: 0 });
    await eventually(async () => assert.equal((await bq.size("work.dlq")).ready, 4));
  } finally {
    await bq.close();
  }
}

async function assertErasesStores(database?: Database): Promise<void> {
  const { url } = broker();
  await emptyRedis();
  await database?.outbox.migrate();
  await storeCustomers(url, database);
  const linesOf = async (customer: number): Promise<string[]> =>
    [...await readRedis(), ...database ? await readTables(database) : []]
      .filter((line) => line.includes(canaryOf(customer))).sort();
  const erase = (flag: string) =>
    runBq(["erase", "--where", "data.customer:4711", "--json", flag], {
      cwd: folderWithConfig({ outbox: database?.outbox ?? false }),
      env: { BQ_URL: url, BQ_COMPANION: database?.url ?? url },
    });
  const ownLines = await linesOf(4711);
  const otherLines = await linesOf(47110);
  // 9 messages, timers and dead letters, 4 job records, and 3 outbox rows.
  assert.equal(ownLines.length, database ? 16 : 13, ownLines.join("\n"));

  assertExitCode(await erase("--dry-run"));
  assert.deepEqual(await linesOf(4711), ownLines);

  const [{ completeAtMs }] = valuesIn(assertExitCode(await erase("--yes")));
  assert.deepEqual(await linesOf(47110), otherLines);
  // The done job's message is gone, so its record stays until the reported time.
  const [doneJob, ...others] = await linesOf(4711);
  assert.deepEqual(others, []);
  assert.match(doneJob!, /"state":"done"/);
  const expiresAtMs = Number(/"expiresAtMs":(\d+)/.exec(doneJob!)?.[1]);
  assert.ok(expiresAtMs <= completeAtMs, `it expires at ${expiresAtMs}, after ${completeAtMs}`);
}

test("erase leaves only the customer's done job in Redis", () => assertErasesStores(), { ignore });

for (const queues of [[], ["mail"]]) {
  const command = ["erase", ...queues].join(" ");
  test(`${command} exits with 3 if the messages are in the other layout of Redis`, async () => {
    const { url } = broker();
    await emptyRedis();
    const bq = new BabelQueue(redis(url, { layout: "zset" }));
    await bq.publish(MAIL, { customer: 4711 }, { queue: "mail" }).finally(() => bq.close());
    const eraseOn = (BQ_URL: string) =>
      runBq(["erase", ...queues, "--where", "data.customer:4711", "--yes"], {
        cwd: folderWithConfig({ outbox: false }),
        env: { BQ_URL, BQ_COMPANION: url },
      });
    assert.match(assertExitCode(await eraseOn(url), 3).stderr, /^error: .*use layout=zset/m);
    assert.match(assertExitCode(await eraseOn(`${url}?layout=zset`)).stdout, /^Erased 1 item\./);
  }, { ignore });
}

const QUEUE_NAMES = [
  { what: "a mistyped name", queue: "mial", gap: /queue 'mial': .* data in 'mail'/ },
  { what: "a mistyped queue of timers", queue: "remidners", gap: /data in 'reminders'/ },
  { what: "a name that is closer to another queue", queue: "mail-e", gap: /data in 'mail'/ },
  {
    what: "an empty queue whose name is similar to another tenant's with the same id",
    queue: "mail2",
    gap: /If the name is right, nothing is left in it\. Erase 'mail' only if you meant/,
  },
  { what: "two names with a comma", queue: "mail,reports", gap: /the broker has no such queue/ },
  { what: "a wildcard", queue: "*", gap: /queue '\*': the broker has no such queue/ },
  { what: "an empty queue whose name is similar to another customer's", queue: "exports" },
];

for (const { what, queue, gap } of QUEUE_NAMES) {
  test(`erase on Redis exits with ${gap ? 3 : 0} for ${what}, and removes nothing`, async () => {
    const { url } = broker();
    await emptyRedis();
    const bq = new BabelQueue(redis(url), { companion: true });
    await bq.publish(MAIL, { customer: 4711 }, { queue: "mail" });
    await bq.publish(MAIL, { customer: 4711 }, { queue: "reminders", delayMs: HOUR_MS });
    await bq.publish(MAIL, { customer: 8 }, { queue: "reports" });
    await bq.publish(MAIL, { customer: 8 }, { queue: "mail-eu" });
    await bq.close();

    const ran = await runBq(["erase", queue, "--where", "data.customer=4711", "--yes"], {
      cwd: folderWithConfig({ outbox: false }),
      env: { BQ_URL: url, BQ_COMPANION: url },
    });
    assert.match(assertExitCode(ran, gap ? 3 : 0).stdout, /^Erased 0 items\./);
    if (gap) assert.match(ran.stderr, gap);
  }, { ignore });
}

const OUTBOX_ROWS = [
  { what: "the customer's row for a similar queue", queue: "mail", customer: 4711, gap: true },
  { what: "another customer's row for a similar queue", queue: "mail", customer: 8, gap: false },
  {
    what: "the customer's row for an unrelated queue",
    queue: "exports",
    customer: 4711,
    gap: false,
  },
];

for (const { what, queue, customer, gap } of OUTBOX_ROWS) {
  test(
    `on Redis, an empty queue is ${gap ? "a" : "no"} gap if the outbox has ${what}`,
    async () => {
      await emptyRedis();
      await using bq = new BabelQueue(redis(broker().url), { companion: true });
      const outbox = new InMemoryOutboxStore();
      await new Outbox(bq, outbox).publish(null, MAIL, { customer }, { queue });
      const { gaps } = await planErase(bq, {
        where: "data.customer=4711",
        queues: ["mial"],
        outbox,
      });
      const expected = "it is empty or misnamed, and the filter matches data in 'mail'";
      assert.deepEqual(gaps.map(({ text }) => text), gap ? [expected] : []);
    },
    { ignore },
  );
}

test("an abort stops an erasure's search of the outbox for similar queue names", async () => {
  await emptyRedis();
  await using bq = new BabelQueue(redis(broker().url), { companion: true });
  const controller = new AbortController();
  const outbox = new InMemoryOutboxStore();
  let pages = 0;
  outbox.allRows = function* () {
    while (pages < 50) {
      pages++;
      controller.abort(new Error("stopped"));
      yield [];
    }
  };
  const options = { where: "data.customer=4711", queues: ["mial"], outbox };
  await assert.rejects(planErase(bq, { ...options, signal: controller.signal }), /stopped/);
  assert.equal(pages, 1);
}, { ignore });

test("erase leaves only the customer's done job in SQLite", async () => {
  const path = join(folderWith(), "shop.db");
  const file = new DatabaseSync(path);
  // The command opens the same file a second time, for the companion.
  file.exec("PRAGMA busy_timeout = 30000");
  await assertErasesStores({
    url: `sqlite:${path}`,
    executor: sqliteExecutor(file),
    outbox: sqliteStore(file),
    listTables: "SELECT name FROM sqlite_master WHERE type = 'table'",
    query: (statement) => Promise.resolve(file.prepare(statement).all()),
  }).finally(() => file.close());
}, { ignore });

test("erase leaves only the customer's done job in postgres", async () => {
  const server = await startSql("postgres", { own: true });
  const pool = new pg.Pool({ connectionString: server.url });
  await assertErasesStores({
    url: server.url,
    executor: pgExecutor(pool),
    outbox: postgresStore(pool),
    listTables: "SELECT tablename AS name FROM pg_tables WHERE schemaname = current_schema()",
    query: async (statement) => (await pool.query(statement)).rows,
  }).finally(() => pool.end().finally(() => server.stop()));
}, { ignore: ignore || await absentSql("postgres", { own: true }), sanitize: false });

for (const kind of ["mariadb", "mysql"] as const) {
  test(`erase leaves only the customer's done job in ${kind}`, async () => {
    const server = await startSql(kind, { own: true });
    const pool = mysql.createPool(server.url);
    await assertErasesStores({
      url: server.url,
      executor: mysqlExecutor(pool),
      outbox: mysqlStore(pool),
      listTables:
        "SELECT table_name AS name FROM information_schema.tables WHERE table_schema = DATABASE()",
      query: async (statement) => (await pool.query(statement))[0] as Record<string, unknown>[],
    }).finally(() => pool.end().finally(() => server.stop()));
  }, { ignore: ignore || await absentSql(kind, { own: true }), sanitize: false });
}
