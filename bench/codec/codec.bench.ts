/**
 * Measures the codec against `JSON.parse` and `JSON.stringify`. It needs no permission. Under
 * `deno bench` each comparison is a group. Run as a program, on any platform, it prints the ratios.
 *
 * @module
 */

import { EnvelopeCodec, readEnvelope, reemit } from "@bq/core/codec";
import { EncodeMemo, encodeNew } from "../../core/encode.ts";
import { keep, platform, ratio, report } from "../support/measure.ts";
import { bodiesOf, FOREIGN, ROWS, type Size } from "./bodies.ts";

/** A name, and the call that is timed under it. */
type Way = readonly [name: string, work: () => unknown];

const IS_DENO_BENCH: boolean = platform === "deno" && !import.meta.main;
const WRITTEN: readonly Size[] = ["0.3 KB", "2 KB", ...ROWS, "64 KB containers"];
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

function countUp(text: string): string {
  const body = JSON.parse(text) as { attempts: number };
  body.attempts++;
  return JSON.stringify(body);
}

function routed(body: string | Uint8Array): unknown {
  const reading = readEnvelope(body);
  return reading.attempts !== null && reading.urn + reading.messageId;
}

function accepted(body: string | Uint8Array): unknown {
  const validation = readEnvelope(body).validate();
  return validation.status === "ok" && validation.versionSupported &&
      validation.missing.length === 0
    ? validation.data
    : null;
}

function compare(size: Size, [name, own]: Way, [baseName, base]: Way): void {
  const group = `${name} / ${baseName}, ${size}`;
  if (!IS_DENO_BENCH) return report(group, ratio(base, own));
  // Both names start alike, so that a filter keeps a row with its baseline.
  Deno.bench(`${name}, ${size}: JSON`, { group, baseline: true }, () => keep(base()));
  Deno.bench(`${name}, ${size}: @bq`, { group }, () => keep(own()));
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
    ["validate, bytes", () => accepted(bytes())],
    ["TextDecoder, JSON.parse", () => JSON.parse(decoder.decode(bytes()))],
  );
}
const large = bodiesOf("64 KB");
compare(
  "64 KB",
  ["readEnvelope, no data", () => routed(large.bytes())],
  ["TextDecoder, JSON.parse of all", () => JSON.parse(decoder.decode(large.bytes()))],
);
const medium = bodiesOf("2 KB");
compare(
  "2 KB",
  ["copy for a retry, validated", () => reemit(medium.bytes(), { attempts: 1, canonical: true })],
  ["parse, change, stringify", () => encoder.encode(countUp(decoder.decode(medium.bytes())))],
);
for (const size of WRITTEN) {
  const { data } = bodiesOf(size);
  compare(
    size,
    ["make + encode, text", () => EnvelopeCodec.encode(EnvelopeCodec.make(URN, data()))],
    ["object, stringify", () => stringifyNew(data())],
  );
}
for (const size of WRITTEN) {
  const { data } = bodiesOf(size);
  // The call and its options are those of runtime/publish/publisher.ts.
  const memo = new EncodeMemo();
  const notPortable = (): void => {};
  const published = (): Uint8Array =>
    encodeNew(URN, data(), { queue: "default", nowMs: Date.now(), memo, notPortable }).body;
  compare(
    size,
    ["body of a publish", published],
    ["object, stringify, TextEncoder", () => encoder.encode(stringifyNew(data()))],
  );
}
