/**
 * Tests `readEnvelope()` (`core/reading.ts`, `core/routing_fields.ts`).
 *
 * The _routing fields_ (URN, trace id, message id, queue and attempts) are read without parsing
 * `data`, and are final only after `validate()`. A _canonical_ body is laid out exactly as the
 * encoder writes it, so tests add a leading space to reach the code for other layouts.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import { type EnvelopeReading, readEnvelope } from "../../core/reading.ts";
import { reemitText } from "../../core/splice.ts";
import { test } from "../fixtures/harness.ts";
import { canonicalBodies } from "./documents.ts";

function routingFieldsOf(reading: EnvelopeReading) {
  const { urn, traceId, messageId, metaQueue, attempts } = reading;
  return { urn, traceId, messageId, metaQueue, attempts };
}

/** Returns a body's routing fields, and asserts that they are the same for text and for bytes. */
function checkedRoutingFields(body: string) {
  const fromText = routingFieldsOf(readEnvelope(body));
  assert.deepEqual(routingFieldsOf(readEnvelope(bytes(body))), fromText);
  return fromText;
}

// The values in `canonicalBodies()`.
const URN = "urn:babel:shop:paid";
const TRACE = "11111111-2222-4333-8444-555555555555";
const ID = "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee";
const ROUTING_FIELDS = { urn: URN, traceId: TRACE, messageId: ID, metaQueue: "shop", attempts: 0 };

test("a body whose data is not JSON has routing fields until validate() finds that it is poison", () => {
  const broken = canonicalBodies("{this is no JSON");
  assert.deepEqual(checkedRoutingFields(broken), ROUTING_FIELDS);
  for (const body of [broken, bytes(broken)]) {
    const reading = readEnvelope(body);
    assert.equal(reading.urn, URN);
    assert.equal(reading.validate().status, "poison");
    assert.deepEqual(routingFieldsOf(reading), {
      urn: "",
      traceId: null,
      messageId: "",
      metaQueue: null,
      attempts: null,
    });
  }
});

test("a body that is poison because a number overflows keeps its routing fields", () => {
  const overflow = readEnvelope(canonicalBodies('{"n":1e400}', "3"));
  assert.equal(overflow.validate().status, "poison");
  assert.deepEqual(routingFieldsOf(overflow), {
    urn: URN,
    traceId: TRACE,
    messageId: ID,
    metaQueue: "shop",
    attempts: 3,
  });
});

const ENVELOPE = JSON.parse(canonicalBodies());
const LAYOUTS = [
  { what: "the canonical layout", body: canonicalBodies() },
  { what: "indentation", body: JSON.stringify(ENVELOPE, null, 2) },
  {
    what: "its fields in reverse order",
    body: JSON.stringify(Object.fromEntries(Object.entries(ENVELOPE).reverse())),
  },
  { what: "an escape in a field name", body: canonicalBodies().replace('"job"', '"j\\u006fb"') },
  { what: "the alias urn", body: canonicalBodies().replace('"job"', '"urn"') },
  {
    what: "an invalid job and a valid urn",
    body: canonicalBodies().replace('"job":', '"job":7,"urn":'),
  },
  {
    what: "an escape in the URN",
    body: canonicalBodies().replace('"urn:babel', '"\\u0075rn:babel'),
  },
  {
    what: "an escape in the queue's name",
    body: canonicalBodies().replace('"queue":"shop"', '"queue":"\\u0073hop"'),
  },
  { what: "meta.ext", body: canonicalBodies().replace('"created_at":', '"ext":{},"created_at":') },
  {
    what: "a dead_letter field",
    body: canonicalBodies().replace(
      '"attempts":0',
      '"attempts":0,"dead_letter":{"reason":"failed"}',
    ),
  },
  { what: "null data", body: canonicalBodies().replace('"data":{', '"data":null,"x":{') },
  { what: "a forbidden field after data", body: canonicalBodies('{"a":1},"timestamp":5') },
];

for (const { what, body } of LAYOUTS) {
  test(`readEnvelope() finds the routing fields of a body with ${what}`, () => {
    assert.deepEqual(checkedRoutingFields(body), ROUTING_FIELDS);
  });
}

test("readEnvelope() finds the routing fields of a large body, even with a long URN or queue name", () => {
  const largeData = JSON.stringify({ text: "\u00e9\u2615 x".repeat(20_000) });
  assert.deepEqual(checkedRoutingFields(canonicalBodies(largeData)), ROUTING_FIELDS);
  assert.equal(readEnvelope(bytes(canonicalBodies(largeData))).validate().canonical, true);

  // Envelopes inside `data` must not be mistaken for the outer envelope.
  const nested = JSON.stringify({
    copy: canonicalBodies(largeData),
    inner: JSON.parse(canonicalBodies()),
  });
  assert.deepEqual(checkedRoutingFields(canonicalBodies(nested)), ROUTING_FIELDS);

  // The fast path decodes only the first 512 and last 768 bytes, which a long name overruns.
  for (const length of [300, 480, 511, 512, 513, 700, 3000]) {
    const urn = `urn:babel:\u00e9${"\u2615".repeat(length)}`;
    const body = canonicalBodies(largeData).replace(URN, urn);
    assert.equal(checkedRoutingFields(body).urn, urn);
    const queue = "q\u00e9".repeat(length);
    assert.equal(
      checkedRoutingFields(canonicalBodies(largeData).replace('"shop"', JSON.stringify(queue)))
        .metaQueue,
      queue,
    );
  }
});

