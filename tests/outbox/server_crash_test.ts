/**
 * Tests that one `OutboxRelay` (`outbox/relay.ts`) survives a killed database or broker, and a
 * database that stops responding.
 *
 * A relay has three _steps_: it claims (leases) rows, publishes them, and marks them as published.
 * The _victim_ is the server that fails. A `Ledger` then checks that nothing is lost, that each key
 * keeps its order, and that at most one batch is duplicated.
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

const BATCH_SIZE = 10;
const RELAY_OPTIONS = {
  batchSize: BATCH_SIZE,
  pollIntervalMs: 20,
  timeoutMs: 1_500,
  databaseTimeoutMs: 1_000,
  leaseMs: 3_000,
  backlogIntervalMs: 0,
};
const LONG_WAIT = { timeoutMs: 60_000 };
/** Matches the SQL of each database step. On PostgreSQL, one statement may do both steps. */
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
  readonly blockedErrors: Error[];
  /** Resolves when no row is pending. */
  untilEmpty(): Promise<void>;
}

/** Fills an outbox, runs `body`, and verifies the ledger. */
async function assertNoRowLost(
  kind: Kind,
  servers: Readonly<Record<Victim, RunningBroker>>,
  victim: Victim,
  body: (fixture: Fixture) => Promise<void>,
): Promise<void> {
  const table = tableName();
  const proxy = await startProxy(servers[victim].port);
  // Only the victim's URL has the port that is replaced by the proxy's.
  const url = (role: Victim): string =>
    servers[role].url.replace(`:${servers[victim].port}`, `:${proxy.port}`);
  const blockedErrors: Error[] = [];
  const bq = openBroker(url("broker"), table, (event) => {
    if (event.type === "outboxBlocked") blockedErrors.push(event.error);
  });
  const direct = await openOutbox(kind, servers.database.url, table);
  const opened = await openOutbox(kind, url("database"), table);
  try {
    const ledger = new Ledger(direct.db, direct.store, bq);
    await ledger.createTables();
    await ledger.writeMany(80);
    await bq.connect();
    const untilEmpty = (): Promise<void> =>
      eventually(async () => assert.equal((await direct.store.backlog()).pending, 0), LONG_WAIT);
    await body({ bq, opened, proxy, blockedErrors, untilEmpty });
    // The relay survives and remembers its confirmed rows, so it can duplicate only one batch.
    await ledger.assertAllPublished(table, BATCH_SIZE);
  } finally {
    await bq.close();
    await direct.close();
    await proxy.close();
    // A client may wait forever for a connection that was cut.
    opened.close().catch(() => {});
  }
}

/** Runs a relay while `body` runs. */
async function whileRunning(relay: OutboxRelay, body: () => Promise<void>): Promise<void> {
  const stop = new AbortController();
  const run = relay.run({ signal: stop.signal });
  try {
    await body();
  } finally {
    stop.abort();
    await run;
  }
}

/**
 * Runs a relay until the outbox is empty. Kills the server the third time that the relay reaches
 * `step`, and restarts it after the relay has reported the outage.
 */
