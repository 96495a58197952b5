/**
 * Tests that no companion holds the output of a job with personal data in clear
 * (`features/jobs/sealing.ts`), by reading every key or table without the library.
 *
 * A _marked_ job has a value that its schema marks as sensitive. A _part_ is a job that another
 * job, its _parent_, waits for. A _checkpoint_ is the progress that an attempt leaves for the next
 * one. Every text that must not be stored in clear starts with `SECRET`.
 *
 * @module
 * @level long
 */

import { BabelQueue, memory } from "@bq/core";
import { type Companion, sqlCompanion } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import { redisCompanion } from "@bq/redis";
import assert from "node:assert/strict";
import type { SqlDialect } from "../../../internal/sql/executor.ts";
import {
  absentRedis,
  absentSql,
  RespClient,
  type SqlKind,
  startRedis,
  startSql,
} from "../../fixtures/brokers/mod.ts";
import {
  CLIENT_OPENERS,
  type OpenDatabase,
  openSqlite,
  tableName,
} from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const LETTER = "urn:babel:mail:letter";
const BUNDLE = "urn:babel:mail:bundle";
const NOTICE = "urn:babel:mail:notice";
const SCHEMAS = mapProvider({ [LETTER]: { properties: { name: { "x-gdpr-sensitive": true } } } });
const SECRET = "secret:";
/** The result of an unmarked job. Finding it proves that the scan can see results. */
const PUBLIC_RESULT = "public: notice";

interface ScannedStore {
  readonly companion: Companion;
  /** Returns every stored key and value as text. */
  scan(): Promise<string[]>;
  close(): Promise<void>;
}

/** For each type of key, the command and the arguments after the key that read all of it. */
const REDIS_READS: Readonly<Record<string, readonly string[]>> = {
  hash: ["HGETALL"],
  set: ["SMEMBERS"],
  zset: ["ZRANGE", "0", "-1"],
  list: ["LRANGE", "0", "-1"],
  string: ["MGET"],
};

async function openRedis(): Promise<ScannedStore> {
  const server = await startRedis({ own: true });
  const client = await RespClient.connect(server.port);
  return {
    companion: redisCompanion(server.url),
    async scan() {
      const texts: string[] = [];
      for (const key of await client.list("KEYS", "*")) {
        const type = await client.text("TYPE", key);
        if (type === "none") continue;
        const [command, ...args] = REDIS_READS[type]!;
        texts.push(key, ...await client.list(command!, key, ...args));
      }
      return texts;
    },
    close: () => client.close().then(() => server.stop()),
  };
}

const LIST_TABLES: Readonly<Record<SqlDialect, string>> = {
  postgres: "SELECT tablename AS name FROM pg_tables WHERE schemaname = current_schema()",
  mysql: "SELECT table_name AS name FROM information_schema.tables WHERE table_schema = DATABASE()",
  sqlite: "SELECT name FROM sqlite_schema WHERE type = 'table'",
};

function toText(value: unknown): string {
  return value instanceof Uint8Array ? new TextDecoder().decode(value) : String(value);
}

function scannedDatabase({ executor, close }: OpenDatabase): ScannedStore {
  const table = tableName();
  return {
    companion: sqlCompanion(executor, { table }),
    async scan() {
      const texts: string[] = [];
      const tables = await executor.query(LIST_TABLES[executor.dialect], []);
      // Other tests may share the server, so read only this companion's tables.
      for (const name of tables.map((row) => toText(row["name"]))) {
        if (!name.startsWith(table)) continue;
        const rows = await executor.query(`SELECT * FROM ${name}`, []);
        texts.push(...rows.flatMap((row) => Object.values(row).map(toText)));
      }
      return texts;
    },
    close,
  };
}

async function openSqlServer(kind: SqlKind, client: "pg" | "mysql2"): Promise<ScannedStore> {
  const server = await startSql(kind);
  const store = scannedDatabase(CLIENT_OPENERS[client](server.url));
  return { ...store, close: () => store.close().then(() => server.stop()) };
}

