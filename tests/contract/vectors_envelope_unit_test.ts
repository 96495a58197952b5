/**
 * Worked cases on making, reading and writing an envelope.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { bytes, text } from "../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import type { Envelope } from "../../core/envelope.ts";
import { BabelQueueError, EnvelopeKeyError } from "../../core/errors.ts";
import { identityVerdict } from "../../core/identity.ts";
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

/** The retry copy of a body. */
const again = (body: string): string => text(reemit(bytes(body), { attempts: 1 }));

/** Pointers of the warnings of a reading. */
const warned = (body: string): string[] =>
  readEnvelope(bytes(body)).validate().warnings.map(({ pointer }) => pointer);

test("integers are validated by their spelling", () => {
  const poison = [
    ...["4.0", "3E1", '"2"', "10000000000000000000"].map((n) =>
      sampleBodyWith({ attempts: `"attempts":${n}` })
    ),
    sampleBodyWith({ meta: META_MEMBER.replace("1760000000123", "1.76e12") }),
    sampleBodyWith({ meta: META_MEMBER.replace('"schema_version":1', '"schema_version":1E0') }),
  ];
  for (const body of poison) assert.equal(identityVerdict(body).verdict, "poison", body);
  for (const n of ["-0", "-7", "9223372036854775807"]) {
    const validation = readEnvelope(sampleBodyWith({ attempts: `"attempts":${n}` })).validate();
    assert.deepEqual([validation.status, validation.versionSupported], ["ok", true], n);
  }
});

test("what an incomplete body lacks is named, and a retry copy changes attempts only", () => {
  const body = sampleBodyWith({ trace: "", data: '"data":null', meta: "" });
  const validation = readEnvelope(body).validate();
  assert.equal(validation.status, "ok");
  assert.deepEqual([validation.data, validation.meta, validation.envelopeAttempts], [null, {}, 0]);
  for (const member of ["trace_id", "data", "meta"]) {
    assert.ok(validation.missing.includes(member), member);
  }
  assert.equal(readEnvelope(body).traceId, null);
  assert.equal(again(body), body.replace('"attempts":0', '"attempts":1'));
});

test("the alias replaces an invalid job, and is never written again", () => {
  const folded = sampleBodyWith({ job: `"job":7,"urn":"${SAMPLE_URN}"` });
  assert.equal(readEnvelope(folded).urn, SAMPLE_URN);
  assert.deepEqual(warned(folded), ["/job"]);
  assert.ok(again(folded).startsWith(`{"job":"${SAMPLE_URN}",`));
  assert.equal(again(folded), BODY_AFTER_ONE_ATTEMPT);

  const blank = sampleBodyWith({ job: `"job":" \\r","urn":"${SAMPLE_URN}"` });
  assert.equal(readEnvelope(blank).urn, SAMPLE_URN);
  assert.deepEqual(warned(blank), []);
  assert.equal(again(blank), BODY_AFTER_ONE_ATTEMPT);

  const beside = sampleBodyWith({ job: `"job":"${SAMPLE_URN}","urn":" "` });
  assert.equal(readEnvelope(beside).urn, SAMPLE_URN);
  assert.deepEqual(warned(beside), ["/urn"]);
  assert.equal(again(beside), BODY_AFTER_ONE_ATTEMPT);
});

test("every occurrence of a member must be well typed, and the last one counts", () => {
  const twice = (first: string, rest: string): string =>
    SAMPLE_BODY.replace("{", `{${first},`) + rest;
  const statusOf = (body: string): string => readEnvelope(body).validate().status;
  assert.equal(statusOf(twice('"attempts":"1"', "")), "poison");
  assert.equal(statusOf(twice('"data":[1]', "")), "poison");
  const data = readEnvelope(twice('"data":{"a":1}', "")).validate();
  assert.deepEqual([data.status, data.data], ["ok", { id: 7, tags: [] }]);
  const identity = readEnvelope(sampleBodyWith({ job: `"job":{},"job":"${SAMPLE_URN}"` }));
  assert.deepEqual([identity.validate().status, identity.urn], ["ok", SAMPLE_URN]);
  assert.notEqual(statusOf(sampleBodyWith({ job: `"job":"${SAMPLE_URN}","job":{}` })), "ok");
});

