/**
 * Checks the conformance sections `trim` and `job_type` against `core/codec.ts`, `core/encode.ts`
 * and `core/reading.ts`.
 *
 * A message's _identity_ is its URN, which is stored in `job` or in the alias `urn`. The cases
 * cover whitespace in the identity and the trace id, and a `job` that is not a string.
 *
 * @module
 */

import assert from "node:assert/strict";
import { text } from "../../../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../../../core/codec.ts";
import { encodeNew } from "../../../../core/encode.ts";
import { readEnvelope } from "../../../../core/reading.ts";
import { assertSameJson, follow, type JsonRecord, record, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";
import type { Suite, SuiteCase } from "../suite.ts";
import { assertAt, bodyOf, decodeBoth, encodeAll, pointers, UUID_V4 } from "./codec.ts";
import { checkReemit } from "./reemit.ts";

/**
 * Section `trim`: runs the check that the case's `mode` selects. Contract: C24, C30, C38, C90, C91.
 */
export const checkTrim: CaseCheck = (item, suite) => {
  const mode = string(item.value, "mode");
  if (mode === "make") return checkMake(item.value);
  if (mode === "decode") return checkDecode(item, suite);
  if (mode === "accepts") return checkAccepts(item, suite);
  assert.equal(mode, "reemit", `unknown mode '${mode}'`);
  return checkReemit(item, suite);
};

/**
 * Encoding either throws or writes the expected fields. If the case expects no particular
 * `trace_id`, a UUID must be generated.
 */
function checkMake(value: JsonRecord): void {
  if (value["expect"] === "reject") {
    assert.throws(() => EnvelopeCodec.make(string(value, "urn"), {}), { name: "BabelQueueError" });
    assert.throws(() => encodeAll(value), { name: "BabelQueueError" });
    assert.throws(
      () => encodeNew(string(value, "urn"), {}, { queue: "default", nowMs: 0 }),
      { name: "BabelQueueError" },
    );
    return;
  }
  const expected = record(value, "expect");
  for (const encoded of encodeAll(value)) {
    const document: unknown = JSON.parse(encoded);
    for (const [name, wanted] of Object.entries(expected)) assertAt(document, `/${name}`, wanted);
    if (Object.hasOwn(expected, "trace_id")) continue;
    const traceId = follow(document, "/trace_id");
    assert.ok(
      traceId.found && UUID_V4.test(String(traceId.value)),
      `trace_id is not a generated UUID: ${encoded}`,
    );
  }
}

/** A valid body decodes to the expected URN. The codec and the worker reject any other body. */
function checkDecode(item: SuiteCase, suite: Suite): void {
  const body = bodyOf(item, suite);
  const decoded = decodeBoth(body);
  assertSameJson(decoded.envelope !== undefined, item.value["valid"], "the success of decode()");
  if (decoded.envelope === undefined) {
    assert.notEqual(
      readEnvelope(body).validate().status,
      "ok",
      "the worker accepts a body that decode() rejects",
    );
    assertSameJson(
      EnvelopeCodec.urn(EnvelopeCodec.decodeLenient(body)),
      "",
      "the URN after decodeLenient()",
    );
    return;
  }
  const { urn } = record(item.value, "expect");
  assertSameJson(EnvelopeCodec.urn(decoded.envelope), urn, "the codec's URN");
  assertSameJson(readEnvelope(body).urn, urn, "the worker's URN");
  const shouldWarn = item.value["expect_warning"];
  if (shouldWarn !== undefined) {
    assert.equal(
      decoded.warnings.length > 0,
      shouldWarn,
      `expect_warning is ${shouldWarn}, but the warnings are [${pointers(decoded)}]`,
    );
  }
}

/** `accepts()` gives the expected result for the leniently decoded body. */
function checkAccepts(item: SuiteCase, suite: Suite): void {
  const { envelope } = decodeBoth(bodyOf(item, suite));
  const lenient = EnvelopeCodec.decodeLenient(bodyOf(item, suite));
  assertSameJson(
    EnvelopeCodec.accepts(lenient),
    item.value["expect_accepts"],
    "the result of accepts()",
  );
  const shouldDecode = item.value["expect_decode_ok"];
  if (shouldDecode !== undefined) {
    assertSameJson(envelope !== undefined, shouldDecode, "the success of decode()");
  }
}

/**
 * Section `job_type`: the body decodes as expected. If it is valid although its `job` is not a
 * string, exactly one warning points to `/job`. Contract: C25–C27.
 */
export const checkJobType: CaseCheck = (item, suite) => {
  checkDecode(item, suite);
  const body = bodyOf(item, suite);
  const job = follow(JSON.parse(text(body)), "/job");
  if (item.value["valid"] !== true || !job.found || typeof job.value === "string") return;
  const jobWarnings = pointers(decodeBoth(body)).filter((pointer) => pointer === "/job");
  assertSameJson(jobWarnings.length, 1, "the number of warnings about /job");
};
