/**
 * Tests the conversions between message definitions and JSON Schema in `features/schema/`:
 * `jsonSchemaOf`, `standardSchema`, `registryFiles` and `contractsModule`.
 *
 * A _definition_ is the result of `defineMessage`. A _mark_ is the keyword `x-gdpr-sensitive`,
 * which selects a field for encryption. A _registry_ is a folder of schemas with the index
 * `registry.json`.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { BabelQueue, defineMessage, memory, type MessageDefinition } from "@bq/core";
import { z } from "zod";
import { text } from "../../fixtures/bytes.ts";
import { OrdersCreated, UsersCreated } from "../../../examples/contracts/contracts.ts";
import { AesGcmCipher, gdpr, sensitivePaths } from "../../../gdpr/mod.ts";
import {
  contractsModule,
  definitionProvider,
  directoryProvider,
  type JsonSchema,
  jsonSchemaOf,
  registryFiles,
  schema,
  standardSchema,
  validateSchema,
} from "../../../features/schema/mod.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:users:created";
const CONTACT_MARK = { "x-gdpr-sensitive": "contact" };
const MARK = { "x-gdpr-sensitive": true };

/** Creates a definition whose validator exports the given JSON Schema. */
function definitionFrom(exported: unknown): MessageDefinition<unknown, unknown> {
  return defineMessage(URN, standardSchema<unknown>(exported as JsonSchema));
}

test("jsonSchemaOf() returns the input schema of a zod definition, including its marks", () => {
  const definition = defineMessage(
    URN,
    z.object({
      id: z.int().min(1),
      email: z.string().min(3).meta(CONTACT_MARK),
      currency: z.enum(["EUR", "USD"]).default("EUR"),
      born: z.string().meta(MARK).transform((text) => new Date(text)),
      tags: z.array(z.strictObject({ tag: z.literal("x") })).optional(),
    }),
  );
  const { $schema, ...rest } = jsonSchemaOf(definition);
  assert.equal($schema, "http://json-schema.org/draft-07/schema#");
  assert.deepEqual(rest, {
    type: "object",
    required: ["id", "email", "born"],
    properties: {
      id: { type: "integer", minimum: 1, maximum: Number.MAX_SAFE_INTEGER },
      email: { type: "string", minLength: 3, ...CONTACT_MARK },
      currency: { type: "string", enum: ["EUR", "USD"], default: "EUR" },
      born: { type: "string", ...MARK },
      tags: {
        type: "array",
        items: {
          type: "object",
          required: ["tag"],
          properties: { tag: { type: "string", const: "x" } },
          additionalProperties: false,
        },
      },
    },
  });
});

test("zod and the exported schema accept and reject the same values", async () => {
  const shape = z.strictObject({ id: z.int().min(1), name: z.string().min(2), n: z.number() });
  const exported = jsonSchemaOf(defineMessage(URN, shape));
  const validData = { id: 1, name: "\u{1F600}a", n: 0.5 };
  const cases = [
    { data: validData, isValid: true },
    { data: { ...validData, id: 0 }, isValid: false },
    { data: { ...validData, id: 1.5 }, isValid: false },
    { data: { ...validData, name: "a" }, isValid: false },
    { data: { ...validData, n: "1" }, isValid: false },
    { data: { ...validData, more: 1 }, isValid: false },
    { data: { id: 1, n: 1 }, isValid: false },
  ];
  for (const { data, isValid } of cases) {
    const expectation = `must ${isValid ? "accept" : "reject"} ${JSON.stringify(data)}`;
    assert.equal(shape.safeParse(data).success, isValid, `zod ${expectation}`);
    assert.equal(validateSchema(exported, data) === null, isValid, `the export ${expectation}`);
  }
  const result = await shape["~standard"].validate(validData);
  assert.equal(result.issues, undefined);
});

test("jsonSchemaOf() inlines references, so that sensitivePaths() finds the marks inside them", () => {
  const address = z.object({ line: z.string().meta(MARK) }).meta({ id: "Address" });
  const converted = jsonSchemaOf(defineMessage(URN, z.object({ home: address, work: address })));
  assert.deepEqual(sensitivePaths(converted).map(({ path }) => path), ["home.line", "work.line"]);
  assert.equal(converted["definitions"], undefined);
  assert.doesNotMatch(JSON.stringify(converted), /\$ref/);
});

