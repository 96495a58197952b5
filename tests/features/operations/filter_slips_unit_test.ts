/**
 * Tests how filters search stack traces, and how they warn of _slips_: valid terms that probably do
 * not select what their author meant (`features/operations/filter/term.ts` and `slips.ts`).
 *
 * The five dead letters have the ids `a` to `e`, so the selection "ad" means `a` and `d`. A search
 * for a plain word or number ignores stack frames, unless it is negated.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { DEFAULT_LIMITS } from "../../../core/limits.ts";
import { describeCauses, formatStackFrames } from "../../../core/thrown.ts";
import { quoteIfNeeded } from "../../../features/operations/filter/fields.ts";
import { compileFilter } from "../../../features/operations/filter/match.ts";
import { ParsedMessage } from "../../../features/operations/model/message.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { deadLetterBody, DLQ } from "./records.ts";

function deadLetter(id: string, error: string, data: object = {}): ParsedMessage {
  const body = bytes(deadLetterBody(id, { data: JSON.stringify(data), block: { error } }));
  return new ParsedMessage(DLQ, { body, headers: {} }, DEFAULT_LIMITS);
}

const NODE_FRAMES = "\n    at async sendMail (/app/node_modules/stripe/a.js:429:7)" +
  "\n    at listOnTimeout (node:internal/timers:588:17)\n    at /app/cut/withTimeout…";
const JAVA_FRAMES = "\r\n\tat shop.Timeout.run(Timeout.java:429) ~[shop.jar:1.0]\r\n\t... 12 more";
const DEAD_LETTERS = [
  deadLetter("a", `bank timeout${NODE_FRAMES}`, { shop: 7 }),
  deadLetter("b", `card declined${NODE_FRAMES}`, { shop: 8 }),
  deadLetter(
    "c",
    `card declined${JAVA_FRAMES}\r\nCaused by: java.io.IOException: refused${JAVA_FRAMES}`,
    {
      shop: 9,
    },
  ),
  deadLetter(
    "d",
    `query failed${NODE_FRAMES}${NODE_FRAMES}\n    Caused by: Error: deadlock detected in 17`,
    {
      note: "timeout",
    },
  ),
  // These lines resemble stack frames, and these values resemble ciphertext.
  deadLetter("e", "status 429:\n  at least one item (or more) is required\n  at 12:30:00", {
    sum: "ypeBEsobvcr6wjGzmiPcTaeG7/gUfE5yuYB3ha/uSLs=",
    path: "uploads/customers/Berlin/invoices/2026/March",
  }),
];

function select(where: string): { ids: string; warnings: string[] } {
  const selection = compileFilter(where, 0);
  const ids = DEAD_LETTERS.filter((letter) => selection.matches(letter)).map(({ id }) => id).join(
    "",
  );
  return { ids, warnings: [...selection.warnings] };
}

/** Maps each filter to the ids that it selects. */
const FILTERS_WITHOUT_WARNING = {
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

for (const [where, ids] of Object.entries(FILTERS_WITHOUT_WARNING)) {
  test(`the filter ${where} selects '${ids}' without a warning`, () => {
    assert.deepEqual(select(where), { ids, warnings: [] });
  });
}

/** `ids` is what the slip selects. `suggestedIds` is what the filter in its warning selects. */
const SLIPS = {
  "error~stripe": { ids: "", suggestedIds: "abd" },
  "stripe": { ids: "", suggestedIds: "abd" },
  "error:stripe,refused": { ids: "c", suggestedIds: "abd" },
  "cause~deadlock": { ids: "", suggestedIds: "d" },
  '-cause="Error: deadlock detected"': { ids: "abcde", suggestedIds: "abce" },
  "-error~declined,deadlock": { ids: "abcde", suggestedIds: "ae" },
  '-error~"detected in <n>"': { ids: "abcde", suggestedIds: "abce" },
  "-cause~deadlock,duplicate": { ids: "abcde", suggestedIds: "abce" },
  "-declined,deadlock": { ids: "abcde", suggestedIds: "ae" },
  "data.shop!=7,8": { ids: "abcde", suggestedIds: "cde" },
  "-data.shop~7,8": { ids: "abcde", suggestedIds: "cde" },
  "urn!=orders:created": { ids: "abcde", suggestedIds: "" },
  "-urn~orders:*": { ids: "abcde", suggestedIds: "" },
};

for (const [where, { ids, suggestedIds }] of Object.entries(SLIPS)) {
  test(`the filter ${where} warns, and suggests a filter that selects '${suggestedIds}'`, () => {
    const found = select(where);
    assert.equal(found.ids, ids);
    assert.equal(found.warnings.length, 1);
    const suggestedFilter = found.warnings[0]!.split(", write ")[1]!;
    assert.deepEqual(select(suggestedFilter), { ids: suggestedIds, warnings: [] });
  });
}

test("'cause' ignores the causes of a short stack trace too, and the warning suggests 'error:'", () => {
  const short = deadLetter("x", "query failed\n    Caused by: Error: deadlock");
  const filter = compileFilter("-cause~deadlock", 0);
  assert.equal(filter.matches(short), true);
  assert.match([...filter.warnings].join(), /"Caused by" lines.*write -error:/);
});

test("the pattern ** warns that a variable may have expanded to an empty string", () => {
  assert.match(select("error:**").warnings.join(), /variable expand to an empty string/);
});

for (const where of ["-error~timeout", "-timeout", "-error~timeout -error~timers"]) {
  test(`the filter ${where} also excludes matches in stack frames, and warns`, () => {
    const { ids, warnings } = select(where);
    assert.equal(ids, "e");
    assert.match(warnings[0]!, /'timeout' only in a stack frame/);
  });
}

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
    .map((error) => deadLetter("x", error)).concat(DEAD_LETTERS);

  // Build terms from the errors' own words, camel-case parts, tokens and lines.
  const pieces = letters.flatMap(({ error }) =>
    [/\w+/g, /[A-Z]?[a-z]+/g, /\S+/g, /.+/g].flatMap((pattern) => error.match(pattern) ?? [])
  );
  const value = fc.constantFrom(...pieces).map(quoteIfNeeded);
  const term = fc.oneof(
    fc.tuple(fc.constantFrom("error~", "error:", "error=", "fingerprint~"), value)
      .map((parts) => parts.join("")),
    fc.tuple(value, value).map((values) => `error:${values}`),
    value.map((text) => text.startsWith('"') ? text : `"${text}"`),
  );
  await fc.assert(
    fc.property(term, (where) => {
      const termAndNegation = [compileFilter(where, 0), compileFilter(`-${where}`, 0)];
      return !letters.some((letter) =>
        termAndNegation.every((selection) => selection.matches(letter))
      );
    }),
    { seed: 123, numRuns: 1_000 },
  );
});
