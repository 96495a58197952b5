/**
 * A Cloudflare Worker that publishes each order to SQS and Redis over HTTP, with no TCP socket and
 * no SDK. Add authentication before you deploy it.
 *
 * Put the variables from `Env` in `.dev.vars`, and run `wrangler dev examples/edge/worker.ts`. Then
 * post an order with `curl -d '{"order_id":1042}' localhost:8787`.
 *
 * @module
 */

import { publishOnce } from "@bq/core/edge";
import { redisHttp } from "@bq/redis/http";
import { sqsFetch } from "@bq/sqs/fetch";

interface Env {
  /** Such as `sqs://eu-central-1?prefix=https://sqs.eu-central-1.amazonaws.com/123456789012`. */
  readonly SQS_URL: string;
  readonly AWS_ACCESS_KEY_ID: string;
  readonly AWS_SECRET_ACCESS_KEY: string;
  readonly REDIS_URL: string;
  readonly REDIS_TOKEN: string;
}

export default {
  async fetch(request: Request, env: Env): Promise<Response> {
    const order = await request.json().catch(() => null);
    if (!Number.isInteger(order?.order_id)) {
      return Response.json({ error: "POST an order with an integer order_id" }, { status: 400 });
    }
    const sqs = sqsFetch({
      url: env.SQS_URL,
      credentials: {
        accessKeyId: env.AWS_ACCESS_KEY_ID,
        secretAccessKey: env.AWS_SECRET_ACCESS_KEY,
      },
    });
    const redis = redisHttp({
      url: env.REDIS_URL,
      credentials: { token: env.REDIS_TOKEN },
      layout: "zset",
    });
    const ids = await Promise.all([
      publishOnce(sqs, "urn:babel:orders:created", order, { queue: "orders" }),
      publishOnce(redis, "urn:babel:mail:send", order, { queue: "mail" }),
    ]);
    return Response.json({ ids }, { status: 202 });
  },
};
