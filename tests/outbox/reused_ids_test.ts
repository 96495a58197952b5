/**
 * Tests that a SQL store never marks a new row in place of an old one with the same id
 * (`outbox/recent_claims.ts`).
 *
 * A replica that is promoted while it is behind gives the ids of its missing rows to new rows. Here
 * the table is emptied and its ids restart, which looks the same to a relay.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { BabelQueue, memory } from "../../mod.ts";
import type { SqlRunner } from "../../internal/sql/mod.ts";
import { type Outbox, OutboxRelay } from "../../outbox/mod.ts";
import { idsToMark } from "../../outbox/recent_claims.ts";
import { text } from "../fixtures/bytes.ts";
import { autocommit, clientsOfFile } from "../fixtures/databases.ts";
import { eventually } from "../fixtures/harness.ts";
import { FAST_RELAY, runRelayUntil, URN } from "./fixture.ts";
import { STORE_FACTORIES, testsOver } from "./sql_fixture.ts";

const LEASE_MS = 60_000;
const OLD_SERIALS = [1, 2, 3];
/** The first three get the ids of the old rows. */
const NEW_SERIALS = [11, 12, 13, 14, 15];

const FAILOVERS = [
  { rows: "new rows", secondRelay: "none" },
  { rows: "new rows that a second relay has claimed", secondRelay: "ownStore" },
  { rows: "new rows that a second relay has claimed through its store", secondRelay: "sameStore" },
] as const;

async function loseAllRows(db: SqlRunner, table: string): Promise<void> {
  const statements = {
    postgres: [`TRUNCATE ${table} RESTART IDENTITY`],
    mysql: [`TRUNCATE ${table}`],
    sqlite: [`DELETE FROM ${table}`, `DELETE FROM sqlite_sequence WHERE name = '${table}'`],
  };
  for (const statement of statements[db.dialect]) await db.execute(statement);
}

async function write(outbox: Outbox, db: SqlRunner, serials: readonly number[]): Promise<void> {
  for (const serial of serials) await outbox.publish(autocommit(db), URN, { serial });
}

async function queuedSerials(bq: BabelQueue): Promise<number[]> {
  const messages = await Array.fromAsync(bq.peek("orders"));
  return messages.map(({ body }) => JSON.parse(text(body)).data.serial).sort((a, b) => a - b);
}

/** Wraps a database in a runner whose marks fail while `isDown`, and counts the successful ones. */
function withOutage(db: SqlRunner) {
  const state = { isDown: false, marks: 0 };
  async function run<T>(sql: string, statement: () => Promise<T>): Promise<T> {
    const isMark = /DELETE|SET status = 'published'/.test(sql);
    if (isMark && state.isDown) throw new Error("the database is down");
    const result = await statement();
    if (isMark) state.marks++;
    return result;
  }
  const runner: SqlRunner = {
    dialect: db.dialect,
    query: (sql, values) => run(sql, () => db.query(sql, values)),
    execute: (sql, values) => run(sql, () => db.execute(sql, values)),
  };
  return { state, runner };
}

