/**
 * Tests the dead letter of a _poison_ message, whose body is not a valid envelope
 * (`core/poison.ts`).
 *
 * The _block_ is the value of the `dead_letter` field. It is appended to a body that is a strict
 * JSON object without that field. Any other body is stored in the `raw` field of a new object.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { bytes, strictText } from "../fixtures/bytes.ts";
import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { test } from "../fixtures/harness.ts";
import { documents } from "./documents.ts";
import { type Node, parseJson } from "./reference.ts";

const BLOCK = poisonBlock({
  cause: "why",
  originalQueue: "shop",
  attempts: 2,
  failedAtMs: 1760000005000,
});
const BLOCK_FIELD = `"dead_letter":{"reason":"poison","error":"Undecodable BabelQueue body: why",` +
  `"exception":"BabelQueueError","failed_at":1760000005000,"original_queue":"shop",` +
  `"attempts":2,"lang":"node"}`;

function recordOf(body: string | Uint8Array): string {
  const encoded = typeof body === "string" ? bytes(body) : body;
  return strictText(poisonRecord(encoded, BLOCK));
}

function objectOfDepth(count: number): string {
  return `{"a":${"[".repeat(count - 1)}${"]".repeat(count - 1)}}`;
}

test("poisonBlock() returns the contract's fields, in the contract's order", () => {
  assert.equal(JSON.stringify(BLOCK), BLOCK_FIELD.slice(BLOCK_FIELD.indexOf("{")));
});

test("poisonBlock() replaces a lone surrogate in the queue's name, and clamps negative attempts", () => {
  const block = poisonBlock({ cause: "x", originalQueue: "\ud800", attempts: -1, failedAtMs: 1 });
  assert.equal(block.original_queue, "\ufffd");
  assert.equal(block.attempts, 0);
});

const STRICT_OBJECTS = [
  { what: "one field", body: '{"a":1}', record: `{"a":1,${BLOCK_FIELD}}` },
  { what: "no fields", body: "{}", record: `{${BLOCK_FIELD}}` },
  { what: "only whitespace", body: " { } ", record: `{${BLOCK_FIELD}}` },
  {
    what: "a number that overflows a double",
    body: '{"a" : 1e400}',
    record: `{"a" : 1e400,${BLOCK_FIELD}}`,
  },
  {
    what: "whitespace and a repeated field",
    body: ' \t{"x" : 1, "x":2}\n',
    record: `{"x" : 1, "x":2,${BLOCK_FIELD}}`,
  },
  { what: "a space before the closing brace", body: '{"x":1 }', record: `{"x":1 ,${BLOCK_FIELD}}` },
  {
    what: "an integer beyond 2^53",
    body: '{"n":12345678901234567890}',
    record: `{"n":12345678901234567890,${BLOCK_FIELD}}`,
  },
  {
    what: "the alias urn and a forbidden field",
    body: '{"job":5,"urn":"u","timestamp":1}',
    record: `{"job":5,"urn":"u","timestamp":1,${BLOCK_FIELD}}`,
  },
  {
    what: "an escaped surrogate pair and an escaped backslash",
    body: '{"s":"\\ud83d\\ude00\\\\ud800"}',
    record: `{"s":"\\ud83d\\ude00\\\\ud800",${BLOCK_FIELD}}`,
  },
  {
    what: "multibyte characters",
    body: '{"s":"caf\u00e9 \u2615 \ud83d\ude00"}',
    record: `{"s":"caf\u00e9 \u2615 \ud83d\ude00",${BLOCK_FIELD}}`,
  },
  {
    what: "a nested dead_letter",
    body: '{"x":{"dead_letter":1}}',
    record: `{"x":{"dead_letter":1},${BLOCK_FIELD}}`,
  },
  {
    what: "a capitalized Dead_letter",
    body: '{"Dead_letter":1}',
    record: `{"Dead_letter":1,${BLOCK_FIELD}}`,
  },
  {
    what: "the maximum of 1,000 levels",
    body: objectOfDepth(1000),
    record: `${objectOfDepth(1000).slice(0, -1)},${BLOCK_FIELD}}`,
  },
];

for (const { what, body, record } of STRICT_OBJECTS) {
  // Contract: G13, G14.
  test(`poisonRecord() appends the block to an object with ${what}, and changes no field`, () => {
    assert.equal(recordOf(body), record);
  });
}

// Contract: C64, C72, G13.
test("poisonRecord() stores text in raw if it is not a strict JSON object, or already has a block", () => {
  const bodies = [
    "not json",
    "",
    "null",
    "7",
    "[1,2]",
    '{"a":1}x',
    '{"a":NaN}',
    '{"a":Infinity}',
    '\ufeff{"a":1}',
    '{"a":1,"dead_letter":null}',
    '{"dead_letter":{},"a":1}',
    '{"x":1,"dead\\u005fletter":{}}',
    '{"s":"\\ud800"}',
    '{"s":"\\udc00\\ud800"}',
    '{"s":"\\uD83Dx\\uDE00"}',
    '{"\\ud83d\\\\ude00":1}',
    '{"s":"\\ud83d\ude00'.slice(0, 12) + '"}',
    '{"a":01}',
    "line1\nline2\ttab \u0001",
    objectOfDepth(1001),
  ];
  for (const body of bodies) {
    assert.equal(recordOf(body), `{"raw":${JSON.stringify(body)},${BLOCK_FIELD}}`);
  }
});

test("poisonRecord() stores a body that is not UTF-8 as padded base64", () => {
  const cases = [
    { body: [0xff, 0xfe], base64: "//4=" },
    { body: [0xff], base64: "/w==" },
    { body: [0xff, 0xfe, 0xfd], base64: "//79" },
    { body: [0x7b, 0x22, 0x61, 0x22, 0x3a, 0x22, 0xff, 0x22, 0x7d], base64: "eyJhIjoi/yJ9" },
    { body: [0xc0, 0x80], base64: "wIA=" },
    { body: [0xed, 0xa0, 0x80], base64: "7aCA" },
    { body: [0xf4, 0x90, 0x80, 0x80], base64: "9JCAgA==" },
  ];
  for (const { body, base64 } of cases) {
    const record = recordOf(Uint8Array.from(body));
    assert.equal(record, `{"raw":"${base64}","raw_encoding":"base64",${BLOCK_FIELD}}`);
  }
});

test("poisonRecord() preserves any body, and ends with exactly one dead_letter field", async () => {
  const bodies = fc.oneof(
    fc.uint8Array({ maxLength: 40 }),
    documents.map((json) => bytes(json)),
  );
  await fc.assert(
    fc.property(bodies, (body) => {
      const record = recordOf(body);
      const { members = [] } = parseJson(record);
      const fields = new Map<string, Node>(members);
      assert.equal(members.at(-1)?.[0], "dead_letter");
      assert.equal(members.filter(([name]) => name === "dead_letter").length, 1);
      if (fields.get("raw_encoding")?.text === "base64" && members.length === 3) {
        const text = fields.get("raw")?.text ?? "";
        assert.deepEqual(Uint8Array.from(atob(text), (c) => c.charCodeAt(0)), body);
      } else if (members.length === 2 && members[0]?.[0] === "raw") {
        assert.equal(fields.get("raw")?.text, strictText(body));
      } else {
        // The block was appended. Without it, the record is the body up to its closing brace.
        const spliced = record.slice(0, -BLOCK_FIELD.length - 1).replace(/,$/, "");
        assert.equal(
          spliced,
          members.length === 1 ? "{" : strictText(body).trim().slice(0, -1),
        );
      }
    }),
    { numRuns: 1000 },
  );
});
