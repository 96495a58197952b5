/**
 * The OpenTelemetry plugin: a producer span around each publish, a consumer span around each
 * handler, and metrics of both.
 *
 * A message carries its trace in two places. The W3C header `traceparent` names the producer's
 * span. The envelope's `trace_id` names only the trace, but also arrives where headers do not. A
 * `trace_id` that is a UUID maps to the OpenTelemetry trace id with the same 32 digits, and other
 * text is hashed. A publish writes both, and a consumer prefers the header.
 *
 * BabelQueue's wire contract fixes the names of spans, attributes and metrics, and changed them in
 * version 1.9. `ShapeOptions` selects the version, and `Conventions.table` lists its names.
 *
 * "Contract:" cites the numbered rules in `docs/contract/`.
 *
 * @module
 */

import { systemClock } from "../core/clock.ts";
import { SCHEMA_VERSION } from "../core/contract.ts";
import { type HandlerContext, MessageContext } from "../runtime/api/context.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import {
  ownMiddleware,
  type Plugin,
  type PublishChange,
  type PublishContext,
} from "../runtime/api/plugin.ts";
import { repeatCheck } from "../runtime/api/repeated_plugins.ts";
import {
  isRegistered,
  type Meter,
  providers,
  registeredMeter,
  registeredTracer,
  type Tracer,
  withoutSpan,
  withSpan,
} from "./api.ts";
import { isCustomTraceId, runAndEndSpan } from "./functions.ts";
import { digitsOf, traceIdOf, uuidOf } from "./ids.ts";
import { type Instruments, instrumentsOf } from "./metrics.ts";
import { Conventions, factsOfMeta, oneOf, type ShapeOptions } from "./conventions.ts";
import { ProcessSpans, withSubscriptionSpans } from "./subscription.ts";
import { injectTraceparent, isValid, producerSpanOf } from "./traceparent.ts";
import { activeContext, extract, inject, ROOT, within } from "../internal/util/trace_context.ts";
import { parentOf, standInProducerSpanOf } from "./parent.ts";
import { type OtelSetup, watchRepeat } from "./repeated.ts";
import { firstOf } from "../internal/util/time_outs.ts";

/** Options of {@linkcode otel}. */
export interface OtelOptions extends ShapeOptions {
  /**
   * Starts the spans.
   *
   * @default {the registered provider's tracer `@bq/core`}
   */
  readonly tracer?: Tracer;
  /**
   * Makes the instruments.
   *
   * @default {the registered provider's meter `@bq/core`}
   */
  readonly meter?: Meter;
  /**
   * The relation of a consumer's span to the producer's: its child, in one trace, or by a link, in a trace of its
   * own.
   *
   * @default {"parent"}
   */
  readonly relation?: "parent" | "link";
  /**
   * The operations that get a span: publishes and handlers, or also receives and settlements.
   * Without spans, those still appear in the metrics and in the client's events.
   *
   * @default {"messages"}
   */
  readonly detail?: "messages" | "all";
}

/** Maximum number of trace ids that one plugin warns of. */
const MAX_HASHED_IDS = 1_024;

/** An unknown option is only a warning, because earlier releases accepted it. */
const OPTIONS: readonly string[] = [
  "contract",
  "system",
  "consumerGroup",
  "tracer",
  "meter",
  "relation",
  "detail",
] satisfies (keyof OtelOptions)[];

/**
 * Traces and measures a client with OpenTelemetry. You install the API and a provider. The plugin
 * finds the provider that is registered with `@opentelemetry/api`, including Deno's own
 * (`OTEL_DENO=true`). Without a provider the plugin does nothing. Use it first, so that it is
 * outermost.
 *
 * @param options Contract, tracer, meter, relation, detail.
 * @returns The plugin.
 * @throws {BabelQueueError} `invalid_option` for another contract, relation or detail.
 *
 * @example
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { otel } from "@bq/core/otel";
 *
 * const bq = new BabelQueue(memory());
 * bq.use(otel({ contract: "1.9" }));
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 }); // a span, once a provider is registered
 * await bq.close();
 * ```
 */
