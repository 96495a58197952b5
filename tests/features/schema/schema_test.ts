/**
 * The payload validator and the providers of `@bq/core/schema`. Contract: C277–C285, C287–C289.
 *
 * @module
 * @level quick
 * @portable long
 */

import assert from "node:assert/strict";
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

/** A schema, data, and the first violation or null. */
const ROWS: readonly (readonly [string, JsonSchema, unknown, string | null])[] = [
  ["no type: nothing else is looked at", { minLength: 3, minimum: 3 }, "a", null],
  ["an unknown type is ignored", { type: "date" }, 5, null],
  ["a list of types refuses any other", { type: ["string", "null"] }, 1, "<root>: not_in_types"],
  ["a list of types allows each of them", { type: ["string", "null"] }, null, null],
  [
    "a bound holds beside a list of types",
    { type: ["null", "integer"], minimum: 1 },
    0,
    "<root>: below_minimum",
  ],
  ["an unknown name in a list is skipped", { type: ["text", "null"] }, "a", "<root>: not_null"],
  ["a list without a known name is ignored", { type: ["text"] }, 1, null],
  ["maxLength is inclusive, in code points", { type: "string", maxLength: 2 }, "📦📦", null],
  [
    "maxLength refuses one more",
    { type: "string", maxLength: 2 },
    "abc",
    "<root>: above_max_length",
  ],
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

/** Writes files, and returns the provider of their `registry.json`. */
function providerOf(folder: string, files: Record<string, string | Uint8Array | object>) {
  for (const [name, content] of Object.entries(files)) {
    mkdirSync(join(folder, name, ".."), { recursive: true });
    const raw = typeof content === "string" || content instanceof Uint8Array;
    writeFileSync(join(folder, name), raw ? content : JSON.stringify(content));
  }
  return directoryProvider(join(folder, "registry.json"));
}

const ENTRY = { urn: URN, schema: "order.json" };
const MARK = { "x-gdpr-sensitive": true };

test("directoryProvider() refuses each entry that would not count", () => {
  const rows: [unknown, RegExp][] = [
    [null, /schemas\[1\] must have the string fields 'urn' and 'schema'$/],
    [{ urn: "urn:a", path: "a.json" }, /schemas\[1\] must have .*; found other keys: 'path'/],
    [{ URN: "urn:a", schema: "a.json" }, /found other keys: 'URN'/],
    [{ urn: "", schema: "a.json" }, /the URN '' is empty/],
    [{ urn: "urn:a ", schema: "a.json" }, /ends with a space/],
    [{ urn: "urn: a", schema: "a.json" }, /has a space/],
    [{ urn: "urn:a\u200b", schema: "a.json" }, /invisible character/],
    [{ urn: "urn:a", schema: "a.json " }, /the path ends with a space/],
    [
      { urn: URN, schema: "other.json" },
      /to 'other.json', but an earlier entry maps it to 'order.json'/,
    ],
  ];
  inFolder((folder) => {
    for (const [entry, message] of rows) {
      const files = { "registry.json": { schemas: [ENTRY, entry] } };
      assert.throws(() => providerOf(folder, files), { code: "invalid_option", message });
    }
    const twice = `{"schemas":[${JSON.stringify(ENTRY)}],"schemas":[]}`;
    assert.throws(() => providerOf(folder, { "registry.json": twice }), /a duplicate key/);
  });
});

test("directoryProvider() reads files as editors and Windows save them", () => {
  const utf16 = (text: string, little: boolean): Uint8Array =>
    Uint8Array.from(
      [...text].flatMap((letter) => {
        const code = letter.charCodeAt(0);
        return little ? [code & 255, code >> 8] : [code >> 8, code & 255];
      }),
    );
  const order = { type: "object", required: ["größe"] };
  const registry = { schemas: [{ urn: URN, schema: ".\\shop\\order.json" }] };
  const forms = [
    (text: string) => `\ufeff${text}`,
    (text: string) => `${text}\n`.replaceAll("\n", "\r\n"),
    (text: string) => utf16(`\ufeff${text}`, true),
    (text: string) => utf16(`\ufeff${text}`, false),
  ];
  inFolder((folder) => {
    for (const form of forms) {
      const saved = (value: object) => form(JSON.stringify(value, null, "\t"));
      const files = { "registry.json": saved(registry), "shop/order.json": saved(order) };
      assert.deepEqual(providerOf(folder, files).schemaFor(URN), order);
    }
  });
});

test("directoryProvider() names the file and the line of a mistake", () => {
  const rows: [string | Uint8Array, RegExp][] = [
    ['{\r\n  "type": "object",\r\n}', /order\.json.*a trailing comma at line 2/],
    ["{\n// orders\n}", /order\.json.*a comment at line 2/],
    [Uint8Array.from([0x7b, 0x0a, 0x22, 0xf6, 0x22]), /order\.json.*not UTF-8 at line 2/],
    [
      `{"properties":{"a":${JSON.stringify(MARK)}},"properties":{}}`,
      /order\.json.*a duplicate key/,
    ],
  ];
  inFolder((folder) => {
    for (const [order, message] of rows) {
      const schemas = providerOf(folder, {
        "registry.json": { schemas: [ENTRY] },
        "order.json": order,
      });
      assert.throws(() => schemas.schemaFor(URN), { code: "invalid_option", message });
      const warnings: string[] = [];
      schema(schemas, { onWarning: (text) => void warnings.push(text) });
      assert.match(warnings.join(), message);
    }
    assert.throws(
      () => providerOf(folder, { "registry.json": '{"schemas":[\n{},\n]}' }),
      /registry\.json.*a trailing comma at line 2/,
    );
  });
});

test("directoryProvider() adds the files that a schema refers to", () => {
  inFolder((folder) => {
    const schemas = providerOf(folder, {
      "registry.json": { schemas: [ENTRY] },
      "order.json": { properties: { user: { $ref: "common/user.json" } }, $defs: { phone: MARK } },
      "common/user.json": {
        $id: "https://shop.example/user",
        properties: {
          email: { $ref: "types.json#/$defs/email" },
          phone: { $ref: "../order.json#/$defs/phone" },
        },
      },
      "common/types.json": { $defs: { email: { $ref: "#/$defs/text" }, text: MARK } },
    });
    const paths = sensitivePaths(schemas.schemaFor(URN)!).map(({ path }) => path);
    assert.deepEqual(paths, ["user.email", "user.phone"]);
  });
});

test("directoryProvider() leaves a reference to a file of another format as it is", () => {
  inFolder((folder) => {
    const order = { properties: { user: { $ref: "user.yaml" } } };
    const schemas = providerOf(folder, {
      "registry.json": { schemas: [ENTRY] },
      "order.json": order,
      "user.yaml": "type: object",
    });
    assert.deepEqual(schemas.schemaFor(URN), order);
  });
});

test("mapProvider() refuses what would leave a URN without its schema", () => {
  const rows: [unknown, RegExp][] = [
    [{ [`${URN} `]: {} }, /ends with a space/],
    [new Map([[URN, {}]]), /plain object/],
    [{ [URN]: z.object({}) }, /Pass message definitions to definitionProvider/],
    [
      { [URN]: { urn: URN, schema: standardSchema({}) } },
      /Pass message definitions to definitionProvider/,
    ],
  ];
  for (const [schemas, message] of rows) {
    assert.throws(() => mapProvider(schemas as never), { code: "invalid_option", message });
  }
});

test("a provider may answer with JSON text, or with null", async () => {
  const answering = (answer: unknown) => ({ schemaFor: () => answer as JsonSchema });
  assert.equal(await check(answering('{"type":"null"}'), URN, 5), "<root>: not_null");
  assert.equal(await check(answering(null), URN, 5), null);
});

/** The schema of a member, and what the warning says of it. */
const UNCHECKED: readonly (readonly [JsonSchema, RegExp | null])[] = [
  [{ type: "integer", minimum: 1, title: "N", default: 1, "x-own": 1 }, null],
  [{ type: "object", additionalProperties: true, properties: { a: true } }, null],
  [{ type: "Integer" }, /^type is "Integer" and must be one of object, /],
  [{ type: ["string", "null"], maxLength: 9 }, null],
  [{ type: ["string", "nul"] }, /^type must be one of/],
  [{ type: ["integer", "null"], maxLength: 9 }, /^maxLength requires 'type' to be string/],
  [{ type: "integer", minimum: "1" }, /^minimum is "1" and must be a number$/],
  [{ minimum: 1 }, /^minimum requires 'type' to be integer or number$/],
  [{ type: "array", minLength: 1 }, /^minLength requires 'type' to be string/],
  [{ type: "object", required: true }, /^required must be a list of names$/],
  [{ type: "object", requird: ["a"] }, /^requird is not supported$/],
  [{ type: "object", properties: { a: "string" } }, /^properties must be an object with a schema/],
  [{ type: "object", additionalProperties: "false" }, /^additionalProperties is "false"/],
  [{ type: "array", items: [{}] }, /^items must be one schema/],
  [{ type: "array", items: { maximum: 5 } }, /^items\/maximum is not supported$/],
  [{ enum: "a" }, /^enum is "a" and must be a list$/],
  [{ $ref: "#" }, /^\$ref is not supported$/],
];

for (const [member, expected] of UNCHECKED) {
  test(`the warning of rules that are not checked: ${JSON.stringify(member)}`, async () => {
    const given = { type: "object", properties: { "a/b": member } };
    const warnings: string[] = [];
    const onWarning = (text: string) => void warnings.push(text);
    standardSchema(given, { onWarning });
    const plugins = [mapProvider({ [URN]: given }), { schemaFor: () => ({ ...given }) }]
      .map((provider) => schema(provider, { onWarning }));
    // A provider of the user is asked at the first message.
    assert.equal(warnings.length, expected ? 2 : 0);
    for (const plugin of [...plugins, ...plugins]) await plugin.check!(URN, {});
    assert.equal(warnings.length, expected ? 3 : 0);
    for (const text of warnings) assert.match(text.split(": #/properties/a~1b/")[1]!, expected!);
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
