/**
 * Compares the envelope codec with `JSON.parse` and `JSON.stringify`. It needs no permissions.
 * Under `deno bench`, each comparison is a group. Run as a program on any platform, it prints the
 * speed ratios instead.
 *
 * @module
 */

import { EnvelopeCodec, readEnvelope, reemit } from "@bq/core/codec";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import { keep, platform, ratio, report } from "../support/measure.ts";
import { bodiesOf, FOREIGN, ROWS, type Size } from "./bodies.ts";

/** One side of a comparison. */
type Contender = readonly [name: string, work: () => unknown];

const IS_DENO_BENCH: boolean = platform === "deno" && !import.meta.main;
const ENCODED_SIZES: readonly Size[] = ["0.3 KB", "2 KB", ...ROWS, "64 KB containers"];
const encoder = new TextEncoder();
const decoder = new TextDecoder();
const URN = "urn:babel:orders:created";

function stringifyNew(data: object): string {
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
  const reading = readEnvelope(body);
  return reading.attempts !== null && reading.urn + reading.messageId;
}

function readValidPayload(body: string | Uint8Array): unknown {
  const validation = readEnvelope(body).validate();
  return validation.status === "ok" && validation.versionSupported &&
      validation.missing.length === 0
    ? validation.data
    : null;
}

function compare(size: Size, [name, ours]: Contender, [baseName, base]: Contender): void {
  const group = `${name} / ${baseName}, ${size}`;
  if (!IS_DENO_BENCH) return report(group, ratio(base, ours));
  // The names share a prefix, so that `--filter` selects a benchmark together with its baseline.
  Deno.bench(`${name}, ${size}: JSON`, { group, baseline: true }, () => keep(base()));
  Deno.bench(`${name}, ${size}: @bq`, { group }, () => keep(ours()));
}

if (!IS_DENO_BENCH) console.log(`Codec on ${platform}: times as fast as the way behind the slash`);
for (const size of ["2 KB", ...FOREIGN] as const) {
  const text = decoder.decode(bodiesOf(size).bytes());
  compare(
    size,
    ["decode + accepts, text", () => EnvelopeCodec.accepts(EnvelopeCodec.decode(text))],
    ["JSON.parse", () => JSON.parse(text)],
  );
}
for (const size of ["0.3 KB", "2 KB", ...FOREIGN, "128 KB flat list"] as const) {
  const { bytes } = bodiesOf(size);
  compare(
    size,
    ["validate, bytes", () => readValidPayload(bytes())],
    ["TextDecoder, JSON.parse", () => JSON.parse(decoder.decode(bytes()))],
  );
}
const large = bodiesOf("64 KB");
compare(
  "64 KB",
  ["readEnvelope, no data", () => readRoutingFields(large.bytes())],
  ["TextDecoder, JSON.parse of all", () => JSON.parse(decoder.decode(large.bytes()))],
);
const medium = bodiesOf("2 KB");
compare(
  "2 KB",
  ["copy for a retry, validated", () => reemit(medium.bytes(), { attempts: 1, canonical: true })],
  ["parse, change, stringify", () => encoder.encode(addAttempt(decoder.decode(medium.bytes())))],
);
for (const size of ENCODED_SIZES) {
  const { data } = bodiesOf(size);
  compare(
    size,
    ["make + encode, text", () => EnvelopeCodec.encode(EnvelopeCodec.make(URN, data()))],
    ["object, stringify", () => stringifyNew(data())],
  );
}
for (const size of ENCODED_SIZES) {
  const { data } = bodiesOf(size);
  // Mirrors the call in runtime/publish/publisher.ts, including its options.
  const memo = new EncodeMemo();
  const notPortable = (): void => {};
  const encodeForPublish = (): Uint8Array =>
    encodeNew(URN, data(), { queue: "default", nowMs: Date.now(), memo, notPortable }).body;
  compare(
    size,
    ["body of a publish", encodeForPublish],
    ["object, stringify, TextEncoder", () => encoder.encode(stringifyNew(data()))],
  );
}
