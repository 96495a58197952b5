/**
 * Tests the transport's AMQP encoder and decoder (`transports/artemis/wire/`) against those of
 * rhea, the AMQP client. They must agree, except that the transport keeps bytes that rhea cannot
 * read.
 *
 * `tryEncode` and `skim` are fast paths for writing and reading. Each returns undefined for a
 * message that it leaves to rhea.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import rhea from "rhea";
import type { Delivery } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { bytes } from "../../../fixtures/bytes.ts";
import { toBodySection, toDelivery, toMessage } from "../../../../transports/artemis/message.ts";
import type { AmqpMessage, Codec } from "../../../../transports/artemis/client.ts";
import { Received } from "../../../../transports/artemis/wire/decode.ts";
import { type PlainMessage, tryEncode } from "../../../../transports/artemis/wire/encode.ts";
import { skim } from "../../../../transports/artemis/wire/skim.ts";
import { SAMPLE_BODY } from "../../../contract/vectors.ts";
import { test } from "../../../fixtures/harness.ts";

const codec = rhea as unknown as Codec;
const rheaEncode = rhea.message.encode as unknown as (message: object) => Buffer;
const { types } = rhea as unknown as { types: Record<string, (value: unknown) => unknown> };

const anyText = fc.oneof(
  { weight: 30, arbitrary: fc.string({ maxLength: 20 }) },
  { weight: 1, arbitrary: fc.string({ minLength: 120, maxLength: 300 }) },
  { weight: 1, arbitrary: fc.string({ unit: "grapheme", maxLength: 9 }) },
);
const anyTextMap = fc.dictionary(fc.string({ minLength: 1, maxLength: 9 }), anyText, {
  maxKeys: 5,
});

/** Converts a message to JSON values for comparison, including its dates and buffers. */
function toJsonValues(message: AmqpMessage): object {
  return JSON.parse(JSON.stringify(message)) as object;
}

const anyPlainMessage: fc.Arbitrary<PlainMessage> = fc.record({
  durable: fc.constant(true as const),
  subject: anyText,
  correlation_id: anyText,
  creation_time: fc.oneof(
    fc.integer({ min: 0, max: Number.MAX_SAFE_INTEGER }),
    fc.constantFrom(0, 1, -1, 2 ** 32 - 1, 2 ** 32, 1_760_000_000_123),
  ),
  message_annotations: anyTextMap,
  application_properties: anyTextMap,
}, {
  requiredKeys: ["durable", "subject", "message_annotations", "application_properties"],
});

test("the bytes from tryEncode() decode to the same message as the bytes from rhea", async () => {
  let encodedCount = 0;
  await fc.assert(
    fc.property(anyPlainMessage, anyText, (message, body) => {
      const ours = tryEncode(message, bytes(body));
      if (ours === undefined) return;
      encodedCount++;
      const theirs = codec.message.decode(rheaEncode({ ...message, body }));
      assert.deepEqual(toJsonValues(codec.message.decode(ours)), toJsonValues(theirs));
    }),
    { numRuns: 1_000 },
  );
  // The comparison would prove little if the fast path declined nearly every message.
  assert.ok(encodedCount > 100, `tryEncode() accepted only ${encodedCount} messages`);
});

const MINIMAL_MESSAGE: PlainMessage = {
  durable: true,
  subject: "urn:babel:a:b",
  message_annotations: {},
  application_properties: {},
};

// The fast path needs printable ASCII metadata, in strings, lists and maps of up to 255 bytes.
const UNENCODABLE_CASES: readonly { what: string; fields: object }[] = [
  { what: "a non-ASCII subject", fields: { subject: "ü" } },
  { what: "a correlation id of 256 bytes", fields: { correlation_id: "x".repeat(256) } },
  {
    what: "fields that fit separately but not together",
    fields: { subject: "x".repeat(150), correlation_id: "x".repeat(100) },
  },
  {
    what: "a property map that encodes to more than 255 bytes",
    fields: { application_properties: { a: "x".repeat(252) } },
  },
  { what: "a negative creation time", fields: { creation_time: -1 } },
];

for (const { what, fields } of UNENCODABLE_CASES) {
  test(`tryEncode() returns undefined for ${what}`, () => {
    assert.equal(tryEncode({ ...MINIMAL_MESSAGE, ...fields }, bytes("{}")), undefined);
  });
}

test("tryEncode() encodes a message with a correlation id of 200 bytes", () => {
  const message = { ...MINIMAL_MESSAGE, correlation_id: "x".repeat(200) };
  assert.notEqual(tryEncode(message, bytes("{}")), undefined);
});

const LONG_BODY = SAMPLE_BODY.replace('"id":7', `"id":"${"x".repeat(70_000)}"`);
const FOREIGN_DELIVERY: Delivery = {
  queue: "elsewhere",
  body: bytes(SAMPLE_BODY),
  headers: { tenant: "7", "bq-replay-bypass": "1" },
  schemaVersion: undefined,
  counting: {},
};
const PUBLISH_CASES = [
  { what: "without headers", outgoing: {} },
  { what: "with a header", outgoing: { headers: { traceparent: "00-1" } } },
  { what: "from another transport's delivery", outgoing: { from: FOREIGN_DELIVERY } },
];

