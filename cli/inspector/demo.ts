/**
 * A shop in memory, with six hours of history and steady traffic. Its dead letters can be mended.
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
const ARTICLES = ["MUG-BLUE", "TEA-GREEN", "KETTLE-1L", "LAMP-DESK", "TOWEL-GREY", "PAN-28"];
const PAST_ORDERS = 360;
const MINUTE_MS = 60_000;

const PERSONAL = {
  type: "object",
  properties: { email: { type: "string", "x-gdpr-sensitive": "contact" } },
};

/** The shop while it runs. */
export interface Demo {
  readonly bq: BabelQueue;
  /** Ends the traffic and closes the client. */
  stop(): Promise<void>;
}

/** How long ago the shop's clock stands. It is 0 once the history is written. */
interface Time {
  agoMs: number;
}

/** Fills memory with the shop's history, and starts its customers and workers. */
export async function startDemo(): Promise<Demo> {
  const time: Time = { agoMs: PAST_ORDERS * MINUTE_MS };
  const clock: Clock = {
    ...systemClock,
    now: () => systemClock.now() - time.agoMs,
    elapsed: () => systemClock.elapsed() + PAST_ORDERS * MINUTE_MS - time.agoMs,
  };
  const bq = new BabelQueue(memory(), {
    queue: "orders",
    maxAttempts: 3,
    deadLetter: true,
    onUnknownUrn: "dead_letter",
    clock,
    companion: memoryCompanion({ name: "shop-1" }),
    // Its failures are meant, and belong on the page and not in the terminal.
    onEvent() {},
  });
  bq.use(gdpr({
    schemas: mapProvider({ "urn:shop:orders:placed": PERSONAL, "urn:shop:emails:send": PERSONAL }),
    cipher: new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32))),
  }));
  addHandlers(bq, time);
  await writeHistory(bq, time);

  const ended = new AbortController();
  const { signal } = ended;
  const jobs = await addJobs(bq, signal);
  const running = Promise.all([
    ...QUEUES.map((queue) => bq.run({ queues: [queue], concurrency: 1, signal })),
    customers(bq, signal),
    runJobs(bq, jobs, signal),
  ]);
  return {
    bq,
    async stop(): Promise<void> {
      ended.abort();
      await running.finally(() => bq.close());
    },
  };
}

function pick<Item>(items: readonly Item[], number: number): Item {
  return items[number % items.length]!;
}

/** A few orders have wrong data, which only an edit mends. */
function placeOrder(bq: BabelQueue, number: number): Promise<string> {
  const shop = 1 + number * 5 % 8;
  return bq.publish("urn:shop:orders:placed", {
    order_id: 48_000 + number,
    shop,
    email: `customer${number}@example.com`,
    total_cents: 990 + number * 3_701 % 24_000,
    currency: number % 53 === 9 ? "EURO" : pick(CURRENCIES, shop),
    carrier: number % 41 === 6 ? "owl" : pick(CARRIERS, number),
    items: [{ sku: pick(ARTICLES, number), quantity: 1 + number % 3 }],
  }, { key: `shop-${shop}`, headers: { channel: pick(["web", "app", "web"], number) } });
}

/** The outages lie in the past, so a redrive mends what they left. */
function addHandlers(bq: BabelQueue, time: Time): void {
  const during = (from: number, to: number): boolean =>
    time.agoMs <= from * MINUTE_MS && time.agoMs > to * MINUTE_MS;
  const work = async (ms: number): Promise<void> => {
    if (time.agoMs === 0) await systemClock.sleep(ms * (0.5 + Math.random()));
  };

  bq.handle("urn:shop:orders:placed", async (order, ctx) => {
    await work(190);
    const { order_id, shop, email, total_cents, currency, carrier, items } = order;
    if (!CURRENCIES.includes(`${currency}`)) {
      throw new NonRetriableError(`Unknown currency '${currency}': use EUR, USD or GBP`);
    }
    if (shop === 7 && during(300, 20)) {
      throw new Error(`Query timeout after 5000 ms on the database of shop 7 (order ${order_id})`);
    }
    const charge = { order_id, shop, total_cents, currency, carrier };
    await ctx.publish("urn:shop:payments:charge", charge, { queue: "payments" });
    await ctx.publish("urn:shop:inventory:reserve", { order_id, items }, { queue: "inventory" });
    const mail = { order_id, email, template: "confirmation" };
    await ctx.publish("urn:shop:emails:send", mail, { queue: "emails" });
    await ctx.publish("urn:shop:emails:send", { ...mail, template: "review" }, {
      queue: "emails",
      delayMs: (time.agoMs === 0 ? 1 : 420) * MINUTE_MS,
      cancelable: true,
    });
  });

  bq.handle("urn:shop:payments:charge", async ({ order_id, shop, carrier }, ctx) => {
    await work(235);
    if (during(95, 35)) {
      throw new Error(`Payment gateway answered 503 (request ${crypto.randomUUID()})`);
    }
    await ctx.publish("urn:shop:shipping:book", { order_id, shop, carrier }, { queue: "shipping" });
  });

  bq.handle("urn:shop:inventory:reserve", () => work(225));

  bq.handle("urn:shop:shipping:book", async ({ carrier }) => {
    await work(245);
    if (!CARRIERS.includes(`${carrier}`)) {
      throw new NonRetriableError(`Unknown carrier '${carrier}': use post, express or freight`);
    }
  });

  bq.handle("urn:shop:emails:send", () => work(120));
}

async function writeHistory(bq: BabelQueue, time: Time): Promise<void> {
  const work = async (): Promise<void> => {
    for (const queue of QUEUES) await bq.consume({ queue, waitMs: 0 });
  };
  for (let number = 0; number < PAST_ORDERS; number++) {
    await placeOrder(bq, number);
    // Nobody handles this one: its producer was deployed before its worker.
    if (number % 90 === 70) {
      await bq.publish("urn:shop:orders:gift-wrapped", { order_id: 48_000 + number });
    }
    // Poison: another program wrote its own format to the queue.
    if (number === 200) {
      const body = new TextEncoder().encode("order_id=48200&shop=3&total=59.90");
      await bq.transport.publish("orders", [{ body }]);
    }
    if (number % 5 === 4) await work();
    time.agoMs -= MINUTE_MS;
  }
}

/** Orders come in waves that the workers only catch up with afterwards. */
async function customers(bq: BabelQueue, signal: AbortSignal): Promise<void> {
  let number = PAST_ORDERS;
  for (let second = 0; !signal.aborted; second++) {
    const orders = second % 40 === 0 ? 30 : Math.round(3 + 3 * Math.sin(second / 3));
    for (let i = 0; i < orders && !signal.aborted; i++) await placeOrder(bq, number++);
    await systemClock.sleep(1_000, signal);
  }
}
