/**
 * Tests the version gate (`core/version_gate.ts`). On some brokers, a message carries its schema
 * version in a native header or property, called its _slot_. A message with an unsupported version
 * is _gated_: it never reaches a handler.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { describeVersion, gatedRoute, versionGate } from "../../core/version_gate.ts";
import { test } from "../fixtures/harness.ts";

test("versionGate() passes a slot that is absent, null, blank or exactly 1", () => {
  for (const slot of [undefined, null, "", " ", "\t\n\v\f\r ", "1", 1, 1n]) {
    assert.equal(versionGate(slot), "pass", `${inspect(slot)} was gated`);
  }
});

test("versionGate() gates any other string, including a padded 1 and non-ASCII spaces", () => {
  const slots = [
    "2",
    "0",
    "01",
    "+1",
    "1.0",
    "x",
    " 1",
    "1 ",
    "\t1\n",
    "\u00a0",
    "\u0085",
    "\u3000",
    "\ufeff",
    "\u001c",
    "\u001f",
    "\u00a01",
    "1\u3000",
    "\uff11",
  ];
  for (const slot of slots) assert.equal(versionGate(slot), "gated", `"${encodeURI(slot)}" passed`);
});

// Contract: G23.
test("versionGate() gates numbers other than 1, booleans and objects", () => {
  const slots = [
    2,
    0,
    -1,
    1.5,
    2n,
    true,
    false,
    new Uint8Array([0x31]),
    new Date(1),
    [1],
    ["1"],
    {},
  ];
  for (const slot of slots) assert.equal(versionGate(slot), "gated", `${inspect(slot)} passed`);
});

// Contract: C79, C80.
test("gatedRoute() percent-encodes the version, and does not throw for a malformed value", () => {
  assert.equal(gatedRoute("2"), "babelqueue:unsupported-schema-version:2");
  assert.equal(gatedRoute(" a/b"), "babelqueue:unsupported-schema-version:%20a%2Fb");
  assert.equal(gatedRoute("\ud800"), "babelqueue:unsupported-schema-version:%EF%BF%BD");
  assert.match(gatedRoute(Object.create(null)), /^babelqueue:unsupported-schema-version:/);
});

// Contract: C79.
test("describeVersion() truncates a version after 64 code points", () => {
  assert.equal(describeVersion("2"), "2");
  assert.equal(describeVersion(2), "2");
  assert.equal(describeVersion("v".repeat(64)), "v".repeat(64));
  assert.equal(describeVersion("v".repeat(65)), `${"v".repeat(64)}...`);
  assert.equal(describeVersion("\u{1f600}".repeat(64)), "\u{1f600}".repeat(64));
  assert.equal(describeVersion("\u{1f600}".repeat(65)), `${"\u{1f600}".repeat(64)}...`);
  assert.equal(describeVersion("v".repeat(1_000_000)).length, 64 + "...".length);
});

// Contract: C79.
test("describeVersion() returns the type of a value that cannot be converted to a string", () => {
  assert.equal(describeVersion(Object.create(null)), "object");
});
