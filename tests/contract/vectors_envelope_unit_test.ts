/**
 * Tests how envelopes are created, validated and rewritten (`codec.ts`, `reading.ts`
 * and `splice.ts` in `core/`), using the contract's test vectors.
 *
 * A _poison_ body is not a valid envelope, and `poisonText` returns its dead letter. A _retry copy_
 * is the body that is republished for a retry. The member `urn` is an _alias_ of `job`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { bytes, text } from "../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import type { Envelope } from "../../core/envelope.ts";
import { BabelQueueError, EnvelopeKeyError } from "../../core/errors.ts";
import { identityVerdict } from "../fixtures/identity_verdict.ts";
import { readEnvelope } from "../../core/reading.ts";
import { reemit } from "../../core/splice.ts";
import { test } from "../fixtures/harness.ts";
import {
  BODY_AFTER_ONE_ATTEMPT,
  META_MEMBER,
  poisonDeadLetter,
  poisonText,
  SAMPLE_BODY,
  SAMPLE_MESSAGE_ID,
  SAMPLE_TRACE_ID,
  SAMPLE_URN,
  sampleBodyWith,
} from "./vectors.ts";

/** Returns the retry copy of a body after its first failure. */
const retryCopyOf = (body: string): string => text(reemit(bytes(body), { attempts: 1 }));

/** Returns the JSON pointers of the members that validation warns about. */
const warningPointers = (body: string): string[] =>
  readEnvelope(bytes(body)).validate().warnings.map(({ pointer }) => pointer);

// An integer must be a JSON number without a fraction or an exponent, and fit in an int64.
const INVALID_INTEGERS = [
  { what: "attempts has a fraction", members: { attempts: '"attempts":4.0' } },
  { what: "attempts has an exponent", members: { attempts: '"attempts":3E1' } },
  { what: "attempts is a string", members: { attempts: '"attempts":"2"' } },
  { what: "attempts is too large", members: { attempts: '"attempts":10000000000000000000' } },
  {
    what: "meta.created_at has an exponent",
    members: { meta: META_MEMBER.replace("1760000000123", "1.76e12") },
  },
  {
    what: "meta.schema_version has an exponent",
    members: { meta: META_MEMBER.replace('"schema_version":1', '"schema_version":1E0') },
  },
];
for (const { what, members } of INVALID_INTEGERS) {
  test(`a body is poison if ${what}`, () => {
    assert.equal(identityVerdict(sampleBodyWith(members)).verdict, "poison");
  });
}

for (const attempts of ["-0", "-7", "9223372036854775807"]) {
  test(`a body with attempts ${attempts} is valid`, () => {
    const body = sampleBodyWith({ attempts: `"attempts":${attempts}` });
    const validation = readEnvelope(body).validate();
    assert.equal(validation.status, "ok");
    assert.equal(validation.versionSupported, true);
  });
}

test("validate() accepts an incomplete body and lists its missing members, and a retry copy does not add them", () => {
  const body = sampleBodyWith({ trace: "", data: '"data":null', meta: "" });
  const validation = readEnvelope(body).validate();
  assert.equal(validation.status, "ok");
  assert.equal(validation.data, null);
  assert.deepEqual(validation.meta, {});
  assert.equal(validation.envelopeAttempts, 0);
  for (const member of ["trace_id", "data", "meta"]) {
    assert.ok(validation.missing.includes(member), `${member} is not in [${validation.missing}]`);
  }
  assert.equal(readEnvelope(body).traceId, null);
  assert.equal(retryCopyOf(body), body.replace('"attempts":0', '"attempts":1'));
});

test("the urn alias replaces a numeric job with a warning, and the retry copy has only job", () => {
  const body = sampleBodyWith({ job: `"job":7,"urn":"${SAMPLE_URN}"` });
  assert.equal(readEnvelope(body).urn, SAMPLE_URN);
  assert.deepEqual(warningPointers(body), ["/job"]);
  const copy = retryCopyOf(body);
  assert.ok(copy.startsWith(`{"job":"${SAMPLE_URN}",`), copy);
  assert.equal(copy, BODY_AFTER_ONE_ATTEMPT);
});

test("the urn alias replaces a blank job without a warning, and the retry copy has only job", () => {
  const body = sampleBodyWith({ job: `"job":" \\r","urn":"${SAMPLE_URN}"` });
  assert.equal(readEnvelope(body).urn, SAMPLE_URN);
  assert.deepEqual(warningPointers(body), []);
  assert.equal(retryCopyOf(body), BODY_AFTER_ONE_ATTEMPT);
});

test("a blank urn alias next to a valid job causes a warning, and the retry copy has only job", () => {
  const body = sampleBodyWith({ job: `"job":"${SAMPLE_URN}","urn":" "` });
  assert.equal(readEnvelope(body).urn, SAMPLE_URN);
  assert.deepEqual(warningPointers(body), ["/urn"]);
  assert.equal(retryCopyOf(body), BODY_AFTER_ONE_ATTEMPT);
});

/** Returns the sample body with one more member at its start. */
const sampleBodyStartingWith = (member: string): string => SAMPLE_BODY.replace("{", `{${member},`);

for (const member of ['"attempts":"1"', '"data":[1]']) {
  test(`a body with the wrongly typed ${member} is poison, even if a valid duplicate follows`, () => {
    assert.equal(readEnvelope(sampleBodyStartingWith(member)).validate().status, "poison");
  });
}

test("if data occurs twice with the right type, the last occurrence is used", () => {
  const validation = readEnvelope(sampleBodyStartingWith('"data":{"a":1}')).validate();
  assert.equal(validation.status, "ok");
  assert.deepEqual(validation.data, { id: 7, tags: [] });
});

