/**
 * Tests `jobs.publish()` with the option `transaction` on real databases, with each driver and query
 * builder of the outbox guide. `orms_test.ts` covers TypeORM, Knex and Sequelize.
 *
 * The publish writes a _row_ to the outbox. Until a relay has started the row's job, `status` and
 * `cancel` look the row up in the table by the job's id.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { defineMessage } from "@bq/core";
import { sqliteStore } from "@bq/core/outbox";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { CLIENT_OPENERS, openSqlite, tableName } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { DRIVER_OPENERS, type Transact, withBareBegin } from "./drivers.ts";
import { assertJobsFollowTransaction, JobApp, REPORT } from "./job_scenario.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

/**
 * Ids that a collation of MySQL takes for "report". An id with a space cannot be published, but
 * readers accept it.
 */
const TWINS = [
  { difference: "a trailing space", twin: "report " },
  { difference: "case", twin: "Report" },
];

for (const kind of ["postgres", "mysql", "mariadb"] as const) {
  const ignore = await absentSql(kind);
  const server = brokerOfFile(ignore, () => startSql(kind));
  const dialect = kind === "postgres" ? kind : "mysql";
  const createStore = STORE_FACTORIES[dialect];
  const openClient = CLIENT_OPENERS[kind === "postgres" ? "pg" : "mysql2"];

  for (const [name, open] of Object.entries(DRIVER_OPENERS[dialect])) {
    test(
      `with ${name} on ${kind}, a job commits and rolls back with every transaction`,
      async () => {
        const { pool, accepted, close } = await open(server().url);
        try {
          const store = createStore(pool, { table: tableName() });
          await store.migrate();
          for (const [what, transact] of Object.entries(accepted)) {
            await assertJobsFollowTransaction(store, transact).catch((cause) => {
              throw new Error(`The scenario fails with: ${what}`, { cause });
            });
          }
        } finally {
          await close();
        }
      },
      { ignore },
    );

    test(`with ${name} on ${kind}, jobs.publish() refuses a pool as its transaction`, async () => {
      const { pool, refused, close } = await open(server().url);
      try {
        const store = createStore(pool, { table: tableName() });
        await store.migrate();
        await using app = new JobApp(store);
        for (const [what, transaction] of Object.entries(refused)) {
          const refusal = { code: "invalid_option", message: /even after a rollback/ };
          await assert.rejects(app.jobs.publish(REPORT, {}, { transaction }), refusal, what);
        }
        assert.deepEqual(await app.relayAndRun(), []);
      } finally {
        await close();
      }
    }, { ignore });
  }

  for (const { difference, twin } of TWINS) {
    test(
      `on ${kind}, status() and cancel() skip a row whose id differs by ${difference}`,
      async () => {
        const { client, executor, close } = openClient(server().url);
        try {
          const store = createStore(client, { table: tableName() });
          await store.migrate();
          await using app = new JobApp(store);
          await executor.transaction((transaction) =>
            app.jobs.publish(REPORT, { text: "kept" }, { transaction, messageId: "report" })
          );

          assert.equal(await app.stateOf(twin), undefined);
          assert.equal(await app.jobs.cancel(twin), false);
          assert.equal(await app.stateOf("report"), "waiting");
          assert.deepEqual(await app.relayAndRun(), ["kept"]);
        } finally {
          await close();
        }
      },
      { ignore },
    );
  }

  test(`on ${kind}, a user who cannot create tables publishes, reads and relays jobs`, async () => {
    const table = tableName();
    const userName = table;
    const owner = openClient(server().url);
    // Without TLS, `mysql2` refuses to send a password to MySQL.
    const password = kind === "mysql" ? "" : "secret";
    const userUrl = Object.assign(new URL(server().url), { username: userName, password });
    const user = openClient(userUrl.href);
    try {
      await createStore(owner.client, { table }).migrate();
      const withPassword = kind === "postgres" ? "PASSWORD" : "IDENTIFIED BY";
      await owner.executor.execute(`CREATE USER ${userName} ${withPassword} '${password}'`);
      await owner.executor.execute(
        `GRANT SELECT, INSERT, UPDATE, DELETE ON ${table} TO ${userName}`,
      );
      await assert.rejects(
        user.executor.execute(`CREATE TABLE ${table}_own (n INT)`),
        /(permission|CREATE command) denied/,
      );

      const store = createStore(user.client, { table });
      await assertJobsFollowTransaction(store, (work) => user.executor.transaction(work));
    } finally {
      await Promise.all([owner.close(), user.close()]);
    }
  }, { ignore });
}

type Sqlite = Awaited<ReturnType<typeof openSqlite>>;

const SQLITE_TRANSACTIONS: Record<string, (database: Sqlite) => Transact> = {
  "an executor's transaction": ({ executor }) => (work) => executor.transaction(work),
  "the client of an executor's transaction": ({ executor }) => (work) =>
    executor.transaction((tx) => work(tx.client)),
  "BEGIN IMMEDIATE": ({ client }) =>
    withBareBegin(client, (text) => Promise.resolve(execute(client, text)), "BEGIN IMMEDIATE"),
};

function execute(database: unknown, statement: string): void {
  (database as { exec(statement: string): void }).exec(statement);
}

for (const [what, transactOn] of Object.entries(SQLITE_TRANSACTIONS)) {
  test(`on SQLite, a job commits and rolls back with ${what}`, async () => {
    const database = await openSqlite(":memory:");
    try {
      const store = sqliteStore(database.client);
      await store.migrate();
      await assertJobsFollowTransaction(store, transactOn(database));
    } finally {
      await database.close();
    }
  });
}

/** A synchronous transaction finishes before this schema does, so the outbox reserves a row. */
const SlowReport = defineMessage<object, object>(REPORT, {
  "~standard": {
    version: 1,
    vendor: "test",
    validate: (value) => Promise.resolve({ value: value as object }),
  },
});

for (const [what, message] of Object.entries({ "a URN": REPORT, "a slow schema": SlowReport })) {
  test(`on SQLite, a job with ${what} commits and rolls back with a synchronous transaction`, async () => {
    const { client, close } = await openSqlite(":memory:");
    try {
      const store = sqliteStore(client);
      await store.migrate();
      await using app = new JobApp(store);
      const publishAnd = (end: "COMMIT" | "ROLLBACK", text: string): Promise<string> => {
        execute(client, "BEGIN IMMEDIATE");
        const publishing = app.jobs.publish(message, { text }, { transaction: client });
        execute(client, end);
        return publishing;
      };

      const [undone, committed] = await Promise.all([
        publishAnd("ROLLBACK", "undone"),
        publishAnd("COMMIT", "committed"),
      ]);
      assert.equal(await app.stateOf(undone), undefined);
      assert.equal(await app.stateOf(committed), "waiting");
      assert.deepEqual(await app.relayAndRun(), ["committed"]);
    } finally {
      await close();
    }
  });
}
