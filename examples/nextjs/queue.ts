/**
 * The client that the pages, the route and the worker import.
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
    deadLetter: true,
    retry: { baseMs: 1_000 },
  });
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(env.QUEUE_KEY) }));
  return { bq, jobs: new Jobs(bq) };
}

// Next.js runs this module more than once in one process, also in production.
const shared = globalThis as { queueClient?: Client };

/** Creates the client at its first use, so that the build needs no key. */
export function getClient(): Client {
  return shared.queueClient ??= createClient();
}
