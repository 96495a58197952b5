/**
 * Configures a worker's options, handlers and plugins for each feature in `trial.ts`.
 *
 * @module
 */

import type { BabelQueue, BabelQueueOptions, HandlerContext } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { idempotent, redisStore } from "@bq/core/idempotency";
import { redisRateLimitStore } from "@bq/core/rate-limit";
import { mapProvider } from "@bq/core/schema";
import type { Redis } from "ioredis";
import { type Booking, type Entry, leaseMsOf, URNS, type WorkerPlan } from "./plan.ts";
import { COMPANION } from "./trial.ts";

/** Handles a message or a batch with one call to `Partner`, which accepts all items or none. */
export type Work = (items: readonly { data: Booking; ctx: HandlerContext }[]) => Promise<void>;

const key = ({ data }: { data: Record<string, unknown> }): unknown => data.tenant;

/** Returns true for the features that keep something in a store. */
export function needsStore({ trial: { feature } }: WorkerPlan): boolean {
  return feature === "a shared limit" || feature === "the plugins together";
}

export async function companionOf(
  { trial, storeUrl }: Pick<WorkerPlan, "trial" | "storeUrl">,
): Promise<BabelQueueOptions> {
  if (trial.feature !== COMPANION) return {};
  return { companion: (await import("@bq/redis")).redisCompanion(storeUrl) };
}

export function optionsOf({ trial, queue }: WorkerPlan, store?: Redis): BabelQueueOptions {
  const { feature, handlers } = trial;
  const limit = { max: handlers > 10 ? 100 : 25, perMs: 400 };
  switch (feature) {
    case "perKey":
      return { concurrency: { max: handlers, perKey: 1, key } };
    case "a limit for the queue":
      return { rateLimit: limit };
    case "a limit by key":
      return { rateLimit: { max: 4, perMs: 400, key } };
    case "a shared limit":
      return { rateLimit: { ...limit, name: queue, store: redisRateLimitStore(store!) } };
    case "the breaker":
      return { circuitBreaker: { window: 4, maxOpenMs: 1_000 }, retry: { baseMs: 200 } };
    case "retries with delays":
    case COMPANION:
      return { retry: { baseMs: 300 } };
    default:
      return {};
  }
}

export function registerHandlers(
  bq: BabelQueue,
  { trial: { feature } }: WorkerPlan,
  work: Work,
): void {
  const batched = {
    "batches": URNS,
    "two kinds of batches": URNS,
    "batches alongside a plain handler": [URNS[0]],
    "the plugins together": [URNS[0]],
  }[feature as string] ?? [] as readonly string[];
  for (const urn of URNS) {
    if (!batched.includes(urn as never)) {
      bq.handle(urn, (data, ctx) => work([{ data: data as Booking, ctx }]));
    } else {
      bq.handleBatch(urn, (items) => work(items as never), { maxSize: 10, maxWaitMs: 20 });
    }
  }
}

/** Creates the plugin that encrypts `secret`. Publishers and workers use the same key. */
export function encryption(): ReturnType<typeof gdpr> {
  const schema = {
    type: "object",
    properties: { secret: { type: "string", "x-gdpr-sensitive": "contact" } },
  };
  const schemas = mapProvider(Object.fromEntries(URNS.map((urn) => [urn, schema])));
  return gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32).fill(7)) });
}

/** Adds tracing, encryption and idempotency. Returns a getter for the active span's trace id. */
export async function usePlugins(
  bq: BabelQueue,
  { trial }: WorkerPlan,
  store: Redis,
  write: (entry: Entry) => void,
): Promise<() => string | undefined> {
  const spanTraceId = await useTracing(bq, (text, hasFailed) => {
    if (hasFailed) write({ is: "span", text });
  });
  bq.use(encryption());
  bq.use(idempotent(redisStore(store), { leaseMs: leaseMsOf(trial) }));
  return spanTraceId;
}

/** Adds tracing, and reports each ended span. Returns a getter for the active span's trace id. */
export async function useTracing(
  bq: BabelQueue,
  onSpan: (text: string, hasFailed: boolean) => void,
): Promise<() => string | undefined> {
  const { context, trace } = await import("@opentelemetry/api");
  const { AsyncLocalStorageContextManager } = await import("@opentelemetry/context-async-hooks");
  const { TracerProvider } = await import("@opentelemetry/sdk-trace");
  const { otel } = await import("@bq/core/otel");
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  const provider = new TracerProvider({
    spanProcessors: [{
      onStart() {},
      onEnd({ name, status, events, attributes }) {
        const hasFailed = Boolean(status.message) || events.length > 0;
        onSpan(JSON.stringify([name, status, events, attributes]), hasFailed);
      },
      forceFlush: () => Promise.resolve(),
      shutdown: () => Promise.resolve(),
    }],
  });
  bq.use(otel({ tracer: provider.getTracer("ledger") }));
  return () => trace.getActiveSpan()?.spanContext().traceId;
}
