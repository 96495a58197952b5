/**
 * Helpers for the conformance checks of the envelope codec (`core/codec.ts`, `core/encode.ts` and
 * `core/reading.ts`). The library has several ways to encode and decode an envelope. These helpers
 * run each of them, because their results must agree.
 *
 * @module
 */

import assert from "node:assert/strict";
import { strictText, text } from "../../../fixtures/bytes.ts";
import { EnvelopeCodec } from "../../../../core/codec.ts";
import { encodeNew } from "../../../../core/encode.ts";
import type { EnvelopeWarning, IncomingEnvelope, JsonObject } from "../../../../core/envelope.ts";
import { readEnvelope } from "../../../../core/reading.ts";
import { assertSameJson, follow, type JsonRecord, member, string } from "../json.ts";
import type { Suite, SuiteCase } from "../suite.ts";

/** The result of `decode`. */
export interface Decoded {
  /** The envelope; undefined when `decode` threw. */
  readonly envelope: IncomingEnvelope | undefined;
  /** Every warning, in order. */
  readonly warnings: readonly EnvelopeWarning[];
}

/** Reads the body from the case's `file`. */
export function bodyOf(item: SuiteCase, suite: Suite): Uint8Array {
  return suite.read(string(item.value, "file"));
}

/** Decodes a body as bytes and as text, and asserts that the envelopes and warnings agree. */
export function decodeBoth(body: Uint8Array): Decoded {
  const fromBytes = decodeOnce(body);
  const fromText = decodeOnce(text(body));
  assertSameJson(fromText.envelope, fromBytes.envelope, "the envelope decoded from text");
  assertSameJson(
    pointers(fromText),
    pointers(fromBytes),
    "the list of warnings from decoding text",
  );
  return fromBytes;
}

function decodeOnce(body: Uint8Array | string): Decoded {
  const warnings: EnvelopeWarning[] = [];
  const onWarning = (warning: EnvelopeWarning): number => warnings.push(warning);
  let envelope: IncomingEnvelope | undefined;
  try {
    envelope = EnvelopeCodec.decode(body, { onWarning });
  } catch (error) {
    assert.ok(
      error instanceof Error && error.name === "BabelQueueError",
      `decode() threw ${String(error)}, not a BabelQueueError`,
    );
  }
  return { envelope, warnings };
}

/** Returns the JSON pointer of each warning. */
export function pointers(decoded: Decoded): readonly string[] {
  return decoded.warnings.map(({ pointer }) => pointer);
}

/** Returns true if the body is a valid envelope of a supported version, with no missing field. */
export function isComplete(body: Uint8Array): boolean {
  const { status, versionSupported, missing } = readEnvelope(body).validate();
  return status === "ok" && versionSupported && missing.length === 0;
}

/**
 * Returns the output of each way of publishing: `make` and `encode`, `fromMessage`, and the
 * worker's fast path.
 */
export function encodeAll(value: JsonRecord): readonly string[] {
  const urn = string(value, "urn");
  const data = (member(value, "data") ?? {}) as JsonObject;
  const queue = string({ queue: "default", ...value }, "queue");
  const traceId = member(value, "trace_id") as string | null | undefined;
  const traceOption = traceId === undefined || traceId === null ? {} : { traceId };
  const message = {
    getBabelUrn: (): string => urn,
    toPayload: (): JsonObject => data,
    getBabelTraceId: (): string | null | undefined => traceId,
  };
  const fastPathResult = encodeNew(urn, data, { queue, ...traceOption, nowMs: 1_790_000_000_000 });
  return [
    EnvelopeCodec.encode(EnvelopeCodec.make(urn, data, { queue, ...traceOption })),
    EnvelopeCodec.encode(EnvelopeCodec.fromMessage(message, queue)),
    strictText(fastPathResult.body),
  ];
}

/** The form of the ids that `make` generates. Contract: C10. */
export const UUID_V4: RegExp =
  /^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;

/** Asserts that the document has the expected value at a JSON pointer. */
export function assertAt(document: unknown, pointer: string, expected: unknown): void {
  const found = follow(document, pointer);
  assert.ok(found.found, `nothing at ${pointer}`);
  assertSameJson(found.value, expected, pointer);
}
