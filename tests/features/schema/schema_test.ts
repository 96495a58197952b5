/**
 * Tests the payload validator and the schema providers (`features/schema/`). Contract: C277–C285,
 * C287–C289.
 *
 * A _provider_ returns the JSON Schema for a URN. A _registry_ is a file that maps URNs to schema
 * files. A _violation_ is the first rule that the data breaks, written as `path: code`.
 *
 * @module
 * @level quick
 * @portable long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { z } from "zod";
import { sensitivePaths } from "../../../gdpr/mod.ts";
import {
  check,
  directoryProvider,
  type JsonSchema,
  mapProvider,
  schema,
  standardSchema,
  validate,
  validateSchema,
  wrap,
} from "../../../features/schema/mod.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";

interface ValidationCase {
  readonly what: string;
  readonly schema: JsonSchema;
  readonly data: unknown;
  /** Null if the data is valid. */
  readonly violation: string | null;
}

const VALIDATION_CASES: readonly ValidationCase[] = [
  {
    what: "ignores bounds if the schema has no type",
    schema: { minLength: 3, minimum: 3 },
    data: "a",
    violation: null,
  },
  { what: "ignores an unknown type", schema: { type: "date" }, data: 5, violation: null },
  {
    what: "rejects a type that is not in the list of types",
    schema: { type: ["string", "null"] },
    data: 1,
    violation: "<root>: not_in_types",
  },
  {
    what: "accepts a type that is in the list of types",
    schema: { type: ["string", "null"] },
    data: null,
    violation: null,
  },
  {
    what: "applies a minimum alongside a list of types",
    schema: { type: ["null", "integer"], minimum: 1 },
    data: 0,
    violation: "<root>: below_minimum",
  },
  {
    what: "skips an unknown name in a list of types",
    schema: { type: ["text", "null"] },
    data: "a",
    violation: "<root>: not_null",
  },
  {
    what: "ignores a list of types that has no known name",
    schema: { type: ["text"] },
    data: 1,
    violation: null,
  },
  {
    what: "accepts a string of exactly maxLength code points",
    schema: { type: "string", maxLength: 2 },
    data: "📦📦",
    violation: null,
  },
  {
    what: "rejects a string that exceeds maxLength by one",
    schema: { type: "string", maxLength: 2 },
    data: "abc",
    violation: "<root>: above_max_length",
  },
  {
    what: "ignores a type named after a member of Object.prototype",
    schema: { type: "toString" },
    data: 5,
    violation: null,
  },
  {
    what: "checks const before enum",
    schema: { const: 1, enum: [2] },
    data: 3,
    violation: "<root>: wrong_const",
  },
  {
    what: "checks enum before type",
    schema: { enum: [2], type: "string" },
    data: 3,
    violation: "<root>: not_in_enum",
  },
  {
    what: "rejects 0 for a const of null",
    schema: { const: null },
    data: 0,
    violation: "<root>: wrong_const",
  },
  {
    what: "ignores the order of members when it compares with const",
    schema: { const: { a: 1, b: [1, { c: null }] } },
    data: {
      b: [1, { c: null }],
      a: 1,
    },
    violation: null,
  },
  {
    what: "rejects an object that has one more member than const",
    schema: { const: { a: 1 } },
    data: { a: 1, b: 1 },
    violation: "<root>: wrong_const",
  },
  {
    what: "does not match an inherited member against const",
    schema: { const: { toString: 1 } },
    data: { a: 1 },
    violation: "<root>: wrong_const",
  },
  {
    what: "rejects an empty array for a const of an empty object",
    schema: { const: {} },
    data: [],
    violation: "<root>: wrong_const",
  },
  {
    what: "does not match a number against a string in enum",
    schema: { enum: ["1"] },
    data: 1,
    violation: "<root>: not_in_enum",
  },
  {
    what: "matches a bigint against an equal number in enum",
    schema: { enum: [1] },
    data: 1n,
    violation: null,
  },
  { what: "accepts 1.0 as an integer", schema: { type: "integer" }, data: 1.0, violation: null },
  {
    what: "rejects 1.5 as an integer",
    schema: { type: "integer" },
    data: 1.5,
    violation: "<root>: not_an_integer",
  },
  {
    what: "accepts a bigint as an integer",
    schema: { type: "integer", minimum: 5 },
    data: 9007199254740993n,
    violation: null,
  },
  {
    what: "rejects a bigint below the minimum",
    schema: { type: "number", minimum: 5 },
    data: 4n,
    violation: "<root>: below_minimum",
  },
  {
    what: "rejects a boolean as a number",
    schema: { type: "number" },
    data: true,
    violation: "<root>: not_a_number",
  },
  {
    what: "rejects a boolean as an integer",
    schema: { type: "integer" },
    data: false,
    violation: "<root>: not_an_integer",
  },
  {
    what: "rejects null as a string",
    schema: { type: "string" },
    data: null,
    violation: "<root>: not_a_string",
  },
  {
    what: "ignores unsupported keywords",
    schema: {
      type: "object",
      $ref: "#/definitions/none",
      properties: {
        s: { type: "string", pattern: "^a$", format: "email" },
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
    data: { s: "long", n: 5, l: [1, 1] },
    violation: null,
  },
  {
    what: "accepts a number that equals the minimum",
    schema: { type: "number", minimum: 0 },
    data: 0,
    violation: null,
  },
  {
    what: "ignores a minimum on a string",
    schema: { type: "string", minimum: 5 },
    data: "a",
    violation: null,
  },
  { what: "rejects 0 as null", schema: { type: "null" }, data: 0, violation: "<root>: not_null" },
  {
    what: "rejects a string as a boolean",
    schema: { type: "boolean" },
    data: "true",
    violation: "<root>: not_a_boolean",
  },
  {
    what: "rejects an array as an object",
    schema: { type: "object" },
    data: [],
    violation: "<root>: not_an_object",
  },
  {
    what: "rejects an object as an array",
    schema: { type: "array" },
    data: {},
    violation: "<root>: not_an_array",
  },
  {
    what: "reports the index of an invalid item",
    schema: { type: "array", items: { type: "string" } },
    data: ["a", 1],
    violation: "[1]: not_a_string",
  },
  {
    what: "ignores items in tuple form",
    schema: { type: "array", items: [{ type: "string" }] },
    data: [1],
    violation: null,
  },
  {
    what: "checks required members first, in the order of that list",
    schema: { type: "object", required: ["b", "a"], properties: { c: { type: "string" } } },
    data: { c: 1 },
    violation: "b: missing_required",
  },
  {
    what: "checks properties in the order of the data",
    schema: { type: "object", properties: { a: { type: "string" }, b: { type: "string" } } },
    data: { b: 1, a: 1 },
    violation: "b: not_a_string",
  },
  {
    what: "reports a required member as missing if it is only inherited",
    schema: { type: "object", required: ["toString"] },
    data: {
      a: 1,
    },
    violation: "toString: missing_required",
  },
  {
    what: "treats an undeclared member named toString as additional",
    schema: { type: "object", additionalProperties: false },
    data: {
      toString: 1,
    },
    violation: "toString: additional_not_allowed",
  },
  {
    what: "ignores a schema in additionalProperties",
    schema: { type: "object", additionalProperties: { type: "string" } },
    data: { a: 1 },
    violation: null,
  },
  {
    what: "reports the full path through members and items",
    schema: {
      type: "object",
      properties: {
        items: { type: "array", items: { type: "object", required: ["sku"] } },
      },
    },
    data: { items: [{ sku: 1 }, {}] },
    violation: "items[1].sku: missing_required",
  },
  {
    what: "counts a surrogate pair as one character for minLength",
    schema: { type: "string", minLength: 2 },
    data: "\u{1F600}",
    violation: "<root>: below_min_length",
  },
  {
    what: "counts a lone surrogate as one character for minLength",
    schema: { type: "string", minLength: 1 },
    data: "\ud800",
    violation: null,
  },
  {
    what: "rejects a lone surrogate for a minLength of 2",
    schema: { type: "string", minLength: 2 },
    data: "\ud800",
    violation: "<root>: below_min_length",
  },
];

for (const { what, schema, data, violation } of VALIDATION_CASES) {
  test(`validateSchema() ${what}`, () => {
    assert.equal(validateSchema(schema, data), violation);
  });
}

test("validateSchema() treats an own '__proto__' member as an additional property", () => {
  const data: unknown = JSON.parse('{"__proto__": {"a": 1}}');
  const closed = { type: "object", additionalProperties: false };
  assert.equal(validateSchema(closed, data), "__proto__: additional_not_allowed");
});

test("check() awaits an asynchronous provider", async () => {
  const schemas = {
    schemaFor: (urn: string) => Promise.resolve(urn === URN ? { type: "object" } : undefined),
  };
  assert.equal(await check(schemas, URN, 5), "<root>: not_an_object");
  assert.equal(await check(schemas, "urn:other", 5), null);
});

test("mapProvider() accepts schemas as objects or JSON text, and has none for other URNs", async () => {
  const schemas = mapProvider({ [URN]: '{"type":"object","required":["order_id"]}' });
  assert.equal(await check(schemas, URN, {}), "order_id: missing_required");
  assert.equal(await check(schemas, URN, { order_id: 1 }), null);
  assert.equal(await check(schemas, "urn:babel:orders:paid", 5), null);
  assert.equal(await check(schemas, "toString", 5), null);

  const fromObject = mapProvider({ [URN]: { type: "object", required: ["order_id"] } });
  assert.equal(await check(fromObject, URN, {}), "order_id: missing_required");
  assert.equal(await check(fromObject, URN, { order_id: 1 }), null);
});

for (const bad of ["", "[]", "null", "5", "{", []] as unknown[]) {
  test(`mapProvider() refuses the schema ${JSON.stringify(bad)} and names its URN`, () => {
    const schemas = { [URN]: bad as JsonSchema };
    assert.throws(() => mapProvider(schemas), { code: "invalid_option", message: new RegExp(URN) });
  });
}

test("validate() rejects invalid data with the URN and the violation", async () => {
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

test("validate() rejects with the provider's error if the lookup fails", async () => {
  const broken = { schemaFor: () => Promise.reject(new Error("registry is down")) };
  await assert.rejects(validate(broken, URN, {}), /registry is down/);
});

function withTempFolder(run: (folder: string) => void): void {
  mkdirSync(".out", { recursive: true });
  const folder = mkdtempSync(join(".out", "schema-"));
  try {
    run(folder);
  } finally {
    rmSync(folder, { recursive: true });
  }
}

test("directoryProvider() reads each schema file on first use, and caches only a success", () => {
  withTempFolder((folder) => {
    const path = join(folder, "registry.json");
    writeFileSync(
      path,
      JSON.stringify({
        schemas: [
          { urn: URN, schema: "order.json" },
          { urn: "urn:late", schema: "late.json", owner: "team", status: "active" },
          { urn: "urn:bad", schema: "bad.json" },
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

    // late.json does not exist at its first lookup.
    assert.throws(() => schemas.schemaFor("urn:late"), {
      code: "invalid_option",
      message: /'urn:late'.*late\.json/,
    });
    writeFileSync(join(folder, "late.json"), "{}");

    // A registry may also give an absolute path.
    const absolute = resolve(join(folder, "order.json"));
    const other = join(folder, "absolute.json");
    writeFileSync(other, JSON.stringify({ schemas: [{ urn: URN, schema: absolute }] }));
    assert.deepEqual(directoryProvider(other).schemaFor(URN), { type: "object" });

    // The first provider now finds late.json. bad.json contains an array, which is not a schema.
    assert.deepEqual(schemas.schemaFor("urn:late"), {});
    assert.throws(() => schemas.schemaFor("urn:bad"), { code: "invalid_option" });
  });
});

test("directoryProvider() refuses a missing or invalid registry", () => {
  withTempFolder((folder) => {
    const path = join(folder, "registry.json");
    assert.throws(() => directoryProvider(path), { code: "invalid_option", message: /registry/ });
    for (const text of ["", "[]", "{}", '{"schemas":{}}']) {
      writeFileSync(path, text);
      assert.throws(
        () => directoryProvider(path),
        { code: "invalid_option", message: /registry/ },
        `the registry '${text}'`,
      );
    }
  });
});

/** Writes files, and returns the provider of their `registry.json`. */
function providerFromFiles(folder: string, files: Record<string, string | Uint8Array | object>) {
  for (const [name, content] of Object.entries(files)) {
    mkdirSync(join(folder, name, ".."), { recursive: true });
    const raw = typeof content === "string" || content instanceof Uint8Array;
    writeFileSync(join(folder, name), raw ? content : JSON.stringify(content));
  }
  return directoryProvider(join(folder, "registry.json"));
}

const ENTRY = { urn: URN, schema: "order.json" };
const SENSITIVE = { "x-gdpr-sensitive": true };

const INVALID_ENTRIES = [
  {
    what: "is null",
    entry: null,
    message: /schemas\[1\] must have the string fields 'urn' and 'schema'$/,
  },
  {
    what: "has 'path' instead of 'schema'",
    entry: { urn: "urn:a", path: "a.json" },
    message: /schemas\[1\] must have .*; found other keys: 'path'/,
  },
  {
    what: "has 'URN' instead of 'urn'",
    entry: { URN: "urn:a", schema: "a.json" },
    message: /found other keys: 'URN'/,
  },
  {
    what: "has an empty URN",
    entry: { urn: "", schema: "a.json" },
    message: /the URN '' is empty/,
  },
  {
    what: "has a space after its URN",
    entry: { urn: "urn:a ", schema: "a.json" },
    message: /ends with a space/,
  },
  {
    what: "has a space inside its URN",
    entry: { urn: "urn: a", schema: "a.json" },
    message: /has a space/,
  },
  {
    what: "has a zero-width space in its URN",
    entry: { urn: "urn:a\u200b", schema: "a.json" },
    message: /invisible character/,
  },
  {
    what: "has a space after its path",
    entry: { urn: "urn:a", schema: "a.json " },
    message: /the path ends with a space/,
  },
  {
    what: "maps an earlier entry's URN to another file",
    entry: { urn: URN, schema: "other.json" },
    message: /to 'other.json', but an earlier entry maps it to 'order.json'/,
  },
];

for (const { what, entry, message } of INVALID_ENTRIES) {
  test(`directoryProvider() refuses a registry entry that ${what}`, () => {
    withTempFolder((folder) => {
      const files = { "registry.json": { schemas: [ENTRY, entry] } };
      assert.throws(() => providerFromFiles(folder, files), { code: "invalid_option", message });
    });
  });
}

test("directoryProvider() refuses a registry that has the key 'schemas' twice", () => {
  withTempFolder((folder) => {
    const registry = `{"schemas":[${JSON.stringify(ENTRY)}],"schemas":[]}`;
    assert.throws(
      () => providerFromFiles(folder, { "registry.json": registry }),
      /a duplicate key/,
    );
  });
});

const FILE_ENCODINGS = [
  { what: "a UTF-8 byte order mark", encode: (text: string) => `\ufeff${text}` },
  { what: "CRLF line endings", encode: (text: string) => `${text}\n`.replaceAll("\n", "\r\n") },
];

for (const { what, encode } of FILE_ENCODINGS) {
  test(`directoryProvider() reads files with ${what} and a Windows path`, () => {
    const order = { type: "object", required: ["größe"] };
    const registry = { schemas: [{ urn: URN, schema: ".\\shop\\order.json" }] };
    withTempFolder((folder) => {
      const toFile = (value: object) => encode(JSON.stringify(value, null, "\t"));
      const files = { "registry.json": toFile(registry), "shop/order.json": toFile(order) };
      assert.deepEqual(providerFromFiles(folder, files).schemaFor(URN), order);
    });
  });
}

test("directoryProvider() refuses a UTF-16 file, and says how to save it", () => {
  const registry = Buffer.from('\ufeff{ "schemas": [] }', "utf16le");
  withTempFolder((folder) => {
    assert.throws(
      () => providerFromFiles(folder, { "registry.json": registry }),
      /registry\.json.*save it as UTF-8/,
    );
  });
});

const MALFORMED_SCHEMA_FILES = [
  {
    what: "a trailing comma",
    content: '{\r\n  "type": "object",\r\n}',
    message: /order\.json.*it is not JSON: \w/,
  },
  { what: "a comment", content: "{\n// orders\n}", message: /order\.json.*it is not JSON: \w/ },
  {
    what: "invalid UTF-8",
    content: Uint8Array.from([0x7b, 0x0a, 0x22, 0xf6, 0x22]),
    message: /order\.json.*not UTF-8 at line 2/,
  },
  {
    what: "a duplicate key",
    content: `{"properties":{"a":${JSON.stringify(SENSITIVE)}},"properties":{}}`,
    message: /order\.json.*a duplicate key/,
  },
];

for (const { what, content, message } of MALFORMED_SCHEMA_FILES) {
  test(`the error and the warning for ${what} in a schema name the file and the mistake`, () => {
    withTempFolder((folder) => {
      const schemas = providerFromFiles(folder, {
        "registry.json": { schemas: [ENTRY] },
        "order.json": content,
      });
      assert.throws(() => schemas.schemaFor(URN), { code: "invalid_option", message });

      const warnings: string[] = [];
      schema(schemas, { onWarning: (text) => void warnings.push(text) });
      assert.match(warnings.join(), message);
    });
  });
}

test("the error for a trailing comma in a registry names the file", () => {
  withTempFolder((folder) => {
    assert.throws(
      () => providerFromFiles(folder, { "registry.json": '{"schemas":[\n{},\n]}' }),
      /registry\.json.*it is not JSON: \w/,
    );
  });
});

test("directoryProvider() bundles the files that a schema references with $ref", () => {
  withTempFolder((folder) => {
    const schemas = providerFromFiles(folder, {
      "registry.json": { schemas: [ENTRY] },
      "order.json": {
        properties: { user: { $ref: "common/user.json" } },
        $defs: { phone: SENSITIVE },
      },
      "common/user.json": {
        $id: "https://shop.example/user",
        properties: {
          email: { $ref: "types.json#/$defs/email" },
          phone: { $ref: "../order.json#/$defs/phone" },
        },
      },
      "common/types.json": { $defs: { email: { $ref: "#/$defs/text" }, text: SENSITIVE } },
    });
    const paths = sensitivePaths(schemas.schemaFor(URN)!).map(({ path }) => path);
    assert.deepEqual(paths, ["user.email", "user.phone"]);
  });
});

test("directoryProvider() leaves a $ref to a YAML file unchanged", () => {
  withTempFolder((folder) => {
    const order = { properties: { user: { $ref: "user.yaml" } } };
    const schemas = providerFromFiles(folder, {
      "registry.json": { schemas: [ENTRY] },
      "order.json": order,
      "user.yaml": "type: object",
    });
    assert.deepEqual(schemas.schemaFor(URN), order);
  });
});

/** Each of these would leave a URN without its schema. */
const INVALID_MAPS: { what: string; schemas: unknown; message: RegExp }[] = [
  {
    what: "a URN that ends with a space",
    schemas: { [`${URN} `]: {} },
    message: /ends with a space/,
  },
  {
    what: "a Map instead of a plain object",
    schemas: new Map([[URN, {}]]),
    message: /plain object/,
  },
  {
    what: "a zod schema instead of a JSON Schema",
    schemas: { [URN]: z.object({}) },
    message: /Pass message definitions to definitionProvider/,
  },
  {
    what: "a message definition instead of a JSON Schema",
    schemas: { [URN]: { urn: URN, schema: standardSchema({}) } },
    message: /Pass message definitions to definitionProvider/,
  },
];

for (const { what, schemas, message } of INVALID_MAPS) {
  test(`mapProvider() refuses ${what}`, () => {
    assert.throws(() => mapProvider(schemas as never), { code: "invalid_option", message });
  });
}

test("check() accepts a provider that returns JSON text, or null for no schema", async () => {
  const providerReturning = (result: unknown) => ({ schemaFor: () => result as JsonSchema });
  assert.equal(await check(providerReturning('{"type":"null"}'), URN, 5), "<root>: not_null");
  assert.equal(await check(providerReturning(null), URN, 5), null);
});

/** A property's schema, and the warning about a rule in it that the validator cannot check. */
const WARNING_CASES: readonly { property: JsonSchema; warning: RegExp | null }[] = [
  { property: { type: "integer", minimum: 1, title: "N", default: 1, "x-own": 1 }, warning: null },
  {
    property: { type: "object", additionalProperties: true, properties: { a: true } },
    warning: null,
  },
  { property: { type: "Integer" }, warning: /^type is "Integer" and must be one of object, / },
  { property: { type: ["string", "null"], maxLength: 9 }, warning: null },
  { property: { type: ["string", "nul"] }, warning: /^type must be one of/ },
  {
    property: { type: ["integer", "null"], maxLength: 9 },
    warning: /^maxLength requires 'type' to be string/,
  },
  { property: { type: "integer", minimum: "1" }, warning: /^minimum is "1" and must be a number$/ },
  { property: { minimum: 1 }, warning: /^minimum requires 'type' to be integer or number$/ },
  { property: { type: "array", minLength: 1 }, warning: /^minLength requires 'type' to be string/ },
  { property: { type: "object", required: true }, warning: /^required must be a list of names$/ },
  { property: { type: "object", requird: ["a"] }, warning: /^requird is not supported$/ },
  {
    property: { type: "object", properties: { a: "string" } },
    warning: /^properties must be an object with a schema/,
  },
  {
    property: { type: "object", additionalProperties: "false" },
    warning: /^additionalProperties is "false"/,
  },
  { property: { type: "array", items: [{}] }, warning: /^items must be one schema/ },
  {
    property: { type: "array", items: { maximum: 5 } },
    warning: /^items\/maximum is not supported$/,
  },
  { property: { enum: "a" }, warning: /^enum is "a" and must be a list$/ },
  { property: { $ref: "#" }, warning: /^\$ref is not supported$/ },
];

for (const { property, warning } of WARNING_CASES) {
  const result = warning ? "warn once" : "do not warn";
  test(`schema() and standardSchema() ${result} about ${JSON.stringify(property)}`, async () => {
    const jsonSchema = { type: "object", properties: { "a/b": property } };
    const warnings: string[] = [];
    const onWarning = (text: string) => void warnings.push(text);
    standardSchema(jsonSchema, { onWarning });
    const plugins = [mapProvider({ [URN]: jsonSchema }), { schemaFor: () => ({ ...jsonSchema }) }]
      .map((provider) => schema(provider, { onWarning }));
    // standardSchema() and the plugin with the built-in provider warn immediately.
    assert.equal(warnings.length, warning ? 2 : 0);

    // The custom provider is only queried at the first message. A second one adds no warning.
    for (const plugin of [...plugins, ...plugins]) await plugin.check!(URN, {});
    assert.equal(warnings.length, warning ? 3 : 0);
    for (const text of warnings) assert.match(text.split(": #/properties/a~1b/")[1]!, warning!);
  });
}

test("validateSchema() ignores an undefined field, unless it is required", () => {
  const order: JsonSchema = {
    type: "object",
    required: ["id"],
    properties: { id: { type: "integer" }, coupon: { type: "string" } },
    additionalProperties: false,
  };
  assert.equal(validateSchema(order, { id: 1, coupon: undefined }), null);
  assert.equal(validateSchema(order, { id: 1, undeclared: undefined }), null);
  assert.equal(validateSchema(order, { id: undefined }), "id: not_an_integer");
  assert.equal(validateSchema(order, { id: 1, coupon: null }), "coupon: not_a_string");
});

test("mapProvider() accepts a schema of 2,048 JSON levels, and refuses a deeper one by its URN", () => {
  let deep: object = { type: "string" };
  for (let level = 1; level < 2_048; level++) deep = { items: deep };
  mapProvider({ [URN]: deep as never });
  assert.throws(() => mapProvider({ [URN]: { items: deep } as never }), {
    code: "invalid_option",
    message: new RegExp(`'${URN}': it is nested more than 2048 levels`),
  });
});
