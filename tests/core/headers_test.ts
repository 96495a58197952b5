/**
 * Tests the header helpers (`core/headers.ts`). A message is a _replay_ if it has a non-empty
 * `bq-replay-bypass` header, which lets its handler skip external side effects.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import {
  bypassExternalEffects,
  HEADER_REPLAY_BYPASS,
  HEADER_TRACEPARENT,
  HEADER_TRACESTATE,
  isReplay,
  sanitizeHeaders,
} from "../../core/headers.ts";
import { test } from "../fixtures/harness.ts";

const TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

function withoutPrototype(entries: Record<string, string>): Record<string, string> {
  return Object.assign(Object.create(null), entries);
}

// Contract: C303, G7.
test("the replay and trace headers have the same names as in the other SDKs", () => {
  assert.equal(HEADER_REPLAY_BYPASS, "bq-replay-bypass");
  assert.equal(HEADER_TRACEPARENT, "traceparent");
  assert.equal(HEADER_TRACESTATE, "tracestate");
});

// Contract: C304, G6.
test("sanitizeHeaders() drops empty names and values, and converts the other values to strings", () => {
  const headers = {
    "": "x",
    a: "",
    b: null,
    c: undefined,
    d: 7,
    e: false,
    f: " ",
    g: 12n,
    h: Object.create(null) as unknown,
    traceparent: TRACEPARENT,
  };
  const clean = sanitizeHeaders(headers);
  assert.deepEqual(
    clean,
    withoutPrototype({ d: "7", e: "false", f: " ", g: "12", traceparent: TRACEPARENT }),
  );
  assert.equal(headers.d, 7);
});

// Contract: C315.
for (const headers of [null, undefined, {}, { a: "" }]) {
  test(`sanitizeHeaders(${inspect(headers)}) returns an empty map without a prototype`, () => {
    const clean = sanitizeHeaders(headers);
    assert.equal(Object.getPrototypeOf(clean), null);
    assert.deepEqual(Object.keys(clean), []);
  });
}

test("sanitizeHeaders() treats __proto__ and constructor as ordinary names", () => {
  const clean = sanitizeHeaders(JSON.parse('{"__proto__":"x","constructor":"y"}'));
  assert.deepEqual(Object.keys(clean), ["__proto__", "constructor"]);
  assert.equal(clean["toString"], undefined);
});

// Contract: C199, G7.
test("isReplay() is true for any non-empty value of the replay header", () => {
  for (const value of ["1", "0", "false", " "]) {
    assert.ok(isReplay({ "bq-replay-bypass": value }), `"${value}" did not count as a replay`);
  }
});

// Contract: C199, G7.
test("isReplay() is false if the replay header is empty, capitalized, missing or inherited", () => {
  assert.equal(isReplay({ "bq-replay-bypass": "" }), false);
  assert.equal(isReplay({ "BQ-Replay-Bypass": "1" }), false);
  assert.equal(isReplay({}), false);
  assert.equal(isReplay(null), false);
  assert.equal(isReplay(undefined), false);
  assert.equal(isReplay(Object.create({ "bq-replay-bypass": "1" })), false);
});

test("bypassExternalEffects() runs the effect, but on a replay calls onBypass instead", async () => {
  let ran = 0;
  let skipped = 0;
  const effect = (): number => ++ran;
  const options = { onBypass: (): void => void skipped++ };
  assert.equal(await bypassExternalEffects({}, effect, options), 1);
  assert.equal(await bypassExternalEffects(null, () => Promise.resolve(effect())), 2);
  assert.equal(
    await bypassExternalEffects({ "bq-replay-bypass": "0" }, effect, options),
    undefined,
  );
  assert.deepEqual({ ran, skipped }, { ran: 2, skipped: 1 });
});

test("bypassExternalEffects() rejects with the error that the effect throws", async () => {
  await assert.rejects(
    bypassExternalEffects({}, () => {
      throw new TypeError("no mail");
    }),
    { name: "TypeError", message: "no mail" },
  );
});
