/**
 * Starts the shop's API, outbox relay, worker and health probes, and shuts them down in order.
 * Run it with `deno task shop`.
 *
 * @module
 */

import { once } from "node:events";
import type { Server } from "node:http";
import type { AddressInfo } from "node:net";
import process from "node:process";
import { memory, transportFor } from "@bq/core";
import { runWorker, type WorkerService } from "@bq/core/process";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import { serve } from "@hono/node-server";
import { z } from "zod";
import { openDatabase } from "./connections.ts";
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
  transport: transportFor(env.BQ_URL || "memory://", { memory, redis, rabbitmq }),
  key: env.SHOP_KEY ?? new Uint8Array(32),
  remindAfterMs: Math.ceil(1_000 * env.REMIND_AFTER_SECONDS),
  sendMail: (to, text) => console.log(`Mail to ${to}: ${text}`), // Call your mail service here.
});

const apiServer: WorkerService = {
  async run({ signal, forceSignal }): Promise<void> {
    const { SHOP_HOST: hostname, PORT: port } = env;
    const options = { fetch: api.fetch, hostname, port, overrideGlobalObjects: false };
    const server = serve(options) as Server;
    await once(server, "listening");
    console.log(`API on http://${hostname}:${(server.address() as AddressInfo).port}`);
    if (!signal.aborted) await once(signal, "abort");

    // Requests in flight still get their responses. `close` alone would wait forever for a busy
    // keep-alive connection, such as a proxy's.
    server.prependListener("request", (_, response) => response.setHeader("Connection", "close"));
    const timer = setInterval(() => {
      if (forceSignal.aborted) server.closeAllConnections();
      else server.closeIdleConnections();
    }, 1_000);
    await new Promise((resolve) => server.close(resolve));
    clearInterval(timer);
  },
};

try {
  await runWorker(bq, {
    probes: { host: env.SHOP_HOST, port: env.PROBES_PORT },
    // The services stop in this order. Unpublished outbox rows wait for the next start.
    services: [apiServer, relay],
  });
} finally {
  await database.close();
  console.log("The shop has stopped");
}
