/**
 * The shop: its messages, the API that writes them, and the handlers that read them.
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

// A member with this mark is ciphertext in the outbox, on the broker and in a timer.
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

/** What the shop needs from outside. */
export interface ShopOptions {
  readonly db: SqlExecutor;
  /** The companion's own pool, so that it never waits for a connection that a handler holds. */
  readonly companionDb: SqlExecutor;
  readonly outboxStore: SqlOutboxStore;
  readonly transport: Transport;
  /** The AES key of the personal data. */
  readonly key: string | Uint8Array;
  readonly remindAfterMs: number;
  readonly sendMail: (to: string, text: string) => void | Promise<void>;
  /** More options of the client, such as a logger or the clock of a test. */
  readonly client?: BabelQueueOptions;
}

/** The parts of the shop. None of them runs yet. */
export interface Shop {
  readonly api: Hono;
  readonly bq: BabelQueue;
  readonly relay: OutboxRelay;
}

/** Makes the tables that are missing, and joins the parts. */
export async function createShop(options: ShopOptions): Promise<Shop> {
  const { db, outboxStore } = options;
  await outboxStore.migrate();
  await db.execute(`CREATE TABLE IF NOT EXISTS shop_orders (
    id TEXT PRIMARY KEY, item TEXT NOT NULL, status TEXT NOT NULL
  )`);

  const bq = new BabelQueue(options.transport, {
    queue: "orders",
    concurrency: { max: 10, perKey: 1, key: ({ data }) => data.id }, // one at a time for an order
    maxAttempts: 5,
    retry: { baseMs: 1_000, multiplier: 4 },
    deadLetter: true,
    companion: sqlCompanion(options.companionDb), // keeps the reminders until they are due
    ...options.client,
  });
  const schemas = definitionProvider([OrderPlaced, OrderPaid, PaymentDue]);
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(options.key) }));
  addHandlers(bq, options);

  const api = createApi(db, new Outbox(bq, outboxStore));
  return { api, bq, relay: new OutboxRelay(bq, outboxStore) };
}

/** Each change and its message are one transaction, so the API works while the broker is down. */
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
  // The id follows from the order. So a retry replaces the timer, and a payment finds it.
  const reminderOf = (id: string): Promise<string> => uuidFor(`reminder of ${id}`);

  bq.handle(OrderPlaced, async ({ id, item, email, address }, ctx) => {
    const timer = { messageId: await reminderOf(id), delayMs: remindAfterMs, cancelable: true };
    await ctx.publish(PaymentDue, { id, email }, timer);
    await sendMail(email, `Order ${id}: we will send your ${item} to ${address}.`);
  });

  bq.handle(OrderPaid, async ({ id }) => {
    await bq.cancel(await reminderOf(id));
  });

  bq.handle(PaymentDue, async ({ id, email }) => {
    // A cancel can come too late, so the database has the last word.
    const [order] = await db.query("SELECT status FROM shop_orders WHERE id = ?", [id]);
    if (order?.status === "open") await sendMail(email, `Order ${id}: please pay.`);
  });
}
