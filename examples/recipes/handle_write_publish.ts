/**
 * Handles an order in one Drizzle transaction, which commits the invoice, the outgoing message and
 * the incoming message's idempotency record together.
 *
 * Copy this file into your project. Before you adapt it, read "Handle, write and publish in one
 * transaction" in `docs/guides/recipes.md`.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { sqlStore, withTransaction } from "@bq/core/idempotency";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { pgExecutor } from "@bq/core/sql";
import { drizzle } from "drizzle-orm/node-postgres";
import { integer, pgTable } from "drizzle-orm/pg-core";
import pg from "pg";

const invoices = pgTable("invoices", {
  orderId: integer("order_id").notNull(),
});

export const pool: pg.Pool = new pg.Pool({ connectionString: "postgres://app@db/shop" });

/** Registers the handler, and returns the relay. Run the relay as a service of the worker. */
export async function handleOrders(bq: BabelQueue): Promise<OutboxRelay> {
  const handled = sqlStore(pgExecutor(pool));
  const rows = postgresStore(pool);
  await handled.migrate();
  await rows.migrate();

  const outbox = new Outbox(bq, rows);

  bq.handle(
    "urn:babel:orders:created",
    withTransaction(handled, async (order, _ctx, tx) => {
      const db = drizzle({ client: tx.client as pg.PoolClient });
      await db.insert(invoices).values({ orderId: Number(order.order_id) });
      await outbox.publish(tx, "urn:babel:invoices:created", order, {
        queue: "mail",
      });
    }),
  );
  return new OutboxRelay(bq, rows);
}
