/**
 * A worker at the edge that publishes the body of each POST request: `workerd`, or Cloudflare Workers.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";

interface Env {
  /** The URL of the WebSocket service. */
  readonly PULSAR_URL: string;
  /** A token for it; it goes into the URL, since WebSockets have no headers here. */
  readonly PULSAR_TOKEN?: string;
}

const handler: { fetch(request: Request, env: Env): Promise<Response> } = {
  async fetch(request, { PULSAR_URL: url, PULSAR_TOKEN: token }) {
    if (request.method !== "POST") return new Response(null, { status: 405 });
    // Each request has its own client, because requests may not share a socket.
    const bq = new BabelQueue(
      pulsar(token === undefined ? { url } : { url, credentials: { password: token } }),
      {
        queue: "orders",
      },
    );
    try {
      const id = await bq.publish("urn:babel:orders:created", await request.json());
      return Response.json({ id }, { status: 202 });
    } finally {
      await bq.close();
    }
  },
};

export default handler;