test("jsonSchemaOf() resolves escaped and chained references", () => {
  const escaped = jsonSchemaOf(definitionFrom({
    properties: {
      a: { $ref: "#/$defs/a~1b~0c", ...CONTACT_MARK },
      b: { allOf: [{ $ref: "#/$defs/d" }] },
    },
    $defs: { "a/b~c": { type: "string" }, d: { $ref: "#/$defs/a~1b~0c" } },
  }));
  assert.deepEqual(escaped, {
    properties: { a: { type: "string", ...CONTACT_MARK }, b: { type: "string" } },
  });
});

test("jsonSchemaOf() replaces a recursive reference with an empty schema", () => {
  const node: JsonSchema = {
    type: "object",
    properties: { value: { type: "string" }, next: { $ref: "#/definitions/node" } },
  };
  const converted = jsonSchemaOf(definitionFrom({ ...node, definitions: { node } }));
  const inner = { type: "object", properties: { value: { type: "string" }, next: {} } };
  assert.deepEqual(converted, {
    type: "object",
    properties: { value: { type: "string" }, next: inner },
  });
});

// Each reference counts as 1,000 subschemas: itself, its target and the target's 998 fields. With
// the root, 249 references stay below the limit of 250,000, and 250 exceed it.
for (
  const { references, fits } of [{ references: 249, fits: true }, { references: 250, fits: false }]
) {
  test(`jsonSchemaOf() ${fits ? "inlines" : "refuses"} ${references} references to a large model`, () => {
    const objectOf = (count: number, field: JsonSchema): JsonSchema => ({
      properties: Object.fromEntries(Array.from({ length: count }, (_, n) => [`f${n}`, field])),
    });
    const model = objectOf(998, { type: "string" });
    const definition = definitionFrom({
      ...objectOf(references, { $ref: "#/$defs/model" }),
      $defs: { model },
    });

    if (!fits) {
      const message = /'urn:babel:users:created'.*flat schema/;
      assert.throws(() => jsonSchemaOf(definition), { code: "unsupported", message });
      return;
    }
    const converted = jsonSchemaOf(definition);
    // A failing `deepEqual` would print megabytes.
    const isInlined = JSON.stringify(converted) === JSON.stringify(objectOf(references, model));
    assert.ok(isInlined, "the export does not have the whole model in place of each reference");
  });
}

test("jsonSchemaOf() applies a mark on one alternative of a nullable field to the whole field", () => {
  const converted = jsonSchemaOf(
    defineMessage(URN, z.object({ phone: z.string().meta(CONTACT_MARK).nullable() })),
  );
  assert.deepEqual(sensitivePaths(converted), [{ path: "phone", category: "contact" }]);
});

const RECURSIVE_NODE = { properties: { secret: MARK, next: { $ref: "#/definitions/node" } } };
const INEFFECTIVE_MARKS = [
  {
    where: "below an alternative",
    exported: { properties: { a: { anyOf: [{ properties: { b: MARK } }, {}] } } },
  },
  {
    where: "in patternProperties",
    exported: { properties: { a: { patternProperties: { b: MARK } } } },
  },
  {
    where: "in additionalProperties",
    exported: { properties: { a: { additionalProperties: MARK } } },
  },
  { where: "in tuple items", exported: { properties: { a: { items: [MARK] } } } },
  {
    where: "in a recursive schema",
    exported: { ...RECURSIVE_NODE, definitions: { node: RECURSIVE_NODE } },
  },
  {
    where: "below a reference in a keyword that no SDK follows",
    exported: {
      properties: { a: { not: { $ref: "#/definitions/b" } } },
      definitions: { b: { properties: { c: MARK } } },
    },
  },
];

for (const { where, exported } of INEFFECTIVE_MARKS) {
  test(`jsonSchemaOf() refuses a mark that encrypts nothing: ${where}`, () => {
    assert.throws(() => jsonSchemaOf(definitionFrom(exported)), {
      code: "invalid_option",
      message: /'urn:babel:users:created': the 'x-gdpr-sensitive' mark at '(a|next)/,
    });
  });
}

test("jsonSchemaOf() does not treat x-gdpr-sensitive as a mark in a literal value or as a property name", () => {
  const exported = {
    properties: {
      a: { enum: [MARK], default: MARK, anyOf: [{ const: MARK }] },
      "x-gdpr-sensitive": { type: "string" },
    },
  };
  assert.deepEqual(jsonSchemaOf(definitionFrom(exported)), exported);
});

test("jsonSchemaOf() throws if the validation library does not provide JSON Schema", () => {
  const plain = defineMessage(URN, {
    "~standard": { version: 1, vendor: "plain", validate: (value) => ({ value }) },
  });
  const expected = {
    code: "unsupported",
    message: /'urn:babel:users:created': plain does not provide/,
  };
  assert.throws(() => jsonSchemaOf(plain), expected);
});

