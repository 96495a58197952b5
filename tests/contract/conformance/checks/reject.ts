/**
 * Checks the conformance section `encode_reject` against `core/codec.ts`: the encoder must refuse
 * reserved keys.
 *
 * A case passes keys to `make()` (`meta`, `meta_entries`), or adds them to the envelope before
 * `encode()` (`extras_top`, `extras_meta`).
 *
 * @module
 */

import assert from "node:assert/strict";
import { EnvelopeCodec } from "../../../../core/codec.ts";
import type { Envelope, JsonObject } from "../../../../core/envelope.ts";
import { EnvelopeKeyError } from "../../../../core/errors.ts";
import {
  assertSameJson,
  isRecord,
  type JsonRecord,
  list,
  member,
  record,
  string,
} from "../json.ts";
import { type CaseCheck, SkippedCase } from "../run.ts";

/** Keys that the encoder refuses, either at the top level or in `meta`. */
const RESERVED_KEYS: ReadonlySet<string> = new Set([
  ...["timestamp", "urn"],
  ...["max_retries", "attempts", "source", "ts"],
  ...["id", "queue", "lang", "schema_version", "created_at"],
]);

/**
 * `make()` or `encode()` throws an `EnvelopeKeyError` that names the key. Contract: C20–C22, C52.
 */
export const checkEncodeReject: CaseCheck = ({ value }) => {
  assert.equal(value["expect"], "reject", `unknown expectation '${value["expect"]}'`);
  const meta = metaOf(value);
  const topLevelExtras = optionalRecord(value, "extras_top");
  const metaExtras = optionalRecord(value, "extras_meta");
  let written: string | undefined;
  let refusal: unknown;
  try {
    const envelope = EnvelopeCodec.make(
      string(value, "urn"),
      record(value, "data") as JsonObject,
      { queue: string(value, "queue"), ...(meta === undefined ? {} : { meta }) },
    );
    const withExtras = {
      ...envelope,
      ...topLevelExtras,
      meta: { ...envelope.meta, ...metaExtras },
    } as Envelope;
    written = EnvelopeCodec.encode(withExtras);
  } catch (error) {
    refusal = error;
  }
  assert.equal(written, undefined, `the envelope was encoded instead of refused: ${written}`);
  assert.ok(
    refusal instanceof EnvelopeKeyError,
    `expected an EnvelopeKeyError, got ${String(refusal)}`,
  );
  const reservedKeys = [meta, topLevelExtras, metaExtras].flatMap((entries) =>
    Object.keys(entries ?? {})
  )
    .filter((name) => RESERVED_KEYS.has(name));
  // With several reserved keys, the suite does not specify which one the error names.
  if (reservedKeys.length === 1) {
    assertSameJson(refusal.pointer, string(value, "offending_key"), "the error's pointer");
    assert.ok(
      refusal.message.includes(refusal.pointer),
      `the error does not name ${refusal.pointer}: ${refusal.message}`,
    );
  }
};

/** Returns the case's `meta` option. Skips a case that repeats a key, which an object cannot do. */
function metaOf(value: JsonRecord): JsonRecord | undefined {
  if (!Object.hasOwn(value, "meta_entries")) return optionalRecord(value, "meta");
  const entries = list(value, "meta_entries").map((entry) => {
    assert.ok(
      Array.isArray(entry) && typeof entry[0] === "string",
      "an entry is not a key-value pair",
    );
    return [entry[0], entry[1]] as const;
  });
  if (new Set(entries.map(([key]) => key)).size < entries.length) {
    throw new SkippedCase("ADR-0031", "the meta option is one map, which cannot repeat a key");
  }
  return Object.fromEntries(entries);
}

function optionalRecord(value: JsonRecord, name: string): JsonRecord | undefined {
  const entries = member(value, name);
  if (entries === undefined) return undefined;
  assert.ok(isRecord(entries), `'${name}' is not an object`);
  return entries;
}
