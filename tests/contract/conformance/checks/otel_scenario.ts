/**
 * Publishes or handles one message with the `otel()` plugin, as a case of the sections `span-shape`
 * and `metrics` describes.
 *
 * @module
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import type { OtelOptions } from "@bq/core/otel";
import type { MemoryTransport } from "@bq/core/types";
import { bytes, text } from "../../../fixtures/bytes.ts";
import { type Traced, URN, withTracedClient } from "../../../otel/traced.ts";
import { ONE_DELIVERY } from "../../fixture.ts";
import { follow, type JsonRecord, member, string } from "../json.ts";

/** The queue that the client consumes. A case's `queue` is only the envelope's `meta.queue`. */
const CONSUMED_QUEUE = "inbox";

/** More than any case's `attempts`, so that a failing handler causes no dead letter. */
export const MAX_ATTEMPTS = 10;

/** Returns the plugin's options for a case. The suite uses the names of contract 1.9. */
export function otelOptionsOf(value: JsonRecord): OtelOptions {
  return {
    contract: "1.9",
    ...(Object.hasOwn(value, "system") && { system: string(value, "system") }),
    ...(Object.hasOwn(value, "consumer_group") &&
      { consumerGroup: string(value, "consumer_group") }),
  };
}

/** Calls `work` with a traced client that has the case's options. */
export function withClientOf(
  value: JsonRecord,
  work: (traced: Traced, transport: MemoryTransport) => Promise<void>,
): Promise<void> {
  const transport = memory();
  return withTracedClient(
    (traced) => work(traced, transport),
    otelOptionsOf(value),
    { transport, queue: CONSUMED_QUEUE, maxAttempts: MAX_ATTEMPTS, onEvent(): void {} },
  );
}

/**
 * Publishes a message, which the transport refuses if the case's outcome is `error`. Returns the
 * envelope that the transport was given.
 */
export async function publishOne(
  value: JsonRecord,
  { bq }: Traced,
  transport: MemoryTransport,
): Promise<unknown> {
  let produced: unknown;
  const send = transport.publish.bind(transport);
  transport.publish = (queue, messages, ...rest) => {
    produced = JSON.parse(text(messages[0]!.body));
    return shouldFail(value) ? Promise.reject(new Error("down")) : send(queue, messages, ...rest);
  };
  // An empty queue means the default one. A client refuses `""`, so omit the option. Contract: T6.
  const options = member(value, "queue") ? { queue: string(value, "queue") } : {};
  const publishing = bq.publish(urnOf(value), {}, options);
  await (shouldFail(value) ? assert.rejects(publishing) : publishing);
  return produced;
}

/** Handles the envelope that the case describes. The handler throws if the outcome is `error`. */
export async function handleOne(
  value: JsonRecord,
  { bq }: Traced,
  transport: MemoryTransport,
): Promise<void> {
  const envelope = {
    job: urnOf(value),
    trace_id: member(value, "trace_id") ?? crypto.randomUUID(),
    data: {},
    meta: {
      id: member(value, "message_id"),
      queue: member(value, "queue"),
      schema_version: member(value, "schema_version") ?? 1,
    },
    attempts: member(value, "attempts") ?? 0,
  };
  bq.handle(envelope.job, () => {
    if (shouldFail(value)) throw new Error("boom");
  });
  await bq.connect();
  await transport.publish(CONSUMED_QUEUE, [{ body: bytes(JSON.stringify(envelope)) }]);
  const { handled, failed } = await bq.consume(ONE_DELIVERY);
  assert.equal(shouldFail(value) ? failed : handled, 1, "the handler had another outcome");
}

/** Replaces each placeholder such as `$produced.meta.id` with the value in that envelope. */
export function withProduced(expected: JsonRecord, produced: unknown): JsonRecord {
  return JSON.parse(JSON.stringify(expected), (_, value: unknown) => {
    if (typeof value !== "string") return value;
    return value.replace(/\$produced((?:\.\w+)+)/, (placeholder, path: string) => {
      const field = follow(produced, path.replaceAll(".", "/"));
      assert.ok(field.found, `the produced envelope has no value for ${placeholder}`);
      return String(field.value);
    });
  });
}

/** Returns the attributes with `error.type` in the suite's form, which does not fix its value. */
export function withErrorTypeApart(attributes: JsonRecord): JsonRecord {
  const { "error.type": errorType, ...others } = attributes;
  if (errorType === undefined) return { attributes: others };
  assert.ok(typeof errorType === "string" && errorType !== "", `error.type is '${errorType}'`);
  return { attributes: others, error_type: "present" };
}

function urnOf(value: JsonRecord): string {
  return Object.hasOwn(value, "urn") ? string(value, "urn") : URN;
}

function shouldFail(value: JsonRecord): boolean {
  const outcome = string(value, "outcome");
  assert.ok(outcome === "ok" || outcome === "error", `unknown outcome '${outcome}'`);
  return outcome === "error";
}
