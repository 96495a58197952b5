/**
 * The filter language: what each term matches, the errors, and a seeded fuzz of the parser.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { FilterError, parseFilter } from "@bq/core/operations";
import fc from "fast-check";
import { quoteIfNeeded } from "../../../features/operations/filter/fields.ts";
import { compileFilter } from "../../../features/operations/filter/match.ts";
import { ParsedMessage } from "../../../features/operations/model/message.ts";
import { DEFAULT_LIMITS } from "../../../core/limits.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { deadLetterBody, DLQ, redrivenBody } from "./records.ts";

const NOW_MS = 10 * 3_600_000;
const SEED = { seed: 31, numRuns: 3_000 };

function examined(body: string, beside: object = {}): ParsedMessage {
  return new ParsedMessage(DLQ, { body: bytes(body), headers: {}, ...beside }, DEFAULT_LIMITS);
}

const MESSAGES = Object.entries({
  a: examined(
    deadLetterBody("a", {
      data: '{"shop":7,"n":9007199254740993,"items":[{"sku":"X"},{"sku":"Y"}],"a.b":true}',
      block: { error: "Timeout after 30 s", exception: "App\\Slow", failed_at: NOW_MS - 7_200_000 },
    }),
    { headers: { "X-Tenant": "acme" }, key: bytes("k1") },
  ),
  b: examined(deadLetterBody("b", {
    urn: "urn:babel:mail:send",
    queue: "mail",
    data: '{"shop":"7","n":9007199254740992,"name":"Ren\\u00e9","tags":["x",null]}',
    block: { reason: "unknown_urn", attempts: 1, failed_at: NOW_MS - 60_000 },
  })),
  c: examined(redrivenBody("c", { data: '{"shop":70,"zip":"007"}' }), { state: "delayed" }),
  d: examined("not json"),
});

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

function matched(where: string): string {
  const { matches } = compileFilter(where, NOW_MS);
  return MESSAGES.filter(([, message]) => matches(message)).map(([name]) => name).join("");
}

test("a filter matches what its terms say", () => {
  const actual = Object.keys(MATCHES).map((where) => [where, matched(where)]);
  assert.deepEqual(Object.fromEntries(actual), MATCHES);
});

test("a wrong filter gets an error that marks the place", () => {
  const cases: [text: string, marked: string, why: RegExp][] = [
    ["age>1h reson:failed", "reson", /column 8: 'reson' is not a field; did you mean 'reason'/],
    ["traceId:x", "traceId", /did you mean 'trace'/],
    ["dtaa.shop:7", "dtaa", /did you mean 'data'/],
    ["shop:7", "shop", /write data\.shop/],
    ["reason: failed", " ", /expected a value/],
    ["id:a,", "", /expected a value/],
    ['error~"time out', '"time out', /closing quote is missing/],
    ['id:"a"b', "b", /a space must follow/],
    ["age>1", "1", /not a duration/],
    ["age:1h", ":", /takes > or </],
    ["attempts>many", "many", /not a number/],
    ["attempts:>2", ">2", /one operator/],
    ["attempts > 2", ">", /expected a field name directly before/],
    ["urn>3", ">", /is not a numeric field/],
    ["data:7", "data", /needs a nested name/],
    ["data.shop 7", "data.shop", /an operator and a value/],
    ["data.items[0]:7", "items[0]", /data\.items\.0/],
    ["id.x:1", "x", /no nested fields/],
    ["state:dead", "dead", /not a state/],
    ["id:a OR id:b", "OR", /list alternatives with commas/],
    ["- id:a", "-", /a term must follow/],
    ["orders*", "orders*", /specify a field/],
  ];
  for (const [text, marked, why] of cases) {
    assert.throws(() => parseFilter(text), (error) => {
      assert.ok(error instanceof FilterError && error.code === "invalid_option", text);
      assert.equal(error.text.slice(error.position, error.position + error.length), marked, text);
      assert.match(error.message, why);
      return true;
    }, text);
  }
});

test("any text is a filter that can run, or a FilterError with a place inside the text", () => {
  const pieces = fc.constantFrom(
    ..."urn data header age attempts ref error state __proto__ 1h 7 1e999 \\u00 \ud800".split(" "),
    ...":=~<>!-.,*\"'\\ \n“”",
  );
  let parsed = 0;
  const texts = fc.oneof(
    fc.array(pieces).map((all) => all.join("")),
    fc.string({ unit: "binary" }),
  );
  fc.assert(
    fc.property(texts, (text) => {
      try {
        matched(text);
        parsed++;
      } catch (error) {
        assert.ok(error instanceof FilterError, String(error));
        assert.ok(error.position >= 0 && error.position + error.length <= text.length + 1);
        assert.doesNotMatch(error.message, /\p{Cc}/u);
      }
    }),
    SEED,
  );
  assert.ok(parsed > 300 && parsed < 2_700, `${parsed} texts are filters`);
});

test("a quoted value is read back as it was", () => {
  const units = fc.constantFrom(..."a\"'\\u0 ,*\n\x1b\u202e“\udc00😀");
  fc.assert(
    fc.property(fc.string({ unit: units }), (value) => {
      assert.deepEqual(parseFilter(`cause=${quoteIfNeeded(value)}`).terms[0]!.values, [value]);
      assert.doesNotMatch(quoteIfNeeded(value), /['\p{Cc}]/u);
    }),
    SEED,
  );
});

test("a pattern of many stars ends on a long value that nearly matches", () => {
  const long = examined(redrivenBody("x", { data: `{"s":"${"a".repeat(200_000)}"}` }));
  assert.equal(compileFilter(`data.s:${"*a".repeat(500)}*b`, 0).matches(long), false);
  assert.equal(compileFilter(`data.s:${"*a".repeat(500)}`, 0).matches(long), true);
});

test("the parts of a wildcard match in order, and never share a character", () => {
  const wordsOf = (letters: string[], max: number): string[] =>
    max === 0
      ? []
      : ["", ...wordsOf(letters, max - 1)].flatMap((start) => letters.map((one) => start + one));
  const texts = wordsOf(["a", "b"], 4);
  const messages = texts.map((text) =>
    examined(redrivenBody("a", { data: JSON.stringify({ text }) }))
  );
  for (const pattern of wordsOf(["a", "b", "*"], 5)) {
    const selection = compileFilter(`data.text:${pattern}`, NOW_MS);
    const model = new RegExp(`^${pattern.replaceAll("*", ".*")}$`);
    assert.deepEqual(
      { pattern, matches: texts.filter((_, at) => selection.matches(messages[at]!)) },
      { pattern, matches: texts.filter((text) => model.test(text)) },
    );
  }
});
