/**
 * Compares the fast handling of integers beyond 2^53 with plain references, on generated input:
 * `parseExactly()` with a reviver, `toJson()` with a replacer, and `copyAsParsed()` with a round
 * trip through JSON.
 *
 * @module
 * @level unit
 * @portable short
 */

import * as fc from "fast-check";
import assert from "node:assert/strict";
import { toJson } from "../../core/json.ts";
import { parseExactly } from "../../core/numbers.ts";
import { copyAsParsed } from "../../core/parsed_copy.ts";
import { test } from "../fixtures/harness.ts";
import { documents } from "./documents.ts";

const SEEDED = { seed: 9_007, numRuns: 1_500 };
const NAMES = ["a", "b", "2", "1", "", "__proto__", "9007199254740993"];

function parseWithReviver(text: string, onlyIfLossy: boolean): unknown {
  return JSON.parse(text, (_key: string, value: unknown, context?: { source: string }) => {
    if (typeof value !== "number" || Number.isSafeInteger(value)) return value;
    const { source } = context!;
    if (!Number.isFinite(value) || !/^-?\d+$/.test(source)) return value;
    return onlyIfLossy && source === String(value) ? value : BigInt(source);
  });
}

function writeWithReplacer(data: unknown): string {
  const { rawJSON } = JSON as unknown as { rawJSON(text: string): unknown };
  return JSON.stringify(
    data,
    (_, value) => typeof value === "bigint" ? rawJSON(`${value}`) : value,
  );
}

function outcomeOf(parse: () => unknown): unknown {
  try {
    return { value: parse() };
  } catch (error) {
    return { error: String(error) };
  }
}

function assertParsesAsReference(text: string, onlyIfLossy: boolean): void {
  assert.deepEqual(
    outcomeOf(() => parseExactly(text, onlyIfLossy)),
    outcomeOf(() => parseWithReviver(text, onlyIfLossy)),
  );
}

const integers = fc.oneof(
  fc.bigInt({ min: 2n ** 53n - 3n, max: 2n ** 53n + 8n }),
  fc.bigInt({ min: -(2n ** 53n) - 3n, max: -(2n ** 53n) + 3n }),
  fc.bigInt({ min: -(2n ** 80n), max: 2n ** 80n }),
  fc.constantFrom(0n, 7n, 10n ** 18n, 10n ** 21n),
);

const literals = fc.oneof(
  integers.map(String),
  fc.tuple(integers, fc.constantFrom(".0", ".5", "e0", "E+2", "e-9")).map((parts) =>
    parts.join("")
  ),
  fc.constantFrom("1e21", "9e15", "1e16", "-1.5e300", "1e400", "-0", "9".repeat(310), "true"),
  integers.map((integer) => JSON.stringify(`a \\": ${integer},\\`)),
);

const { json } = fc.letrec<{ json: string }>((tie) => ({
  json: fc.oneof(
    { maxDepth: 3 },
    literals,
    fc.array(tie("json"), { maxLength: 4 }).map((items) => `[${items.join(", ")}]`),
    fc.array(fc.tuple(fc.constantFrom(...NAMES), tie("json")), { maxLength: 4 })
      .map((members) => `{${members.map(([name, value]) => `"${name}":${value}`).join(",")}}`),
  ),
}));

const damagedJson = fc.tuple(json, fc.nat(), fc.constantFrom(...'0-+.e", '))
  .map(([text, position, character]) => {
    const at = position % (text.length + 1);
    return text.slice(0, at) + character + text.slice(at);
  });

const { payloads } = fc.letrec<{ value: unknown; payloads: object }>((tie) => ({
  value: fc.oneof(
    { maxDepth: 3 },
    fc.oneof(integers, fc.constantFrom(-0, 0.1, 2 ** 60, 1e21, "抹茶", "\ud800", null, true)),
    fc.constantFrom(new Date(0), { toJSON: () => 2n ** 60n }, { absent: undefined }),
    fc.array(tie("value"), { maxLength: 3 }),
    tie("payloads"),
  ),
  payloads: fc.array(fc.tuple(fc.constantFrom(...NAMES), tie("value")), { maxLength: 3 })
    .map(Object.fromEntries),
}));

test("parseExactly() returns what a reviver would, and fails with the same error", async () => {
  await fc.assert(
    fc.property(fc.oneof(json, damagedJson, documents), fc.boolean(), assertParsesAsReference),
    SEEDED,
  );
});

test("parseExactly() does not repair a malformed long number", () => {
  for (const text of ["[01234567890123456789]", "[1.e30]", "[-.5e30]", "[1e30, 1e]"]) {
    assert.throws(() => parseExactly(text), SyntaxError);
  }
});

test("toJson() writes what a replacer would, and leaves the data unchanged", async () => {
  await fc.assert(
    fc.property(payloads, (data) => {
      const before = fc.stringify(data);
      assert.equal(toJson(data, "/data"), writeWithReplacer(data));
      assert.equal(fc.stringify(data), before);
    }),
    SEEDED,
  );
});

test("a bigint does not hide a value that JSON would lose, and such data is not copied", () => {
  const cycle: unknown[] = [];
  cycle.push(cycle, cycle);
  for (const bad of [NaN, new Map(), [undefined], new Date(NaN), cycle]) {
    const data = { id: 2n ** 60n, bad };
    assert.throws(() => toJson(data, "/data"), /Cannot encode \/data\/bad/);
    assert.equal(copyAsParsed(data), undefined);
  }
  assert.throws(() => toJson({ id: 10n ** 400n }, "/data"), /beyond the range of a double/);
});

test("a copy from copyAsParsed() has the same JSON, and equals what is parsed from it", async () => {
  let copyCount = 0;
  await fc.assert(
    fc.property(payloads, (data) => {
      const copy = copyAsParsed(data);
      if (copy === undefined) return;
      copyCount++;
      const text = writeWithReplacer(data);
      assert.equal(toJson(copy, "/data"), text);
      assert.deepEqual(copy, parseWithReviver(text, false));
    }),
    SEEDED,
  );
  assert(copyCount > SEEDED.numRuns / 5, `only ${copyCount} payloads were copied`);
});
