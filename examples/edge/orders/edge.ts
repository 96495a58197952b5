/**
 * A Cloudflare Worker that accepts an order, starts a job for it and reports the job's progress.
 * `worker.ts` runs the job, and records its status in the _companion_, a store on the same Redis.
 * This file reaches both the queue and the companion over HTTP only.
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
    // Each request gets its own client, because workerd cancels a request's timers and I/O when the
    // request finishes.
    const server = { url: env.REDIS_URL, credentials: { token: env.REDIS_TOKEN } };
    const bq = new BabelQueue(redisHttp(server), {
      queue: QUEUE,
      companion: redisHttpCompanion(server),
    });
    try {
      return await route(request, new Jobs(bq));
    } catch (error) {
      console.error(error);
      return errorResponse(503, "the queue is not available");
    } finally {
      await bq.close();
    }
  },
};

async function route(request: Request, jobs: Jobs): Promise<Response> {
  const target = `${request.method} ${new URL(request.url).pathname}`;
  if (target === "GET /") return new Response(PAGE, { headers: { "content-type": "text/html" } });
  if (target === "POST /orders") return await placeOrder(request, jobs);

  // Anyone who knows a job's id can see the job. In a real service, check here who owns it.
  const id = /^GET \/orders\/([0-9a-f-]{36})$/.exec(target)?.[1];
  const status = id && await jobs.status(id);
  return status ? Response.json(status) : errorResponse(404, "no such order");
}

async function placeOrder(request: Request, jobs: Jobs): Promise<Response> {
  // `Object(null)` is `{}`, so a body that is not JSON fails the check below instead of throwing.
  const { quantity } = Object(await request.json().catch(() => null));
  if (!Number.isInteger(quantity) || quantity < 1 || quantity > MAX_QUANTITY) {
    return errorResponse(400, `quantity must be an integer from 1 to ${MAX_QUANTITY}`);
  }
  return Response.json({ id: await jobs.publish(PACK, { quantity }) }, { status: 202 });
}

function errorResponse(status: number, error: string): Response {
  return Response.json({ error }, { status });
}
