/**
 * Tests the filter language (`features/operations/filter/`): what each term matches, the errors for
 * invalid filters, and a seeded fuzz of the parser.
 *
 * The four sample messages are named `a` to `d`, so the selection "ac" means `a` and `c`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { FilterError, parseFilter } from "@bq/core/operations";
import * as fc from "fast-check";
import { quoteIfNeeded } from "../../../features/operations/filter/fields.ts";
import { compileFilter } from "../../../features/operations/filter/match.ts";
import { ParsedMessage } from "../../../features/operations/model/message.ts";
import { DEFAULT_LIMITS } from "../../../core/limits.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { deadLetterBody, DLQ, redrivenBody } from "./records.ts";

const NOW_MS = 10 * 3_600_000;
const FUZZ_OPTIONS = { seed: 31, numRuns: 3_000 };

function parseMessage(body: string, brokerFields: object = {}): ParsedMessage {
  return new ParsedMessage(
    DLQ,
    { body: bytes(body), headers: {}, ...brokerFields },
    DEFAULT_LIMITS,
  );
}

const MESSAGES = Object.entries({
  a: parseMessage(
    deadLetterBody("a", {
      data: '{"shop":7,"n":9007199254740993,"items":[{"sku":"X"},{"sku":"Y"}],"a.b":true}',
      block: { error: "Timeout after 30 s", exception: "App\\Slow", failed_at: NOW_MS - 7_200_000 },
    }),
    { headers: { "X-Tenant": "acme" }, key: bytes("k1") },
  ),
  b: parseMessage(deadLetterBody("b", {
    urn: "urn:babel:mail:send",
    queue: "mail",
    data: '{"shop":"7","n":9007199254740992,"name":"Ren\\u00e9","tags":["x",null]}',
    block: { reason: "unknown_urn", attempts: 1, failed_at: NOW_MS - 60_000 },
  })),
  c: parseMessage(redrivenBody("c", { data: '{"shop":70,"zip":"007"}' }), { state: "delayed" }),
  d: parseMessage("not json"),
});

/** Maps each filter to the names of the messages that it selects. */
const MATCHES: Readonly<Record<string, string>> = {
  "": "abcd",
  "urn:orders:*": "ac",
  "urn:babel:orders:created": "ac",
  "urn:urn:babel:mail:send": "b",
  "urn:orders": "",
  "urn=orders:created": "",
  "job:*:send": "b",
  "-urn:*": "d",
  "reason:failed,unknown_urn": "ab",
  'reason:""': "cd",
  "reason!=failed": "bcd",
  "-reason!=failed": "a",
  "data.shop:7": "ab",
  "data.shop:7*": "abc",
  "data.shop>7": "c",
  "data.shop<=7": "ab",
  "data.zip:007": "c",
  "data.zip:7": "",
  "data.n:9007199254740993": "a",
  "data.n:9007199254740992": "b",
  "data.n>9007199254740992": "a",
  "data.items.sku:Y": "a",
  "data.items.0.sku:Y": "",
  "data.items.1.sku:Y": "a",
  "data.items.length:2": "",
  "data.tags:x data.tags:null": "b",
  'data."a.b":true': "a",
  "data.constructor:*": "",
  "data~rené": "b",
  "meta.lang:php": "abc",
  "error~TIMEOUT": "a",
  "error:timeout": "a",
  "error:'after * s'": "a",
  "error:“no JSON”": "d",
  'cause="Timeout after <n> s"': "a",
  'exception:"App\\Slow"': "a",
  "age>1h": "ac",
  "age>1h59m age<=2h": "a",
  "age<90s": "b",
  "attempts>2": "a",
  "attempts:0": "cd",
  "id:a,c trace:t-a": "a",
  "queue:mail": "b",
  "queue:orders.dlq": "abcd",
  "key:k1 header.x-tenant:acme": "a",
  "-header.x-tenant:*": "bcd",
  "state:delayed": "c",
  "RENÉ": "b",
  '"not json"': "d",
  "!t-a -t-b": "cd",
  "urn:orders:* reason:failed data.shop:7 error~timeout age>1h id:a": "a",
};

function selectNames(where: string): string {
  const { matches } = compileFilter(where, NOW_MS);
  return MESSAGES.filter(([, message]) => matches(message)).map(([name]) => name).join("");
}

for (const [where, names] of Object.entries(MATCHES)) {
  test(`the filter '${where}' selects ${names === "" ? "nothing" : `'${names}'`}`, () => {
    assert.equal(selectNames(where), names);
  });
}

/** As a number, each of these neighbours would be 9007199254740992. */
const SHOP_IDS = ["9007199254740992", "9007199254740993"];

const LONG_INTEGER_TERMS = [
  { term: "shop.id:9007199254740993", selected: ["9007199254740993"] },
  { term: "shop.id:9007199254740992", selected: ["9007199254740992"] },
  { term: "shop.id!=9007199254740993", selected: ["9007199254740992"] },
  { term: "shop.id>9007199254740992", selected: ["9007199254740993"] },
  { term: "shop.id:*993", selected: ["9007199254740993"] },
  { term: "shop~993", selected: ["9007199254740993"] },
];

for (const field of ["data", "meta"]) {
  for (const { term, selected } of LONG_INTEGER_TERMS) {
    test(`the filter '${field}.${term}' compares every digit of an integer beyond 2^53`, () => {
      const { matches } = compileFilter(`${field}.${term}`, NOW_MS);
      const messageOf = (id: string): ParsedMessage =>
        parseMessage(`{"job":"urn:babel:orders:created","${field}":{"shop":{"id":${id}}}}`);
      assert.deepEqual(SHOP_IDS.filter((id) => matches(messageOf(id))), selected);
    });
  }
}

