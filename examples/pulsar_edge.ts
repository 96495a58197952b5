/**
 * An edge function that publishes the body of each POST request to Pulsar. It runs on Cloudflare
 * Workers or `workerd`.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { pulsar } from "@bq/pulsar";

interface Env {
  /** The URL of Pulsar's WebSocket service. */
  readonly PULSAR_URL: string;
  /** The service's token. */
  readonly PULSAR_TOKEN?: string;
}

const handler: { fetch(request: Request, env: Env): Promise<Response> } = {
  async fetch(request, { PULSAR_URL: url, PULSAR_TOKEN: token }) {
    if (request.method !== "POST") return new Response(null, { status: 405 });
    // Each request gets its own client, because workerd does not let requests share a socket.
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
