/**
 * The database or the broker is killed at each step of a relay, or the database stops answering. The same relay
 * finishes, and the ledger holds.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "../../mod.ts";
import { mysqlStore, OutboxRelay, postgresStore } from "../../outbox/mod.ts";
import type { SqlRunner } from "../../internal/sql/mod.ts";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  type Proxy,
  type RunningBroker,
  startProxy,
  startRedis,
  startSql,
} from "../fixtures/brokers/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { tableName } from "../fixtures/databases.ts";
import { type Kind, openBroker, openOutbox, type OutboxDatabase } from "./databases.ts";
import { Ledger } from "./ledger.ts";

const BATCH = 10;
const OPTIONS = {
  batchSize: BATCH,
  pollIntervalMs: 20,
  timeoutMs: 1_500,
  databaseTimeoutMs: 1_000,
  leaseMs: 3_000,
  backlogIntervalMs: 0,
};
const WAIT = { timeoutMs: 60_000 };
/** The statements of each step. On PostgreSQL one statement may be both. */
const STATEMENTS = { claim: /SET claimed_by/, mark: /DELETE / };

type Victim = "database" | "broker";
type Step = "claim" | "publish" | "mark";
type Moment = "before" | "during" | "after";

/** The clients of a relay. They reach the victim through the proxy. */
interface Fixture {
  readonly bq: BabelQueue;
  readonly opened: OutboxDatabase;
  readonly proxy: Proxy;
  /** The errors of `outboxBlocked`. */
  readonly blocked: Error[];
  /** Resolves when no row is pending. */
  empty(): Promise<void>;
}

/** Fills an outbox, runs `body`, and verifies the ledger. */
async function withRows(
  kind: Kind,
  servers: Readonly<Record<Victim, RunningBroker>>,
  victim: Victim,
  body: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const table = tableName();
  const proxy = await startProxy(servers[victim].port);
  const url = (of: Victim): string =>
    servers[of].url.replace(`:${servers[victim].port}`, `:${proxy.port}`);
  const blocked: Error[] = [];
  const bq = openBroker(url("broker"), table, (event) => {
    if (event.type === "outboxBlocked") blocked.push(event.error);
  });
  const direct = await openOutbox(kind, servers.database.url, table);
  const opened = await openOutbox(kind, url("database"), table);
  try {
    const ledger = new Ledger(direct.db, direct.store, bq);
    await ledger.open();
    await ledger.writeMany(80);
    await bq.connect();
    const empty = (): Promise<void> =>
      eventually(async () => assert.equal((await direct.store.backlog()).pending, 0), WAIT);
    await body({ bq, opened, proxy, blocked, empty });
    // The relay lives and remembers its confirmed rows, so only one batch is in flight.
    await ledger.verify(table, BATCH);
  } finally {
    await bq.close();
    await direct.close();
    await proxy.close();
    // A client may wait without end for a connection that was cut.
    opened.close().catch(() => {});
  }
}

/** Runs a relay while `body` runs. */
async function whileRunning(relay: OutboxRelay, body: () => Promise<void>): Promise<void> {
  const stop = new AbortController();
  const run = relay.run({ signal: stop.signal });
  await body().finally(() => (stop.abort(), run));
}

/** Kills the server at the third such step, and restarts it after the relay has reported the outage. */
async function killAt(
  { bq, opened: { db, store: { table } }, proxy, blocked, empty }: Fixture,
  server: RunningBroker,
  [victim, moment, step]: readonly [Victim, Moment, Step],
): Promise<void> {
  let left = 3;
  let killed = false;
  const kill = async (): Promise<void> => {
    const dead = server.kill();
    // The sessions of PostgreSQL outlive their server for a moment.
    proxy.refuse();
    await dead;
    killed = true;
  };
  const around = async <T>(isStep: boolean, call: () => Promise<T>): Promise<T> => {
    if (!isStep || --left !== 0) return await call();
    blocked.length = 0;
    if (moment === "before") return await kill().then(call);
    if (moment === "after") return await call().finally(kill);
    // If the call goes to the victim, the victim does the work and its answer is lost.
    const cut = (step === "publish") === (victim === "broker") ? proxy.cutAnswer() : undefined;
    const answer = call();
    await Promise.allSettled([answer, Promise.resolve(cut).then(kill)]);
    return await answer;
  };
  const isStep = (sql: string): boolean => step !== "publish" && STATEMENTS[step].test(sql);
  const runner: SqlRunner = {
    dialect: db.dialect,
    query: (sql, values) => around(isStep(sql), () => db.query(sql, values)),
    execute: (sql, values) => around(isStep(sql), () => db.execute(sql, values)),
  };
  const publish = bq.transport.publish.bind(bq.transport);
  bq.transport.publish = (...args) => around(step === "publish", () => publish(...args));
  const store = (db.dialect === "mysql" ? mysqlStore : postgresStore)(runner, { table });
  await whileRunning(new OutboxRelay(bq, store, OPTIONS), async () => {
    await eventually(() => assert.ok(killed && blocked.length > 0), WAIT)
      .finally(() => eventually(() => server.restart(), WAIT));
    proxy.resume();
    await empty();
  });
}

const noRedis = await absentRedis({ own: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true, persistent: true }));

for (const [name, kind] of [["postgres", "pg"], ["mysql", "mysql2"]] as const) {
  const ignore = noRedis || await absentSql(name, { own: true });
  const database = brokerOfFile(ignore, () => startSql(name, { own: true }));
  const servers = () => ({ database: database(), broker: redis() });
  const options = { ignore, sanitize: false };

  // An outage of the broker is the same on each database.
  const victims: Victim[] = name === "postgres" ? ["database", "broker"] : ["database"];
  for (const victim of victims) {
    for (const step of ["claim", "publish", "mark"] as const) {
      for (const moment of ["before", "during", "after"] as const) {
        test(`outbox on ${name}: the ${victim} is killed ${moment} ${step}`, async () => {
          await withRows(kind, servers(), victim, async (fixture) => {
            await killAt(fixture, servers()[victim], [victim, moment, step]);
          });
        }, options);
      }
    }
  }

  for (const client of name === "postgres" ? [kind, "postgres"] as const : [kind]) {
    test(
      `outbox over ${client}: a relay reports a silent database, stops, and finishes after a fail-over`,
      async () => {
        await withRows(
          client,
          servers(),
          "database",
          async ({ bq, opened, proxy, blocked, empty }) => {
            const publish = bq.transport.publish.bind(bq.transport);
            bq.transport.publish = (...args) => {
              bq.transport.publish = publish;
              blocked.length = 0;
              proxy.stall();
              return publish(...args);
            };
            const relay = new OutboxRelay(bq, opened.store, OPTIONS);
            await whileRunning(relay, () =>
              eventually(() => {
                assert.equal(bq.transport.publish, publish);
                assert.match(
                  String(blocked[0]),
                  /did not respond within \d+ ms \(databaseTimeoutMs\)/,
                );
              }, WAIT));
            // The old connections stay silent.
            proxy.resumeNew();
            await whileRunning(relay, empty);
          },
        );
      },
      options,
    );
  }
}
