/**
 * Tests `SqlOutboxStore` (`outbox/sql_store.ts`) on every SQL client.
 *
 * A relay _claims_ pending rows, which leases them to it for a time. It then marks each row as
 * published, releases it, or records a failure. A failure with `retryInMs: null` _parks_ the row:
 * it stays in the table, but is no longer tried.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import pg from "pg";
import type { BabelQueueError } from "../../mod.ts";
import { OutboxRelay, postgresStore } from "../../outbox/mod.ts";
import { sqlStore } from "../../features/idempotency/mod.ts";
import { bodyText } from "../fixtures/bytes.ts";
import { FAST_RELAY, runRelayUntil } from "./fixture.ts";
import { STORE_FACTORIES, testsOver } from "./sql_fixture.ts";
import { eventually } from "../fixtures/harness.ts";
import { autocommit, clientsOfFile, tableName } from "../fixtures/databases.ts";
import { queryBuilders } from "../internal/sql/query_builders.ts";

const URN = "urn:babel:orders:created";
/** Long enough that the lease does not expire during a test. */
const LEASE_MS = 60_000;

/** Returns `data.n` of each claimed message. */
function numbersIn({ records }: { records: readonly { body: string }[] }): number[] {
  return records.map(({ body }) => JSON.parse(body).data.n);
}

