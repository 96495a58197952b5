/**
 * Compares `validateSchema()` with a slow, plain validator, on generated schemas and values.
 * Contract: C278–C285.
 *
 * @module
 * @level unit
 * @portable short
 */

import * as fc from "fast-check";
import assert from "node:assert/strict";
import { BabelQueue, memory } from "../../../mod.ts";
import { mapProvider, schema, validateSchema } from "../../../features/schema/mod.ts";
import { test } from "../../fixtures/harness.ts";

type Rules = {
  const?: unknown;
  enum?: unknown[];
  type?: string | string[];
  required?: string[];
  properties?: Record<string, Rules>;
  additionalProperties?: boolean;
  items?: Rules;
  minLength?: number;
  maxLength?: number;
  minimum?: number;
};

const REASONS = new Map([
  ["object", "not_an_object"],
  ["array", "not_an_array"],
  ["string", "not_a_string"],
  ["integer", "not_an_integer"],
  ["number", "not_a_number"],
  ["boolean", "not_a_boolean"],
  ["null", "not_null"],
]);

function typeNamesOf(value: unknown): string[] {
  if (value === null) return ["null"];
  if (Array.isArray(value)) return ["array"];
  const isInteger = typeof value === "bigint" || Number.isInteger(value);
  return isInteger ? ["integer", "number"] : [typeof value];
}

/** Yields every violation, in the contract's order. The generated constants are all primitives. */
function* violationsOf(rules: Rules, value: unknown, path: string): Generator<string, undefined> {
  const here = (reason: string): string => `${path || "<root>"}: ${reason}`;
  const pathOf = (name: string): string => path === "" ? name : `${path}.${name}`;
  const plain = typeof value === "bigint" ? Number(value) : value;
  if ("const" in rules && rules.const !== plain) yield here("wrong_const");
  if (rules.enum?.includes(plain) === false) yield here("not_in_enum");
  const types = [rules.type ?? []].flat().filter((name) => REASONS.has(name));
  if (types.length === 0) return;
  if (!typeNamesOf(value).some((name) => types.includes(name))) {
    yield here(types.length === 1 ? REASONS.get(types[0]!)! : "not_in_types");
  } else if (typeof plain === "string") {
    if ([...plain].length < (rules.minLength ?? 0)) yield here("below_min_length");
    if ([...plain].length > (rules.maxLength ?? Infinity)) yield here("above_max_length");
  } else if (typeof plain === "number") {
    if (plain < (rules.minimum ?? -Infinity)) yield here("below_minimum");
  } else if (Array.isArray(plain)) {
    for (const [index, item] of plain.entries()) {
      yield* violationsOf(rules.items ?? {}, item, `${path}[${index}]`);
    }
  } else if (typeof plain === "object" && plain !== null) {
    for (const name of rules.required ?? []) {
      if (!Object.hasOwn(plain, name)) yield `${pathOf(name) || "<root>"}: missing_required`;
    }
    const properties = new Map(Object.entries(rules.properties ?? {}));
    for (const [name, member] of Object.entries(plain)) {
      if (member === undefined && !rules.required?.includes(name)) continue;
      if (properties.has(name)) yield* violationsOf(properties.get(name)!, member, pathOf(name));
      else if (rules.additionalProperties === false) {
        yield `${pathOf(name) || "<root>"}: additional_not_allowed`;
      }
    }
  }
}

const names = fc.constantFrom("a", "0", "", "toString", "__proto__");
const constants = fc.constantFrom("a", "😀", 1, 1.5, true, null);
const typeNames = fc.constantFrom(...REASONS.keys(), "date", "toString");
const lengths = fc.constantFrom(0, 1, 1.5, 2, 3);
const strings = fc.array(fc.constantFrom("a", "😀", "\ud83d"), { maxLength: 4 })
  .map((characters) => characters.join(""));

/** A schema with a value whose shape mostly fits it, so that the checks reach the inner levels. */
type Pair = readonly [rules: Rules, value: unknown];

const { pairs } = fc.letrec<{ pairs: Pair }>((tie) => ({
  pairs: fc.oneof(
    { maxDepth: 3 },
    fc.tuple(
      fc.oneof(
        fc.record({ const: constants, enum: fc.array(constants) }, { requiredKeys: [] }),
        fc.record({ type: fc.oneof(typeNames, fc.array(typeNames)), minimum: lengths }),
      ),
      fc.oneof(constants, fc.constantFrom(1n, 2n ** 60n, -1, undefined, [], {})),
    ),
    fc.tuple(
      fc.record({ type: fc.constant("string"), minLength: lengths, maxLength: lengths }),
      strings,
    ),
    fc.array(tie("pairs"), { minLength: 1, maxLength: 3 }).map((items): Pair => [
      { type: "array", items: items[0]![0] },
      items.map(([, value]) => value),
    ]),
    fc.tuple(
      fc.array(fc.tuple(names, tie("pairs")), { maxLength: 3 }),
      fc.array(names, { maxLength: 1 }),
      fc.boolean(),
      fc.nat(1),
    ).map(([members, required, additionalProperties, unlistedCount]): Pair => {
      const listed = members.slice(unlistedCount).map(([name, [rules]]) => [name, rules]);
      return [
        { type: "object", required, additionalProperties, properties: Object.fromEntries(listed) },
        Object.fromEntries(members.map(([name, [, value]]) => [name, value])),
      ];
    }),
  ),
}));

test("validateSchema() reports the first violation that a plain validator finds", async () => {
  const reasons = new Set<string | undefined>();
  await fc.assert(
    fc.property(pairs, fc.constantFrom("", "order"), ([rules, value], path) => {
      const expected = violationsOf(rules, value, path).next().value;
      assert.equal(validateSchema(rules, value, path), expected ?? null);
      reasons.add(expected?.split(": ")[1]);
    }),
    { seed: 2_787, numRuns: 5_000 },
  );
  assert.equal(reasons.size, 16, "the input must reach all 15 reasons, and valid data");
});

test("validateSchema() sees a schema that is edited in place", () => {
  const rules = { type: "string", maxLength: 2 };
  assert.equal(validateSchema(rules, "ab"), null);
  rules.maxLength = 1;
  assert.equal(validateSchema(rules, "ab"), "<root>: above_max_length");
});

test("a publish checks the value that it sends, even if a getter changes it", async () => {
  const urn = "urn:babel:orders:created";
  const bq = new BabelQueue(memory(), { deadLetter: true });
  bq.use(schema(mapProvider({ [urn]: { type: "object", properties: { reads: { const: 1 } } } })));
  let reads = 0;
  await bq.publish(urn, {
    get reads(): number {
      return ++reads;
    },
  });
  const received: unknown[] = [];
  bq.handle(urn, (data) => void received.push(data));
  await bq.consume({ waitMs: 0 });
  await bq.close();
  assert.deepEqual(received, [{ reads: 1 }]);
});
