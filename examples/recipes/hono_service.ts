/**
 * Runs a Hono server as a service of a worker. At shutdown, its requests finish before the client
 * closes.
 *
 * Copy this file into your project, and call `runWorker(bq, { services: [httpService(app)] })`.
 *
 * @module
 */

import type { WorkerService } from "@bq/core/process";
import { serve } from "@hono/node-server";
import type { Hono } from "hono";
import { once } from "node:events";
import type { Server } from "node:http";

/** Serves `app` on port 3000 until the worker shuts down. */
export function httpService(app: Hono): WorkerService {
  return {
    async run({ signal, forceSignal }) {
      const server = serve({ fetch: app.fetch, port: 3000 }) as Server;
      await once(server, "listening");
      if (!signal.aborted) await once(signal, "abort");

      // `close` alone waits forever for a busy keep-alive connection.
      server.prependListener("request", (_, response) => {
        response.setHeader("Connection", "close");
      });
      const timer = setInterval(() => {
        if (forceSignal.aborted) server.closeAllConnections();
        else server.closeIdleConnections();
      }, 1_000);
      await new Promise((closed) => server.close(closed));
      clearInterval(timer);
    },
  };
}