for (const client of await clientsOfFile()) {
  const testOutbox = testsOver(client);

  for (const keepPublishedMs of [0, 3_600_000]) {
    for (const { rows, secondRelay } of FAILOVERS) {
      testOutbox(
        `does not mark ${rows} after a failover, with keepPublishedMs: ${keepPublishedMs}`,
        async ({ db, store, bq, outbox, createStore }) => {
          const { state, runner } = withOutage(db);
          const relayStore = STORE_FACTORIES[db.dialect](runner, {
            table: store.table,
            keepPublishedMs,
          });
          // The database fails between the broker's confirmation and the relay's mark.
          const failed = Promise.withResolvers<void>();
          let hasFailed = false;
          bq.use({
            name: "failover",
            event({ type }) {
              if (type !== "outboxPublished" || hasFailed) return;
              hasFailed = state.isDown = true;
              failed.resolve();
            },
          });
          await write(outbox, db, OLD_SERIALS);

          async function failOver(): Promise<void> {
            await failed.promise;
            await loseAllRows(db, store.table);
            await write(outbox, db, NEW_SERIALS);
            if (secondRelay === "none") return void (state.isDown = false);

            // The second relay holds the new rows during the retried mark, then fails to send them.
            const secondClient = new BabelQueue(memory(), { onEvent() {} });
            secondClient.transport.publish = async (_queue, messages) => {
              state.isDown = false;
              await eventually(() => state.marks > 0);
              return messages.map(() => ({ status: "failed", error: new Error("refused") }));
            };
            const secondStore = secondRelay === "sameStore" ? relayStore : createStore();
            await new OutboxRelay(secondClient, secondStore, FAST_RELAY).flush();
            await secondClient.close();
          }

          const failover = failOver();
          await runRelayUntil(new OutboxRelay(bq, relayStore, FAST_RELAY), async () => {
            await failover;
            return state.marks > 0 && (await store.backlog()).pending === 0;
          });
          assert.deepEqual(await queuedSerials(bq), [...OLD_SERIALS, ...NEW_SERIALS]);
        },
        { keepPublishedMs },
      );
    }
  }

  testOutbox(
    "keeps a new row when a mark is repeated after a failover and many empty claims",
    async ({ db, store }) => {
      const id = await store.save("{}", "orders", {}, autocommit(db));
      await store.claim(1, LEASE_MS);
      await store.published([id]);
      // The store remembers 16 claims, so empty ones must not count.
      for (let claims = 0; claims < 20; claims++) await store.claim(1, LEASE_MS);
      await loseAllRows(db, store.table);
      assert.equal(await store.save("{}", "orders", {}, autocommit(db)), id);
      await store.published([id]);
      assert.equal((await store.backlog()).pending, 1);
    },
  );

  testOutbox(
    "marks each tenant's rows if one store serves two tables with the same ids",
    async ({ db, store, bq, outbox, createStore }) => {
      const other = createStore({ table: `${store.table}_b` });
      await other.migrate();
      const tenantTable = new AsyncLocalStorage<string>();
      const route = (sql: string): string => sql.replaceAll(store.table, tenantTable.getStore()!);
      const routed: SqlRunner = {
        dialect: db.dialect,
        query: (sql, values) => db.query(route(sql), values),
        execute: (sql, values) => db.execute(route(sql), values),
      };
      const tables = [store.table, other.table];
      for (const table of tables) await tenantTable.run(table, () => write(outbox, routed, [1]));

      // Neither relay marks its row until both have claimed one.
      const publish = bq.transport.publish.bind(bq.transport);
      let claimCount = 0;
      bq.transport.publish = async (...args) => {
        claimCount++;
        await eventually(() => claimCount === 2);
        return await publish(...args);
      };
      const shared = STORE_FACTORIES[db.dialect](routed, { table: store.table });
      await Promise.all(
        tables.map((table) => tenantTable.run(table, () => new OutboxRelay(bq, shared).flush())),
      );
      assert.equal((await store.backlog()).pending, 0);
      assert.equal((await other.backlog()).pending, 0);
      await db.execute(`DROP TABLE ${other.table}`);
    },
  );

  testOutbox(
    "keeps an unsent new row when one mark covers claims from before and after a failover",
    async ({ db, store }) => {
      const id = await store.save("{}", "orders", {}, autocommit(db));
      const before = await store.claim(1, LEASE_MS);
      await loseAllRows(db, store.table);
      await store.save("{}", "unsent", {}, autocommit(db));
      const sentId = await store.save("{}", "sent", {}, autocommit(db));
      const after = await store.claim(2, LEASE_MS);

      await store.published(
        idsToMark([{ id, token: before.token }, { id: sentId, token: after.token }]),
      );
      const rows = await db.query(`SELECT queue FROM ${store.table}`);
      assert.deepEqual(rows.map(({ queue }) => queue), ["unsent"]);
    },
  );

  testOutbox(
    "keeps a new row when a relay marks a claim that the store has forgotten",
    async ({ db, store }) => {
      const id = await store.save("{}", "orders", {}, autocommit(db));
      const { token } = await store.claim(1, LEASE_MS);
      await loseAllRows(db, store.table);
      await store.save("{}", "orders", {}, autocommit(db));
      // The store remembers 16 claims.
      for (let claims = 0; claims < 20; claims++) {
        await store.release((await store.claim(1, LEASE_MS)).token, [id]);
      }
      await store.published(idsToMark([{ id, token }]));
      assert.equal((await store.backlog()).pending, 1);
    },
  );

  testOutbox("lists each id once in a mark that covers two claims", async ({ db, store }) => {
    // With 10,000 rows in a batch, a second list exceeds the memory of MySQL's range optimizer.
    const statements: string[] = [];
    const execute: SqlRunner["execute"] = (sql) => (statements.push(sql), db.execute(sql));
    const runner = { dialect: db.dialect, query: db.query, execute };
    const watched = STORE_FACTORIES[db.dialect](runner, { table: store.table });
    const ids: string[] = [];
    while (ids.length < 4) ids.push(await store.save("{}", "orders", {}, autocommit(db)));
    await watched.claim(2, LEASE_MS);
    await watched.claim(2, LEASE_MS);

    await watched.published(ids);
    assert.deepEqual(statements.at(-1)!.match(/\d+(,\d+)+/g), [ids.join(",")]);
    assert.equal((await store.backlog()).pending, 0);
  });

  testOutbox(
    "marks claimed, parked, released and unclaimed rows in one call",
    async ({ db, store }) => {
      const ids: string[] = [];
      while (ids.length < 5) ids.push(await store.save("{}", "orders", {}, autocommit(db)));
      const [parkedId, releasedId] = ids as [string, string];
      const { token } = await store.claim(3, LEASE_MS);
      await store.claim(1, LEASE_MS);
      await store.failed(token, [{ id: parkedId, error: "bad", counted: true, retryInMs: null }]);
      await store.release(token, [releasedId]);
      await store.published(ids);
      assert.deepEqual(await db.query(`SELECT id FROM ${store.table}`), []);
    },
  );
}
