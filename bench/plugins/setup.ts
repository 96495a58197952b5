/**
 * The orders, the clients and the stopwatch that the rows of the plugin bench share.
 *
 * @module
 */

import { BabelQueue, defineMessage, type MessageDefinition, type Plugin } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { otel } from "@bq/core/otel";
import { redis } from "@bq/redis";
import process from "node:process";
import { z } from "zod";
import { dataOf, perSecond, URN } from "../support/load.ts";
import { startTelemetry } from "./telemetry.ts";

/** Handlers, or publishes, at a time. */
export const WIDTH = 50;

/** How long the id of a handled message is remembered. */
export const TTL_MS = 60_000;

/** What a client uses. */
export interface Setup {
  readonly typed?: boolean;
  readonly traced?: boolean;
  readonly encrypted?: boolean;
  readonly idempotency?: Plugin;
}

/** The result of one round. */
export interface Figure {
  /** Messages a second. */
  readonly rate: number;
  /** CPU time of this process for a message, on all its threads, in microseconds. */
  readonly cpuUs: number;
}

/** An order of about 1 KB in its envelope, with two personal fields. */
export const ORDER: object = { ...dataOf(630), name: "Ada Lovelace", email: "ada@example.com" };

const personal = z.string().meta({ "x-gdpr-sensitive": true });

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
  name: personal,
  email: personal,
});

/** The definition of {@linkcode ORDER}. */
export const Order = defineMessage(URN, orderSchema) as MessageDefinition<object, unknown>;

const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));

startTelemetry();

/** Makes a client of Redis, with its plugins in the order of the manual. */
export function clientOf(port: number, { traced, idempotency, encrypted }: Setup): BabelQueue {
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

/** Measures the work for `count` messages. */
export async function timed(count: number, work: () => Promise<unknown>): Promise<Figure> {
  const [startMs, before] = [performance.now(), process.cpuUsage()];
  await work();
  const { user, system } = process.cpuUsage(before);
  return { rate: perSecond(count, performance.now() - startMs), cpuUs: (user + system) / count };
}
