/**
 * The payload validator and the providers of `@bq/core/schema`. Contract: C277–C285, C287–C289.
 *
 * @module
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import {
  check,
  directoryProvider,
  type JsonSchema,
  mapProvider,
  validate,
  validateSchema,
  wrap,
} from "../../schema/mod.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

/** A schema, data, and the first violation or null. */
const ROWS: readonly (readonly [string, JsonSchema, unknown, string | null])[] = [
  ["no type: nothing else is looked at", { minLength: 3, minimum: 3 }, "a", null],
  ["an unknown type is ignored", { type: "date" }, 5, null],
  ["a list of types is ignored", { type: ["string"] }, 5, null],
  ["an inherited name is no type", { type: "toString" }, 5, null],
  ["const comes before enum", { const: 1, enum: [2] }, 3, "<root>: wrong_const"],
  ["enum comes before type", { enum: [2], type: "string" }, 3, "<root>: not_in_enum"],
  ["const null", { const: null }, 0, "<root>: wrong_const"],
  ["const: members in another order", { const: { a: 1, b: [1, { c: null }] } }, {
    b: [1, { c: null }],
    a: 1,
  }, null],
  ["const: one member more", { const: { a: 1 } }, { a: 1, b: 1 }, "<root>: wrong_const"],
  [
    "const: an inherited member is none",
    { const: { toString: 1 } },
    { a: 1 },
    "<root>: wrong_const",
  ],
  ["const: a list is no object", { const: {} }, [], "<root>: wrong_const"],
  ["enum is strict about types", { enum: ["1"] }, 1, "<root>: not_in_enum"],
  ["enum: numbers compare by value", { enum: [1] }, 1n, null],
  ["an integer without a fraction", { type: "integer" }, 1.0, null],
  ["an integer with a fraction", { type: "integer" }, 1.5, "<root>: not_an_integer"],
  ["a bigint is an integer", { type: "integer", minimum: 5 }, 9007199254740993n, null],
  ["a bigint below the minimum", { type: "number", minimum: 5 }, 4n, "<root>: below_minimum"],
  ["a boolean is no number", { type: "number" }, true, "<root>: not_a_number"],
  ["a boolean is no integer", { type: "integer" }, false, "<root>: not_an_integer"],
  ["null is no string", { type: "string" }, null, "<root>: not_a_string"],
  [
    "every other keyword is ignored",
    {
      type: "object",
      $ref: "#/definitions/none",
      properties: {
        s: { type: "string", maxLength: 1, pattern: "^a$", format: "email" },
        n: { type: "number", maximum: 1, exclusiveMinimum: 9, multipleOf: 7 },
        l: { type: "array", minItems: 5, maxItems: 0, uniqueItems: true, contains: false },
      },
      anyOf: [false],
      allOf: [{ type: "null" }],
      oneOf: [],
      not: {},
      if: {},
      then: false,
      minProperties: 9,
      patternProperties: { "": { type: "null" } },
      propertyNames: false,
      dependencies: { s: ["gone"] },
    },
    { s: "long", n: 5, l: [1, 1] },
    null,
  ],
  ["minimum itself", { type: "number", minimum: 0 }, 0, null],
  ["minimum of a string is ignored", { type: "string", minimum: 5 }, "a", null],
  ["null", { type: "null" }, 0, "<root>: not_null"],
  ["no boolean", { type: "boolean" }, "true", "<root>: not_a_boolean"],
  ["a list is no object", { type: "object" }, [], "<root>: not_an_object"],
  ["an object is no list", { type: "array" }, {}, "<root>: not_an_array"],
  ["an item", { type: "array", items: { type: "string" } }, ["a", 1], "[1]: not_a_string"],
  ["tuple items are ignored", { type: "array", items: [{ type: "string" }] }, [1], null],
  [
    "required goes first, in its own order",
    { type: "object", required: ["b", "a"], properties: { c: { type: "string" } } },
    { c: 1 },
    "b: missing_required",
  ],
  [
    "then members in the order of the data",
    { type: "object", properties: { a: { type: "string" }, b: { type: "string" } } },
    { b: 1, a: 1 },
    "b: not_a_string",
  ],
  ["an inherited member is not there", { type: "object", required: ["toString"] }, {
    a: 1,
  }, "toString: missing_required"],
  ["an inherited property has no schema", { type: "object", additionalProperties: false }, {
    toString: 1,
  }, "toString: additional_not_allowed"],
  [
    "only false closes",
    { type: "object", additionalProperties: { type: "string" } },
    { a: 1 },
    null,
  ],
  [
    "paths of members and items",
    {
      type: "object",
      properties: {
        items: { type: "array", items: { type: "object", required: ["sku"] } },
      },
    },
    { items: [{ sku: 1 }, {}] },
    "items[1].sku: missing_required",
  ],
  [
    "length counts code points",
    { type: "string", minLength: 2 },
    "\u{1F600}",
    "<root>: below_min_length",
  ],
  ["a lone surrogate counts as one", { type: "string", minLength: 1 }, "\ud800", null],
];

