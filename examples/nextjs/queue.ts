/**
 * Sets up the queue client for the server action, the status route and the worker. The `gdpr`
 * plugin encrypts the payload fields that the schema marks as `x-gdpr-sensitive`.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/core/redis";
import { mapProvider } from "@bq/core/schema";
import { env } from "node:process";

export const REPORT = "urn:babel:reports:build";

const schemas = mapProvider({
  [REPORT]: {
    type: "object",
    properties: {
      email: { type: "string", "x-gdpr-sensitive": true },
      pages: { type: "integer" },
    },
  },
});

interface Client {
  readonly bq: BabelQueue;
  readonly jobs: Jobs;
}

function createClient(): Client {
  if (!env.QUEUE_KEY) throw new Error("Cannot create the client: QUEUE_KEY is not set");
  const bq = new BabelQueue(redis(env.BQ_URL ?? "redis://localhost:6379/0"), {
    queue: "reports",
    companion: true,
  });
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(env.QUEUE_KEY) }));
  return { bq, jobs: new Jobs(bq) };
}

// Next.js evaluates this module more than once per process, even in production. Keeping the client
// on `globalThis` lets all of those copies share it.
const shared = globalThis as { queueClient?: Client };

/** Returns the client. It is created on first use, so that `next build` needs no `QUEUE_KEY`. */
export function getClient(): Client {
  return shared.queueClient ??= createClient();
}
