/**
 * A Cloudflare Worker that takes an order, starts its job and reports the progress, over HTTP alone.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redisHttp, redisHttpCompanion } from "@bq/redis/http";
import { PACK, QUEUE } from "./order.ts";
import { MAX_QUANTITY, PAGE } from "./page.ts";

type Env = { REDIS_URL: string; REDIS_TOKEN: string };

export default {
  async fetch(request: Request, env: Env): Promise<Response> {
    // Each request gets its own client, because workerd ends timers and I/O with their request.
    const server = { url: env.REDIS_URL, credentials: { token: env.REDIS_TOKEN } };
    const bq = new BabelQueue(redisHttp(server), {
      queue: QUEUE,
      companion: redisHttpCompanion(server),
    });
    try {
      return await route(request, new Jobs(bq));
    } catch (error) {
      console.error(error);
      return refuse(503, "the queue is not available");
    } finally {
      await bq.close();
    }
  },
};

async function route(request: Request, jobs: Jobs): Promise<Response> {
  const target = `${request.method} ${new URL(request.url).pathname}`;
  if (target === "GET /") return new Response(PAGE, { headers: { "content-type": "text/html" } });
  if (target === "POST /orders") return await placeOrder(request, jobs);

  // Anyone who knows an id sees its job, so check here that it belongs to the user.
  const id = /^GET \/orders\/([0-9a-f-]{36})$/.exec(target)?.[1];
  const status = id && await jobs.status(id);
  return status ? Response.json(status) : refuse(404, "no such order");
}

async function placeOrder(request: Request, jobs: Jobs): Promise<Response> {
  const { quantity } = Object(await request.json().catch(() => null));
  if (!Number.isInteger(quantity) || quantity < 1 || quantity > MAX_QUANTITY) {
    return refuse(400, `quantity must be an integer from 1 to ${MAX_QUANTITY}`);
  }
  return Response.json({ id: await jobs.publish(PACK, { quantity }) }, { status: 202 });
}

function refuse(status: number, error: string): Response {
  return Response.json({ error }, { status });
}