for (const { what, outgoing } of PUBLISH_CASES) {
  for (const body of [SAMPLE_BODY, LONG_BODY]) {
    test(`both encoders produce the same message for a ${body.length}-byte body ${what}`, () => {
      const ours = toMessage({ body: bytes(body), ...outgoing }, 0);
      assert.ok(ours instanceof Uint8Array, "toMessage() did not use the fast path");
      const decoded = codec.message.decode(ours);
      assert.equal(decoded.body, body);

      // A delayed message is left to rhea. Remove the two fields that the delay adds, then compare.
      const theirs = toMessage({ body: bytes(body), ...outgoing, delayMs: 1 }, 0);
      assert.ok(!(theirs instanceof Uint8Array), "toMessage() used the fast path despite a delay");
      const { bq_delay, ...properties } = theirs.application_properties!;
      const { "x-opt-delivery-time": deliveryTime, ...annotations } = theirs.message_annotations!;
      assert.equal(bq_delay, "1");
      assert.equal(deliveryTime, 1);
      const withoutDelay = {
        ...theirs,
        application_properties: properties,
        message_annotations: annotations,
      };
      assert.deepEqual(
        toJsonValues(decoded),
        toJsonValues(codec.message.decode(rheaEncode(withoutDelay))),
      );
    });
  }
}

/** Values of every type that a peer can put into a map. */
const anyValue = fc.oneof(
  anyText,
  fc.boolean(),
  fc.constant(null),
  fc.integer(),
  fc.double({ noNaN: true, noInteger: true }),
  fc.array(fc.integer(), { maxLength: 3 }),
  fc.dictionary(anyText, fc.boolean(), { maxKeys: 2 }),
  fc.date({ noInvalidDate: true, min: new Date(0) }),
  fc.uint8Array({ maxLength: 9 }).map((bytes) => Buffer.from(bytes)),
  anyText.map((symbol) => types["wrap_symbol"]!(symbol)),
);
const anyValueMap = fc.dictionary(
  fc.constantFrom("a", "bq_attempts", "bq_schema_version", "ü"),
  anyValue,
);

const anyMessage = fc.record({
  durable: fc.boolean(),
  priority: fc.integer({ min: 0, max: 9 }),
  ttl: fc.nat(),
  first_acquirer: fc.boolean(),
  delivery_count: fc.oneof(fc.integer({ min: 0, max: 300 }), fc.nat()),
  message_id: fc.oneof(anyText, fc.nat(), fc.constant(Buffer.alloc(16, 7))),
  correlation_id: anyText,
  content_type: fc.constant("application/json"),
  group_sequence: fc.nat(),
  delivery_annotations: anyValueMap,
  message_annotations: anyValueMap,
  application_properties: fc.oneof(anyTextMap, anyValueMap),
  footer: fc.option(fc.constant({ a: "b" }), { freq: 1, nil: undefined }),
  body: fc.oneof(
    { weight: 9, arbitrary: anyText },
    fc.constant(null),
    anyValue,
    fc.uint8Array({ maxLength: 300 }).map((bytes) => rhea.message.data_section(Buffer.from(bytes))),
    fc.constant(rhea.message.data_sections([Buffer.from("a"), Buffer.from("b")] as never)),
    fc.constant(rhea.message.sequence_section([1, "b"])),
  ),
}, { requiredKeys: [] });

/** Returns the delivery that results if rhea decodes the bytes, which bypasses `skim`. */
function readWithRhea(bytes: Buffer): object {
  let message: AmqpMessage;
  try {
    message = codec.message.decode(bytes);
  } catch {
    message = { body: bytes, undecodable: true };
  }
  const { undecodable, ...delivery } = toDelivery("shop", new Received({ message }, codec));
  return { ...delivery, undecodable: undecodable || message.undecodable === true };
}

/** Decodes raw bytes as a receiver does. For `Received`, format 1 is the standard AMQP format. */
function deliveryFromBytes(bytes: Buffer): Delivery {
  return toDelivery("shop", new Received({ message: bytes as never, format: 1 }, codec));
}

function readWithTransport(bytes: Buffer): object {
  const { undecodable, ...delivery } = deliveryFromBytes(bytes);
  return { ...delivery, undecodable: undecodable === true };
}

function withoutWarnings(work: () => void): void {
  const { warn } = console;
  // rhea warns about sections that it does not know.
  console.warn = () => {};
  try {
    work();
  } finally {
    console.warn = warn;
  }
}

