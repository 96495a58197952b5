/**
 * Measures the codec against `JSON.parse` and `JSON.stringify`. It needs no permission, so it is the
 * bench that `deno bench` runs without a flag.
 *
 * @module
 */

import { EnvelopeCodec } from "../../core/codec.ts";
import { EncodeMemo, encodeNewText } from "../../core/encode.ts";
import { readEnvelope } from "../../core/reading.ts";
import { reemit } from "../../core/splice.ts";
import { bodiesOf, FOREIGN } from "./bodies.ts";
import { platform, ratio, report } from "../support/measure.ts";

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
      queue: "orders",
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

/** Prints the ratio. Under `deno bench` it also adds the time of one call to Deno's table. */
function compare(title: string, base: () => unknown, own: () => unknown): void {
  report(title, ratio(base, own));
  if (platform === "deno") Deno.bench(title.replace(/ \/ .*,/, ","), () => void own());
}

console.log(`Codec on ${platform}: times as fast as the way behind the slash`);
for (const size of ["2 KB", ...FOREIGN] as const) {
  const text = decoder.decode(bodiesOf(size).bytes());
  compare(
    `decode + accepts, text / JSON.parse, ${size}`,
    () => JSON.parse(text),
    () => EnvelopeCodec.accepts(EnvelopeCodec.decode(text)),
  );
}
for (const size of ["0.3 KB", "2 KB", ...FOREIGN] as const) {
  const { bytes } = bodiesOf(size);
  compare(
    `validate, bytes / TextDecoder, JSON.parse, ${size}`,
    () => JSON.parse(decoder.decode(bytes())),
    () => accepted(bytes()),
  );
}
const large = bodiesOf("64 KB");
compare(
  "route, bytes / TextDecoder, JSON.parse, 64 KB",
  () => JSON.parse(decoder.decode(large.bytes())),
  () => routed(large.bytes()),
);
const medium = bodiesOf("2 KB");
compare(
  "re-emit + 1, bytes / parse, change, stringify, 2 KB",
  () => encoder.encode(countUp(decoder.decode(medium.bytes()))),
  () => reemit(medium.bytes(), { attempts: 1, canonical: true }),
);
for (const size of ["0.3 KB", "2 KB", "64 KB containers"] as const) {
  const { data } = bodiesOf(size);
  const memo = new EncodeMemo(); // a publisher has one
  compare(
    `make + encode, text / object, stringify, ${size}`,
    () => stringifyNew(data()),
    () => encodeNewText(URN, data(), { queue: "orders", nowMs: Date.now(), memo }).text,
  );
}
console.log("\nFor the other benches, with brokers: deno bench -A bench/");
