/**
 * The sample data for `bq demo`: an in-memory shop with six hours of history and steady traffic.
 * Its dead letters can be fixed from the inspector.
 *
 * The history comes from running the real handlers on a clock that is set back. The clock advances
 * one minute per order until it reaches the present, and then live traffic starts.
 *
 * @module
 */

import { BabelQueue, type Clock, memory, NonRetriableError, systemClock } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import { addJobs, runJobs } from "./demo_jobs.ts";

const QUEUES = ["orders", "payments", "inventory", "shipping", "emails"];
const CARRIERS = ["post", "express", "freight"];
const CURRENCIES = ["EUR", "USD", "GBP"];
const SKUS = ["MUG-BLUE", "TEA-GREEN", "KETTLE-1L", "LAMP-DESK", "TOWEL-GREY", "PAN-28"];
const PAST_ORDER_COUNT = 360;
const MINUTE_MS = 60_000;

const SCHEMA_WITH_EMAIL = {
  type: "object",
  properties: { email: { type: "string", "x-gdpr-sensitive": "contact" } },
};

export interface Demo {
  readonly bq: BabelQueue;
  /** Stops the traffic and closes the client. */
  stop(): Promise<void>;
}

/** How far the shop's clock is behind real time. It is 0 once the history has been written. */
interface ClockOffset {
  agoMs: number;
}

/** Writes the shop's history, then starts its customers and workers. */
export async function startDemo(): Promise<Demo> {
  const offset: ClockOffset = { agoMs: PAST_ORDER_COUNT * MINUTE_MS };
  const clock: Clock = {
    ...systemClock,
    now: () => systemClock.now() - offset.agoMs,
    elapsed: () => systemClock.elapsed() + PAST_ORDER_COUNT * MINUTE_MS - offset.agoMs,
  };
  const bq = new BabelQueue(memory(), {
    queue: "orders",
    maxAttempts: 3,
    deadLetter: true,
    onUnknownUrn: "dead_letter",
    clock,
    companion: memoryCompanion({ name: "shop-1" }),
    // The failures are deliberate. They belong on the page, so do not log them to the terminal.
    onEvent() {},
  });
  bq.use(gdpr({
    schemas: mapProvider({
      "urn:shop:orders:placed": SCHEMA_WITH_EMAIL,
      "urn:shop:emails:send": SCHEMA_WITH_EMAIL,
    }),
    cipher: new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32))),
  }));
  addHandlers(bq, offset);
  await writeHistory(bq, offset);

  const controller = new AbortController();
  const { signal } = controller;
  const jobs = await addJobs(bq, signal);
  const backgroundWork = Promise.all([
    ...QUEUES.map((queue) => bq.run({ queues: [queue], concurrency: 1, signal })),
    simulateCustomers(bq, signal),
    runJobs(bq, jobs, signal),
  ]);
  return {
    bq,
    async stop(): Promise<void> {
      controller.abort();
      await backgroundWork.finally(() => bq.close());
    },
  };
}

function pick<Item>(items: readonly Item[], index: number): Item {
  return items[index % items.length]!;
}

/**
 * Publishes a sample order, using arbitrary arithmetic to vary its fields. A few orders get an
 * invalid currency or carrier, which only an edit can fix.
 */
function placeOrder(bq: BabelQueue, orderIndex: number): Promise<string> {
  const shop = 1 + orderIndex * 5 % 8;
  return bq.publish("urn:shop:orders:placed", {
    order_id: 48_000 + orderIndex,
    shop,
    email: `customer${orderIndex}@example.com`,
    total_cents: 990 + orderIndex * 3_701 % 24_000,
    currency: orderIndex % 53 === 9 ? "EURO" : pick(CURRENCIES, shop),
    carrier: orderIndex % 41 === 6 ? "owl" : pick(CARRIERS, orderIndex),
    items: [{ sku: pick(SKUS, orderIndex), quantity: 1 + orderIndex % 3 }],
  }, { key: `shop-${shop}`, headers: { channel: pick(["web", "app", "web"], orderIndex) } });
}

