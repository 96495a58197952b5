/**
 * The bridge between definitions and registries: `jsonSchemaOf`, `standardSchema`, `registryFiles`, `contractsModule`.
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
const CONTACT = { "x-gdpr-sensitive": "contact" };
const MARK = { "x-gdpr-sensitive": true };

/** A definition whose library exports this schema. */
function exporting(exported: unknown): MessageDefinition<unknown, unknown> {
  return defineMessage(URN, standardSchema<unknown>(exported as JsonSchema));
}

test("jsonSchemaOf() gives what a zod definition takes, marks included", () => {
  const definition = defineMessage(
    URN,
    z.object({
      id: z.int().min(1),
      email: z.string().min(3).meta(CONTACT),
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
      email: { type: "string", minLength: 3, ...CONTACT },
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

test("zod and the exported schema refuse the same values", async () => {
  const shape = z.strictObject({ id: z.int().min(1), name: z.string().min(2), n: z.number() });
  const exported = jsonSchemaOf(defineMessage(URN, shape));
  const good = { id: 1, name: "\u{1F600}a", n: 0.5 };
  const rows: [object, boolean][] = [
    [good, true],
    [{ ...good, id: 0 }, false],
    [{ ...good, id: 1.5 }, false],
    [{ ...good, name: "a" }, false],
    [{ ...good, n: "1" }, false],
    [{ ...good, more: 1 }, false],
    [{ id: 1, n: 1 }, false],
  ];
  for (const [data, accepted] of rows) {
    assert.equal(shape.safeParse(data).success, accepted, JSON.stringify(data));
    assert.equal(validateSchema(exported, data) === null, accepted, JSON.stringify(data));
  }
  const result = await shape["~standard"].validate(good);
  assert.equal(result.issues, undefined);
});

test("references are replaced by what they name, so that marks below them are found", () => {
  const address = z.object({ line: z.string().meta(MARK) }).meta({ id: "Address" });
  const found = jsonSchemaOf(defineMessage(URN, z.object({ home: address, work: address })));
  assert.deepEqual(sensitivePaths(found).map(({ path }) => path), ["home.line", "work.line"]);
  assert.equal(found["definitions"], undefined);
  const escaped = jsonSchemaOf(exporting({
    properties: {
      a: { $ref: "#/$defs/a~1b~0c", ...CONTACT },
      b: { allOf: [{ $ref: "#/$defs/d" }] },
    },
    $defs: { "a/b~c": { type: "string" }, d: { $ref: "#/$defs/a~1b~0c" } },
  }));
  assert.deepEqual(escaped, {
    properties: { a: { type: "string", ...CONTACT }, b: { type: "string" } },
  });
});

test("a recursive schema is cut at the recursion", () => {
  const node: JsonSchema = {
    type: "object",
    properties: { value: { type: "string" }, next: { $ref: "#/definitions/node" } },
  };
  const found = jsonSchemaOf(exporting({ ...node, definitions: { node } }));
  const inner = { type: "object", properties: { value: { type: "string" }, next: {} } };
  assert.deepEqual(found, {
    type: "object",
    properties: { value: { type: "string" }, next: inner },
  });
});

test("a mark on an alternative marks the member itself", () => {
  const found = jsonSchemaOf(
    defineMessage(URN, z.object({ phone: z.string().meta(CONTACT).nullable() })),
  );
  assert.deepEqual(sensitivePaths(found), [{ path: "phone", category: "contact" }]);
});

const NODE = { properties: { secret: MARK, next: { $ref: "#/definitions/node" } } };
for (
  const [where, exported] of [
    ["below an alternative", { properties: { a: { anyOf: [{ properties: { b: MARK } }, {}] } } }],
    ["in patternProperties", { properties: { a: { patternProperties: { b: MARK } } } }],
    ["in additionalProperties", { properties: { a: { additionalProperties: MARK } } }],
    ["in tuple items", { properties: { a: { items: [MARK] } } }],
    ["in a schema that holds itself", { ...NODE, definitions: { node: NODE } }],
    ["below a reference in a keyword that no SDK follows", {
      properties: { a: { not: { $ref: "#/definitions/b" } } },
      definitions: { b: { properties: { c: MARK } } },
    }],
  ] as const
) {
  test(`jsonSchemaOf() refuses a mark that encrypts nothing: ${where}`, () => {
    assert.throws(() => jsonSchemaOf(exporting(exported)), {
      code: "invalid_option",
      message: /'urn:babel:users:created': the 'x-gdpr-sensitive' mark at '(a|next)/,
    });
  });
}

test("a mark in values, and a property that is called like the mark, are no marks", () => {
  const exported = {
    properties: {
      a: { enum: [MARK], default: MARK, anyOf: [{ const: MARK }] },
      "x-gdpr-sensitive": { type: "string" },
    },
  };
  assert.deepEqual(jsonSchemaOf(exporting(exported)), exported);
});

test("jsonSchemaOf() refuses a schema that offers no JSON Schema, or cannot", () => {
  const plain = defineMessage(URN, {
    "~standard": { version: 1, vendor: "plain", validate: (value) => ({ value }) },
  });
  const expected = {
    code: "unsupported",
    message: /'urn:babel:users:created': plain does not provide/,
  };
  assert.throws(() => jsonSchemaOf(plain), expected);
  const set = defineMessage(URN, z.object({ tags: z.set(z.string()) }));
  assert.throws(() => jsonSchemaOf(set), { code: "unsupported", message: /'tags'/ });
  for (const exported of [null, [], "x", 5]) {
    const odd = exporting({});
    Object.assign(odd.schema["~standard"], { jsonSchema: { input: () => exported } });
    assert.throws(() => jsonSchemaOf(odd), { code: "unsupported" });
  }
});

test("standardSchema() checks as the contract does and says it in its words", async () => {
  const exact = { type: "object", required: ["a"], properties: { a: { items: {} } } };
  const list = standardSchema<object>({
    ...exact,
    properties: { a: { type: "array", items: { type: "string" } } },
  });
  const validate = (value: unknown): unknown => list["~standard"].validate(value);
  assert.deepEqual(validate({ a: ["x"] }), { value: { a: ["x"] } });
  assert.deepEqual(validate({ a: ["x", 1] }), {
    issues: [{ message: "not_a_string", path: ["a[1]"] }],
  });
  assert.deepEqual(validate([]), { issues: [{ message: "not_an_object", path: [] }] });
  const bq = new BabelQueue(memory());
  const definition = defineMessage(URN, list);
  await assert.rejects(bq.publish(definition, { a: [1] }), { violation: "a[0]: not_a_string" });
  await assert.rejects(bq.publish(definition, {}), { violation: "a: missing_required" });
  await assert.rejects(bq.publish(definition, [] as object), {
    violation: "<root>: not_an_object",
  });
  await bq.close();
  const given = jsonSchemaOf(definition) as { properties: object };
  Object.assign(given.properties, { b: {} });
  assert.deepEqual(Object.keys(jsonSchemaOf(definition)["properties"] as object), ["a"]);
});

test("registryFiles() writes what directoryProvider() reads", () => {
  mkdirSync(".out", { recursive: true });
  const folder = mkdtempSync(join(".out", "registry-"));
  try {
    const users = defineMessage(URN, z.object({ email: z.string().meta(CONTACT) }));
    const orders = defineMessage("urn:babel:orders:created", z.object({ id: z.int() }));
    for (const [name, text] of registryFiles([users, orders])) {
      assert.match(name, /^[\w.-]+\.json$/);
      writeFileSync(join(folder, name), text);
    }
    const registry = directoryProvider(join(folder, "registry.json"));
    assert.deepEqual(registry.urns, [URN, "urn:babel:orders:created"]);
    for (const one of [users, orders]) {
      assert.deepEqual(registry.schemaFor(one.urn), jsonSchemaOf(one));
    }
  } finally {
    rmSync(folder, { recursive: true });
  }
  const [a, b] = ["urn:a:b", "urn:a.b"].map((urn) => defineMessage(urn, z.object({})));
  assert.throws(() => registryFiles([a!, b!]), {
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

test("one definition is the source of types, validation and encryption", async () => {
  const definition = defineMessage(
    URN,
    z.object({ id: z.int(), phone: z.string().meta(CONTACT).nullable() }),
  );
  const schemas = definitionProvider([definition]);
  const bq = new BabelQueue(memory(), { queue: "users", deadLetter: true });
  bq.use(schema(schemas));
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
  const seen: (string | null)[] = [];
  bq.handle(definition, ({ phone }) => void seen.push(phone));
  await bq.publish(definition, { id: 1, phone: "+49" });
  await bq.publish(definition, { id: 1, phone: null });
  for await (const { body } of bq.peek()) {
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

test("a generated contract types what is published and handled, and checks it", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  const seen: [number, "EUR" | "USD", string | undefined][] = [];
  bq.handle(OrdersCreated, ({ order_id, currency, items }) => {
    seen.push([order_id, currency, items?.[0]?.sku]);
  });
  bq.handle(UsersCreated, (user) => {
    const line: string | undefined = user.address?.line;
    seen.push([user.user_id, "EUR", line]);
  });
  await bq.publish(OrdersCreated, { order_id: 7, currency: "USD", items: [{ sku: "A" }] });
  await bq.publish(UsersCreated, { user_id: 8, email: "a@b", more: true });
  await bq.consume({ waitMs: 0 });
  assert.deepEqual(seen, [[7, "USD", "A"], [8, "EUR", undefined]]);
  const wrong = [
    // @ts-expect-error a text is no number
    () => bq.publish(OrdersCreated, { order_id: "7", currency: "USD" }),
    // @ts-expect-error no such currency
    () => bq.publish(OrdersCreated, { order_id: 7, currency: "GBP" }),
    // @ts-expect-error the schema is closed
    () => bq.publish(OrdersCreated, { order_id: 7, currency: "USD", more: 1 }),
    // @ts-expect-error a member is missing
    () => bq.publish(UsersCreated, { user_id: 8 }),
  ];
  for (const publish of wrong) await assert.rejects(publish(), { code: "invalid_payload" });
  await bq.close();
});

/** A schema, and the type that is written for it. */
const TYPES: readonly (readonly [JsonSchema, string])[] = [
  [{}, "unknown"],
  [{ type: ["string", "null"] }, "string | null"],
  [{ type: ["integer", "number"] }, "number"],
  [
    { type: "array", items: { type: ["object", "null"] } },
    "readonly ({\n  readonly [name: string]: unknown;\n} | null)[]",
  ],
  [{ anyOf: [{ type: "string" }] }, "unknown"],
  [{ properties: { a: { type: "string" } } }, "unknown"],
  [{ type: "null" }, "null"],
  [{ type: "boolean" }, "boolean"],
  [{ type: "integer" }, "number"],
  [{ const: "a" }, '"a"'],
  [{ const: { a: 1 } }, "unknown"],
  [{ enum: ["a", 1, null, true], type: "string" }, '"a" | 1 | null | true'],
  [{ enum: [[1]] }, "unknown"],
  [{ enum: [] }, "never"],
  [{ type: "array" }, "readonly unknown[]"],
  [{ type: "array", items: { enum: ["a", "b"] } }, 'readonly ("a" | "b")[]'],
  [
    { type: "array", items: { type: "array", items: { type: "string" } } },
    "readonly (readonly string[])[]",
  ],
  [{ type: "object" }, "{\n  readonly [name: string]: unknown;\n}"],
  [{ type: "object", additionalProperties: false }, "{ readonly [name: string]: never }"],
  [
    {
      type: "object",
      required: ["late", "a-b"],
      properties: { "a-b": { type: "string" }, __proto__x: {}, ok: { type: "boolean" } },
      additionalProperties: false,
    },
    '{\n  readonly "a-b": string;\n  readonly __proto__x?: unknown;\n  readonly ok?: boolean;\n' +
    "  readonly late: unknown;\n}",
  ],
];

for (const [given, expected] of TYPES) {
  test(`contractsModule() types ${JSON.stringify(given)}`, () => {
    const source = contractsModule({ [URN]: given });
    const from = source.indexOf("export type UsersCreated = ") +
      "export type UsersCreated = ".length;
    assert.equal(source.slice(from, source.indexOf(";\n\n/** The message", from)), expected);
  });
}

test("contractsModule() renames its import if a message is called MessageDefinition", () => {
  const source = contractsModule({ "urn:x:a": {}, "urn:x:message:definition": {} });
  assert.match(source, /import \{ defineMessage, type MessageDefinition as Message_Definition \}/);
  assert.match(source, /export const A: Message_Definition<A> =/);
  assert.match(source, /export const MessageDefinition: Message_Definition<MessageDefinition> =/);
});

test("contractsModule() names each message, and says which two have one name", () => {
  const source = contractsModule({ "urn:babel:a:b-c_d": {}, "urn:x:2fa": {}, plain: {} });
  for (const name of ["ABCD", "Message2fa", "Plain"]) {
    assert.match(source, new RegExp(`export const ${name}: MessageDefinition<${name}> =`));
  }
  assert.throws(() => contractsModule({ "urn:babel:a:b": {}, "urn:other:a:b": {} }), {
    code: "invalid_option",
    message: /'urn:other:a:b'.*'AB' is already used by 'urn:babel:a:b'/,
  });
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
  test(`jsonSchemaOf() and its like refuse ${JSON.stringify(bad)}`, () => {
    const given = bad as unknown as MessageDefinition<unknown, unknown>;
    for (
      const work of [
        jsonSchemaOf,
        ...[definitionProvider, registryFiles].map((many) => {
          return (one: typeof given) => many([one]);
        }),
      ]
    ) {
      assert.throws(() => work(given), { code: "invalid_option" });
    }
  });
}

test("no text of a schema leaves its place in the source", () => {
  const hostile = {
    type: "object",
    properties: {
      a: { type: "string", description: "*/ alert(1) /*\n`${1}`" },
      ['"]: 1; }; alert(1); type X = { ["']: { type: "string" },
    },
    const: JSON.parse('{"__proto__":{"x":1}}'),
  };
  const source = contractsModule({ "urn:b:*/ alert(1)": hostile });
  const code = source.replaceAll(/"(?:[^"\\]|\\.)*"/g, '""');
  assert.ok(!code.includes("*/ alert"), code);
  assert.ok(source.includes('["__proto__"]: {'), source);
  const { const: _, ...typed } = hostile;
  const types = contractsModule({ [URN]: typed });
  assert.ok(types.includes('readonly "\\"]: 1; }; alert(1); type X = { [\\"'), types);
});