test("readEnvelope() finds the URN of a large body whose data starts around byte 512", () => {
  // In a body of over 4,096 bytes, the fast path looks for `data` only in the first 512 bytes.
  const body = canonicalBodies(`{"text":"${"x".repeat(5_000)}"}`);
  for (const dataStart of [510, 511, 512, 513]) {
    const urn = URN + "x".repeat(dataStart - body.indexOf('{"text"'));
    assert.deepEqual(checkedRoutingFields(body.replace(URN, urn)), { ...ROUTING_FIELDS, urn });
  }
});

test("readEnvelope() accepts a real replacement character in the URN", () => {
  const body = canonicalBodies().replace(URN, "urn:\ufffd");
  assert.equal(checkedRoutingFields(body).urn, "urn:\ufffd");
});

test("a body with invalid UTF-8 in its URN has no URN, and is poison", () => {
  const encoded = bytes(canonicalBodies());
  encoded[12] = 0xff; // The URN starts at byte 8.
  const reading = readEnvelope(encoded);
  assert.equal(reading.urn, "");
  assert.equal(reading.validate().status, "poison");
});

test("a routing field that is repeated after data takes effect only after validate()", () => {
  const body = canonicalBodies('{"id":7},"job":"urn:other","trace_id":"t2"');
  const reading = readEnvelope(bytes(body));
  assert.equal(reading.urn, URN);
  const validation = reading.validate();
  assert.equal(validation.status, "ok");
  assert.equal(validation.canonical, false);
  assert.deepEqual(routingFieldsOf(reading), {
    urn: "urn:other",
    traceId: "t2",
    messageId: ID,
    metaQueue: "shop",
    attempts: 0,
  });
  assert.equal(validation.envelope()["job"], "urn:other");
});

test("routing fields that are blank, missing or wrongly typed are read as absent", () => {
  const blank = canonicalBodies().replace(TRACE, " \\t").replace('"queue":"shop"', '"queue":" "');
  assert.deepEqual(checkedRoutingFields(blank), {
    urn: URN,
    traceId: null,
    messageId: ID,
    metaQueue: null,
    attempts: 0,
  });
  const bare = '{"job":"u"}';
  assert.deepEqual(checkedRoutingFields(bare), {
    urn: "u",
    traceId: null,
    messageId: "",
    metaQueue: null,
    attempts: null,
  });
  assert.deepEqual(checkedRoutingFields('{"job":"u","trace_id":7,"meta":{"id":5,"queue":[]}}'), {
    urn: "u",
    traceId: null,
    messageId: "",
    metaQueue: null,
    attempts: null,
  });
  assert.deepEqual(
    checkedRoutingFields(canonicalBodies().replace('"queue":"shop"', '"queue":" "')).metaQueue,
    null,
  );
});

const readAttempts = (literal: string): unknown =>
  checkedRoutingFields(canonicalBodies("{}", literal)).attempts;

test("attempts is clamped to the range 0 to 2^53-1", () => {
  assert.equal(readAttempts("7"), 7);
  assert.equal(readAttempts("-7"), 0);
  assert.equal(readAttempts("-0"), 0);
  assert.ok(Object.is(readAttempts("-0"), 0), "attempts is negative zero");
  assert.equal(readAttempts("9007199254740993"), Number.MAX_SAFE_INTEGER);
  assert.equal(readAttempts("9223372036854775807"), Number.MAX_SAFE_INTEGER);
});

test("attempts is null unless the body has a 64-bit integer literal", () => {
  for (const literal of ["1.0", "1e2", '"1"', "null", "true", "9223372036854775808"]) {
    const attempts = readAttempts(literal);
    assert.equal(attempts, null, `${literal} was read as ${attempts}`);
  }
});

test("envelopeAttempts is the body's count without clamping, or 0 if the count is null", () => {
  assert.equal(readEnvelope(canonicalBodies("{}", "-7")).validate().envelopeAttempts, -7);
  assert.equal(readEnvelope(canonicalBodies("{}", "null")).validate().envelopeAttempts, 0);
});

const UNREADABLE = [
  { what: "an empty string", body: "" },
  { what: "an unclosed object", body: "{" },
  { what: "a field without a value", body: '{"job":' },
  { what: "a lone surrogate", body: "\ud800" },
  { what: "an empty byte array", body: new Uint8Array() },
  { what: "invalid UTF-8", body: Uint8Array.of(0xff) },
];

for (const { what, body } of UNREADABLE) {
  test(`validate() reports ${what} as poison without throwing, and caches the result`, () => {
    const reading = readEnvelope(body);
    assert.equal(reading.urn, "");
    assert.equal(reading.attempts, null);
    const validation = reading.validate();
    assert.equal(validation.status, "poison");
    assert.equal(reading.validate(), validation);
    assert.deepEqual(validation.envelope(), {});
    assert.equal(validation.data, null);
    assert.deepEqual(validation.meta, {});
    assert.deepEqual(validation.warnings, []);
  });
}

