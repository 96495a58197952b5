/**
 * A Hono application with one route that publishes and another that receives webhooks. Set the
 * environment variables in `Env`, and add authentication to `/orders` before you deploy it.
 *
 * Run it with `deno serve --allow-net --allow-env examples/edge/hono.ts`, or with `bun` or
 * `wrangler dev`.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { InMemoryStore } from "@bq/core/idempotency";
import { receiveWebhook } from "@bq/core/webhook";
import { redisHttp } from "@bq/redis/http";
import { Hono } from "hono";
import { env } from "hono/adapter";

type Env = { REDIS_URL: string; REDIS_TOKEN: string; WEBHOOK_SECRET: string };

// Protects against replayed webhooks, but only within one process. If you run several processes,
// use a shared store.
const replayCache = new InMemoryStore();
const app: Hono<{ Variables: { bq: BabelQueue } }> = new Hono();

// Each request gets its own client, because workerd cancels a request's timers and I/O when the
// request finishes.
app.use(async (c, next) => {
  const { REDIS_URL: url, REDIS_TOKEN: token } = env<Env>(c);
  const bq = new BabelQueue(redisHttp({ url, credentials: { token } }), {
    queue: "orders",
    deadLetter: true, // Otherwise a message that fails for good is handed back to its sender.
  });
  bq.handle("urn:babel:orders:paid", async ({ order_id }, ctx) => {
    await ctx.publish("urn:babel:orders:ship", { order_id }, { queue: "shipping" });
  });
  c.set("bq", bq);
  await next().finally(() => bq.close());
});

app.post("/orders", async (c) => {
  // `Object(null)` is `{}`, so a body that is not JSON fails the check below instead of throwing.
  const { order_id } = Object(await c.req.json().catch(() => null));
  if (!Number.isInteger(order_id)) return c.json({ error: "order_id must be an integer" }, 400);
  return c.json({ id: await c.var.bq.publish("urn:babel:orders:created", { order_id }) }, 202);
});

app.post("/webhook", (c) => {
  return receiveWebhook(c.var.bq, c.req.raw, { secret: env<Env>(c).WEBHOOK_SECRET, replayCache });
});

export default app;
