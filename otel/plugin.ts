/**
 * The plug-in that traces and measures: a producer span around each publish, a consumer span around each
 * handler, and metrics.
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
import { keepsTraceId, spanning } from "./functions.ts";
import { digitsOf, traceIdOf, uuidOf } from "./ids.ts";
import { type Instruments, instrumentsOf } from "./metrics.ts";
import { factsOfMeta, oneOf, Shape, type ShapeOptions } from "./shapes.ts";
import { ProcessSpans, spanned } from "./subscription.ts";
import { injectTraceparent, isValid, senderOf } from "./traceparent.ts";
import { activeContext, extract, inject, ROOT, within } from "../internal/util/trace_context.ts";
import { parentOf, unknownSenderOf } from "./parent.ts";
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

/** Maximum number of trace ids that one plug-in warns of. */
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
 * Traces and measures a client with OpenTelemetry. You install the API and a provider. The plug-in
 * finds the provider that is registered with `@opentelemetry/api`, including Deno's own
 * (`OTEL_DENO=true`). Without a provider the plug-in does nothing. Use it first, so that it is
 * outermost.
 *
 * @param options Contract, tracer, meter, relation, detail.
 * @returns The plug-in.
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
  const shape = new Shape(options);
  const { schemaUrl } = shape.table;
  const own = options.tracer !== undefined || options.meter !== undefined;
  const tracerNow = (): Tracer | undefined => options.tracer ?? registeredTracer(schemaUrl);
  const spans = detail === "all" ? new ProcessSpans() : undefined;
  let instruments: Instruments | undefined;
  /** A provider may be registered after the plug-in was made. */
  const measure = (): Instruments | undefined => {
    if (instruments !== undefined) return instruments;
    const meter = options.meter ?? registeredMeter(schemaUrl);
    return instruments = meter === undefined ? undefined : instrumentsOf(meter, shape);
  };
  let emit: ClientInternals["emit"] | undefined;
  const hashed = new Set<string>();
  /** Contract: C241. */
  const warnIfHashed = ({ traceId, headers }: HandlerContext): void => {
    if (hashed.size >= MAX_HASHED_IDS || !keepsTraceId(shape, traceId)) return;
    const shown = traceId.slice(0, 200);
    if (hashed.has(shown) || senderOf(headers) !== null) return;
    hashed.add(shown);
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
    ...repeatCheck({ factory: "otel", setup, watch: watchRepeat }),
    attach(client): void {
      shape.addTransport(client.transport);
      emit = client.emit;
      for (const name of Object.keys(options).filter((name) => !OPTIONS.includes(name))) {
        const message = `otel() has no option '${name}'; it has ${OPTIONS.join(", ")}`;
        emit({ level: "warn", type: "warning", code: "optionIgnored", message });
      }
    },
    active: () => own || isRegistered(),
    publish: async (message, next) => {
      const tracer = tracerNow();
      const send = tracer === undefined ? next : () => traced(shape, tracer, message, next);
      const measured = measure();
      return measured === undefined ? await send() : await measured.sending(message, send);
    },
    handle: ownMiddleware(async (ctx, next) => {
      const tracer = tracerNow();
      const measured = measure();
      if (tracer !== undefined) warnIfHashed(ctx);
      // A time-out ends the span and the measurement, though the handler may never end.
      let running: Promise<void> | undefined;
      const run = (): Promise<void> => {
        running = next();
        return ctx instanceof MessageContext
          ? ctx.untilAborted(running)
          : firstOf(running, ctx.signal);
      };
      const work = tracer === undefined
        ? run
        : () => handled(shape, tracer, relation, ctx, run, spans);
      try {
        await (measured === undefined ? work() : measured.working(ctx, systemClock, work));
      } catch (error) {
        if (!ctx.signal.aborted || running === undefined) throw error;
        // The outer plug-ins still get the handler's own result.
        await running;
      }
    }),
    ...(spans && {
      subscription: (inner, queue) => spanned(shape, inner, queue, spans, tracerNow),
    }),
    event: (event) => measure()?.count(event),
  };
}

/** Contract: C238, C240, C245–C247. */
async function traced(
  shape: Shape,
  tracer: Tracer,
  message: PublishContext,
  next: (changed?: PublishChange) => Promise<string>,
): Promise<string> {
  const active = activeContext();
  const { urn, queue, messageId: id, traceId } = message;
  const facts = { urn, queue, destination: queue, id, traceId, version: SCHEMA_VERSION };
  const { name, options } = shape.span("send", facts);
  const span = tracer.startSpan(name, options, active);
  const place = span.spanContext();
  if (!isValid(place)) {
    span.end();
    return await next();
  }
  const context = withSpan(active, span);
  const headers: Record<string, string> = { ...message.headers };
  inject(context, headers);
  injectTraceparent(headers, place);
  // An id that maps to this trace already is kept as it is spelled.
  const isKept = keepsTraceId(shape, traceId) ||
    (digitsOf(traceId) ?? await traceIdOf(traceId)) === place.traceId;
  const changed = isKept ? {} : { traceId: uuidOf(place.traceId) };
  shape.addIds(span, changed);
  return await spanning(shape, span, async () => {
    const sentId = await within(context, () => next({ headers, ...changed }));
    shape.addIds(span, { sentId });
    return sentId;
  }, message);
}

/** Contract: C239, C249–C251. */
async function handled(
  shape: Shape,
  tracer: Tracer,
  relation: "parent" | "link",
  ctx: HandlerContext,
  next: () => Promise<void>,
  spans: ProcessSpans | undefined,
): Promise<void> {
  const { headers, urn, queue, messageId: id, envelope: { meta, attempts } } = ctx;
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
    allAttempts: ctx.attempt - 1,
  };
  const { name, options } = shape.span("process", facts);
  let parent = base;
  if (relation === "parent") {
    parent = await parentOf(headers, traceId, { tracer, name, options, base });
  } else {
    const sender = senderOf(headers) ?? await unknownSenderOf(traceId);
    if (sender !== null) options.links = [{ context: sender }];
  }
  const span = tracer.startSpan(name, options, parent);
  spans?.started(ctx, span);
  await spanning(shape, span, () => within(withSpan(parent, span), next));
}
