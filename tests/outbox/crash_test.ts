/**
 * Tests `OutboxRelay` (`outbox/relay.ts`) when the relay, the database or the broker is killed, and
 * when several relays share a table.
 *
 * A `Ledger` records every committed message. Each test checks against it that nothing is lost,
 * that each key keeps its order, and that there are no more duplicates than rows in flight. A relay
 * _claims_ (leases) rows, publishes them, and then _marks_ them as published.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import process from "node:process";
import { fileURLToPath } from "node:url";
import { systemClock } from "../../core/clock.ts";
import { OutboxRelay } from "../../outbox/mod.ts";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  startRedis,
  startSql,
} from "../fixtures/brokers/mod.ts";
import { child, eventually, test } from "../fixtures/harness.ts";
import { tableName } from "../fixtures/databases.ts";
import { type Kind, openBroker, openOutbox, type OutboxDatabase } from "./databases.ts";
import { Ledger } from "./ledger.ts";

const RELAY_PROGRAM = fileURLToPath(new URL("programs/relay.ts", import.meta.url));
const STEPS = [
  "before publish",
  "during publish",
  "after publish",
  "before mark",
  "during mark",
  "after mark",
  "after claim",
];
const BATCH_SIZE = 10;
/** One batch is published while the one before is marked. */
const MAX_ROWS_IN_FLIGHT = 2 * BATCH_SIZE;

const noRedis = await absentRedis({ own: true });
const noPostgres = await absentSql("postgres");
const noMariadb = await absentSql("mariadb");
const postgres = brokerOfFile(noPostgres || noRedis, () => startSql("postgres"));
const mariadb = brokerOfFile(noMariadb || noRedis, () => startSql("mariadb"));
const databases: Readonly<Record<Kind, { ignore: boolean; url: () => string }>> = {
  postgres: { ignore: noPostgres, url: () => postgres().url },
  pg: { ignore: noPostgres, url: () => postgres().url },
  mysql2: { ignore: noMariadb, url: () => mariadb().url },
  sqlite: { ignore: false, url: () => "" },
};
const redis = brokerOfFile(noRedis, () => startRedis({ persistent: true }));

/** Runs `body` with a new outbox table and its ledger. For SQLite, `url` is replaced by a path. */
async function withLedger(
  kind: Kind,
  url: string,
  brokerUrl: string,
  body: (
    fixture: { opened: OutboxDatabase; ledger: Ledger; table: string; queue: string; url: string },
  ) => Promise<void>,
): Promise<void> {
  const folder = kind === "sqlite" ? mkdtempSync(`${process.cwd()}/.out/outbox-`) : undefined;
  const path = folder === undefined ? url : `${folder}/box.db`;
  const table = tableName();
  const opened = await openOutbox(kind, path, table);
  const bq = openBroker(brokerUrl, table);
  try {
    const ledger = new Ledger(opened.db, opened.store, bq);
    await ledger.createTables();
    await body({ opened, ledger, table, queue: table, url: path });
  } finally {
    await bq.close();
    await opened.close();
    if (folder !== undefined) rmSync(folder, { recursive: true });
  }
}

for (const kind of ["postgres", "mysql2", "sqlite"] as const) {
  const { ignore, url } = databases[kind];
  for (const step of STEPS) {
    // Contract: C229.
    test(
      `outbox over ${kind}: if a relay is killed ${step}, the next relay publishes the rest`,
      async () => {
        await withLedger(kind, url(), redis().url, async ({ ledger, table, queue, url }) => {
          await ledger.writeMany(60);
          const args = ["run", "-A", RELAY_PROGRAM, kind, url, redis().url, table, queue];
          // The relay kills itself the third time that it reaches the step, with rows still left.
          const killed = await child("deno", [...args, step, "3"], { timeoutMs: 60_000 });
          assert.equal(killed.code, null, `the relay exited with ${killed.code}: ${killed.stderr}`);
          assert.equal(killed.stdout, "");

          // Without a step, the program runs until the outbox is empty.
          await ledger.writeMany(5);
          const replacement = await child("deno", args, { timeoutMs: 60_000 });
          assert.equal(replacement.stdout, "empty\n", replacement.stderr);
          await ledger.assertAllPublished(queue, MAX_ROWS_IN_FLIGHT);
        });
      },
      { ignore: ignore || noRedis, timeoutMs: 150_000 },
    );
  }
}

