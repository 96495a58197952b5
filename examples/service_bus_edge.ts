/**
 * A Cloudflare Worker that publishes a posted list of orders to Azure Service Bus over HTTPS. Set
 * the variable `QUEUE`, and the secret `SERVICE_BUS`: a connection string with the Send right.
 *
 * @module
 */

import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { BabelQueue } from "@bq/core";

export default {
  async fetch(request: Request, env: { SERVICE_BUS: string; QUEUE: string }): Promise<Response> {
    if (request.method !== "POST") return new Response("POST a list of orders", { status: 405 });
    const orders: object[] = await request.json();
    const bq = new BabelQueue(serviceBusRest(env.SERVICE_BUS), { queue: env.QUEUE });
    const ids = await bq.publishMany(
      orders.map((data) => ({ message: "urn:babel:orders:created", data })),
    ).finally(() => bq.close());
    return Response.json(ids, { status: 202 });
  },
};
