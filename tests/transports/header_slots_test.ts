/**
 * Tests that a slot overrides a header with the same name, in the message that each transport sends
 * (`message.ts` in each broker's folder of `transports/`). Contract: C304, G6.
 *
 * A _slot_ is a field of the broker's metadata that the contract defines. Redis has none. The
 * transport suite (`features/testing/suite/headers.ts`) tests the other part of these rules on
 * every broker: a header with an empty name or value is dropped.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import rhea from "rhea";
import { type Outgoing, projectionOf } from "@bq/core/transport";
import { toMessage as toArtemisMessage } from "../../transports/artemis/message.ts";
import { toNative } from "../../transports/azure-service-bus/message.ts";
import { buildPublishRecord } from "../../transports/kafka/message.ts";
import { toMessage as toPulsarMessage } from "../../transports/pulsar/message.ts";
import { newProperties } from "../../transports/rabbitmq/message.ts";
import { buildAttributes } from "../../transports/sqs/message.ts";
import { SAMPLE_BODY } from "../contract/vectors.ts";
import { bytes } from "../fixtures/bytes.ts";
import { context } from "../fixtures/context.ts";
import { test } from "../fixtures/harness.ts";

interface SlotCase {
  readonly broker: string;
  /** The name of the slot for the envelope's `meta.lang`, which is "go" in `SAMPLE_BODY`. */
  readonly slot: string;
  /** Returns the names and values of the metadata that the transport sends. */
  readonly metadataOf: (message: Outgoing) => readonly (readonly [string, unknown])[];
}

const CASES: readonly SlotCase[] = [
  {
    broker: "RabbitMQ",
    slot: "x-source-lang",
    metadataOf: ({ body, headers }) =>
      Object.entries(newProperties(body, headers, new Map()).headers ?? {}),
  },
  {
    broker: "Kafka",
    slot: "bq-source-lang",
    metadataOf: (message) =>
      buildPublishRecord(message, undefined, { topic: "orders", tiersMs: [], nowMs: 0 }).headers,
  },
  {
    broker: "Artemis",
    slot: "bq_source_lang",
    metadataOf(message) {
      const encoded = toArtemisMessage(message, 0);
      assert.ok(encoded instanceof Uint8Array, "an ordinary message is sent as encoded bytes");
      return Object.entries(rhea.message.decode(Buffer.from(encoded)).application_properties ?? {});
    },
  },
  {
    broker: "Pulsar",
    slot: "bq-source-lang",
    metadataOf: (message) => Object.entries(toPulsarMessage(message).properties),
  },
  {
    broker: "SQS",
    slot: "bq-source-lang",
    metadataOf(message) {
      const { attributes } = buildAttributes(message, projectionOf(message.body), undefined);
      return Object.entries(attributes).map(([name, { StringValue }]) => [name, StringValue]);
    },
  },
  {
    broker: "Service Bus",
    slot: "bq-source-lang",
    metadataOf(message) {
      const native = toNative(message, { queue: "orders", sessions: false, context: context() });
      if (native instanceof Error) throw native;
      return Object.entries(native.applicationProperties ?? {});
    },
  },
];

for (const { broker, slot, metadataOf } of CASES) {
  test(`${broker}: the slot '${slot}' overrides a header with its name, and other headers are sent`, () => {
    const headers = { [slot]: "cobol", tenant: "7" };
    const metadata = metadataOf({ body: bytes(SAMPLE_BODY), headers });
    const valuesOf = (wanted: string): unknown[] =>
      metadata.filter(([name]) => name === wanted).map(([, value]) => value);
    assert.deepEqual(valuesOf(slot), ["go"]);
    assert.deepEqual(valuesOf("tenant"), ["7"]);
  });
}
