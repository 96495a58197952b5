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
import {
  type HandlerContext,
  isWorkerContext,
  MessageContext,
  signalOf,
} from "../runtime/api/context.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import {
  markBuiltInMiddleware,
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
  spanOf,
  type Tracer,
  withoutSpan,
  withSpan,
} from "./api.ts";
import { isCustomTraceId, runAndEndSpan } from "./functions.ts";
import { parseUuidDigits, traceIdOf, uuidOf } from "./ids.ts";
import { createInstruments, type Instruments } from "./metrics.ts";
import { checkOneOf, Conventions, factsOfMeta, type ShapeOptions } from "./conventions.ts";
import { HandlerSpans, withSubscriptionSpans } from "./subscription.ts";
import { hasValidIds, injectTraceparent, producerSpanOf } from "./traceparent.ts";
import {
  activeContext,
  extract,
  inject,
  ROOT_CONTEXT,
  within,
} from "../internal/util/trace_context.ts";
import { chooseParentContext, standInProducerSpanOf } from "./parent.ts";
import { type OtelSetup, watchRepeat } from "./repeated.ts";
import { checkOptions, type OptionCheck } from "../internal/util/option_checks.ts";
import { raceAbort } from "../internal/util/timeouts.ts";

/** Options for {@linkcode otel}. */
export interface OtelOptions extends ShapeOptions {
  /**
   * The tracer that starts the spans.
   *
   * @default {the registered provider's tracer `@bq/core`}
   */
  readonly tracer?: Tracer;
  /**
   * The meter that creates the metrics. Queues after the first 1,000 and values of `error.type`
   * after the first 100 are reported as `_OTHER`. The histogram buckets go up to a day. To change
   * them, give the SDK a view for this meter.
   *
   * @default {the registered provider's meter `@bq/core`}
   */
  readonly meter?: Meter;
  /**
   * How a consumer span relates to the producer's span. With `"parent"`, it is a child in the same
   * trace. With `"link"`, it starts its own trace and links to the producer's span.
   *
   * @default {"parent"}
   */
  readonly relation?: "parent" | "link";
  /**
   * Which operations get a span. `"messages"` covers publishes and handlers, and `"all"` adds
   * receives and settlements. Without spans, these still appear in metrics and client events.
   *
   * A settle span has the attributes `messaging.babelqueue.settlement`, such as `ack`, `retry` or
   * `deadLetter`, and `messaging.babelqueue.settle_result`, which is `settled` or `expired`.
   *
   * @default {"messages"}
   */
  readonly detail?: "messages" | "all";
}

/** Maximum number of hashed trace ids that one plugin warns about. */
const MAX_TRACE_ID_WARNINGS = 1_024;

/** For an option whose value is checked by `Conventions`, or is an object of the user's SDK. */
const anyValue: OptionCheck = () => {};

const OPTION_CHECKS: Readonly<Record<keyof OtelOptions, OptionCheck>> = {
  contract: anyValue,
  system: anyValue,
  consumerGroup: anyValue,
  tracer: anyValue,
  meter: anyValue,
  relation: (name, value) => checkOneOf(name, value as string, "parent", "link"),
  detail: (name, value) => checkOneOf(name, value as string, "messages", "all"),
};