test("jsonSchemaOf() throws for a field that JSON Schema cannot express, and names the field", () => {
  const set = defineMessage(URN, z.object({ tags: z.set(z.string()) }));
  assert.throws(() => jsonSchemaOf(set), { code: "unsupported", message: /'tags'/ });
});

for (const exported of [null, [], "x", 5]) {
  test(`jsonSchemaOf() throws if the library exports ${JSON.stringify(exported)} as its schema`, () => {
    const definition = definitionFrom({});
    Object.assign(definition.schema["~standard"], { jsonSchema: { input: () => exported } });
    assert.throws(() => jsonSchemaOf(definition), { code: "unsupported" });
  });
}

/** Creates a validator that requires `a` to be an array of strings. */
function stringListSchema() {
  return standardSchema<object>({
    type: "object",
    required: ["a"],
    properties: { a: { type: "array", items: { type: "string" } } },
  });
}

test("standardSchema() returns a valid value, or an issue with the contract's violation code", () => {
  const list = stringListSchema();
  const validate = (value: unknown): unknown => list["~standard"].validate(value);
  assert.deepEqual(validate({ a: ["x"] }), { value: { a: ["x"] } });
  assert.deepEqual(validate({ a: ["x", 1] }), {
    issues: [{ message: "not_a_string", path: ["a[1]"] }],
  });
  assert.deepEqual(validate([]), { issues: [{ message: "not_an_object", path: [] }] });
});

test("publish() rejects data that violates a standardSchema(), with the path and violation code", async () => {
  const bq = new BabelQueue(memory());
  const definition = defineMessage(URN, stringListSchema());
  await assert.rejects(bq.publish(definition, { a: [1] }), { violation: "a[0]: not_a_string" });
  await assert.rejects(bq.publish(definition, {}), { violation: "a: missing_required" });
  await assert.rejects(bq.publish(definition, [] as object), {
    violation: "<root>: not_an_object",
  });
  await bq.close();
});

test("changing the result of jsonSchemaOf() does not change the definition", () => {
  const definition = defineMessage(URN, stringListSchema());
  const converted = jsonSchemaOf(definition) as { properties: object };
  Object.assign(converted.properties, { b: {} });
  assert.deepEqual(Object.keys(jsonSchemaOf(definition)["properties"] as object), ["a"]);
});

test("directoryProvider() reads back the schemas from the files of registryFiles()", () => {
  mkdirSync(".out", { recursive: true });
  const folder = mkdtempSync(join(".out", "registry-"));
  try {
    const users = defineMessage(URN, z.object({ email: z.string().meta(CONTACT_MARK) }));
    const orders = defineMessage("urn:babel:orders:created", z.object({ id: z.int() }));
    for (const [name, text] of registryFiles([users, orders])) {
      assert.match(name, /^[\w.-]+\.json$/);
      writeFileSync(join(folder, name), text);
    }
    const registry = directoryProvider(join(folder, "registry.json"));
    assert.deepEqual(registry.urns, [URN, "urn:babel:orders:created"]);
    for (const definition of [users, orders]) {
      assert.deepEqual(registry.schemaFor(definition.urn), jsonSchemaOf(definition));
    }
  } finally {
    rmSync(folder, { recursive: true });
  }
});

test("registryFiles() refuses two URNs that would have the same file name", () => {
  const definitions = ["urn:a:b", "urn:a.b"].map((urn) => defineMessage(urn, z.object({})));
  assert.throws(() => registryFiles(definitions), {
    code: "invalid_option",
    message: /'urn:a\.b'.*'urn\.a\.b\.json'/,
  });
});

test("registryFiles() refuses a URN whose file would replace the index", () => {
  assert.throws(() => registryFiles([defineMessage("registry", z.object({}))]), {
    code: "invalid_option",
    message: /'registry'.*'registry\.json'/,
  });
});

