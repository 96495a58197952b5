/**
 * The work of the plugins as a user of BullMQ would write it: the same schema, a span with its
 * metrics, two encrypted fields, and a claim and a mark on Redis. No job of the bench fails, so
 * nothing here records an error or releases a claim.
 *
 * @module
 */

import { type Attributes, context, metrics, SpanKind, trace } from "@opentelemetry/api";
import type { Job } from "bullmq";
import type { Redis } from "ioredis";
import { Buffer } from "node:buffer";
import { URN } from "../support/load.ts";
import { ORDER, orderSchema, TTL_MS } from "./setup.ts";

/** The data of a job. */
export interface Sealed {
  readonly traceparent: string;
  readonly order: { readonly name: string; readonly email: string };
}

const IV_BYTES = 12;
const CLAIM_MS = 30_000;
const SEND = labels("send");
const PROCESS = labels("process");

const key = await crypto.subtle.generateKey(
  { name: "AES-GCM", length: 256 },
  false,
  ["encrypt", "decrypt"],
);
const tracer = trace.getTracer("by-hand");
const meter = metrics.getMeter("by-hand");
const sent = meter.createCounter("sent");
const consumed = meter.createCounter("consumed");
const running = meter.createUpDownCounter("in_flight");
const duration = meter.createHistogram("duration");
const lag = meter.createHistogram("lag");

function labels(operation: string): Attributes {
  return {
    "messaging.system": "redis",
    "messaging.operation.name": operation,
    "messaging.destination.name": "orders",
  };
}

/** Returns nine attributes; a span of `otel()` has nine to eleven. */
function spanAttributes(operation: string, id: string, conversation: string): Attributes {
  return {
    "messaging.system": "redis",
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.operation": operation,
    "messaging.destination.name": "orders",
    "messaging.message.id": id,
    "messaging.message.conversation_id": conversation,
    "job.name": URN,
    "job.version": 1,
  };
}

async function encrypt(text: string): Promise<string> {
  const iv = crypto.getRandomValues(new Uint8Array(IV_BYTES));
  const sealed = await crypto.subtle.encrypt({ name: "AES-GCM", iv }, key, Buffer.from(text));
  return Buffer.concat([iv, new Uint8Array(sealed)]).toString("base64");
}

async function decrypt(text: string): Promise<string> {
  const bytes = Buffer.from(text, "base64");
  const iv = bytes.subarray(0, IV_BYTES);
  const plain = await crypto.subtle.decrypt({ name: "AES-GCM", iv }, key, bytes.subarray(IV_BYTES));
  return Buffer.from(plain).toString();
}

/** Validates and encrypts an order, and gives it to `add` inside a span. */
export function publishByHand<T>(add: (data: Sealed) => T | Promise<T>): Promise<T> {
  const order = orderSchema.parse(ORDER);
  const id = crypto.randomUUID();
  const options = { kind: SpanKind.PRODUCER, attributes: spanAttributes("send", id, id) };
  return tracer.startActiveSpan("send orders", options, async (span) => {
    const [name, email] = await Promise.all([encrypt(order.name), encrypt(order.email)]);
    const { traceId, spanId } = span.spanContext();
    const traceparent = `00-${traceId}-${spanId}-01`;
    const added = await add({ traceparent, order: { ...order, name, email } });
    sent.add(1, SEND);
    span.end();
    return added;
  });
}

/** Runs `work` in a span below that of the publisher, and records the metrics of a delivery. */
function traced(job: Job<Sealed>, work: () => Promise<void>): Promise<void> {
  const [, traceId = "", spanId = "", flags] = job.data.traceparent.split("-");
  const remote = { traceId, spanId, traceFlags: Number(flags), isRemote: true };
  const parent = trace.setSpanContext(context.active(), remote);
  const attributes = spanAttributes("process", job.id!, traceId);
  const options = { kind: SpanKind.CONSUMER, attributes };
  return tracer.startActiveSpan("process orders", options, parent, async (span) => {
    const startMs = performance.now();
    consumed.add(1, PROCESS);
    lag.record((Date.now() - job.timestamp) / 1_000, PROCESS);
    running.add(1, PROCESS);
    await work();
    running.add(-1, PROCESS);
    duration.record((performance.now() - startMs) / 1_000, PROCESS);
    span.end();
  });
}

/** Returns a processor that traces, claims, decrypts, validates, handles and marks a job. */
export function processByHand(
  store: Redis,
  handler: (order: object) => Promise<void>,
): (job: Job<Sealed>) => Promise<void> {
  return (job) =>
    traced(job, async () => {
      const seen = `seen:${job.id}`;
      if (await store.set(seen, "running", "PX", CLAIM_MS, "NX") === null) return;
      const { order } = job.data;
      const [name, email] = await Promise.all([decrypt(order.name), decrypt(order.email)]);
      await handler(orderSchema.parse({ ...order, name, email }));
      await store.set(seen, "done", "PX", TTL_MS);
    });
}
