/**
 * The warning of messages that the .NET SDK refuses. Contract: C68a.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** Returns data with which an envelope nests that many levels. */
function nested(levels: number): object {
  let data: unknown = 1;
  for (let level = levels; level > 1; level--) data = level % 2 === 0 ? { data, n: 1 } : [0, data];
  return data as object;
}

const HALF = "📦".slice(0, 1);
const DEEP = /nests deeper than 64 levels, so the \.NET SDK/;
const SPLIT = /lone surrogate.*the \.NET SDK/;

const ROWS: readonly (readonly [string, object, RegExp | null])[] = [
  ["64 levels", nested(64), null],
  ["65 levels", nested(65), DEEP],
  ["65 levels from toJSON", { toJSON: () => nested(65) }, DEEP],
  ["65 levels beside a bigint", { ...nested(65), big: 1n }, DEEP],
  [
    "a deep object with a flat toJSON",
    { a: { ...nested(99), toJSON: () => "[".repeat(200) } },
    null,
  ],
  ["many flat objects", { items: Array.from({ length: 200 }, () => ({ at: new Date(0) })) }, null],
  ["a whole emoji, and the text of an escape", { text: "📦 \\ud83d\n" }, null],
  ["the first half of a pair", { text: HALF }, SPLIT],
  ["the second half of a pair in a name", { ["📦".slice(1)]: 1 }, SPLIT],
];

for (const [name, data, expected] of ROWS) {
  test(`publish() ${expected ? "warns once" : "does not warn"} of ${name}, and sends the message`, () =>
    withClient({}, async ({ bq, seen }) => {
      await bq.publishMany([{ message: URN, data }]);
      await bq.publish(URN, data);
      const warnings = seen.of("warning");
      assert.deepEqual(warnings.map(({ code }) => code), expected ? ["notPortable"] : []);
      if (expected) assert.match(warnings[0]!.message, expected);
      assert.equal((await bq.size()).ready, 2);
    }));
}

test("each fault has its own warning, also in meta and in the data of a plugin", () =>
  withClient({}, async ({ bq, seen }) => {
    await bq.publish(URN, {}, { meta: { tree: nested(66) } });
    bq.use({ name: "cut", publish: (_, next) => next({ data: { text: HALF } }) });
    await bq.publish(URN, {});
    const [first, second] = seen.of("warning");
    assert.match(first!.message, DEEP);
    assert.match(second!.message, SPLIT);
  }));

test("publish() still refuses more than 1000 levels", () =>
  withClient({}, async ({ bq, seen }) => {
    await assert.rejects(bq.publish(URN, nested(1_001)), { code: "invalid_data" });
    assert.deepEqual(seen.of("warning"), []);
  }));

test("publishOnce() warns once on the console", async () => {
  const { warn } = console;
  const lines: string[] = [];
  console.warn = (line) => void lines.push(line);
  try {
    for (const text of [HALF, HALF]) await publishOnce(memory(), URN, { text });
  } finally {
    console.warn = warn;
  }
  assert.equal(lines.length, 1);
  assert.match(lines[0]!, SPLIT);
});