test("with definitionProvider(), one definition supplies types, validation and encryption", async () => {
  const definition = defineMessage(
    URN,
    z.object({ id: z.int(), phone: z.string().meta(CONTACT_MARK).nullable() }),
  );
  const schemas = definitionProvider([definition]);
  const bq = new BabelQueue(memory(), { queue: "users", deadLetter: true });
  bq.use(schema(schemas));
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
  const seen: (string | null)[] = [];
  bq.handle(definition, ({ phone }) => void seen.push(phone));
  await bq.publish(definition, { id: 1, phone: "+49" });
  await bq.publish(definition, { id: 1, phone: null });
  // On the queue, both values are base64 ciphertext.
  const queued = await Array.fromAsync(bq.peek());
  assert.equal(queued.length, 2);
  for (const { body } of queued) {
    const { data } = JSON.parse(text(body));
    assert.match(data.phone, /^[A-Za-z0-9+/]{40,}={0,2}$/);
  }
  await bq.consume({ waitMs: 0 });
  await assert.rejects(bq.publish(URN, { id: 1.5, phone: null }), {
    violation: "id: not_an_integer",
  });
  await bq.close();
  assert.deepEqual(seen, ["+49", null]);
});

test("a generated contract gives publish() and handlers their types, and rejects invalid data", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  const seen: { id: number; currency: "EUR" | "USD"; detail: string | undefined }[] = [];
  bq.handle(OrdersCreated, ({ order_id, currency, items }) => {
    seen.push({ id: order_id, currency, detail: items?.[0]?.sku });
  });
  bq.handle(UsersCreated, (user) => {
    const line: string | undefined = user.address?.line;
    seen.push({ id: user.user_id, currency: "EUR", detail: line });
  });
  await bq.publish(OrdersCreated, { order_id: 7, currency: "USD", items: [{ sku: "A" }] });
  await bq.publish(UsersCreated, { user_id: 8, email: "a@b", more: true });
  await bq.consume({ waitMs: 0 });
  assert.deepEqual(seen, [{ id: 7, currency: "USD", detail: "A" }, {
    id: 8,
    currency: "EUR",
    detail: undefined,
  }]);

  const invalidPublishes = [
    // @ts-expect-error order_id must be a number
    () => bq.publish(OrdersCreated, { order_id: "7", currency: "USD" }),
    // @ts-expect-error no such currency
    () => bq.publish(OrdersCreated, { order_id: 7, currency: "GBP" }),
    // @ts-expect-error the schema allows no additional properties
    () => bq.publish(OrdersCreated, { order_id: 7, currency: "USD", more: 1 }),
    // @ts-expect-error email is required
    () => bq.publish(UsersCreated, { user_id: 8 }),
  ];
  for (const publish of invalidPublishes) {
    await assert.rejects(
      publish(),
      { code: "invalid_payload" },
      `${publish} must reject with invalid_payload`,
    );
  }
  await bq.close();
});

const GENERATED_TYPES: readonly { given: JsonSchema; expected: string }[] = [
  { given: {}, expected: "unknown" },
  { given: { type: ["string", "null"] }, expected: "string | null" },
  { given: { type: ["integer", "number"] }, expected: "number" },
  {
    given: { type: "array", items: { type: ["object", "null"] } },
    expected: "readonly ({\n  readonly [name: string]: unknown;\n} | null)[]",
  },
  { given: { anyOf: [{ type: "string" }] }, expected: "unknown" },
  { given: { properties: { a: { type: "string" } } }, expected: "unknown" },
  { given: { type: "null" }, expected: "null" },
  { given: { type: "boolean" }, expected: "boolean" },
  { given: { type: "integer" }, expected: "number" },
  { given: { const: "a" }, expected: '"a"' },
  { given: { const: { a: 1 } }, expected: "unknown" },
  { given: { enum: ["a", 1, null, true], type: "string" }, expected: '"a" | 1 | null | true' },
  { given: { enum: [[1]] }, expected: "unknown" },
  { given: { enum: [] }, expected: "never" },
  { given: { type: "array" }, expected: "readonly unknown[]" },
  { given: { type: "array", items: { enum: ["a", "b"] } }, expected: 'readonly ("a" | "b")[]' },
  {
    given: { type: "array", items: { type: "array", items: { type: "string" } } },
    expected: "readonly (readonly string[])[]",
  },
  { given: { type: "object" }, expected: "{\n  readonly [name: string]: unknown;\n}" },
  {
    given: { type: "object", additionalProperties: false },
    expected: "{ readonly [name: string]: never }",
  },
  {
    given: {
      type: "object",
      required: ["late", "a-b"],
      properties: { "a-b": { type: "string" }, __proto__x: {}, ok: { type: "boolean" } },
      additionalProperties: false,
    },
    expected:
      '{\n  readonly "a-b": string;\n  readonly __proto__x?: unknown;\n  readonly ok?: boolean;\n' +
      "  readonly late: unknown;\n}",
  },
];