const STORES = [
  { name: "Redis", ignore: await absentRedis(), open: openRedis },
  {
    name: "PostgreSQL",
    ignore: await absentSql("postgres"),
    open: () => openSqlServer("postgres", "pg"),
  },
  { name: "MySQL", ignore: await absentSql("mysql"), open: () => openSqlServer("mysql", "mysql2") },
  { name: "SQLite", ignore: false, open: () => openSqlite(":memory:").then(scannedDatabase) },
];

for (const { name: storeName, ignore, open } of STORES) {
  test(
    `${storeName} never holds the result, progress or checkpoint of a marked job, a marked part or their unmarked parent in clear`,
    async () => {
      const store = await open();
      const bq = new BabelQueue(memory(), {
        companion: store.companion,
        retry: { baseMs: 0 },
        onEvent() {},
      });
      bq.use(gdpr({ schemas: SCHEMAS, cipher: new AesGcmCipher(new Uint8Array(32).fill(1)) }));
      const jobs = new Jobs(bq);
      // A failed assertion in a handler would only fail the job, so the scans are checked last.
      const scans: { moment: string; texts: string[] }[] = [];
      const scan = async (moment: string): Promise<void> => {
        scans.push({ moment, texts: await store.scan() });
      };

      /** Stores progress and fails. The second attempt builds its result from that checkpoint. */
      async function runTwice(ctx: JobContext, label: string, text: string): Promise<string> {
        if (ctx.attempt > 1) {
          await scan(`${label} has a checkpoint`);
          return `${SECRET} result after (${ctx.lastProgress})`;
        }
        const progress = `${SECRET} progress of ${text}`;
        await ctx.progress(progress);
        await eventually(async () => (await jobs.status(ctx.messageId))?.progress === progress);
        await scan(`${label} has progress`);
        throw new Error("the first attempt fails");
      }
      jobs.handle(NOTICE, () => PUBLIC_RESULT);
      jobs.handle(LETTER, ({ name, label }, ctx) => runTwice(ctx, String(label), String(name)));
      jobs.handle(BUNDLE, async (_, ctx) => {
        const parts = await ctx.parts<string>();
        return await runTwice(ctx, "the parent", parts.map(({ result }) => result).join(" and "));
      });
      const letter = (label: string) => ({ label, name: `${SECRET} ${label}` });
      const resultFor = (text: string) => `${SECRET} result after (${SECRET} progress of ${text})`;

      try {
        void bq.run();
        assert.equal(await jobs.result(await jobs.publish(NOTICE, {})), PUBLIC_RESULT);

        const jobId = await jobs.publish(LETTER, letter("the job"));
        assert.equal(await jobs.result(jobId), resultFor(`${SECRET} the job`));
        await scan("the job is done");

        const partLabels = ["part 1", "part 2"];
        const after = partLabels.map((label) => ({ message: LETTER, data: letter(label) }));
        const parentId = await jobs.publish(BUNDLE, {}, { after });
        const partResults = partLabels.map((label) => resultFor(`${SECRET} ${label}`));
        assert.equal(await jobs.result(parentId), resultFor(partResults.join(" and ")));

        // Stopping waits for the worker to rewrite the parts' records with their final expiry.
        await bq.stop();
        await scan("the parent is done");

        // Four jobs scan in each of two attempts, and this test scans twice itself.
        assert.equal(scans.length, 4 * 2 + 2);
        for (const { moment, texts } of scans) {
          const leaks = texts.filter((text) => text.includes(SECRET));
          assert.deepEqual({ moment, leaks }, { moment, leaks: [] });
          assert.ok(
            texts.some((text) => text.includes(PUBLIC_RESULT)),
            `the scan misses the unmarked job's result when ${moment}`,
          );
        }
      } finally {
        await bq.close();
        await store.close();
      }
    },
    { ignore, lingers: true },
  );
}