/**
 * Creates a plugin that records a client's traces and metrics with OpenTelemetry.
 *
 * You install the API and a provider. The plugin finds the provider that is registered with
 * `@opentelemetry/api`, including Deno's own (`OTEL_DENO=true`), and does nothing without one. Add
 * it before other plugins, so that it is outermost.
 *
 * Errors are recorded and rethrown. A timeout, a lost lease or the shutdown deadline immediately
 * ends a handler's span with an error, even if the handler keeps running. A publish that needs no
 * message, as for a job that already exists, has the attribute `messaging.babelqueue.unsent`, and
 * its span is exported only if it has a parent. `run()`, the connection, schedules and a running
 * outbox relay are detached from the trace in which you start them, because they outlive it.
 *
 * A message keeps at most 32 entries and 512 characters of `tracestate`. Propagators receive only
 * headers in printable ASCII. If the broker supports headers, they survive retries and
 * dead-lettering.
 *
 * The plugin works alongside the instrumentations of amqplib and the AWS SDK. Without the plugin,
 * the latter gives a whole SQS batch one trace. Those of other broker clients are not tested. Those
 * of `pg`, `mysql2` and `ioredis` cause no extra calls to the companion or the idempotency store.
 *
 * @param options The naming, the tracer and meter, and which spans to create.
 * @returns The plugin.
 * @throws {BabelQueueError} `invalid_option` for an unknown option, or an unknown value of
 *   `contract`, `relation` or `detail`.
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
// Implements the contract's rules for OpenTelemetry. Contract: C237–C253.
export function otel(options: OtelOptions = {}): Plugin {
  const { relation = "parent", detail = "messages" } = checkOptions(options, OPTION_CHECKS);
  const conventions = new Conventions(options);
  const { schemaUrl } = conventions.table;
  const hasExplicitTracerOrMeter = options.tracer !== undefined || options.meter !== undefined;
  const currentTracer = (): Tracer | undefined => options.tracer ?? registeredTracer(schemaUrl);
  // Remembers each handler's span, as the parent of the span that settles its message.
  const handlerSpans = detail === "all" ? new HandlerSpans() : undefined;
  let instruments: Instruments | undefined;
  /** Creates the instruments lazily, because a provider may be registered after the plugin. */
  const currentInstruments = (): Instruments | undefined => {
    if (instruments !== undefined) return instruments;
    const meter = options.meter ?? registeredMeter(schemaUrl);
    if (meter !== undefined) instruments = createInstruments(meter, conventions);
    return instruments;
  };
  /** Emits a client event. Unset until the plugin is attached to a client. */
  let emit: ClientInternals["emit"] | undefined;
  const warnedTraceIds = new Set<string>();
  /**
   * Contract 1.9 allows a _custom_ `trace_id`, such as "order-42". Without a `traceparent`, the
   * span gets a hash of it as its trace id. A search for the original would find no trace, so warn
   * once for each id. Contract: C241.
   */
  const warnIfHashed = ({ traceId, headers }: HandlerContext): void => {
    if (warnedTraceIds.size >= MAX_TRACE_ID_WARNINGS || !isCustomTraceId(conventions, traceId)) {
      return;
    }
    const truncatedId = traceId.slice(0, 200);
    if (warnedTraceIds.has(truncatedId) || producerSpanOf(headers) !== null) return;
    warnedTraceIds.add(truncatedId);
    const message =
      `the trace_id ${JSON.stringify(truncatedId)} is not a UUID, so its hash is used as the ` +
      "trace id; to find the spans, search by the attribute messaging.message.conversation_id";
    emit?.({ level: "warn", type: "warning", code: "traceIdHashed", message });
  };
  const setup: OtelSetup = {
    schemaUrl,
    targets: () => [options.tracer ?? providers().trace, options.meter ?? providers().metrics],
  };
  return {
    name: "otel",
    // If a client gets this plugin twice, `watchRepeat` compares the two setups, and warns if they
    // record to the same tracer or meter.
    ...repeatCheck({ factory: "otel", setup, watch: watchRepeat }),
    attach(client): void {
      conventions.addTransport(client.transport);
      emit = client.emit;
    },
    active: () => hasExplicitTracerOrMeter || isRegistered(),
    publish: async (message, next) => {
      const tracer = currentTracer();
      const send = tracer === undefined
        ? next
        : () => publishInSpan(conventions, tracer, message, next);
      const metrics = currentInstruments();
      return metrics === undefined ? await send() : await metrics.measurePublish(message, send);
    },
    // `markBuiltInMiddleware` tells the worker that this is the library's code, and not the user's.
    handle: markBuiltInMiddleware(async (ctx, next) => {
      const tracer = currentTracer();
      const metrics = currentInstruments();
      if (tracer !== undefined) warnIfHashed(ctx);
      // A handler may ignore its timeout and never finish, so end the span and the measurement as
      // soon as the handler's signal aborts.
      let handlerPromise: Promise<void> | undefined;
      const runUntilAborted = (): Promise<void> => {
        handlerPromise = next();
        // `untilAborted` runs the same race without the cost of creating an `AbortSignal`.
        return ctx instanceof MessageContext
          ? ctx.untilAborted(handlerPromise)
          : raceAbort(handlerPromise, signalOf(ctx));
      };
      const work = tracer === undefined
        ? runUntilAborted
        : () => handleInSpan(conventions, tracer, relation, ctx, runUntilAborted, handlerSpans);
      try {
        await (metrics === undefined ? work() : metrics.measureHandler(ctx, systemClock, work));
      } catch (error) {
        if (!signalOf(ctx).aborted || handlerPromise === undefined) throw error;
        // The abort only ends the span and the measurement. Outer plugins wait for the handler.
        await handlerPromise;
      }
    }),
    ...(handlerSpans && {
      subscription: (subscription, queue) =>
        withSubscriptionSpans(conventions, subscription, queue, handlerSpans, currentTracer),
    }),
    event: (event) => currentInstruments()?.recordEvent(event),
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
  const callerContext = activeContext();
  const { urn, queue, messageId: id, traceId } = message;
  const facts = { urn, queue, destination: queue, id, traceId, version: SCHEMA_VERSION };
  const { name, options } = conventions.span("send", facts);
  const span = tracer.startSpan(name, options, callerContext);
  const spanContext = span.spanContext();
  // A no-op tracer returns a span without valid ids, so there is no trace to propagate.
  if (!hasValidIds(spanContext)) {
    span.end();
    return await next();
  }
  const publishContext = withSpan(callerContext, span);
  // `inject` adds the headers of the user's propagators, such as `baggage`.
  const headers: Record<string, string> = { ...message.headers };
  inject(publishContext, headers);
  injectTraceparent(headers, spanContext);
  // A consumer that gets no headers finds the trace by `trace_id`, so set it to the span's trace.
  // Keep a custom id, or an id that already maps to this trace. Trying `parseUuidDigits` first avoids
  // an `await` for a UUID, which needs no hashing.
  const keepsTraceId = isCustomTraceId(conventions, traceId) ||
    (parseUuidDigits(traceId) ?? await traceIdOf(traceId)) === spanContext.traceId;
  const traceIdChange = keepsTraceId ? {} : { traceId: uuidOf(spanContext.traceId) };
  conventions.addIds(span, traceIdChange);
  // A publish may prove needless (`unsent`), as when its job exists or another instance has stored
  // the same tick of a schedule. A root span is then discarded, or each instance would add a trace
  // for each tick. A child span must end, because some tracers send only complete traces.
  const shouldDiscard = (): boolean =>
    message.unsent === true && spanOf(callerContext) === undefined;
  return await runAndEndSpan(conventions, span, async () => {
    const confirmedId = await within(publishContext, () => next({ headers, ...traceIdChange }));
    if (message.unsent) span.setAttribute("messaging.babelqueue.unsent", true);
    // Contract 1.8 shows the message id only once the broker has confirmed the publish.
    conventions.addIds(span, { confirmedId });
    return confirmedId;
  }, shouldDiscard);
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
  handlerSpans: HandlerSpans | undefined,
): Promise<void> {
  const { headers, urn, queue, messageId: id, envelope: { meta, attempts } } = ctx;
  // If the message had no `trace_id`, the worker has generated one, which identifies no producer.
  const traceId = ctx.traceIdIsNew ? "" : ctx.traceId;
  // Start from the empty context, because the active one belongs to the code that started the
  // worker. `extract` adds what the user's propagators read from the headers, such as baggage.
  const base = withoutSpan(extract(ROOT_CONTEXT, headers));
  const { destination, version } = factsOfMeta(meta);
  const facts = {
    destination,
    version,
    urn,
    queue,
    id,
    traceId,
    attempts,
    // Both fields count earlier attempts. `attempts` comes from the envelope, while `allAttempts`
    // includes attempts that only the broker has counted. `ctx.attempt` starts at 1.
    allAttempts: ctx.attempt - 1,
  };
  const { name, options } = conventions.span("process", facts);
  let parentContext = base;
  if (relation === "parent") {
    // Without a `traceparent`, the parent is a stand-in span whose ids derive from `trace_id`.
    parentContext = await chooseParentContext(headers, traceId, { tracer, name, options, base });
  } else {
    // Without a `traceparent`, link to the stand-in span.
    const producerSpan = producerSpanOf(headers) ?? await standInProducerSpanOf(traceId);
    if (producerSpan !== null) options.links = [{ context: producerSpan }];
  }
  const span = tracer.startSpan(name, options, parentContext);
  handlerSpans?.record(ctx, span);
  const runInSpan = (): Promise<void> => within(withSpan(parentContext, span), next);
  // Under a user's middleware, an inner middleware's error has not been redacted yet.
  const redact = (error: unknown): unknown => isWorkerContext(ctx) ? ctx.redactError(error) : error;
  await runAndEndSpan(conventions, span, runInSpan, undefined, redact);
}