for (const { given, expected } of GENERATED_TYPES) {
  test(`contractsModule() generates the TypeScript type for ${JSON.stringify(given)}`, () => {
    const source = contractsModule({ [URN]: given });
    const prefix = "export type UsersCreated = ";
    const typeStart = source.indexOf(prefix) + prefix.length;
    const typeEnd = source.indexOf(";\n\n/** The message", typeStart);
    assert.equal(source.slice(typeStart, typeEnd), expected);
  });
}

test("contractsModule() renames its import if a message is called MessageDefinition", () => {
  const source = contractsModule({ "urn:x:a": {}, "urn:x:message:definition": {} });
  assert.match(source, /import \{ defineMessage, type MessageDefinition as Message_Definition \}/);
  assert.match(source, /export const A: Message_Definition<A> =/);
  assert.match(source, /export const MessageDefinition: Message_Definition<MessageDefinition> =/);
});

test("contractsModule() derives a PascalCase identifier from each URN", () => {
  const source = contractsModule({ "urn:babel:a:b-c_d": {}, "urn:x:2fa": {}, plain: {} });
  for (const name of ["ABCD", "Message2fa", "Plain"]) {
    assert.match(source, new RegExp(`export const ${name}: MessageDefinition<${name}> =`));
  }
});

test("contractsModule() throws if two URNs give the same identifier, and names both", () => {
  assert.throws(() => contractsModule({ "urn:babel:a:b": {}, "urn:other:a:b": {} }), {
    code: "invalid_option",
    message: /'urn:other:a:b'.*'AB' is already used by 'urn:babel:a:b'/,
  });
});

test("contractsModule() throws for a URN that gives no identifier", () => {
  assert.throws(() => contractsModule({ "urn:babel:\u{1F600}": {} }), { code: "invalid_option" });
});

for (const bad of [null, undefined, [], 5, "[]", "{"]) {
  test(`standardSchema() and contractsModule() refuse the schema ${JSON.stringify(bad)}`, () => {
    const expected = { code: "invalid_option" };
    assert.throws(() => standardSchema(bad as unknown as JsonSchema), expected);
    const named = { ...expected, message: /'urn:babel:users:created'/ };
    assert.throws(() => contractsModule({ [URN]: bad as unknown as JsonSchema }), named);
  });
}

for (const bad of [null, undefined, URN, {}, { urn: URN }, { urn: 5, schema: z.object({}) }]) {
  test(`jsonSchemaOf(), definitionProvider() and registryFiles() refuse the definition ${JSON.stringify(bad)}`, () => {
    const given = bad as unknown as MessageDefinition<unknown, unknown>;
    assert.throws(() => jsonSchemaOf(given), { code: "invalid_option" });
    assert.throws(() => definitionProvider([given]), { code: "invalid_option" });
    assert.throws(() => registryFiles([given]), { code: "invalid_option" });
  });
}

test("contractsModule() escapes URNs, descriptions and property names, so that they cannot inject code", () => {
  const hostile = {
    type: "object",
    properties: {
      a: { type: "string", description: "*/ alert(1) /*\n`${1}`" },
      ['"]: 1; }; alert(1); type X = { ["']: { type: "string" },
    },
    const: JSON.parse('{"__proto__":{"x":1}}'),
  };
  const source = contractsModule({ "urn:b:*/ alert(1)": hostile });
  const withoutStrings = source.replaceAll(/"(?:[^"\\]|\\.)*"/g, '""');
  assert.ok(!withoutStrings.includes("*/ alert"), withoutStrings);
  assert.ok(source.includes('["__proto__"]: {'), source);

  // Without `const`, the generated type lists the property names.
  const { const: _, ...withoutConst } = hostile;
  const types = contractsModule({ [URN]: withoutConst });
  assert.ok(types.includes('readonly "\\"]: 1; }; alert(1); type X = { [\\"'), types);
});

test("contractsModule() refuses a schema that is nested too deeply, or contains itself", () => {
  const levels: JsonSchema[] = [{}];
  while (levels.length < 3_000) levels.push({ type: "array", items: levels.at(-1)! });
  const cyclic: Record<string, unknown> = { type: "array" };
  cyclic["items"] = cyclic;
  // In the second schema, the lower half is also reachable by a short path.
  for (const schema of [levels.at(-1)!, { ...levels.at(-1), examples: [levels[1_500]] }, cyclic]) {
    assert.throws(() => contractsModule({ [URN]: schema }), {
      code: "invalid_option",
      message: /use \$ref instead$/,
    });
  }
});