for (const [name, schema, data, expected] of ROWS) {
  test(`validateSchema(): ${name}`, () => {
    assert.equal(validateSchema(schema, data), expected);
  });
}

test("validateSchema() sees an own member '__proto__' of the data", () => {
  const data: unknown = JSON.parse('{"__proto__": {"a": 1}}');
  const closed = { type: "object", additionalProperties: false };
  assert.equal(validateSchema(closed, data), "__proto__: additional_not_allowed");
});

test("a provider may be asynchronous", async () => {
  const schemas = {
    schemaFor: (urn: string) => Promise.resolve(urn === URN ? { type: "object" } : undefined),
  };
  assert.equal(await check(schemas, URN, 5), "<root>: not_an_object");
  assert.equal(await check(schemas, "urn:other", 5), null);
});

test("mapProvider() takes schemas as objects and as text", async () => {
  const schemas = mapProvider({ [URN]: '{"type":"object","required":["order_id"]}' });
  assert.equal(await check(schemas, URN, {}), "order_id: missing_required");
  assert.equal(await check(schemas, URN, { order_id: 1 }), null);
  assert.equal(await check(schemas, "urn:babel:orders:paid", 5), null);
  assert.equal(await check(schemas, "toString", 5), null);
});

for (const bad of ["", "[]", "null", "5", "{", []] as unknown[]) {
  test(`mapProvider() refuses the schema ${JSON.stringify(bad)} and names its URN`, () => {
    const schemas = { [URN]: bad as JsonSchema };
    assert.throws(() => mapProvider(schemas), { code: "invalid_option", message: new RegExp(URN) });
  });
}

test("validate() throws the URN and the violation", async () => {
  const schemas = mapProvider({ [URN]: { type: "object" } });
  await validate(schemas, URN, {});
  await assert.rejects(validate(schemas, URN, []), {
    name: "InvalidPayloadError",
    code: "invalid_payload",
    urn: URN,
    violation: "<root>: not_an_object",
  });
});

test("wrap() runs the handler only for data that the schema accepts", async () => {
  const schemas = mapProvider({ [URN]: { type: "object", required: ["order_id"] } });
  const seen: unknown[] = [];
  const handler = wrap(schemas, (envelope: { job: string; data: unknown }) => {
    seen.push(envelope.data);
    return seen.length;
  });
  assert.equal(await handler({ job: URN, data: { order_id: 1 } }), 1);
  await assert.rejects(handler({ job: URN, data: {} }), { code: "invalid_payload" });
  assert.deepEqual(seen, [{ order_id: 1 }]);
});

test("a provider's error reaches the caller", async () => {
  const broken = { schemaFor: () => Promise.reject(new Error("registry is down")) };
  await assert.rejects(validate(broken, URN, {}), /registry is down/);
});

function inFolder(run: (folder: string) => void): void {
  mkdirSync(".out", { recursive: true });
  const folder = mkdtempSync(join(".out", "schema-"));
  try {
    run(folder);
  } finally {
    rmSync(folder, { recursive: true });
  }
}

test("directoryProvider() reads a registry and its files when they are asked for", () => {
  inFolder((folder) => {
    const path = join(folder, "registry.json");
    writeFileSync(
      path,
      JSON.stringify({
        schemas: [
          { urn: URN, schema: "first.json" },
          { urn: "urn:late", schema: "late.json", owner: "team", status: "active" },
          { urn: "urn:bad", schema: "bad.json" },
          { urn: "", schema: "x.json" },
          { urn: "urn:none" },
          null,
          { urn: URN, schema: "./order.json" },
        ],
      }),
    );
    writeFileSync(join(folder, "order.json"), '{"type":"object"}');
    writeFileSync(join(folder, "bad.json"), "[]");
    const schemas = directoryProvider(path);
    assert.deepEqual(schemas.schemaFor(URN), { type: "object" });
    assert.equal(schemas.schemaFor(URN), schemas.schemaFor(URN));
    assert.equal(schemas.schemaFor("urn:none"), undefined);
    assert.throws(() => schemas.schemaFor("urn:late"), {
      code: "invalid_option",
      message: /'urn:late'.*late\.json/,
    });
    writeFileSync(join(folder, "late.json"), "{}");
    const absolute = resolve(join(folder, "order.json"));
    const other = join(folder, "absolute.json");
    writeFileSync(other, JSON.stringify({ schemas: [{ urn: URN, schema: absolute }] }));
    assert.deepEqual(directoryProvider(other).schemaFor(URN), { type: "object" });
    assert.deepEqual(schemas.schemaFor("urn:late"), {});
    assert.throws(() => schemas.schemaFor("urn:bad"), { code: "invalid_option" });
  });
});

test("directoryProvider() refuses a missing or invalid registry", () => {
  inFolder((folder) => {
    const path = join(folder, "registry.json");
    assert.throws(() => directoryProvider(path), { code: "invalid_option", message: /registry/ });
    for (const text of ["", "[]", "{}", '{"schemas":{}}']) {
      writeFileSync(path, text);
      assert.throws(() => directoryProvider(path), { code: "invalid_option", message: /registry/ });
    }
  });
});