test("if job occurs twice, the last occurrence decides whether the body is valid", () => {
  const validLast = readEnvelope(sampleBodyWith({ job: `"job":{},"job":"${SAMPLE_URN}"` }));
  assert.equal(validLast.validate().status, "ok");
  assert.equal(validLast.urn, SAMPLE_URN);

  const invalidLast = readEnvelope(sampleBodyWith({ job: `"job":"${SAMPLE_URN}","job":{}` }));
  assert.notEqual(invalidLast.validate().status, "ok");
});

// Neither number fits in a finite double.
const OVERFLOWING_NUMBERS = [
  { what: "-2e999", token: "-2e999" },
  { what: "a 400-digit integer", token: "9".repeat(400) },
];
for (const { what, token } of OVERFLOWING_NUMBERS) {
  test(`a body with ${what} inside data is poison, and its dead letter keeps the number`, () => {
    const body = sampleBodyWith({ data: `"data":{"a":[{"n":${token}}]}` });
    assert.equal(identityVerdict(body).verdict, "poison");
    const deadLetter = poisonText(body);
    assert.ok(deadLetter.includes(token), deadLetter);
  });

  test(`a body with ${what} outside data is valid, and its retry copy keeps the number`, () => {
    const body = sampleBodyWith({
      meta: META_MEMBER.replace("}", `,"x":${token}}`),
      attempts: `"attempts":0,"x":${token}`,
    });
    assert.equal(identityVerdict(body).verdict, "ok");
    assert.equal(retryCopyOf(body), body.replace('"attempts":0', '"attempts":1'));
  });
}

test("a body is valid if a number inside data underflows to 0", () => {
  assert.equal(identityVerdict(sampleBodyWith({ data: '"data":{"n":3e-999}' })).verdict, "ok");
});

/** Returns a body that is `count + 2` levels deep, because the envelope and `data` add two. */
const bodyWithNestedArrays = (count: number): string =>
  `{"job":"${SAMPLE_URN}","data":{"a":${"[".repeat(count)}${"]".repeat(count)}}}`;

test("a body nested 1,000 levels deep is valid", () => {
  assert.equal(identityVerdict(bodyWithNestedArrays(998)).verdict, "ok");
});

test("a body nested 1,001 levels deep is poison, and its dead letter wraps it in raw", () => {
  const body = bodyWithNestedArrays(999);
  assert.equal(identityVerdict(body).verdict, "poison");
  assert.equal(poisonText(body), `{"raw":${JSON.stringify(body)},${poisonDeadLetter()}}`);
});

test("a body of ten million opening brackets is poison, and is dead-lettered at full length", () => {
  const body = bytes("[".repeat(10_000_000));
  assert.equal(identityVerdict(body).verdict, "poison");
  assert.equal(poisonText(body).length, 10_000_000 + poisonText("").length);
});

// The contract's whitespace is six ASCII characters: space, \t, \n, \v, \f and \r.
test("make() trims ASCII whitespace from the URN and the trace id", () => {
  assert.equal(EnvelopeCodec.make("\f urn:babel:a:b\v", {}).job, "urn:babel:a:b");
  assert.equal(EnvelopeCodec.make("u", {}, { traceId: " t1\t" }).trace_id, "t1");

  const whitespace = " \t\n\v\f\r";
  const padded = EnvelopeCodec.make(`${whitespace}u${whitespace}`, {}, {
    traceId: `${whitespace}t1${whitespace}`,
  });
  assert.equal(padded.job, "u");
  assert.equal(padded.trace_id, "t1");
});

test("make() does not trim an em space or a byte order mark from the URN", () => {
  assert.equal(EnvelopeCodec.make("\u2003urn:babel:a:b", {}).job, "\u2003urn:babel:a:b");
  assert.equal(EnvelopeCodec.make("\ufeffurn:babel:a:b", {}).job, "\ufeffurn:babel:a:b");
});

test("make() throws if the URN is only whitespace", () => {
  assert.throws(() => EnvelopeCodec.make(" \r\n", {}), BabelQueueError);
});

// `encode` checks `timestamp` first, then the members of `meta`, and then `urn`.
const FORBIDDEN_MEMBERS = [
  { members: { urn: SAMPLE_URN, timestamp: 1 }, meta: { ts: 1 }, pointer: "/timestamp" },
  { members: { urn: SAMPLE_URN }, meta: { ts: 1 }, pointer: "/meta/ts" },
  { members: { urn: SAMPLE_URN }, meta: {}, pointer: "/urn" },
];
for (const { members, meta, pointer } of FORBIDDEN_MEMBERS) {
  test(`encode() throws an EnvelopeKeyError for ${pointer} if that is the first forbidden member`, () => {
    const envelope = { ...JSON.parse(SAMPLE_BODY), ...members };
    Object.assign(envelope.meta, meta);
    assert.throws(() => EnvelopeCodec.encode(envelope as Envelope), (error) => {
      assert.ok(error instanceof EnvelopeKeyError, `encode() threw ${String(error)}`);
      assert.equal(error.pointer, pointer);
      return true;
    });
  });
}

test("make() and encode() produce the sample body, except for meta.id and meta.lang", () => {
  const envelope = EnvelopeCodec.make(SAMPLE_URN, { id: 7, tags: [] }, {
    queue: "shop",
    traceId: SAMPLE_TRACE_ID,
    now: 1_760_000_000_123,
  });
  const encoded = EnvelopeCodec.encode(envelope);
  assert.equal(
    encoded.replace(envelope.meta.id, SAMPLE_MESSAGE_ID).replace('"lang":"node"', '"lang":"go"'),
    SAMPLE_BODY,
  );
});
