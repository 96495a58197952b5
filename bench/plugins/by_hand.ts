/**
 * A baseline for `plugins.bench.ts`: the plugins' work as a BullMQ user would write it by hand. It
 * validates with the same schema, records a span and metrics, and encrypts two fields. For
 * idempotency, it _claims_ a job's id in Redis before the handler, and _marks_ it done afterwards.
 *
 * No job in the benchmark fails, so nothing here records an error or releases a claim.
 *
 * The claim and the mark are one `SET` each, sent while the job occupies a handler slot. Claims are
 * not renewed.
 *
 * @module
 */

import { type Attributes, context, metrics, SpanKind, trace } from "@opentelemetry/api";
import type { Job } from "bullmq";
import type { Redis } from "ioredis";
import { Buffer } from "node:buffer";
import { URN } from "../support/load.ts";
import { ORDER, orderSchema, TTL_MS } from "./setup.ts";

/** A job's data: the trace context, and an order whose `name` and `email` are encrypted. */
export interface EncryptedJobData {
  readonly traceparent: string;
  readonly order: { readonly name: string; readonly email: string };
}

const IV_BYTES = 12;
const CLAIM_TTL_MS = 30_000;
const SEND_LABELS = metricLabels("send");
const PROCESS_LABELS = metricLabels("process");

const key = await crypto.subtle.generateKey(
  { name: "AES-GCM", length: 256 },
  false,
  ["encrypt", "decrypt"],
);
const tracer = trace.getTracer("by-hand");
const meter = metrics.getMeter("by-hand");
const sentCounter = meter.createCounter("sent");
const consumedCounter = meter.createCounter("consumed");
const inFlightCounter = meter.createUpDownCounter("in_flight");
const durationHistogram = meter.createHistogram("duration");
const lagHistogram = meter.createHistogram("lag");

function metricLabels(operation: string): Attributes {
  return {
    "messaging.system": "redis",
    "messaging.operation.name": operation,
    "messaging.destination.name": "orders",
  };
}

/** Returns nine attributes, because a span from the `otel()` plugin has nine to eleven. */
function spanAttributes(operation: string, id: string, conversationId: string): Attributes {
  return {
    "messaging.system": "redis",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.operation": operation,
    "messaging.destination.name": "orders",
    "messaging.message.id": id,
    "messaging.message.conversation_id": conversationId,
    "job.name": URN,
    "job.version": 1,
  };
}

async function encrypt(text: string): Promise<string> {
  const iv = crypto.getRandomValues(new Uint8Array(IV_BYTES));
  const ciphertext = await crypto.subtle.encrypt({ name: "AES-GCM", iv }, key, Buffer.from(text));
  return Buffer.concat([iv, new Uint8Array(ciphertext)]).toString("base64");
}

async function decrypt(text: string): Promise<string> {
  const bytes = Buffer.from(text, "base64");
  const iv = bytes.subarray(0, IV_BYTES);
  const plain = await crypto.subtle.decrypt({ name: "AES-GCM", iv }, key, bytes.subarray(IV_BYTES));
  return Buffer.from(plain).toString();
}

/** Validates and encrypts the sample order, and passes it to `enqueue` inside a producer span. */
export function publishByHand<T>(enqueue: (data: EncryptedJobData) => T | Promise<T>): Promise<T> {
  const order = orderSchema.parse(ORDER);
  const id = crypto.randomUUID();
  const options = { kind: SpanKind.PRODUCER, attributes: spanAttributes("send", id, id) };
  return tracer.startActiveSpan("send orders", options, async (span) => {
    const [name, email] = await Promise.all([encrypt(order.name), encrypt(order.email)]);
    const { traceId, spanId } = span.spanContext();
    // The W3C Trace Context format: version, trace id, span id and flags (01 means sampled).
    const traceparent = `00-${traceId}-${spanId}-01`;
    const result = await enqueue({ traceparent, order: { ...order, name, email } });
    sentCounter.add(1, SEND_LABELS);
    span.end();
    return result;
  });
}

/** Runs `work` in a child span of the publisher's span, and records the delivery's metrics. */
function runTraced(job: Job<EncryptedJobData>, work: () => Promise<void>): Promise<void> {
  const [, traceId = "", spanId = "", flags] = job.data.traceparent.split("-");
  const publisherSpanContext = { traceId, spanId, traceFlags: Number(flags), isRemote: true };
  const parent = trace.setSpanContext(context.active(), publisherSpanContext);
  const attributes = spanAttributes("process", job.id!, traceId);
  const options = { kind: SpanKind.CONSUMER, attributes };
  return tracer.startActiveSpan("process orders", options, parent, async (span) => {
    const startMs = performance.now();
    consumedCounter.add(1, PROCESS_LABELS);
    lagHistogram.record((Date.now() - job.timestamp) / 1_000, PROCESS_LABELS);
    inFlightCounter.add(1, PROCESS_LABELS);
    await work();
    inFlightCounter.add(-1, PROCESS_LABELS);
    durationHistogram.record((performance.now() - startMs) / 1_000, PROCESS_LABELS);
    span.end();
  });
}

/** Returns a BullMQ processor that traces, claims, decrypts, validates, handles and marks a job. */
export function processByHand(
  store: Redis,
  handler: (order: object) => Promise<void>,
): (job: Job<EncryptedJobData>) => Promise<void> {
  return (job) =>
    runTraced(job, async () => {
      const claimKey = `seen:${job.id}`;
      // `SET NX` returns null if the key exists, which means that the job is running or done.
      if (await store.set(claimKey, "running", "PX", CLAIM_TTL_MS, "NX") === null) return;
      const { order } = job.data;
      const [name, email] = await Promise.all([decrypt(order.name), decrypt(order.email)]);
      await handler(orderSchema.parse({ ...order, name, email }));
      await store.set(claimKey, "done", "PX", TTL_MS);
    });
}
