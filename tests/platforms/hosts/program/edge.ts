/**
 * Runs `signups.ts` on an edge host: as a route of Next.js, and as a module worker of workerd. Each
 * request has its own client, as `docs/guides/edge.md` requires.
 *
 * @module
 */

import { Signups } from "./signups.ts";

/** Publishes, and responds with the number of messages. */
export async function POST(): Promise<Response> {
  const signups = new Signups(60_000);
  try {
    return new Response(`${await signups.publish()} published`);
  } finally {
    await signups.bq.close();
  }
}

export default {
  fetch: (request: Request): Promise<Response> | Response =>
    request.method === "POST" ? POST() : new Response("ready"),
};
