/**
 * The outbox over the makers' own clients of D1, Neon and libSQL.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { createClient } from "@libsql/client/http";
import { neon, neonConfig } from "@neondatabase/serverless";
import { BabelQueue, memory } from "../../mod.ts";
import { Outbox, pgRunner, postgresRunner, postgresStore, sqliteStore } from "../../outbox/mod.ts";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { openSqlite, tableName } from "../fixtures/databases.ts";
import { child, test } from "../fixtures/harness.ts";
import { absentWorkerd, workerd } from "../fixtures/workerd_program.ts";
import { checkBatches, type Commit } from "./batch_scenario.ts";
import { URN } from "./fixture.ts";
import { libsqlGateway, neonGateway } from "./gateways.ts";

const ignore = await absentSql("postgres");
const server = brokerOfFile(ignore, () => startSql("postgres"));

function neonTest(name: string, body: (url: string) => Promise<void>): void {
  test(name, async () => {
    const gateway = await neonGateway(server().url);
    neonConfig.fetchEndpoint = gateway.url;
    await body(server().url).finally(gateway.close);
  }, { ignore });
}

neonTest("an outbox works in the batches of Neon, whatever form its rows have", async (url) => {
  for (const arrayMode of [false, true]) {
    const db = neon(url, { arrayMode });
    const commit: Commit = (batch) =>
      db.transaction(batch.map(({ sql, params }) => db.query(sql, params)));
    await checkBatches(db, postgresStore(db, { table: tableName() }), commit);
  }
});

neonTest("each other write through Neon adds its row or is refused", async (url) => {
  const db = neon(url, { fullResults: true });
  const store = postgresStore(db, { table: tableName() });
  const bq = new BabelQueue(memory());
  const outbox = new Outbox(bq, store);
  await store.migrate();
  for (const wrapped of [{ ...db }, postgresRunner(db as never)]) {
    await assert.rejects(outbox.publish(wrapped, URN, {}), {
      code: "invalid_option",
      message: /outbox\.statement/,
    });
  }
  const { strings, params } = await outbox.statement(URN, {});
  assert.equal((await store.backlog()).pending, 0);
  await db(strings, ...params);
  await outbox.publish(pgRunner(db), URN, {});
  assert.equal((await store.backlog()).pending, 2);
  await bq.close();
});

test("an outbox works in the batches of libSQL, whatever type its integers have", async () => {
  const { url, close } = await libsqlGateway();
  try {
    for (const intMode of ["number", "bigint", "string"] as const) {
      const db = createClient({ url, intMode });
      const commit: Commit = (batch) =>
        db.batch(batch.map(({ sql, params }) => ({ sql, args: params })), "write");
      await checkBatches(db, sqliteStore(db, { table: tableName() }), commit);
      db.close();
    }
  } finally {
    await close();
  }
});

const D1_CONFIG = `using Workerd = import "/workerd/workerd.capnp";
const config :Workerd.Config = (
  services = [ (name = "main", worker = .main), (name = "files", disk = (path = ".", writable = true)) ]
);
const main :Workerd.Worker = (
  modules = [ (name = "worker", esModule = embed "worker.js") ],
  bindings = [
    (name = "SERVER", durableObjectNamespace = "Server"),
    (name = "DB", wrapped = (
      moduleName = "cloudflare-internal:d1-api",
      innerBindings = [ (name = "fetcher", service = "main") ]
    ))
  ],
  durableObjectNamespaces = [ (className = "Server", uniqueKey = "server", enableSql = true) ],
  durableObjectStorage = (localDisk = "files"),
  compatibilityDate = "2026-01-01"
);
`;

test("an outbox works in the batches of D1 and of its sessions, on workerd", async () => {
  const cwd = fileURLToPath(new URL(`../../.out/d1-${crypto.randomUUID()}`, import.meta.url));
  mkdirSync(cwd, { recursive: true });
  const bundled = await child("bun", [
    "build",
    "tests/outbox/programs/d1.ts",
    "--outfile",
    `${cwd}/worker.js`,
  ]);
  assert.equal(bundled.code, 0, bundled.stderr);
  writeFileSync(`${cwd}/config.capnp`, D1_CONFIG);
  const ended = spawnSync(workerd ?? "", ["test", "config.capnp"], {
    cwd,
    encoding: "utf8",
    env: {},
    timeout: 120_000,
  });
  rmSync(cwd, { recursive: true });
  assert.equal(ended.status, 0, ended.stdout + ended.stderr);
}, { ignore: absentWorkerd() });

test("a synchronous database and a runner still write when they have a method 'batch'", async () => {
  const { client, executor, close } = await openSqlite(":memory:");
  for (const given of [client, executor]) {
    Object.assign(given as object, { batch: assert.fail, executeMultiple: assert.fail });
    const store = sqliteStore(given, { table: tableName() });
    await store.migrate();
    await store.save("{}", "orders", {}, given);
    assert.equal((await store.backlog()).pending, 1);
  }
  await close();
});

test("a test double of 'postgres' need not return a row", async () => {
  for (const result of [[], {}, { count: 1 }]) {
    const statements: string[] = [];
    const unsafe = (sql: string): unknown => {
      statements.push(sql);
      return result;
    };
    await postgresStore().save("{}", "orders", {}, { unsafe });
    assert.match(statements.join(), /INSERT INTO babelqueue_outbox/);
  }
});