/** `marked` is the part of the filter that the error's `position` and `length` point to. */
const INVALID_FILTERS = [
  {
    where: "age>1h reson:failed",
    marked: "reson",
    message: /column 8: 'reson' is not a field; did you mean 'reason'/,
  },
  { where: "traceId:x", marked: "traceId", message: /did you mean 'trace'/ },
  { where: "dtaa.shop:7", marked: "dtaa", message: /did you mean 'data'/ },
  { where: "shop:7", marked: "shop", message: /write data\.shop/ },
  { where: "reason: failed", marked: " ", message: /expected a value/ },
  { where: "id:a,", marked: "", message: /expected a value/ },
  { where: 'error~"time out', marked: '"time out', message: /closing quote is missing/ },
  { where: 'id:"a"b', marked: "b", message: /a space must follow/ },
  { where: "age>1", marked: "1", message: /not a duration/ },
  { where: "age:1h", marked: ":", message: /takes > or </ },
  { where: "attempts>many", marked: "many", message: /not a number/ },
  { where: "attempts:>2", marked: ">2", message: /one operator/ },
  { where: "attempts > 2", marked: ">", message: /expected a field name directly before/ },
  { where: "urn>3", marked: ">", message: /is not a numeric field/ },
  { where: "data:7", marked: "data", message: /needs a nested name/ },
  { where: "data.shop 7", marked: "data.shop", message: /an operator and a value/ },
  { where: "data.items[0]:7", marked: "items[0]", message: /data\.items\.0/ },
  { where: "id.x:1", marked: "x", message: /no nested fields/ },
  { where: "state:dead", marked: "dead", message: /not a state/ },
  { where: "id:a OR id:b", marked: "OR", message: /list alternatives with commas/ },
  { where: "- id:a", marked: "-", message: /a term must follow/ },
  { where: "orders*", marked: "orders*", message: /specify a field/ },
];

for (const { where, marked, message } of INVALID_FILTERS) {
  test(`parseFilter() rejects '${where}' with an error that points to '${marked}'`, () => {
    assert.throws(() => parseFilter(where), (error) => {
      assert.ok(error instanceof FilterError, String(error));
      assert.equal(error.code, "invalid_option");
      assert.equal(error.text.slice(error.position, error.position + error.length), marked);
      assert.match(error.message, message);
      return true;
    });
  });
}

test("any text either runs as a filter, or throws a printable FilterError that points into it", async () => {
  const pieces = fc.constantFrom(
    ..."urn data header age attempts ref error state __proto__ 1h 7 1e999 \\u00 \ud800".split(" "),
    ...":=~<>!-.,*\"'\\ \n“”",
  );
  let validCount = 0;
  const texts = fc.oneof(
    fc.array(pieces).map((all) => all.join("")),
    fc.string({ unit: "binary" }),
  );
  await fc.assert(
    fc.property(texts, (text) => {
      try {
        selectNames(text);
        validCount++;
      } catch (error) {
        assert.ok(error instanceof FilterError, String(error));
        assert.ok(
          error.position >= 0 && error.position + error.length <= text.length + 1,
          `the error marks ${error.length} characters at ${error.position}, of ${text.length}`,
        );
        assert.doesNotMatch(error.message, /\p{Cc}/u);
      }
    }),
    FUZZ_OPTIONS,
  );
  // Valid and invalid filters must each make up more than a tenth of the 3,000 texts.
  assert.ok(validCount > 300 && validCount < 2_700, `${validCount} texts are valid filters`);
});

test("quoteIfNeeded() round-trips a value, and emits no single quote or control character", async () => {
  const units = fc.constantFrom(..."a\"'\\u0 ,*\n\x1b\u202e“\udc00😀");
  await fc.assert(
    fc.property(fc.string({ unit: units }), (value) => {
      assert.deepEqual(parseFilter(`cause=${quoteIfNeeded(value)}`).terms[0]!.values, [value]);
      assert.doesNotMatch(quoteIfNeeded(value), /['\p{Cc}]/u);
    }),
    FUZZ_OPTIONS,
  );
});

test("a pattern with 500 wildcards does not hang on a long value that nearly matches", () => {
  const long = parseMessage(redrivenBody("x", { data: `{"s":"${"a".repeat(200_000)}"}` }));
  assert.equal(compileFilter(`data.s:${"*a".repeat(500)}*b`, 0).matches(long), false);
  assert.equal(compileFilter(`data.s:${"*a".repeat(500)}`, 0).matches(long), true);
});

test("the parts of a wildcard match in order, and never share a character", () => {
  // Returns every word of 1 to `max` letters.
  const wordsOf = (letters: string[], max: number): string[] =>
    max === 0
      ? []
      : ["", ...wordsOf(letters, max - 1)].flatMap((start) =>
        letters.map((letter) => start + letter)
      );
  const texts = wordsOf(["a", "b"], 4);
  const messages = texts.map((text) =>
    parseMessage(redrivenBody("a", { data: JSON.stringify({ text }) }))
  );
  for (const pattern of wordsOf(["a", "b", "*"], 5)) {
    const selection = compileFilter(`data.text:${pattern}`, NOW_MS);
    const model = new RegExp(`^${pattern.replaceAll("*", ".*")}$`);
    assert.deepEqual(
      { pattern, matches: texts.filter((_, index) => selection.matches(messages[index]!)) },
      { pattern, matches: texts.filter((text) => model.test(text)) },
    );
  }
});