// Contract: C237–C253.
export function otel(options: OtelOptions = {}): Plugin {
  const { relation = "parent", detail = "messages" } = options;
  oneOf("relation", relation, "parent", "link");
  oneOf("detail", detail, "messages", "all");
  const conventions = new Conventions(options);
  const { schemaUrl } = conventions.table;
  const hasGivenTracerOrMeter = options.tracer !== undefined || options.meter !== undefined;
  const currentTracer = (): Tracer | undefined => options.tracer ?? registeredTracer(schemaUrl);
  // Remembers each handler's span, as the parent of the span that settles its message.
  const handlerSpans = detail === "all" ? new ProcessSpans() : undefined;
  let instruments: Instruments | undefined;
  /**
   * Creates the instruments on first use, because a provider may be registered after the plugin.
   */
  const currentInstruments = (): Instruments | undefined => {
    if (instruments !== undefined) return instruments;
    const meter = options.meter ?? registeredMeter(schemaUrl);
    if (meter !== undefined) instruments = instrumentsOf(meter, conventions);
    return instruments;
  };
  let emit: ClientInternals["emit"] | undefined;
  const warnedTraceIds = new Set<string>();
  /**
   * Contract 1.9 allows a _custom_ `trace_id`, such as "order-42". Without a `traceparent`, the
   * span gets a hash of it as its trace id. A search for the original would find no trace, so warn
   * once for each id. Contract: C241.
   */
  const warnIfHashed = ({ traceId, headers }: HandlerContext): void => {
    if (warnedTraceIds.size >= MAX_HASHED_IDS || !isCustomTraceId(conventions, traceId)) return;
    const shown = traceId.slice(0, 200);
    if (warnedTraceIds.has(shown) || producerSpanOf(headers) !== null) return;
    warnedTraceIds.add(shown);
    const message =
      `the trace_id ${JSON.stringify(shown)} is not a UUID, so its spans have a hash of it as ` +
      "their trace id; search for the attribute messaging.message.conversation_id";
    emit?.({ level: "warn", type: "warning", code: "traceIdHashed", message });
  };
  const setup: OtelSetup = {
    schemaUrl,
    targets: () => [options.tracer ?? providers().trace, options.meter ?? providers().metrics],
  };
  return {
    name: "otel",
    // If a client gets this plugin twice, `watchRepeat` compares the `setup` of both, and warns
    // when they record to the same tracer or meter (their `targets`).
    ...repeatCheck({ factory: "otel", setup, watch: watchRepeat }),
    attach(client): void {
      conventions.addTransport(client.transport);
      emit = client.emit;
      for (const name of Object.keys(options).filter((name) => !OPTIONS.includes(name))) {
        const message = `otel() has no option '${name}'; it has ${OPTIONS.join(", ")}`;
        emit({ level: "warn", type: "warning", code: "optionIgnored", message });
      }
    },
    active: () => hasGivenTracerOrMeter || isRegistered(),
    publish: async (message, next) => {
      const tracer = currentTracer();
      const send = tracer === undefined
        ? next
        : () => publishInSpan(conventions, tracer, message, next);
      const metrics = currentInstruments();
      return metrics === undefined ? await send() : await metrics.measurePublish(message, send);
    },
    // `ownMiddleware` tells the worker that this is the library's code, and not the user's.
    handle: ownMiddleware(async (ctx, next) => {
      const tracer = currentTracer();
      const metrics = currentInstruments();
      if (tracer !== undefined) warnIfHashed(ctx);
      // A timeout ends the span and the measurement, though the handler may never end.
      let running: Promise<void> | undefined;
      const runUntilAborted = (): Promise<void> => {
        running = next();
        // A worker's context can do this without the cost of creating an `AbortSignal`.
        return ctx instanceof MessageContext
          ? ctx.untilAborted(running)
          : firstOf(running, ctx.signal);
      };
      const work = tracer === undefined
        ? runUntilAborted
        : () => handleInSpan(conventions, tracer, relation, ctx, runUntilAborted, handlerSpans);
      try {
        await (metrics === undefined ? work() : metrics.measureHandler(ctx, systemClock, work));
      } catch (error) {
        if (!ctx.signal.aborted || running === undefined) throw error;
        // The outer plugins still get the handler's own result.
        await running;
      }
    }),
    ...(handlerSpans && {
      subscription: (inner, queue) =>
        withSubscriptionSpans(conventions, inner, queue, handlerSpans, currentTracer),
    }),
    event: (event) => currentInstruments()?.count(event),
  };
}

