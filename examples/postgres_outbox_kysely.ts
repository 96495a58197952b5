/**
 * Writes an order and its outbox message in one Kysely transaction. A relay then publishes the
 * message. The example first drops the tables `orders` and `babelqueue_outbox`.
 *
 * Run it with `deno run -A examples/postgres_outbox_kysely.ts postgres://localhost/shop`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay, outboxSchema, postgresStore } from "@bq/core/outbox";
import { kyselyRunner } from "@bq/core/sql";
import { type Generated, Kysely, PostgresDialect, sql } from "kysely";
import pg from "pg";

interface Tables {
  orders: { id: Generated<number>; customer: string };
}

const pool: pg.Pool = new pg.Pool({ connectionString: process.argv[2] });
// Without a listener, a restart of the database would end the process.
pool.on("error", (error) => console.error(error.message));
const db = new Kysely<Tables>({ dialect: new PostgresDialect({ pool }) });

await pool.query("DROP TABLE IF EXISTS orders, babelqueue_outbox");
await pool.query("CREATE TABLE orders (id SERIAL PRIMARY KEY, customer TEXT NOT NULL)");
// In a real service, run these statements in a migration.
for (const statement of outboxSchema("postgres")) await pool.query(statement);

const bq = new BabelQueue(memory(), { queue: "orders", onEvent: () => {} });
// Pass the pool itself, so that a commit can wake the relay through PostgreSQL's `NOTIFY`. With
// `kyselyRunner(db, sql)`, the relay would only poll, once a second.
const store = postgresStore(pool);
const outbox = new Outbox(bq, store);

await db.transaction().execute(async (trx) => {
  const { id } = await trx.insertInto("orders").values({ customer: "Ada" }).returning("id")
    .executeTakeFirstOrThrow();
  await outbox.publish(kyselyRunner(trx, sql), "urn:babel:orders:created", { order_id: id }, {
    key: `${id}`,
  });
});

const { published } = await new OutboxRelay(bq, store).drain();
console.log("published:", published);
bq.handle("urn:babel:orders:created", (data) => console.log("handled: order", data.order_id));
await bq.consume();
await bq.close();
await db.destroy();