test("a generated message gives the same delivery with skim() as with rhea", async () => {
  let skimmedCount = 0;
  await fc.assert(
    fc.property(anyMessage, (message) => {
      const bytes = rheaEncode(message);
      if (skim(bytes) !== undefined) skimmedCount++;
      assert.deepEqual(readWithTransport(bytes), readWithRhea(bytes));
    }),
    { numRuns: 2_000 },
  );
  // The comparison would prove little if the fast path declined nearly every message.
  assert.ok(skimmedCount > 200, `skim() accepted only ${skimmedCount} messages`);
});

/** Valid messages for the tests below to damage. */
const SAMPLES = [
  {
    what: "a typical message",
    message: {
      durable: true,
      subject: "urn:babel:a:b",
      correlation_id: "t",
      creation_time: 1_760_000_000_123,
      message_annotations: { "x-opt-jms-type": "urn:babel:a:b" },
      application_properties: { bq_schema_version: "1", bq_attempts: "0" },
      body: "{}",
    },
  },
  {
    what: "a redelivery with nested annotations",
    message: {
      delivery_count: 3,
      message_id: "m",
      message_annotations: { a: [1, { b: 2 }] },
      application_properties: { bq_attempts: "1", tenant: "ü" },
      body: "{}",
    },
  },
];

for (const { what, message } of SAMPLES) {
  test(`${what}, truncated at any length, is read as rhea reads it`, () =>
    withoutWarnings(() => {
      const sample = rheaEncode(message);
      for (let length = 0; length < sample.length; length++) {
        const truncated = sample.subarray(0, length);
        assert.deepEqual({ length, delivery: readWithTransport(truncated) }, {
          length,
          delivery: readWithRhea(truncated),
        });
      }
    }));

  test(`${what}, with one corrupt byte, is read as rhea reads it if its body is still UTF-8`, () =>
    withoutWarnings(() => {
      const sample = rheaEncode(message);
      for (let offset = 0; offset < sample.length; offset++) {
        for (const byte of [0x00, 0x40, 0x74, 0xa1, 0xc1, 0xff]) {
          const corrupt = Buffer.from(sample);
          corrupt[offset] = byte;
          const skimmed = skim(corrupt);
          // The one intended difference: the transport keeps the bytes of invalid UTF-8 text.
          if (skimmed !== undefined && typeof toBodySection(skimmed.body) !== "string") continue;
          assert.deepEqual({ offset, byte, delivery: readWithTransport(corrupt) }, {
            offset,
            byte,
            delivery: readWithRhea(corrupt),
          });
        }
      }
    }));
}

test("a text body that is not valid UTF-8 is delivered with its original bytes", () => {
  const encoded = Buffer.from(toMessage({ body: bytes(SAMPLE_BODY) }, 0) as Uint8Array);
  encoded[encoded.length - 3] = 0xff;
  const { body } = deliveryFromBytes(encoded);
  assert.deepEqual(Buffer.from(body), encoded.subarray(encoded.length - bytes(SAMPLE_BODY).length));
});

/** Returns a message with only a value section, which contains these bytes. */
function messageWithValue(...bytes: readonly number[]): Buffer {
  return Buffer.from([0x00, 0x53, 0x77, ...bytes]);
}

/** An element count of 60,000,000, as four big-endian bytes. */
const HUGE_COUNT = [0x03, 0x93, 0x87, 0x00] as const;

// Each value is a type code, a size, a count and the elements. 0xf0 is an array, 0xd0 and 0xc0 are
// lists, and 0xd1 is a map. The decoder allows at most 100,000 values and 100 levels of nesting.
const UNSAFE_MESSAGES = [
  {
    what: "an array of 60 million nulls",
    encoded: messageWithValue(0xf0, 0, 0, 0, 5, ...HUGE_COUNT, 0x40),
  },
  {
    what: "an array of 60 million empty lists",
    encoded: messageWithValue(0xf0, 0, 0, 0, 5, ...HUGE_COUNT, 0x45),
  },
  {
    what: "a list that claims 60 million elements",
    encoded: messageWithValue(0xd0, 0, 0, 0, 5, ...HUGE_COUNT, 0x40),
  },
  {
    what: "a nested map that claims 60 million elements",
    encoded: messageWithValue(0xc0, 12, 1, 0xd1, 0, 0, 0, 5, ...HUGE_COUNT, 0x40),
  },
  {
    what: "an array of 131,072 one-byte values",
    encoded: Buffer.concat([
      messageWithValue(0xf0, 0, 2, 0, 5, 0, 2, 0, 0, 0x50),
      Buffer.alloc(0x20000),
    ]),
  },
  {
    what: "200 nested lists",
    encoded: messageWithValue(...Array.from({ length: 200 }, () => [0xc0, 9, 1]).flat(), 0x40),
  },
];

for (const { what, encoded } of UNSAFE_MESSAGES) {
  test(`a message with ${what} is undecodable, and its bytes become the body`, () => {
    const { undecodable, body } = deliveryFromBytes(encoded);
    assert.equal(undecodable, true);
    assert.deepEqual(Buffer.from(body), encoded);
  });
}