for (const database of await clientsOfFile()) {
  const { name } = database;
  const testOutbox = testsOver(database);

  testOutbox(
    "ends a claim with the row that brings it to 4 MiB, and keeps the order",
    async ({ db, store }) => {
      // Each "é" has two bytes, so row 1 exceeds 4 MiB alone, and rows 2 and 3 do so together.
      for (const length of [2_200_000, 1_100_000, 1_100_000, 1, 1, 1]) {
        await store.save(
          JSON.stringify({ text: "é".repeat(length) }),
          "orders",
          {},
          autocommit(db),
        );
      }
      const idsByClaim: string[][] = [];
      for (let n = 0; n < 4; n++) {
        idsByClaim.push((await store.claim(100, LEASE_MS)).records.map(({ id }) => id));
      }
      assert.deepEqual(idsByClaim, [["1"], ["2", "3"], ["4", "5", "6"], []]);
    },
  );

  // Contract: C223.
  testOutbox(
    "publishes a message if its transaction commits, but not if it rolls back",
    async ({ db, outbox, bq, store }) => {
      const id = await db.transaction((tx) => outbox.publish(tx.client, URN, { order_id: 1 }));
      const failure = new Error("the order is refused");
      await assert.rejects(
        db.transaction(async (tx) => {
          await outbox.publish(tx, URN, { order_id: 2 });
          throw failure;
        }),
        failure,
      );
      assert.deepEqual(await new OutboxRelay(bq, store).drain(), {
        published: 1,
        failed: 0,
        attempted: 1,
      });
      const handled: unknown[] = [];
      bq.handle(URN, (data, ctx) => void handled.push({ data, id: ctx.messageId }));
      await bq.consume();
      assert.deepEqual(handled, [{ data: { order_id: 1 }, id }]);
      assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
    },
  );

  // Contract: C235.
  testOutbox(
    "returns a row's body, key and headers unchanged, with its remaining delay",
    async ({ db, outbox, store }) => {
      const headers = { traceparent: "00-x", "ключ": "значение" };
      const data = { text: 'é \u{1f600} \u0000 \u2028 "quoted" \\ /', big: 2n ** 60n };
      await db.transaction(async (tx) => {
        await outbox.publish(tx, URN, data, { queue: "a", key: "k-é", headers, delayMs: 60_000 });
        await outbox.publish(tx, URN, {}, { queue: "b", key: new Uint8Array([0, 200, 255]) });
        await outbox.publish(tx, URN, {}, { queue: "c", key: null });
        await outbox.publish(tx, URN, {}, { queue: "d", key: "" });
        await outbox.publish(tx, URN, {}, { queue: "e" });
      });
      const { records } = await store.claim(10, LEASE_MS);
      const [first, ...others] = records;

      assert.ok(first !== undefined, "no row was claimed");
      assert.equal(first.queue, "a");
      assert.equal(first.key, "k-é");
      assert.deepEqual({ ...first.headers }, headers);
      // The delay counts down from the write. The 10 s are a margin.
      assert.ok(
        first.delayMs! > 50_000 && first.delayMs! <= 60_000,
        `the remaining delay is ${first.delayMs} ms`,
      );
      assert.ok(first.body.includes('"big":1152921504606846976'), first.body);
      assert.deepEqual(JSON.parse(first.body).data.text, data.text);
      assert.deepEqual(
        others.map(({ queue, key, headers, delayMs }) => ({
          queue,
          key: key && [...key],
          headers,
          delayMs,
        })),
        [
          { queue: "b", key: [0, 200, 255], headers: undefined, delayMs: undefined },
          { queue: "c", key: null, headers: undefined, delayMs: undefined },
          { queue: "d", key: "", headers: undefined, delayMs: undefined },
          { queue: "e", key: undefined, headers: undefined, delayMs: undefined },
        ],
      );
    },
  );

  testOutbox(
    "gives each row to one claim, and to another only after a release or an expired lease",
    async ({ db, outbox, store, createStore }) => {
      for (let n = 0; n < 30; n++) await outbox.publish(autocommit(db), URN, { n });
      const other = createStore();
      const claims = await Promise.all(
        [store, other, store, other].map((claimant) => claimant.claim(10, LEASE_MS)),
      );
      // On MySQL, a claim may find that its candidates were taken, so claim any remaining rows.
      claims.push(await store.claim(30, LEASE_MS), await other.claim(30, LEASE_MS));
      const ids = claims.flatMap(({ records }) => records.map(({ id }) => id));
      assert.equal(ids.length, 30);
      assert.equal(new Set(ids).size, 30);

      // Released rows can be claimed again, in order.
      for (const { token, records } of claims) {
        await store.release(
          token,
          records.map(({ id }) => id),
        );
      }
      const shortLease = await store.claim(30, 1);
      assert.equal(shortLease.records.length, 30);
      assert.deepEqual(
        numbersIn(shortLease),
        Array.from({ length: 30 }, (_, n) => n),
      );

      // That lease expires after 1 ms.
      await eventually(async () =>
        assert.equal((await other.claim(30, LEASE_MS)).records.length, 30)
      );
    },
  );

  testOutbox(
    "claims only the oldest row of each queue and key, until that row is published",
    async ({ db, outbox, store, createStore }) => {
      const write = (n: number, key?: string, queue = "orders") =>
        outbox.publish(autocommit(db), URN, { n }, {
          queue,
          ...(key === undefined ? {} : { key }),
        });
      await write(1, "a");
      await write(2, "a");
      await write(3, "b");
      await write(4);
      await write(5, "a", "other");
      await write(6, "b");

      // Row 2 waits for row 1, and row 6 for row 3. Row 5 is on another queue.
      const first = await store.claim(10, LEASE_MS);
      assert.deepEqual(numbersIn(first), [1, 3, 4, 5]);
      assert.deepEqual(numbersIn(await createStore().claim(10, LEASE_MS)), []);

      // Row 3 is published, which frees row 6. Row 1 goes into backoff, and still blocks row 2.
      const [one, three, four, five] = first.records.map(({ id }) => id);
      await store.published([three!, four!, five!]);
      await store.failed(first.token, [{
        id: one!,
        error: "E: no",
        counted: true,
        retryInMs: 60_000,
      }]);
      const second = await store.claim(10, LEASE_MS);
      assert.deepEqual(numbersIn(second), [6]);
      await store.published(second.records.map(({ id }) => id));
      assert.deepEqual(numbersIn(await store.claim(10, LEASE_MS)), []);
      assert.equal((await store.backlog()).pending, 2);
    },
  );

  testOutbox(
    "finds the rows after 299 blocked rows, and returns to the blocked key once it is free",
    async ({ db, outbox, store }) => {
      await db.transaction(async (tx) => {
        for (let n = 0; n < 300; n++) await outbox.publish(tx, URN, { n }, { key: "a" });
        for (let n = 300; n < 304; n++) await outbox.publish(tx, URN, { n });
      });
      const claimNumbers = async () => numbersIn(await store.claim(3, LEASE_MS));

      // The first claim searches only the oldest rows, which all have the key "a".
      const claimed = await store.claim(3, LEASE_MS);
      assert.deepEqual(numbersIn(claimed), [0]);
      assert.deepEqual(await claimNumbers(), [300, 301, 302]);
      assert.deepEqual(await claimNumbers(), [303]);
      assert.deepEqual(await claimNumbers(), []);

      await store.published(claimed.records.map(({ id }) => id));
      assert.deepEqual(await claimNumbers(), [1]);
    },
  );

  testOutbox(
    "ignores release() and failed() from an expired claim whose row was taken over",
    async ({ db, outbox, store, createStore }) => {
      await outbox.publish(autocommit(db), URN, {});
      const expired = await store.claim(1, 1);
      const id = expired.records[0]!.id;
      const other = createStore();
      const takeover = await eventually(async () => {
        const claim = await other.claim(1, LEASE_MS);
        assert.equal(claim.records.length, 1);
        return claim;
      });

      // The late calls do not free the row.
      await store.release(expired.token, [id]);
      await store.failed(expired.token, [{ id, error: "late", counted: true, retryInMs: null }]);
      assert.equal((await store.claim(1, LEASE_MS)).records.length, 0);

      // Nor have they parked the row, or counted an attempt.
      await other.release(takeover.token, [id]);
      assert.deepEqual((await store.claim(1, LEASE_MS)).records.map(({ attempts }) => attempts), [
        0,
      ]);
    },
  );

  testOutbox(
    "parks, lists, unparks and discards rows; a parked row blocks its key by default",
    async ({ db, outbox, store, createStore }) => {
      for (let n = 1; n <= 3; n++) await outbox.publish(autocommit(db), URN, { n }, { key: "a" });
      const claim = await store.claim(10, LEASE_MS);
      const [{ id } = { id: "" }] = claim.records;
      const error = "Error: " + "é".repeat(600);
      await store.failed(claim.token, [{ id, error, counted: true, retryInMs: null }]);
      assert.equal((await store.claim(10, LEASE_MS)).records.length, 0);

      // With `parkedStopsKey: false`, the second row overtakes the parked row.
      const overtaking = await createStore({ parkedStopsKey: false }).claim(10, LEASE_MS);
      assert.equal(JSON.parse(overtaking.records[0]!.body).data.n, 2);
      await store.release(overtaking.token, [overtaking.records[0]!.id]);

      // The stored error is truncated to 500 characters.
      const [parked] = await store.parked();
      assert.equal(parked?.id, id);
      assert.equal(parked?.attempts, 1);
      assert.equal(parked?.lastError, error.slice(0, 500));

      // unpark() ignores unknown ids, and resets the attempts.
      assert.deepEqual(await store.unpark(["999999", "x"]), 0);
      assert.equal(await store.unpark([id]), 1);
      const unparked = await store.claim(10, LEASE_MS);
      assert.deepEqual(unparked.records.map(({ id, attempts }) => ({ id, attempts })), [{
        id,
        attempts: 0,
      }]);

      // Park the row again. Discarding it frees the second row.
      await store.failed(unparked.token, [{ id, error, counted: true, retryInMs: null }]);
      await assert.rejects(store.discard(undefined as never), { code: "invalid_option" });
      assert.equal(await store.discard([id]), 1);
      assert.equal(JSON.parse((await store.claim(10, LEASE_MS)).records[0]!.body).data.n, 2);
    },
  );

  testOutbox(
    "keeps a published row for 'keepPublishedMs', and then purges it",
    async ({ db, outbox, store, createStore }) => {
      await outbox.publish(autocommit(db), URN, { n: 1 });
      const { records } = await store.claim(10, LEASE_MS);
      await store.published(records.map(({ id }) => id));
      const statuses = async (): Promise<unknown[]> =>
        (await db.query(`SELECT status FROM ${store.table}`)).map((row) => row["status"]);
      assert.deepEqual(await statuses(), ["published"]);

      // An early purge keeps the row. It uses a minute, because 300 ms may already have passed.
      await createStore({ keepPublishedMs: 60_000 }).purge();
      assert.deepEqual(await statuses(), ["published"]);

      await eventually(async () => {
        await store.purge();
        assert.deepEqual(await statuses(), []);
      });
    },
    { keepPublishedMs: 300 },
  );

  // Contract: C234.
  testOutbox(
    "relays the rows of another SDK's table after migrate(), and parks the invalid rows",
    async ({ db, store, bq }) => {
      const table = store.table;
      await db.execute(`DROP TABLE ${table}`);
      const types = {
        postgres: {
          id: "BIGSERIAL PRIMARY KEY",
          body: "TEXT",
          createdAt: "TIMESTAMP NOT NULL DEFAULT now()",
        },
        mysql: {
          id: "BIGINT AUTO_INCREMENT PRIMARY KEY",
          body: "LONGTEXT",
          createdAt: "TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP",
        },
        sqlite: {
          id: "INTEGER PRIMARY KEY AUTOINCREMENT",
          body: "TEXT",
          createdAt: "TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP",
        },
      }[db.dialect];
      const [timeType] = types.createdAt.split(" ");
      await db.execute(
        `CREATE TABLE ${table} (id ${types.id}, queue VARCHAR(255) NOT NULL, body ${types.body} NOT NULL, ` +
          "status VARCHAR(20) NOT NULL DEFAULT 'pending', attempts INT NOT NULL DEFAULT 0, " +
          `last_error VARCHAR(500) NULL, created_at ${types.createdAt}, ` +
          `published_at ${timeType} NULL, failed_at ${timeType} NULL)`,
      );
      const insert = `INSERT INTO ${table} (queue, body) VALUES (?, ?)`;
      const body =
        '{"job":"urn:babel:a:b","trace_id":"t","data":{"a":"\\/"},"meta":{"id":"1"},"attempts":0}';

      // The other SDK writes one valid row before the migration, and one after it.
      await db.execute(insert, ["orders", body]);
      await store.migrate();
      await store.migrate();
      await db.execute(insert, ["orders", body]);
      const invalidRows = [
        { queue: "", body },
        { queue: " ", body },
        { queue: "orders", body: "no json" },
        { queue: "orders", body: "[1]" },
        { queue: "orders", body: "" },
      ];
      for (const row of invalidRows) await db.execute(insert, [row.queue, row.body]);

      assert.deepEqual(await new OutboxRelay(bq, store).drain(), {
        published: 2,
        failed: 5,
        attempted: 7,
      });
      const bodies = [];
      for await (const peeked of bq.peek("orders")) {
        bodies.push(bodyText(peeked));
      }
      assert.deepEqual(bodies, [body, body]);
      assert.deepEqual(
        (await store.parked()).map(({ lastError }) => lastError.split(": ").at(-1)),
        [
          "the queue is blank",
          "the queue is blank",
          "the body is no JSON object",
          "the body is no JSON object",
          "the body is no JSON object",
        ],
      );
      assert.deepEqual(await new OutboxRelay(bq, store).drain(), {
        published: 0,
        failed: 0,
        attempted: 0,
      });
    },
  );

  testOutbox(
    "rejects an invalid transaction, and names the expected dialect",
    async ({ outbox, db }) => {
      for (
        const invalid of [undefined, null, {}, 1, "tx", {
          dialect: "oracle",
          query() {},
          execute() {},
        }]
      ) {
        await assert.rejects(
          outbox.publish(invalid, URN, {}),
          (error: BabelQueueError) =>
            error.code === "invalid_option" && error.message.includes(db.dialect),
          `publish() with the transaction ${JSON.stringify(invalid)}`,
        );
      }
    },
  );

  testOutbox(
    "rejects a key or a queue name of more than 255 characters",
    async ({ db, outbox }) => {
      const long = "x".repeat(256);
      const cases = [
        { what: "a long key", options: { key: long }, error: /key has 256 characters/ },
        {
          what: "a long queue name",
          options: { queue: long },
          error: /queue name has 256 characters/,
        },
        // A binary key is stored as base64, in which 200 bytes take 268 characters.
        {
          what: "a long binary key",
          options: { key: new Uint8Array(200) },
          error: /key has 268 characters/,
        },
      ];
      for (const { what, options, error } of cases) {
        await assert.rejects(
          outbox.publish(autocommit(db), URN, {}, options),
          error,
          `${what} must be rejected with its length`,
        );
      }

      const longestAllowed = "x".repeat(255);
      await outbox.publish(autocommit(db), URN, {}, { key: longestAllowed, queue: longestAllowed });
    },
  );

  testOutbox(
    "migrates a table with an uppercase name twice, and stores a NUL in an error as a space",
    async ({ db, createStore }) => {
      const store = createStore({ table: tableName().toUpperCase() });
      await store.migrate();
      await store.migrate();
      const id = await store.save("{}", "orders", { delayMs: 2 ** 40 }, autocommit(db));
      const { token } = await store.claim(1, LEASE_MS);
      await store.failed(token, [{ id, error: "a\0b", counted: true, retryInMs: null }]);
      assert.equal((await store.parked())[0]?.lastError, "a b");
      await db.execute(`DROP TABLE ${store.table}`);
    },
  );

  testOutbox(
    "allows concurrent calls of migrate(), as the idempotency store does",
    async ({ db, createStore }) => {
      const table = tableName();
      const idempotencyTable = tableName();
      const runConcurrently = (work: () => Promise<unknown>) =>
        Promise.all(Array.from({ length: 4 }, work));
      // Open the connections first, so that the statements overlap.
      await runConcurrently(() => db.query("SELECT 1"));
      await runConcurrently(() => createStore({ table }).migrate());
      await db.execute(`ALTER TABLE ${table} DROP COLUMN headers`);
      await runConcurrently(() => createStore({ table }).migrate());
      await runConcurrently(() => sqlStore(db, { table: idempotencyTable }).migrate());
      for (const created of [table, idempotencyTable]) await db.execute(`DROP TABLE ${created}`);
    },
  );

  testOutbox(
    "works in a table whose name is a reserved word",
    async ({ db, bq, createStore }) => {
      const store = createStore({ table: "order", keepPublishedMs: 1 });
      await store.migrate();
      await store.migrate();
      for (const body of ["{}", "no JSON"]) {
        await store.save(body, "orders", { key: "k" }, autocommit(db));
      }
      assert.equal((await new OutboxRelay(bq, store).drain()).published, 1);
      await store.purge();
      // The relay has parked the row that is not JSON.
      assert.equal((await store.parked()).length, 1);
      assert.equal(await store.unpark(), 1);
      assert.equal((await store.backlog()).pending, 1);
      await db.execute(`DROP TABLE ${db.dialect === "mysql" ? "`order`" : '"order"'}`);
    },
  );

  testOutbox("changes nothing in migrate() if the table is up to date", async ({ db, store }) => {
    await store.migrate({ ...db, execute: (sql: string) => assert.fail(sql) });
  });

  testOutbox(
    "unparks and purges in chunks of 1,000 rows, and lists parked rows in numeric order",
    async (fixture) => {
      const { db, store, createStore } = fixture;
      const rows = Array(1_100).fill("('orders', '{}', 'parked', '2016-01-01')").join(",");
      await db.execute(
        `INSERT INTO ${store.table} (queue, body, status, created_at) VALUES ${rows}`,
      );
      assert.deepEqual((await store.parked(3)).map(({ id }) => id), ["1", "2", "3"]);
      assert.equal(await store.unpark(), 1_100);

      // Only the last 100 rows have expired, so the first chunk has nothing to delete.
      await db.execute(
        `UPDATE ${store.table} SET status = 'published', published_at = created_at WHERE id > 1000`,
      );
      const retainingStore = createStore({ keepPublishedMs: 60_000 });
      const countRows = async () => (await db.query(`SELECT id FROM ${store.table}`)).length;
      assert.deepEqual({ hasMore: await retainingStore.purge(), rows: await countRows() }, {
        hasMore: true,
        rows: 1_100,
      });
      assert.deepEqual({ hasMore: await retainingStore.purge(), rows: await countRows() }, {
        hasMore: false,
        rows: 1_000,
      });
    },
  );

  if (name.endsWith("sqlite")) continue;

  testOutbox(
    "allows concurrent calls of migrate() from separate pools, as the idempotency store does",
    async ({ db }) => {
      const table = tableName();
      const idempotencyTable = tableName();
      // Each pool stands for a process.
      const pools = await Promise.all(Array.from({ length: 4 }, () => database.open()));
      try {
        // Open the connections first, so that the statements overlap.
        await Promise.all(pools.map(({ executor }) => executor.query("SELECT 1")));
        await Promise.all(
          pools.map(({ client }) => STORE_FACTORIES[db.dialect](client, { table }).migrate()),
        );
        await Promise.all(
          pools.map(({ executor }) => sqlStore(executor, { table: idempotencyTable }).migrate()),
        );
      } finally {
        await Promise.all(pools.map((pool) => pool.close()));
      }
      for (const created of [table, idempotencyTable]) await db.execute(`DROP TABLE ${created}`);
    },
  );

  testOutbox(
    "writes, rolls back and relays through Drizzle and Kysely",
    async ({ db, client, bq, store, outbox }) => {
      for await (const builder of queryBuilders(db.dialect === "mysql" ? "mysql2" : name, client)) {
        const write = (tx: unknown) =>
          outbox.publish(tx, URN, { text: "?" }, { key: "a", delayMs: 1 });
        await builder.transaction(write);
        await assert.rejects(
          builder.transaction((tx) => write(tx).then(() => assert.fail("undo"))),
          /undo/,
        );
        // Only the committed row exists. The quoted '?' must not be taken for a placeholder.
        assert.equal(await builder.runner.execute(`UPDATE ${store.table} SET last_error = '?'`), 1);
        const relay = new OutboxRelay(
          bq,
          STORE_FACTORIES[db.dialect](builder.runner, { table: store.table }),
        );
        assert.equal((await relay.drain()).published, 1);
      }
    },
  );

  if (name !== "postgres" && name !== "pg") continue;

  for (const method of ["publish", "statement"]) {
    testOutbox(
      `wakes the relay when a row from ${method}() commits, long before its next poll`,
      async ({ outbox, db, store, bq }) => {
        // Write only after the relay has started to listen and has then finished a claim, so that
        // only a notification can make it find the row.
        const idle = Promise.withResolvers<void>();
        const listen = store.listen!;
        const claim = store.claim.bind(store);
        const watchClaimsAfter = (wake: () => void) => (): void => {
          store.claim = (...args) => claim(...args).finally(idle.resolve);
          wake();
        };
        Object.assign(store, {
          listen: (wake: () => void, signal: AbortSignal) => listen(watchClaimsAfter(wake), signal),
        });
        const written = idle.promise.then(() =>
          db.transaction(async (tx) => {
            if (method === "publish") await outbox.publish(tx, URN, {});
            else {
              const { sql, params } = await outbox.statement(URN, {});
              await tx.query(sql, params);
            }
          })
        );
        await runRelayUntil(new OutboxRelay(bq, store, { pollIntervalMs: 3_600_000 }), async () => {
          await written;
          assert.equal((await bq.size()).ready, 1);
        });
      },
    );
  }

  if (name !== "pg") continue;

  testOutbox("leaves no abort listener after it loses its LISTEN connection", async (fixture) => {
    const { db, store } = fixture;
    // A relay uses one signal for its whole run, so a listener would keep the connection in memory.
    const { signal } = new AbortController();
    const started = Promise.withResolvers<void>();
    const listening = store.listen!(started.resolve, signal);
    await started.promise;

    await db.query(
      `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
       WHERE query LIKE 'LISTEN %${store.table}%'`,
    );
    await listening;

    assert.equal(getEventListeners(signal, "abort").length, 0);
  });

  testOutbox("relays over a pool of one connection", async ({ db, client, outbox, store, bq }) => {
    await outbox.publish(autocommit(db), URN, {});
    const pool = new pg.Pool({ ...(client as pg.Pool).options, max: 1 });
    const relay = new OutboxRelay(bq, postgresStore(pool, { table: store.table }), FAST_RELAY);
    await runRelayUntil(relay, async () => assert.equal((await bq.size()).ready, 1))
      .finally(() => pool.end());
  });
}
