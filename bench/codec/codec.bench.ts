/**
 * Compares the codec for _envelopes_, the JSON bodies of messages, with plain `JSON.parse` and
 * `JSON.stringify`. Under `deno bench`, each comparison is a group. When run as a program on any
 * runtime, this file prints the speed ratios instead. It needs no permissions.
 *
 * The rows:
 *
 * - `validate` is `readEnvelope(body).validate()`, which also checks each field's type and every
 *   number.
 * - `readEnvelope, no data` reads only the URN, id and attempts, while its baseline parses the
 *   whole body.
 * - `copy for a retry` is the worker's internal call that increments `attempts` in an already
 *   validated body.
 * - `flat list` has 3,200 objects with three fields each.
 * - `body of a publish` is the internal call that `publish` uses to check the data and write the
 *   bytes. It builds no envelope object.
 * - `date and nulls` and `class and nulls` resemble database rows, with 13 items that contain a
 *   `null`. The first also has one `Date`, and the second's items are class instances.
 * - `containers` has thousands of small arrays and objects, which are slow to encode.
 *
 * Why the ratios differ:
 *
 * - Bun parses twice as fast as Deno, so the checks cost relatively more there. By itself, the
 *   search for numbers that are too large for a double takes a third as long as parsing.
 * - Regular expressions check the common envelope shapes, including `meta.ext`, `dead_letter` and
 *   reordered fields. Any other shape, such as one with whitespace or a sorted `meta`, needs a
 *   second, small parse.
 * - A body with over 1,000 nested containers, such as rows that each contain an array, is checked
 *   against the nesting limit before it is parsed. A flat list of any length skips this scan.
 *
 * If the output contains `null`, the encoder checks the data for values such as `NaN`. This is
 * cheap for plain objects, dates and class instances, and slower if the data also has a custom
 * `toJSON` method.
 *
 * `deno bench` compares mean times, which include every pause. Its ratios can therefore be lower
 * than the program's, especially for `copy for a retry`.
 *
 * @module
 */

import { EnvelopeCodec, readEnvelope } from "@bq/core/codec";
import { reemit } from "../../core/splice.ts";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import { keep, platform, ratio, report } from "../support/measure.ts";
import { type BodyKind, createBodySource, NON_CANONICAL_KINDS, ROW_KINDS } from "./bodies.ts";

type Contender = readonly [name: string, work: () => unknown];

const IS_DENO_BENCH: boolean = platform === "deno" && !import.meta.main;
const KINDS_TO_ENCODE: readonly BodyKind[] = ["0.3 KB", "2 KB", ...ROW_KINDS, "64 KB containers"];
const encoder = new TextEncoder();
const decoder = new TextDecoder();
const URN = "urn:babel:orders:created";

function stringifyEnvelope(data: object): string {
  return JSON.stringify({
    job: URN,
    trace_id: crypto.randomUUID(),
    data,
    meta: {
      id: crypto.randomUUID(),
      queue: "default",
      lang: "node",
      schema_version: 1,
      created_at: Date.now(),
    },
    attempts: 0,
  });
}

function addAttempt(text: string): string {
  const body = JSON.parse(text) as { attempts: number };
  body.attempts++;
  return JSON.stringify(body);
}

/** Reads only the fields needed to route a message, so that its payload is never parsed. */
function readRoutingFields(body: string | Uint8Array): unknown {
  const envelope = readEnvelope(body);
  return envelope.attempts !== null && envelope.urn + envelope.messageId;
}

function readValidPayload(body: string | Uint8Array): unknown {
  const validation = readEnvelope(body).validate();
  return validation.status === "ok" && validation.versionSupported &&
      validation.missing.length === 0
    ? validation.data
    : null;
}

function compare(
  kind: BodyKind,
  [name, ours]: Contender,
  [baselineName, baseline]: Contender,
): void {
  const group = `${name} / ${baselineName}, ${kind}`;
  if (!IS_DENO_BENCH) return report(group, ratio(baseline, ours));
  // The names share a prefix, so that `--filter` selects a benchmark together with its baseline.
  Deno.bench(`${name}, ${kind}: JSON`, { group, baseline: true }, () => keep(baseline()));
  Deno.bench(`${name}, ${kind}: @bq`, { group }, () => keep(ours()));
}

if (!IS_DENO_BENCH) console.log(`Codec on ${platform}: times as fast as the way behind the slash`);
for (const kind of ["2 KB", ...NON_CANONICAL_KINDS] as const) {
  const text = decoder.decode(createBodySource(kind).bytes());
  compare(
    kind,
    ["decode + accepts, text", () => EnvelopeCodec.accepts(EnvelopeCodec.decode(text))],
    ["JSON.parse", () => JSON.parse(text)],
  );
}
for (const kind of ["0.3 KB", "2 KB", ...NON_CANONICAL_KINDS, "128 KB flat list"] as const) {
  const { bytes } = createBodySource(kind);
  compare(
    kind,
    ["validate, bytes", () => readValidPayload(bytes())],
    ["TextDecoder, JSON.parse", () => JSON.parse(decoder.decode(bytes()))],
  );
}
const bodies64K = createBodySource("64 KB");
compare(
  "64 KB",
  ["readEnvelope, no data", () => readRoutingFields(bodies64K.bytes())],
  ["TextDecoder, JSON.parse of all", () => JSON.parse(decoder.decode(bodies64K.bytes()))],
);
const bodies2K = createBodySource("2 KB");
compare(
  "2 KB",
  ["copy for a retry, validated", () => reemit(bodies2K.bytes(), { attempts: 1, canonical: true })],
  ["parse, change, stringify", () => encoder.encode(addAttempt(decoder.decode(bodies2K.bytes())))],
);
for (const kind of KINDS_TO_ENCODE) {
  const { data } = createBodySource(kind);
  compare(
    kind,
    ["make + encode, text", () => EnvelopeCodec.encode(EnvelopeCodec.make(URN, data()))],
    ["object, stringify", () => stringifyEnvelope(data())],
  );
}
for (const kind of KINDS_TO_ENCODE) {
  const { data } = createBodySource(kind);
  // Pass the same options as runtime/publish/preparer.ts. `memo` caches the envelope text that
  // repeats between messages, and `notPortable` is a warning callback.
  const memo = new EncodeMemo();
  const notPortable = (): void => {};
  const encodeForPublish = (): Uint8Array =>
    encodeNew(URN, data(), { queue: "default", nowMs: Date.now(), memo, notPortable }).body;
  compare(
    kind,
    ["body of a publish", encodeForPublish],
    ["object, stringify, TextEncoder", () => encoder.encode(stringifyEnvelope(data()))],
  );
}