test("a number must be a finite double inside data only", () => {
  const long = "9".repeat(400);
  for (const token of ["-2e999", long]) {
    const inside = sampleBodyWith({ data: `"data":{"a":[{"n":${token}}]}` });
    assert.equal(identityVerdict(inside).verdict, "poison", token);
    assert.ok(poisonText(inside).includes(token), token);
    const outside = sampleBodyWith({
      meta: META_MEMBER.replace("}", `,"x":${token}}`),
      attempts: `"attempts":0,"x":${token}`,
    });
    assert.equal(identityVerdict(outside).verdict, "ok", token);
    assert.equal(again(outside), outside.replace('"attempts":0', '"attempts":1'));
  }
  assert.equal(identityVerdict(sampleBodyWith({ data: '"data":{"n":3e-999}' })).verdict, "ok");
});

test("a thousand levels are read, one more is wrapped, ten million are no trouble", () => {
  const nested = (lists: number): string =>
    `{"job":"${SAMPLE_URN}","data":{"a":${"[".repeat(lists)}${"]".repeat(lists)}}}`;
  assert.equal(identityVerdict(nested(998)).verdict, "ok");
  const deep = nested(999);
  assert.equal(identityVerdict(deep).verdict, "poison");
  assert.equal(poisonText(deep), `{"raw":${JSON.stringify(deep)},${poisonDeadLetter()}}`);
  const flood = bytes("[".repeat(10_000_000));
  assert.equal(identityVerdict(flood).verdict, "poison");
  assert.equal(poisonText(flood).length, 10_000_000 + poisonText("").length);
});

test("make trims six characters, of the URN and of the trace id", () => {
  const made = (urn: string): string => EnvelopeCodec.make(urn, {}).job;
  assert.equal(made("\f urn:babel:a:b\v"), "urn:babel:a:b");
  for (const urn of ["\u2003urn:babel:a:b", "\ufeffurn:babel:a:b"]) assert.equal(made(urn), urn);
  assert.throws(() => EnvelopeCodec.make(" \r\n", {}), BabelQueueError);
  assert.equal(EnvelopeCodec.make("u", {}, { traceId: " t1\t" }).trace_id, "t1");
});

test("encode names the first offending member and writes nothing", () => {
  const refused = (members: object, meta: object): string => {
    const envelope = { ...JSON.parse(SAMPLE_BODY), ...members };
    Object.assign(envelope.meta, meta);
    let pointer = "";
    assert.throws(() => EnvelopeCodec.encode(envelope as Envelope), (error) => {
      assert.ok(error instanceof EnvelopeKeyError);
      pointer = error.pointer;
      return true;
    });
    return pointer;
  };
  assert.equal(refused({ urn: SAMPLE_URN, timestamp: 1 }, { ts: 1 }), "/timestamp");
  assert.equal(refused({ urn: SAMPLE_URN }, { ts: 1 }), "/meta/ts");
  assert.equal(refused({ urn: SAMPLE_URN }, {}), "/urn");
});

test("the shared body is what this library makes, but for the language", () => {
  const made = EnvelopeCodec.make(SAMPLE_URN, { id: 7, tags: [] }, {
    queue: "shop",
    traceId: SAMPLE_TRACE_ID,
    now: 1_760_000_000_123,
  });
  const encoded = EnvelopeCodec.encode(made);
  assert.equal(
    encoded.replace(made.meta.id, SAMPLE_MESSAGE_ID).replace('"lang":"node"', '"lang":"go"'),
    SAMPLE_BODY,
  );
});
