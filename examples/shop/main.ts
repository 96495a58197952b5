/**
 * Starts the shop's API, outbox relay, worker and health probes, and shuts them down in order.
 * Run it with `deno task shop`.
 *
 * @module
 */

import { once } from "node:events";
import type { AddressInfo } from "node:net";
import process from "node:process";
import { logEvents, monitor } from "@bq/core";
import { shutdownSignal } from "@bq/core/process";
import { serve } from "@hono/node-server";
import { z } from "zod";
import { createTransport, openDatabase } from "./connections.ts";
import { createShop } from "./shop.ts";

const env = z.object({
  DATABASE_URL: z.string().optional(),
  BQ_URL: z.string().optional(),
  SHOP_KEY: z.string().optional(),
  REMIND_AFTER_SECONDS: z.coerce.number().positive().default(30),
  SHOP_HOST: z.string().min(1).default("127.0.0.1"),
  PORT: z.coerce.number().default(3000),
  PROBES_PORT: z.coerce.number().default(9464),
}).parse(process.env);
if (env.SHOP_KEY === undefined) {
  console.warn("SHOP_KEY is not set, so the key is all zeros");
}

const database = await openDatabase(env.DATABASE_URL);
const { api, bq, relay } = await createShop({
  ...database,
  transport: await createTransport(env.BQ_URL),
  key: env.SHOP_KEY ?? new Uint8Array(32),
  remindAfterMs: Math.ceil(1_000 * env.REMIND_AFTER_SECONDS),
  sendMail: (to, text) => console.log(`Mail to ${to}: ${text}`), // Call your mail service here.
  client: { onEvent: logEvents(console) },
});

const { stop, force, dispose } = shutdownSignal();
const closeProbes = await listen("Probes", env.PROBES_PORT, monitor(bq, { relays: [relay] }));
const closeApi = await listen("API", env.PORT, api.fetch);
const relayStop = new AbortController();
const relaying = relay.run({ signal: relayStop.signal, forceSignal: force });
const working = bq.run({ signal: stop, forceSignal: force });

try {
  // On SIGINT or SIGTERM, `/ready` starts to fail, and the worker stops once its running handlers
  // have finished. A fatal error in the worker or the relay also leads to the shutdown below.
  await Promise.race([working, relaying]);
} finally {
  await closeApi(); // Requests in flight still get their responses.
  relayStop.abort(); // Unpublished outbox rows wait for the next start.
  await Promise.allSettled([relaying]);
  await bq.close(); // The client's companion store uses the database, so close the client first.
  await database.close();
  await closeProbes();
  dispose();
  console.log("The shop has stopped");
}

/** Serves a fetch handler on Deno, Bun or Node. Returns a function that closes the server. */
async function listen(
  name: string,
  port: number,
  fetch: (request: Request) => Response | Promise<Response>,
): Promise<() => Promise<unknown>> {
  const hostname = env.SHOP_HOST;
  const server = serve({ fetch, hostname, port, overrideGlobalObjects: false });
  await once(server, "listening");
  console.log(`${name} on http://${hostname}:${(server.address() as AddressInfo).port}`);
  return () => new Promise((resolve) => server.close(resolve));
}
