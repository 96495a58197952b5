/**
 * The shop's messages, the HTTP API that publishes them, and the handlers that consume them.
 *
 * 1. The API stores an order and its `OrderPlaced` message in one transaction. The message goes to
 *    the _outbox_ table, from which the _relay_ publishes it to the broker.
 * 2. The `OrderPlaced` handler schedules a `PaymentDue` reminder, and emails a confirmation. The
 *    reminder is a _timer_: a delayed message in the _companion_, a store in the same database.
 * 3. A payment publishes `OrderPaid` through the outbox, and its handler cancels the timer.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, defineMessage, type Transport } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { uuidFor } from "@bq/core/idempotency";
import { Outbox, OutboxRelay, type SqlOutboxStore } from "@bq/core/outbox";
import { definitionProvider } from "@bq/core/schema";
import type { SqlExecutor } from "@bq/core/sql";
import { Hono } from "hono";
import { z } from "zod";

// A field with this annotation is encrypted in the outbox, on the broker and in timers.
const PERSONAL = { "x-gdpr-sensitive": true };

const Order = z.object({
  id: z.uuid(),
  item: z.string().min(1),
  email: z.email().meta(PERSONAL),
  address: z.string().min(1).meta(PERSONAL),
});
const OrderPlaced = defineMessage("urn:shop:orders:placed", Order);
const OrderPaid = defineMessage("urn:shop:orders:paid", Order.pick({ id: true }));
const PaymentDue = defineMessage("urn:shop:orders:due", Order.pick({ id: true, email: true }));

/** The shop's dependencies and settings. */
export interface ShopOptions {
  /** Runs the queries of the API and the handlers. */
  readonly db: SqlExecutor;
  /** A separate pool, so that the companion never waits for a connection that a handler holds. */
  readonly companionDb: SqlExecutor;
  readonly outboxStore: SqlOutboxStore;
  readonly transport: Transport;
  /** The AES key that encrypts personal data. */
  readonly key: string | Uint8Array;
  readonly remindAfterMs: number;
  readonly sendMail: (to: string, text: string) => void | Promise<void>;
  /** Extra options for the `BabelQueue` client, such as a logger or a fake clock. */
  readonly client?: BabelQueueOptions;
}

/** The shop's components. The caller must start them. */
export interface Shop {
  readonly api: Hono;
  readonly bq: BabelQueue;
  readonly relay: OutboxRelay;
}

/** Creates any missing tables, and wires the components together. */
export async function createShop(options: ShopOptions): Promise<Shop> {
  const { db, outboxStore } = options;
  await outboxStore.migrate();
  await db.execute(`CREATE TABLE IF NOT EXISTS shop_orders (
    id TEXT PRIMARY KEY, item TEXT NOT NULL, status TEXT NOT NULL
  )`);

  const bq = new BabelQueue(options.transport, {
    queue: "orders",
    concurrency: { max: 10, perKey: 1, key: ({ data }) => data.id }, // One at a time per order.
    maxAttempts: 5,
    retry: { baseMs: 1_000, multiplier: 4 },
    companion: sqlCompanion(options.companionDb), // Stores the reminders until they are due.
    ...options.client,
  });
  const schemas = definitionProvider([OrderPlaced, OrderPaid, PaymentDue]);
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(options.key) }));
  addHandlers(bq, options);

  const api = createApi(db, new Outbox(bq, outboxStore));
  return { api, bq, relay: new OutboxRelay(bq, outboxStore) };
}

/**
 * Creates the HTTP API. Each route commits its change and its outbox message in one transaction, so
 * the API keeps working while the broker is down.
 */
function createApi(db: SqlExecutor, outbox: Outbox): Hono {
  const api = new Hono();

  api.post("/orders", async (c) => {
    const body = Order.omit({ id: true }).safeParse(await c.req.json().catch(() => null));
    if (!body.success) return c.json({ error: z.prettifyError(body.error) }, 400);
    const order = { id: crypto.randomUUID(), ...body.data };
    await db.transaction(async (tx) => {
      await tx.execute("INSERT INTO shop_orders VALUES (?, ?, 'open')", [order.id, order.item]);
      await outbox.publish(tx, OrderPlaced, order, { key: order.id });
    });
    return c.json({ id: order.id }, 201);
  });

  api.post("/orders/:id/pay", async (c) => {
    const id = c.req.param("id");
    const paid = await db.transaction(async (tx) => {
      const pay = "UPDATE shop_orders SET status = 'paid' WHERE id = ? AND status = 'open'";
      if (await tx.execute(pay, [id]) === 0) return false;
      await outbox.publish(tx, OrderPaid, { id }, { key: id });
      return true;
    });
    return paid ? c.json({ id }) : c.json({ error: "no open order has this id" }, 404);
  });

  return api;
}

function addHandlers(bq: BabelQueue, { db, remindAfterMs, sendMail }: ShopOptions): void {
  // A reminder's message id is derived from the order's id. A retried `OrderPlaced` handler thus
  // replaces its earlier timer, and the `OrderPaid` handler knows which timer to cancel.
  const reminderId = (id: string): Promise<string> => uuidFor(`reminder of ${id}`);

  bq.handle(OrderPlaced, async ({ id, item, email, address }, ctx) => {
    const timer = { messageId: await reminderId(id), delayMs: remindAfterMs, cancelable: true };
    await ctx.publish(PaymentDue, { id, email }, timer);
    await sendMail(email, `Order ${id}: we will send your ${item} to ${address}.`);
  });

  bq.handle(OrderPaid, async ({ id }) => {
    await bq.cancel(await reminderId(id));
  });

  bq.handle(PaymentDue, async ({ id, email }) => {
    // The cancellation may have come too late, so check in the database that the order is unpaid.
    const [order] = await db.query("SELECT status FROM shop_orders WHERE id = ?", [id]);
    if (order?.status === "open") await sendMail(email, `Order ${id}: please pay.`);
  });
}
