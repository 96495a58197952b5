/**
 * Writes an order and its outbox message in one Drizzle transaction. A relay then publishes the
 * message. The example first drops the tables `orders` and `babelqueue_outbox`.
 *
 * Run it with `deno run -A examples/postgres_outbox_drizzle.ts postgres://localhost/shop`.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { drizzleRunner } from "@bq/core/sql";
import { sql } from "drizzle-orm";
import { pgTable, serial, text } from "drizzle-orm/pg-core";
import { drizzle } from "drizzle-orm/postgres-js";
import postgres from "postgres";

const orders = pgTable("orders", {
  id: serial("id").primaryKey(),
  customer: text("customer").notNull(),
});

const client = postgres(process.argv[2] ?? "", { onnotice: () => {} });
const db = drizzle({ client });

await client`DROP TABLE IF EXISTS orders, babelqueue_outbox`;
await client`CREATE TABLE orders (id SERIAL PRIMARY KEY, customer TEXT NOT NULL)`;

const bq = new BabelQueue(memory(), { queue: "orders", onEvent: () => {} });
const store = postgresStore(client);
await store.migrate();
const outbox = new Outbox(bq, store);

await db.transaction(async (tx) => {
  const [order] = await tx.insert(orders).values({ customer: "Ada" }).returning({ id: orders.id });
  await outbox.publish(
    drizzleRunner(tx, sql),
    "urn:babel:orders:created",
    { order_id: order!.id },
    {
      key: `${order!.id}`,
    },
  );
});

// The relay can run its queries through Drizzle too.
const { published } = await new OutboxRelay(bq, postgresStore(drizzleRunner(db, sql))).drain();
console.log("published:", published);
bq.handle("urn:babel:orders:created", (data) => console.log("handled: order", data.order_id));
await bq.consume();
await bq.close();
await client.end();