async function relayThroughKill(
  { bq, opened: { db, store: { table } }, proxy, blockedErrors, untilEmpty }: Fixture,
  server: RunningBroker,
  { victim, moment, step }: { victim: Victim; moment: Moment; step: Step },
): Promise<void> {
  let stepsUntilKill = 3;
  let isKilled = false;
  const kill = async (): Promise<void> => {
    const serverExited = server.kill();
    // The sessions of PostgreSQL outlive their server for a moment.
    proxy.refuse();
    await serverExited;
    isKilled = true;
  };
  const intercept = async <T>(isStep: boolean, call: () => Promise<T>): Promise<T> => {
    if (!isStep) return await call();
    stepsUntilKill--;
    if (stepsUntilKill !== 0) return await call();
    blockedErrors.length = 0;
    if (moment === "before") return await kill().then(call);
    if (moment === "after") return await call().finally(kill);
    // If the call goes to the victim, the victim does the work and its answer is lost.
    const callee: Victim = step === "publish" ? "broker" : "database";
    const cut = callee === victim ? proxy.cutAnswer() : undefined;
    const answer = call();
    await Promise.allSettled([answer, Promise.resolve(cut).then(kill)]);
    return await answer;
  };
  const isStep = (sql: string): boolean => step !== "publish" && STATEMENTS[step].test(sql);
  const runner: SqlRunner = {
    dialect: db.dialect,
    query: (sql, values) => intercept(isStep(sql), () => db.query(sql, values)),
    execute: (sql, values) => intercept(isStep(sql), () => db.execute(sql, values)),
  };
  const publish = bq.transport.publish.bind(bq.transport);
  bq.transport.publish = (...args) => intercept(step === "publish", () => publish(...args));
  const store = (db.dialect === "mysql" ? mysqlStore : postgresStore)(runner, { table });
  await whileRunning(new OutboxRelay(bq, store, RELAY_OPTIONS), async () => {
    await eventually(() => {
      assert.ok(isKilled, `the ${victim} has not been killed`);
      assert.ok(blockedErrors.length > 0, "the relay emitted no outboxBlocked event");
    }, LONG_WAIT).finally(() => eventually(() => server.restart(), LONG_WAIT));
    proxy.resume();
    await untilEmpty();
  });
}

const noRedis = await absentRedis({ own: true });
const redis = brokerOfFile(noRedis, () => startRedis({ own: true, persistent: true }));

const DATABASES = [{ name: "postgres", kind: "pg" }, { name: "mysql", kind: "mysql2" }] as const;

for (const { name, kind } of DATABASES) {
  const ignore = noRedis || await absentSql(name, { own: true });
  const database = brokerOfFile(ignore, () => startSql(name, { own: true }));
  const servers = () => ({ database: database(), broker: redis() });
  const options = { ignore, sanitize: false };

  // A broker outage does not depend on the database, so it is tested with only one.
  const victims: Victim[] = name === "postgres" ? ["database", "broker"] : ["database"];
  for (const victim of victims) {
    for (const step of ["claim", "publish", "mark"] as const) {
      for (const moment of ["before", "during", "after"] as const) {
        test(
          `outbox on ${name}: every row is published if the ${victim} is killed ${moment} ${step}`,
          async () => {
            await assertNoRowLost(kind, servers(), victim, async (fixture) => {
              await relayThroughKill(fixture, servers()[victim], { victim, moment, step });
            });
          },
          options,
        );
      }
    }
  }

  for (const client of name === "postgres" ? [kind, "postgres"] as const : [kind]) {
    test(
      `outbox over ${client}: a relay reports an unresponsive database, can be stopped, and finishes after a failover`,
      async () => {
        await assertNoRowLost(
          client,
          servers(),
          "database",
          async ({ bq, opened, proxy, blockedErrors, untilEmpty }) => {
            const publish = bq.transport.publish.bind(bq.transport);
            // The database stops responding at the first publish.
            bq.transport.publish = (...args) => {
              bq.transport.publish = publish;
              blockedErrors.length = 0;
              proxy.stall();
              return publish(...args);
            };
            const relay = new OutboxRelay(bq, opened.store, RELAY_OPTIONS);
            await whileRunning(relay, () =>
              eventually(() => {
                assert.equal(bq.transport.publish, publish, "the relay has not published yet");
                assert.match(
                  String(blockedErrors[0]),
                  /did not respond within \d+ ms \(databaseTimeoutMs\)/,
                );
              }, LONG_WAIT));

            // As after a failover, new connections work while the old ones stay unresponsive.
            proxy.resumeNew();
            await whileRunning(relay, untilEmpty);
          },
        );
      },
      options,
    );
  }
}
