/**
 * Tests the `notPortable` warning (`core/portable.ts`).
 *
 * The .NET SDK cannot read a message that nests deeper than 64 levels, or whose trace id has a
 * _lone surrogate_: half of a UTF-16 pair. Such a message is still sent, with one warning for each
 * kind of fault. `lone_surrogates_test.ts` covers the other fields. Contract: C68a.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** Returns data that makes a message `levels` deep, counting the envelope as level 1. */
function nested(levels: number): object {
  let data: unknown = 1;
  for (let level = levels; level > 1; level--) data = level % 2 === 0 ? { data, n: 1 } : [0, data];
  return data as object;
}

const LONE_SURROGATE = "📦".slice(0, 1);
const NESTING_WARNING = /nests deeper than 64 levels, so the \.NET SDK/;
const SURROGATE_WARNING = /lone surrogate.*the Python and \.NET SDKs/;

const PAYLOADS: readonly { name: string; data: object; warning: RegExp | null }[] = [
  { name: "64 levels", data: nested(64), warning: null },
  { name: "65 levels", data: nested(65), warning: NESTING_WARNING },
  { name: "65 levels from toJSON", data: { toJSON: () => nested(65) }, warning: NESTING_WARNING },
  {
    name: "65 levels alongside a bigint",
    data: { ...nested(65), big: 1n },
    warning: NESTING_WARNING,
  },
  {
    name: "a deep object with a flat toJSON",
    data: { a: { ...nested(99), toJSON: () => "[".repeat(200) } },
    warning: null,
  },
  {
    name: "many flat objects",
    data: { items: Array.from({ length: 200 }, () => ({ at: new Date(0) })) },
    warning: null,
  },
  {
    name: "a whole emoji and text that resembles an escape",
    data: { text: "📦 \\ud83d\n" },
    warning: null,
  },
];

for (const { name, data, warning } of PAYLOADS) {
  test(`publish() ${warning ? "warns once" : "does not warn"} of ${name}, and sends the message`, () =>
    withClient({}, async ({ bq, seen }) => {
      await bq.publishMany([{ message: URN, data }]);
      await bq.publish(URN, data);
      const warnings = seen.of("warning");
      assert.deepEqual(warnings.map(({ code }) => code), warning ? ["notPortable"] : []);
      if (warning) assert.match(warnings[0]!.message, warning);
      assert.equal((await bq.size()).ready, 2);
    }));
}

test("deep nesting in meta and a lone surrogate in a trace id each get their own warning", () =>
  withClient({}, async ({ bq, seen }) => {
    await bq.publish(URN, {}, { meta: { tree: nested(66) } });
    await bq.publish(URN, {}, { traceId: LONE_SURROGATE });
    const [first, second] = seen.of("warning");
    assert.match(first!.message, NESTING_WARNING);
    assert.match(second!.message, SURROGATE_WARNING);
  }));

test("publish() rejects more than 1,000 levels, without a warning", () =>
  withClient({}, async ({ bq, seen }) => {
    await assert.rejects(bq.publish(URN, nested(1_001)), { code: "invalid_data" });
    assert.deepEqual(seen.of("warning"), []);
  }));

test("two publishOnce() calls with deep nesting log one console warning", async () => {
  const { warn } = console;
  const lines: string[] = [];
  console.warn = (line) => void lines.push(line);
  try {
    for (const data of [nested(65), nested(65)]) await publishOnce(memory(), URN, data);
  } finally {
    console.warn = warn;
  }
  assert.equal(lines.length, 1);
  assert.match(lines[0]!, NESTING_WARNING);
});
