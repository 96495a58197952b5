/**
 * The outbox in a database, over every client: what is written, claimed, marked, parked and kept.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import pg from "pg";
import type { BabelQueueError } from "../../mod.ts";
import { OutboxRelay, postgresStore } from "../../outbox/mod.ts";
import { sqlStore } from "../../features/idempotency/mod.ts";
import { bodyText } from "../fixtures/bytes.ts";
import { FAST_RELAY, runRelayUntil } from "./fixture.ts";
import { STORE_FACTORIES, testsOver } from "./sql_fixture.ts";
import { eventually } from "../fixtures/harness.ts";
import { clientsOfFile, tableName } from "../fixtures/databases.ts";
import { queryBuilders } from "../internal/sql/query_builders.ts";

const URN = "urn:babel:orders:created";
const LEASE_MS = 60_000;

for (const database of await clientsOfFile()) {
  const { name } = database;
  const on = testsOver(database);

  on(
    "ends a batch with the row that fills it in bytes, and keeps the order",
    async ({ db, store }) => {
      // Each "é" has two bytes.
      for (const length of [2_200_000, 1_100_000, 1_100_000, 1, 1, 1]) {
        await store.save(JSON.stringify({ text: "é".repeat(length) }), "orders", {}, db);
      }
      const batches: string[] = [];
      for (let n = 0; n < 4; n++) {
        batches.push((await store.claim(100, LEASE_MS)).records.map(({ id }) => id).join(""));
      }
      assert.deepEqual(batches, ["1", "23", "456", ""]);
    },
  );

  // Contract: C223.
  on(
    "publishes what the transaction committed, and nothing of one that was rolled back",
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
      const seen: unknown[] = [];
      bq.handle(URN, (data, ctx) => void seen.push([data, ctx.messageId]));
      await bq.consume();
      assert.deepEqual(seen, [[{ order_id: 1 }, id]]);
      assert.deepEqual(await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
    },
  );

  // Contract: C235.
  on("keeps body, key, headers and delay byte for byte", async ({ db, outbox, store }) => {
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
    assert.ok(first !== undefined);
    assert.deepEqual([first.queue, first.key, { ...first.headers }], ["a", "k-é", headers]);
    assert.ok(first.delayMs! > 50_000 && first.delayMs! <= 60_000, `${first.delayMs}`);
    assert.ok(first.body.includes('"big":1152921504606846976'));
    assert.deepEqual(JSON.parse(first.body).data.text, data.text);
    assert.deepEqual(
      others.map(({ queue, key, headers, delayMs }) => [queue, key && [...key], headers, delayMs]),
      [
        ["b", [0, 200, 255], undefined, undefined],
        ["c", null, undefined, undefined],
        ["d", "", undefined, undefined],
        ["e", undefined, undefined, undefined],
      ],
    );
  });

  on(
    "gives no row to two claims, and a row of a claim that ended to the next",
    async ({ outbox, client, store, another }) => {
      for (let n = 0; n < 30; n++) await outbox.publish(client, URN, { n });
      const other = another();
      const claims = await Promise.all(
        [store, other, store, other].map((one) => one.claim(10, LEASE_MS)),
      );
      // MySQL may find a claim's candidates taken: what is left then is for the next one.
      claims.push(await store.claim(30, LEASE_MS), await other.claim(30, LEASE_MS));
      const ids = claims.flatMap(({ records }) => records.map(({ id }) => id));
      assert.equal(ids.length, 30);
      assert.equal(new Set(ids).size, 30);
      for (const { token, records } of claims) {
        await store.release(
          token,
          records.map(({ id }) => id),
        );
      }
      const short = await store.claim(30, 1);
      assert.equal(short.records.length, 30);
      assert.deepEqual(
        short.records.map(({ body }) => JSON.parse(body).data.n),
        Array.from({ length: 30 }, (_, n) => n),
      );
      await eventually(async () =>
        assert.equal((await other.claim(30, LEASE_MS)).records.length, 30)
      );
    },
  );

  on(
    "claims the oldest row of a key alone, until that is published",
    async ({ outbox, client, store, another }) => {
      const write = (n: number, key?: string, queue = "orders") =>
        outbox.publish(client, URN, { n }, { queue, ...(key === undefined ? {} : { key }) });
      await write(1, "a");
      await write(2, "a");
      await write(3, "b");
      await write(4);
      await write(5, "a", "other");
      await write(6, "b");
      const numbers = ({ records }: { records: readonly { body: string }[] }) =>
        records.map(({ body }) => JSON.parse(body).data.n);
      const first = await store.claim(10, LEASE_MS);
      assert.deepEqual(numbers(first), [1, 3, 4, 5]);
      assert.deepEqual(numbers(await another().claim(10, LEASE_MS)), []);
      const [one, three, four, five] = first.records.map(({ id }) => id);
      await store.published([three!, four!, five!]);
      await store.failed(first.token, [{
        id: one!,
        error: "E: no",
        counted: true,
        retryInMs: 60_000,
      }]);
      const second = await store.claim(10, LEASE_MS);
      assert.deepEqual(numbers(second), [6]);
      await store.published(second.records.map(({ id }) => id));
      assert.deepEqual(numbers(await store.claim(10, LEASE_MS)), []);
      assert.equal((await store.backlog()).pending, 2);
    },
  );

  on(
    "finds rows behind many of a key that is claimed, and the next of that key when it is free",
    async ({ db, outbox, store }) => {
      await db.transaction(async (tx) => {
        for (let n = 0; n < 300; n++) await outbox.publish(tx, URN, { n }, { key: "a" });
        for (let n = 300; n < 304; n++) await outbox.publish(tx, URN, { n });
      });
      const numbers = async (): Promise<number[]> => {
        const { records } = await store.claim(3, LEASE_MS);
        return records.map(({ body }) => JSON.parse(body).data.n);
      };
      const claimed = await store.claim(3, LEASE_MS);
      assert.deepEqual(claimed.records.map(({ body }) => JSON.parse(body).data.n), [0]);
      assert.deepEqual(await numbers(), [300, 301, 302]);
      assert.deepEqual(await numbers(), [303]);
      assert.deepEqual(await numbers(), []);
      await store.published(claimed.records.map(({ id }) => id));
      assert.deepEqual(await numbers(), [1]);
    },
  );

  on(
    "ignores the updates of an expired claim",
    async ({ outbox, client, store, another }) => {
      await outbox.publish(client, URN, {});
      const old = await store.claim(1, 1);
      const id = old.records[0]!.id;
      const other = another();
      const taken = await eventually(async () => {
        const claim = await other.claim(1, LEASE_MS);
        assert.equal(claim.records.length, 1);
        return claim;
      });
      await store.release(old.token, [id]);
      await store.failed(old.token, [{ id, error: "late", counted: true, retryInMs: null }]);
      assert.equal((await store.claim(1, LEASE_MS)).records.length, 0);
      await other.release(taken.token, [id]);
      assert.deepEqual((await store.claim(1, LEASE_MS)).records.map(({ attempts }) => attempts), [
        0,
      ]);
    },
  );

  on(
    "parks, lists, unparks and discards rows; a parked one stops its key",
    async ({ outbox, client, store, another }) => {
      for (let n = 1; n <= 3; n++) await outbox.publish(client, URN, { n }, { key: "a" });
      const claim = await store.claim(10, LEASE_MS);
      const [{ id } = { id: "" }] = claim.records;
      const error = "Error: " + "é".repeat(600);
      await store.failed(claim.token, [{ id, error, counted: true, retryInMs: null }]);
      assert.equal((await store.claim(10, LEASE_MS)).records.length, 0);
      const passing = await another({ parkedStopsKey: false }).claim(10, LEASE_MS);
      assert.equal(JSON.parse(passing.records[0]!.body).data.n, 2);
      await store.release(passing.token, [passing.records[0]!.id]);
      const [parked] = await store.parked();
      assert.deepEqual([parked?.id, parked?.attempts, parked?.lastError], [
        id,
        1,
        error.slice(0, 500),
      ]);
      assert.deepEqual(await store.unpark(["999999", "x"]), 0);
      assert.equal(await store.unpark([id]), 1);
      const again = await store.claim(10, LEASE_MS);
      assert.deepEqual(again.records.map(({ id, attempts }) => [id, attempts]), [[id, 0]]);
      await store.failed(again.token, [{ id, error, counted: true, retryInMs: null }]);
      await assert.rejects(store.discard(undefined as never), { code: "invalid_option" });
      assert.equal(await store.discard([id]), 1);
      assert.equal(JSON.parse((await store.claim(10, LEASE_MS)).records[0]!.body).data.n, 2);
    },
  );

  on("keeps published rows for a time, and not longer", async ({ db, outbox, client, store }) => {
    await outbox.publish(client, URN, { n: 1 });
    const { records } = await store.claim(10, LEASE_MS);
    await store.published(records.map(({ id }) => id));
    const rows = async (): Promise<unknown[]> =>
      (await db.query(`SELECT status FROM ${store.table}`)).map((row) => row["status"]);
    assert.deepEqual(await rows(), ["published"]);
    await eventually(async () => {
      await store.purge();
      assert.deepEqual(await rows(), []);
    });
  }, { keepPublishedMs: 300 });

  // Contract: C234.
  on(
    "relays the rows of another SDK's table, once that has the other columns",
    async ({ db, store, bq }) => {
      const table = store.table;
      await db.execute(`DROP TABLE ${table}`);
      const [id, text, time = ""] = {
        postgres: ["BIGSERIAL PRIMARY KEY", "TEXT", "TIMESTAMP NOT NULL DEFAULT now()"],
        mysql: [
          "BIGINT AUTO_INCREMENT PRIMARY KEY",
          "LONGTEXT",
          "TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP",
        ],
        sqlite: [
          "INTEGER PRIMARY KEY AUTOINCREMENT",
          "TEXT",
          "TEXT NOT NULL DEFAULT CURRENT_TIMESTAMP",
        ],
      }[db.dialect];
      const [moment] = time.split(" ");
      await db.execute(
        `CREATE TABLE ${table} (id ${id}, queue VARCHAR(255) NOT NULL, body ${text} NOT NULL, ` +
          "status VARCHAR(20) NOT NULL DEFAULT 'pending', attempts INT NOT NULL DEFAULT 0, " +
          `last_error VARCHAR(500) NULL, created_at ${time}, ` +
          `published_at ${moment} NULL, failed_at ${moment} NULL)`,
      );
      const insert = `INSERT INTO ${table} (queue, body) VALUES (?, ?)`;
      const body =
        '{"job":"urn:babel:a:b","trace_id":"t","data":{"a":"\\/"},"meta":{"id":"1"},"attempts":0}';
      await db.execute(insert, ["orders", body]);
      await store.migrate();
      await store.migrate();
      await db.execute(insert, ["orders", body]);
      const bad = [["", body], [" ", body], ["orders", "no json"], ["orders", "[1]"], [
        "orders",
        "",
      ]] as const;
      for (const row of bad) await db.execute(insert, row);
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

  on("rejects an invalid transaction", async ({ outbox, db }) => {
    for (
      const wrong of [undefined, null, {}, 1, "tx", { dialect: "oracle", query() {}, execute() {} }]
    ) {
      await assert.rejects(
        outbox.publish(wrong, URN, {}),
        (error: BabelQueueError) =>
          error.code === "invalid_option" && error.message.includes(db.dialect),
      );
    }
  });

  on("refuses a key and a queue that are too long for its indexes", async ({ outbox, client }) => {
    const long = "x".repeat(256);
    for (const options of [{ key: long }, { queue: long }, { key: new Uint8Array(200) }]) {
      await assert.rejects(
        outbox.publish(client, URN, {}, options),
        /256 characters|268 characters/,
      );
    }
  });

  on(
    "migrates a table with capital letters twice, and stores an error with NUL",
    async ({ db, client, another }) => {
      const store = another({ table: tableName().toUpperCase() });
      await store.migrate();
      await store.migrate();
      const id = await store.save("{}", "orders", { delayMs: 2 ** 40 }, client);
      const { token } = await store.claim(1, LEASE_MS);
      await store.failed(token, [{ id, error: "a\0b", counted: true, retryInMs: null }]);
      assert.equal((await store.parked())[0]?.lastError, "a b");
      await db.execute(`DROP TABLE ${store.table}`);
    },
  );

  on(
    "migrates in several processes at once, as the idempotency store does",
    async ({ db, another }) => {
      const [table, ids] = [tableName(), tableName()];
      const atOnce = (work: () => Promise<unknown>) => Promise.all(Array.from({ length: 4 }, work));
      // Open the connections first, so that the statements overlap.
      await atOnce(() => db.query("SELECT 1"));
      await atOnce(() => another({ table }).migrate());
      await db.execute(`ALTER TABLE ${table} DROP COLUMN headers`);
      await atOnce(() => another({ table }).migrate());
      await atOnce(() => sqlStore(db, { table: ids }).migrate());
      for (const made of [table, ids]) await db.execute(`DROP TABLE ${made}`);
    },
  );

  on("works in a table whose name is a reserved word", async ({ db, client, bq, another }) => {
    const store = another({ table: "order", keepPublishedMs: 1 });
    await store.migrate();
    await store.migrate();
    for (const body of ["{}", "no JSON"]) await store.save(body, "orders", { key: "k" }, client);
    assert.equal((await new OutboxRelay(bq, store).drain()).published, 1);
    await store.purge();
    assert.deepEqual([(await store.parked()).length, await store.unpark()], [1, 1]);
    assert.equal((await store.backlog()).pending, 1);
    await db.execute(`DROP TABLE ${db.dialect === "mysql" ? "`order`" : '"order"'}`);
  });

  on("changes nothing in a migration that has nothing to do", async ({ db, store }) => {
    await store.migrate({ ...db, execute: (sql: string) => assert.fail(sql) });
  });

  on("unparks and purges in steps, and lists parked rows by number", async (fixture) => {
    const { db, store, another } = fixture;
    const rows = Array(1_100).fill("('orders', '{}', 'parked', '2016-01-01')").join(",");
    await db.execute(`INSERT INTO ${store.table} (queue, body, status, created_at) VALUES ${rows}`);
    assert.deepEqual((await store.parked(3)).map(({ id }) => id), ["1", "2", "3"]);
    assert.equal(await store.unpark(), 1_100);
    await db.execute(
      `UPDATE ${store.table} SET status = 'published', published_at = created_at WHERE id > 1000`,
    );
    const keeping = another({ keepPublishedMs: 60_000 });
    const left = async () => (await db.query(`SELECT id FROM ${store.table}`)).length;
    assert.deepEqual([await keeping.purge(), await left()], [true, 1_100]);
    assert.deepEqual([await keeping.purge(), await left()], [false, 1_000]);
  });

  if (name.endsWith("sqlite")) continue;

  on(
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

  on(
    "wakes the relay on a commit, long before it would look again",
    async ({ outbox, db, store, bq }) => {
      // Write only when the relay listens and has found nothing since then: no poll can find the row.
      const idle = Promise.withResolvers<void>();
      const [listen, claim] = [store.listen!, store.claim.bind(store)];
      const listening = (wake: () => void) => (): void => {
        store.claim = (...args) => claim(...args).finally(idle.resolve);
        wake();
      };
      Object.assign(store, {
        listen: (wake: () => void, signal: AbortSignal) => listen(listening(wake), signal),
      });
      const written = idle.promise.then(() => db.transaction((tx) => outbox.publish(tx, URN, {})));
      await runRelayUntil(new OutboxRelay(bq, store, { pollIntervalMs: 3_600_000 }), async () => {
        await written;
        assert.equal((await bq.size()).ready, 1);
      });
    },
  );

  if (name !== "pg") continue;

  on("relays over a pool of one connection", async ({ outbox, client, store, bq }) => {
    await outbox.publish(client, URN, {});
    const pool = new pg.Pool({ ...(client as pg.Pool).options, max: 1 });
    const relay = new OutboxRelay(bq, postgresStore(pool, { table: store.table }), FAST_RELAY);
    await runRelayUntil(relay, async () => assert.equal((await bq.size()).ready, 1))
      .finally(() => pool.end());
  });
}
