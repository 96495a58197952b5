/**
 * Shared parts of the plugin benchmark (`plugins.bench.ts`): the sample order, a client factory and
 * the timing. Importing this module also registers the global OpenTelemetry providers.
 *
 * @module
 */

import { BabelQueue, defineMessage, type MessageDefinition, type Plugin } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { otel } from "@bq/core/otel";
import { redis } from "@bq/redis";
import process from "node:process";
import { getHeapSpaceStatistics } from "node:v8";
import { z } from "zod";
import { dataOf, perSecond, URN } from "../support/load.ts";
import { platform } from "../support/measure.ts";
import { startTelemetry } from "./telemetry.ts";

/** The number of concurrent handlers, or of concurrent publishes. */
export const CONCURRENCY = 50;

/** How long an idempotency store remembers the id of a handled message. */
export const TTL_MS = 60_000;

/** The features that a measurement turns on. */
export interface Setup {
  /** Uses the `Order` definition instead of a plain URN, so that the payload is validated. */
  readonly typed?: boolean;
  /** Adds the `otel` plugin. */
  readonly traced?: boolean;
  /** Adds the `gdpr` plugin, which encrypts the personal fields. */
  readonly encrypted?: boolean;
  /** An idempotency plugin to add. The caller creates it, and so chooses its store. */
  readonly idempotency?: Plugin;
}

/** The result of one measurement. */
export interface Measurement {
  /** Messages per second. */
  readonly rate: number;
  /** This process's CPU time per message, summed over all its threads, in microseconds. */
  readonly cpuUs: number;
  /** The bytes per message that reach V8's old generation. `NaN` on Bun, which has another engine. */
  readonly promotedBytes: number;
}

/** The sample payload. It has two personal fields, and takes about 1 KB with its envelope. */
export const ORDER: object = { ...dataOf(630), name: "Ada Lovelace", email: "ada@example.com" };

const personalString = z.string().meta({ "x-gdpr-sensitive": true });

/** The schema of {@linkcode ORDER}. */
export const orderSchema: z.ZodType<{ name: string; email: string }> = z.object({
  order_id: z.int(),
  customer: z.string(),
  total_cents: z.int(),
  paid: z.boolean(),
  items: z.array(z.object({
    sku: z.string(),
    title: z.string(),
    quantity: z.int(),
    price_cents: z.int(),
    active: z.boolean(),
  })),
  name: personalString,
  email: personalString,
});

/** The message definition (URN and schema) for {@linkcode ORDER}. */
export const Order = defineMessage(URN, orderSchema) as MessageDefinition<object, unknown>;

const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));

startTelemetry();

/** Creates a client on Redis, and adds its plugins in the order that the docs use. */
export function createClient(port: number, { traced, idempotency, encrypted }: Setup): BabelQueue {
  const bq = new BabelQueue(redis(`redis://127.0.0.1:${port}/0`), {
    queue: "orders",
    deadLetter: true,
    onEvent: () => {},
  });
  if (traced) bq.use(otel({ contract: "1.9" }));
  if (idempotency) bq.use(idempotency);
  if (encrypted) bq.use(gdpr({ schemas: [Order], cipher }));
  return bq;
}

function oldGenerationBytes(): number {
  if (platform === "bun") return NaN;
  return getHeapSpaceStatistics().find((space) => space.space_name === "old_space")!
    .space_used_size;
}

/** Times `work`, which must process `count` messages. */
export async function measure(count: number, work: () => Promise<unknown>): Promise<Measurement> {
  const [startMs, cpuAtStart] = [performance.now(), process.cpuUsage()];
  let [grownBytes, lastBytes] = [0, oldGenerationBytes()];
  // A full collection shrinks the old generation, so only its increases are added up.
  const sampleHeap = (): void => {
    const bytes = oldGenerationBytes();
    grownBytes += Math.max(0, bytes - lastBytes);
    lastBytes = bytes;
  };
  const sampler = setInterval(sampleHeap, 20);
  await work().finally(() => clearInterval(sampler));
  sampleHeap();
  const { user, system } = process.cpuUsage(cpuAtStart);
  return {
    rate: perSecond(count, performance.now() - startMs),
    cpuUs: (user + system) / count,
    promotedBytes: grownBytes / count,
  };
}