test("validate() returns the data, meta and envelope that were encoded", () => {
  const made = EnvelopeCodec.make("u", { id: 7 }, { queue: "q" });
  const validation = readEnvelope(EnvelopeCodec.encode(made)).validate();
  assert.deepEqual(validation.data, made.data);
  assert.deepEqual(validation.meta, made.meta);
  assert.deepEqual(validation.envelope(), made);
});

test("validate() renames urn to job, and removes forbidden fields with a warning", () => {
  const validation = readEnvelope('{"urn":"u","data":null,"meta":{"ts":1,"x":2},"timestamp":3}')
    .validate();
  assert.equal(validation.status, "ok");
  assert.deepEqual(validation.data, null);
  assert.deepEqual(validation.meta, { x: 2 });
  assert.deepEqual(validation.envelope(), { job: "u", data: null, meta: { x: 2 } });
  assert.deepEqual(validation.warnings.map(({ pointer }) => pointer), ["/timestamp", "/meta/ts"]);
});

// Contract: C8.
test("an unknown meta.lang is accepted, and is preserved when the body is written again", () => {
  const body = canonicalBodies().replace('"lang":"go"', '"lang":"cobol"');
  const validation = readEnvelope(body).validate();
  assert.equal(validation.status, "ok");
  assert.deepEqual(validation.canonical, true);
  assert.deepEqual(validation.missing, []);
  assert.equal(validation.meta["lang"], "cobol");
  assert.equal(EnvelopeCodec.encode(EnvelopeCodec.decode(body)), body);
  assert.equal(reemitText(body, { attempts: 1 }), body.replace('"attempts":0', '"attempts":1'));
  for (const shape of [body, ` ${body}`]) {
    assert.equal(EnvelopeCodec.accepts(EnvelopeCodec.decode(shape)), true);
  }
});

test("a number in data that overflows a double is poison, even with the bigint option", () => {
  const digits = "9".repeat(400);
  for (const literal of ["1e400", "-1e400", digits, `-${digits}`]) {
    for (const data of [`{"n":${literal}}`, `{"a":[12345678901234567890,{"n":${literal}}]}`]) {
      const bodies = [
        canonicalBodies(data),
        ` ${canonicalBodies(data)}`,
        `{"job":"u","data":${data}}`,
      ];
      for (const body of bodies) {
        for (const textOrBytes of [body, bytes(body)]) {
          const validation = readEnvelope(textOrBytes, { bigint: true }).validate();
          assert.equal(validation.status, "poison", body);
          assert.equal(validation.cause, readEnvelope(textOrBytes).validate().cause);
          // `decode()` does not validate. The number becomes infinite, and the rest stays exact.
          const n = literal.startsWith("-") ? -Infinity : Infinity;
          assert.deepEqual(
            EnvelopeCodec.decode(textOrBytes, { bigint: true })["data"],
            data.startsWith('{"a"') ? { a: [12345678901234567890n, { n }] } : { n },
          );
        }
      }
    }
  }
});

// Only an integer literal beyond 2^53-1 (9007199254740991) counts as inexact.
const NUMBER_CASES = [
  { literal: "9007199254740991", inexact: false },
  { literal: "9007199254740992", inexact: true },
  { literal: "-9007199254740993", inexact: true },
  { literal: "12345678901234567890", inexact: true },
  { literal: "1760000000123456", inexact: false },
  { literal: "0.30000000000000004", inexact: false },
  { literal: "1e300", inexact: false },
  { literal: "12345678901234567.5", inexact: false },
  { literal: '"12345678901234567890"', inexact: false },
  { literal: '"a,12345678901234567890,b"', inexact: false },
];

for (const { literal, inexact } of NUMBER_CASES) {
  const result = inexact
    ? "sets inexactIntegers, and can be read as a bigint"
    : "does not set inexactIntegers, and is never read as a bigint";
  // Contract: C69.
  test(`${literal} in data ${result}`, () => {
    const data = `{"n":[${literal}],"m":1}`;
    for (const body of [canonicalBodies(data), ` ${canonicalBodies(data)}`]) {
      for (const textOrBytes of [body, bytes(body)]) {
        const plain = readEnvelope(textOrBytes).validate();
        assert.equal(plain.inexactIntegers, inexact);
        assert.deepEqual(plain.data, JSON.parse(data));
        const exact = readEnvelope(textOrBytes, { bigint: true }).validate();
        assert.equal(exact.status, "ok");
        const [n] = (exact.data as unknown as { n: unknown[] }).n;
        assert.equal(n, inexact ? BigInt(literal) : JSON.parse(literal));
        assert.equal(exact.data?.["m"], 1);
      }
    }
  });
}

// Contract: C69.
test("an integer beyond 2^53 outside data does not set inexactIntegers", () => {
  const outside = readEnvelope('{"job":"u","data":{},"x":12345678901234567890}').validate();
  assert.equal(outside.inexactIntegers, false);
});
