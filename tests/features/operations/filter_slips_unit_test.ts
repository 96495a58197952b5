/**
 * Filters over stack traces, and the warnings about terms that select other messages than were meant.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { withoutFrames as asListed } from "../../../cli/text/frames.ts";
import { DEFAULT_LIMITS } from "../../../core/limits.ts";
import { describeCauses, formatStackFrames } from "../../../core/thrown.ts";
import { quoteIfNeeded } from "../../../features/operations/filter/fields.ts";
import { compileFilter } from "../../../features/operations/filter/match.ts";
import { withoutFrames } from "../../../features/operations/model/frames.ts";
import { ParsedMessage } from "../../../features/operations/model/message.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { deadLetterBody, DLQ } from "./records.ts";

function letter(id: string, error: string, data: object = {}): ParsedMessage {
  const body = bytes(deadLetterBody(id, { data: JSON.stringify(data), block: { error } }));
  return new ParsedMessage(DLQ, { body, headers: {} }, DEFAULT_LIMITS);
}

const NODE = "\n    at async sendMail (/app/node_modules/stripe/a.js:429:7)" +
  "\n    at listOnTimeout (node:internal/timers:588:17)\n    at /app/cut/withTimeout…";
const JAVA = "\r\n\tat shop.Timeout.run(Timeout.java:429) ~[shop.jar:1.0]\r\n\t... 12 more";
const LETTERS = [
  letter("a", `bank timeout${NODE}`, { shop: 7 }),
  letter("b", `card declined${NODE}`, { shop: 8 }),
  letter("c", `card declined${JAVA}\r\nCaused by: java.io.IOException: refused${JAVA}`, {
    shop: 9,
  }),
  letter("d", `query failed${NODE}${NODE}\n    Caused by: Error: deadlock detected in 17`, {
    note: "timeout",
  }),
  letter("e", "status 429:\n  at least one item (or more) is required\n  at 12:30:00", {
    sum: "ypeBEsobvcr6wjGzmiPcTaeG7/gUfE5yuYB3ha/uSLs=",
    path: "uploads/customers/Berlin/invoices/2026/March",
  }),
];

function select(where: string): { ids: string; warnings: string[] } {
  const selection = compileFilter(where, 0);
  const ids = LETTERS.filter((one) => selection.matches(one)).map(({ id }) => id).join("");
  return { ids, warnings: [...selection.warnings] };
}

const QUIET = {
  "error~timeout": "a",
  "error:Timeout": "a",
  "error:*TIMEOUT*": "a",
  "timeout": "ad",
  "error~429": "e",
  "error~required": "e",
  "error~30": "e",
  "error~refused": "c",
  "error~deadlock": "d",
  "error~sendMail": "abd",
  "error~/stripe/": "abd",
  "error:timeout,Timeout.java": "ac",
  'error="card declined"': "bc",
  'error!="card declined"': "ade",
  "-error~sendMail": "ce",
  "-error~timeout data.shop:7": "",
  "data.shop!=7": "bcde",
  "data.shop!=*": "abcde",
  "data.shop!=7,8 id:c": "c",
  '-error~"declined, twice"': "abcde",
  "cause~declined": "bc",
  "nowhere": "",
  "data.sum:other": "",
  "data.path:x": "",
};

for (const [where, ids] of Object.entries(QUIET)) {
  test(`the filter ${where} takes '${ids}' without a warning`, () => {
    assert.deepEqual(select(where), { ids, warnings: [] });
  });
}

const SLIPS = {
  "error~stripe": { ids: "", advised: "abd" },
  "stripe": { ids: "", advised: "abd" },
  "error:stripe,refused": { ids: "c", advised: "abd" },
  "cause~deadlock": { ids: "", advised: "d" },
  '-cause="Error: deadlock detected"': { ids: "abcde", advised: "abce" },
  "-error~declined,deadlock": { ids: "abcde", advised: "ae" },
  '-error~"detected in <n>"': { ids: "abcde", advised: "abce" },
  "-cause~deadlock,duplicate": { ids: "abcde", advised: "abce" },
  "-declined,deadlock": { ids: "abcde", advised: "ae" },
  "data.shop!=7,8": { ids: "abcde", advised: "cde" },
  "-data.shop~7,8": { ids: "abcde", advised: "cde" },
  "urn!=orders:created": { ids: "abcde", advised: "" },
  "-urn~orders:*": { ids: "abcde", advised: "" },
};

for (const [where, { ids, advised }] of Object.entries(SLIPS)) {
  test(`the filter ${where} warns, and its advice takes '${advised}'`, () => {
    const found = select(where);
    assert.deepEqual({ ids: found.ids, warnings: found.warnings.length }, { ids, warnings: 1 });
    const advice = found.warnings[0]!.split(", write ")[1]!;
    assert.deepEqual(select(advice), { ids: advised, warnings: [] });
  });
}

test("where a short trace makes `cause` ambiguous, the refusal names `error~`", () => {
  const short = letter("x", "query failed\n    Caused by: Error: deadlock");
  assert.throws(() => compileFilter("-cause~deadlock", 0).matches(short), /write error~ instead/);
});

test("a pattern around an empty variable warns", () => {
  assert.match(select("error:**").warnings.join(), /variable expand to an empty string/);
});

test("the lists of the command omit the same frames as the filter", () => {
  for (const { error } of LETTERS) assert.equal(asListed(error), withoutFrames(error));
});

test("a negation spares a word in a frame, and says so", () => {
  for (const where of ["-error~timeout", "-timeout", "-error~timeout -error~timers"]) {
    const { ids, warnings } = select(where);
    assert.equal(ids, "e");
    assert.match(warnings[0]!, /'timeout' only in a stack frame/);
  }
});

test("over real stack traces, a term and its negation never both match", async () => {
  const withTimeout = (resolve: (error: Error) => void) =>
    setTimeout(() => resolve(new Error("card declined", { cause: new Error("status 429") })));
  const thrown = [
    await new Promise(withTimeout),
    await Promise.resolve("{").then(JSON.parse).catch((error) => error),
    await Promise.resolve().then(() => new URL("no url")).catch((error) => error),
    await Promise.any([Promise.reject(new Error("bank timeout"))]).catch((error) => error),
  ];
  assert.notEqual(formatStackFrames(thrown[0]), "");
  const errors = thrown.map((error) =>
    error.message + formatStackFrames(error) + describeCauses(error)
  );
  const letters = errors.flatMap((error) => [error, error.replaceAll("\n", "\r\n")])
    .map((error) => letter("x", error)).concat(LETTERS);
  const pieces = letters.flatMap(({ error }) =>
    [/\w+/g, /[A-Z]?[a-z]+/g, /\S+/g, /.+/g].flatMap((piece) => error.match(piece) ?? [])
  );
  const value = fc.constantFrom(...pieces).map(quoteIfNeeded);
  const term = fc.oneof(
    fc.tuple(fc.constantFrom("error~", "error:", "error=", "fingerprint~"), value)
      .map((parts) => parts.join("")),
    fc.tuple(value, value).map((values) => `error:${values}`),
    value.map((text) => text.startsWith('"') ? text : `"${text}"`),
  );
  fc.assert(
    fc.property(term, (where) => {
      const both = [compileFilter(where, 0), compileFilter(`-${where}`, 0)];
      return !letters.some((one) => both.every((selection) => selection.matches(one)));
    }),
    { seed: 123, numRuns: 1_000 },
  );
});