/** The simulated outages are in the past, so redriving their dead letters succeeds. */
function addHandlers(bq: BabelQueue, offset: ClockOffset): void {
  const isBetweenMinutesAgo = (from: number, to: number): boolean =>
    offset.agoMs <= from * MINUTE_MS && offset.agoMs > to * MINUTE_MS;
  // Only live traffic takes time, so that the history is written quickly.
  const simulateWork = async (ms: number): Promise<void> => {
    if (offset.agoMs === 0) await systemClock.sleep(ms * (0.5 + Math.random()));
  };

  bq.handle("urn:shop:orders:placed", async (order, ctx) => {
    await simulateWork(190);
    const { order_id, shop, email, total_cents, currency, carrier, items } = order;
    if (!CURRENCIES.includes(`${currency}`)) {
      throw new NonRetriableError(`Unknown currency '${currency}': use EUR, USD or GBP`);
    }
    if (shop === 7 && isBetweenMinutesAgo(300, 20)) {
      throw new Error(`Query timeout after 5000 ms on the database of shop 7 (order ${order_id})`);
    }
    const charge = { order_id, shop, total_cents, currency, carrier };
    await ctx.publish("urn:shop:payments:charge", charge, { queue: "payments" });
    await ctx.publish("urn:shop:inventory:reserve", { order_id, items }, { queue: "inventory" });
    const mail = { order_id, email, template: "confirmation" };
    await ctx.publish("urn:shop:emails:send", mail, { queue: "emails" });
    await ctx.publish("urn:shop:emails:send", { ...mail, template: "review" }, {
      queue: "emails",
      // Seven hours is longer than the history, so past orders leave delayed emails to show.
      delayMs: (offset.agoMs === 0 ? 1 : 420) * MINUTE_MS,
      cancelable: true,
    });
  });

  bq.handle("urn:shop:payments:charge", async ({ order_id, shop, carrier }, ctx) => {
    await simulateWork(235);
    if (isBetweenMinutesAgo(95, 35)) {
      throw new Error(`Payment gateway answered 503 (request ${crypto.randomUUID()})`);
    }
    await ctx.publish("urn:shop:shipping:book", { order_id, shop, carrier }, { queue: "shipping" });
  });

  bq.handle("urn:shop:inventory:reserve", () => simulateWork(225));

  bq.handle("urn:shop:shipping:book", async ({ carrier }) => {
    await simulateWork(245);
    if (!CARRIERS.includes(`${carrier}`)) {
      throw new NonRetriableError(`Unknown carrier '${carrier}': use post, express or freight`);
    }
  });

  bq.handle("urn:shop:emails:send", () => simulateWork(120));
}

async function writeHistory(bq: BabelQueue, offset: ClockOffset): Promise<void> {
  const drainQueues = async (): Promise<void> => {
    for (const queue of QUEUES) await bq.consume({ queue, waitMs: 0 });
  };
  for (let orderIndex = 0; orderIndex < PAST_ORDER_COUNT; orderIndex++) {
    await placeOrder(bq, orderIndex);
    // This URN has no handler, as if its producer had been deployed before its worker.
    if (orderIndex % 90 === 70) {
      await bq.publish("urn:shop:orders:gift-wrapped", { order_id: 48_000 + orderIndex });
    }
    // A poison message, as if another program had written its own format to the queue.
    if (orderIndex === 200) {
      const body = new TextEncoder().encode("order_id=48200&shop=3&total=59.90");
      await bq.transport.publish("orders", [{ body }]);
    }
    if (orderIndex % 5 === 4) await drainQueues();
    offset.agoMs -= MINUTE_MS;
  }
}

/** Places orders in waves, so that a backlog builds up and the workers then catch up. */
async function simulateCustomers(bq: BabelQueue, signal: AbortSignal): Promise<void> {
  let orderIndex = PAST_ORDER_COUNT;
  for (let second = 0; !signal.aborted; second++) {
    const orderCount = second % 40 === 0 ? 30 : Math.round(3 + 3 * Math.sin(second / 3));
    for (let i = 0; i < orderCount && !signal.aborted; i++) {
      await placeOrder(bq, orderIndex);
      orderIndex++;
    }
    await systemClock.sleep(1_000, signal);
  }
}