/**
 * Publishes inside a producer span, and writes its trace into the message. Contract: C238, C240,
 * C245–C247.
 */
async function publishInSpan(
  conventions: Conventions,
  tracer: Tracer,
  message: PublishContext,
  next: (changed?: PublishChange) => Promise<string>,
): Promise<string> {
  const active = activeContext();
  const { urn, queue, messageId: id, traceId } = message;
  const facts = { urn, queue, destination: queue, id, traceId, version: SCHEMA_VERSION };
  const { name, options } = conventions.span("send", facts);
  const span = tracer.startSpan(name, options, active);
  const spanContext = span.spanContext();
  // A no-op tracer gives a span without ids, so there is nothing to pass on.
  if (!isValid(spanContext)) {
    span.end();
    return await next();
  }
  const context = withSpan(active, span);
  const headers: Record<string, string> = { ...message.headers };
  inject(context, headers);
  injectTraceparent(headers, spanContext);
  // A consumer that gets no headers finds the trace by `trace_id`, so set that to the span's trace.
  // A custom id stays, and so does one that already maps to this trace. `digitsOf` maps a UUID
  // without the await that hashing needs.
  const keepsTraceId = isCustomTraceId(conventions, traceId) ||
    (digitsOf(traceId) ?? await traceIdOf(traceId)) === spanContext.traceId;
  const changed = keepsTraceId ? {} : { traceId: uuidOf(spanContext.traceId) };
  conventions.addIds(span, changed);
  // `message` is passed so that the span is discarded if the publish proves needless (`unsent`), as
  // when another instance has already stored the same tick of a schedule.
  return await runAndEndSpan(conventions, span, async () => {
    const confirmedId = await within(context, () => next({ headers, ...changed }));
    // Contract 1.8 shows the message id only once the broker has confirmed the publish.
    conventions.addIds(span, { confirmedId });
    return confirmedId;
  }, message);
}

/**
 * Runs a handler inside a consumer span, which is a child of the producer's span or links to it.
 * Contract: C239, C249–C251.
 */
async function handleInSpan(
  conventions: Conventions,
  tracer: Tracer,
  relation: "parent" | "link",
  ctx: HandlerContext,
  next: () => Promise<void>,
  handlerSpans: ProcessSpans | undefined,
): Promise<void> {
  const { headers, urn, queue, messageId: id, envelope: { meta, attempts } } = ctx;
  // If the message had no `trace_id`, the worker has made one up, which leads to no producer.
  const traceId = ctx.traceIdIsNew ? "" : ctx.traceId;
  // Not the active context: that is the one of the code that called run().
  const base = withoutSpan(extract(ROOT, headers));
  const { destination, version } = factsOfMeta(meta);
  const facts = {
    destination,
    version,
    urn,
    queue,
    id,
    traceId,
    attempts,
    // Both count earlier attempts. `attempts` is the body's field, while this includes those that
    // only the broker has counted. `ctx.attempt` starts at 1.
    allAttempts: ctx.attempt - 1,
  };
  const { name, options } = conventions.span("process", facts);
  let parent = base;
  if (relation === "parent") {
    // Without a `traceparent` the parent is a stand-in, and the tracer decides if it is sampled.
    parent = await parentOf(headers, traceId, { tracer, name, options, base });
  } else {
    // Without a `traceparent`, link to a stand-in span whose ids are derived from `trace_id`.
    const producerSpan = producerSpanOf(headers) ?? await standInProducerSpanOf(traceId);
    if (producerSpan !== null) options.links = [{ context: producerSpan }];
  }
  const span = tracer.startSpan(name, options, parent);
  handlerSpans?.started(ctx, span);
  await runAndEndSpan(conventions, span, () => within(withSpan(parent, span), next));
}