/** Writes and relays continuously, kills a server once per 80 rows, and then checks the ledger. */
async function assertRelaySurvivesKills(
  kind: Kind,
  url: string,
  brokerUrl: string,
  kills: number,
  killAndRestart: () => Promise<void>,
): Promise<void> {
  await withLedger(kind, url, brokerUrl, async ({ opened, ledger, queue }) => {
    const bq = openBroker(brokerUrl, queue);
    const relay = new OutboxRelay(bq, opened.store, {
      batchSize: BATCH_SIZE,
      pollIntervalMs: 50,
      timeoutMs: 2_000,
      leaseMs: 4_000,
      backlogIntervalMs: 0,
    });
    const stop = new AbortController();
    const run = relay.run({ signal: stop.signal });
    let isWriting = true;
    let written = 0;
    const writer = (async () => {
      for (let n = 0; isWriting; n++) {
        const key = n % 3 === 0 ? undefined : `k${n % 5}`;
        // Writes are expected to fail while the database is down.
        await ledger.write(key).then(() => written++, () => {});
        // Limits the write rate.
        await systemClock.sleep(2);
      }
    })();
    try {
      for (let round = 1; round <= kills; round++) {
        await eventually(
          () => assert.ok(written >= round * 80, `only ${written} rows before kill ${round}`),
          { timeoutMs: 60_000 },
        );
        await killAndRestart();
      }
      isWriting = false;
      await writer;
      await eventually(async () => assert.equal((await opened.store.backlog()).pending, 0), {
        timeoutMs: 60_000,
      });
    } finally {
      isWriting = false;
      stop.abort();
      await run;
      await bq.close();
    }
    await ledger.assertAllPublished(queue, kills * MAX_ROWS_IN_FLIGHT);
  });
}

const SERVER_CLIENTS = [
  { kind: "postgres", server: "postgres" },
  { kind: "pg", server: "postgres" },
  { kind: "mysql2", server: "mariadb" },
] as const;

for (const { kind, server } of SERVER_CLIENTS) {
  const ignore = databases[kind].ignore || noRedis;
  test(
    `outbox over ${kind}: every committed row is published if the database is killed under load`,
    async () => {
      const database = await startSql(server, { own: true });
      try {
        await assertRelaySurvivesKills(kind, database.url, redis().url, 3, async () => {
          await database.kill();
          // The length of the outage.
          await systemClock.sleep(300);
          // The resources of the killed server may stay in use for a moment.
          await eventually(() => database.restart());
        });
      } finally {
        await database.stop();
      }
    },
    { ignore, timeoutMs: 240_000, sanitize: false },
  );

  test(
    `outbox over ${kind}: every committed row is published if the broker is killed under load`,
    async () => {
      const broker = await startRedis({ own: true, persistent: true });
      try {
        await assertRelaySurvivesKills(kind, databases[kind].url(), broker.url, 3, async () => {
          await broker.kill();
          // The length of the outage.
          await systemClock.sleep(500);
          await broker.restart();
        });
      } finally {
        await broker.stop();
      }
    },
    { ignore, timeoutMs: 240_000 },
  );
}

for (const kind of ["postgres", "mysql2", "sqlite"] as const) {
  const { ignore, url } = databases[kind];
  test(
    `outbox over ${kind}: three concurrent relays whose clocks are hours apart publish each row once`,
    async () => {
      await withLedger(kind, url(), redis().url, async ({ opened, ledger, table, queue, url }) => {
        await ledger.writeMany(600);
        const stop = new AbortController();
        const cleanups = await Promise.all([-3_600_000, 0, 7_200_000].map(async (aheadMs) => {
          const connection = await openOutbox(kind, url, table);
          const bq = openBroker(redis().url, queue, () => {}, {
            ...systemClock,
            now: () => Date.now() + aheadMs,
          });
          const relay = new OutboxRelay(bq, connection.store, {
            batchSize: 25,
            pollIntervalMs: 10,
          });
          const run = relay.run({ signal: stop.signal });
          return async () => {
            await run;
            await bq.close();
            await connection.close();
          };
        }));
        await ledger.writeMany(200);
        await eventually(async () => assert.equal((await opened.store.backlog()).pending, 0), {
          timeoutMs: 60_000,
        });
        stop.abort();
        for (const cleanUp of cleanups) await cleanUp();
        await ledger.assertAllPublished(queue, /* maxDuplicates */ 0);
      });
    },
    { ignore: ignore || noRedis, timeoutMs: 120_000 },
  );
}
