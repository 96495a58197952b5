/**
 * Tests how marks are found in schemas from pydantic, TypeBox and zod (`features/schema/marks.ts`,
 * `features/schema/mark_faults.ts`, `gdpr/places.ts`).
 *
 * A _mark_ is the keyword `x-gdpr-sensitive`. Either the marked field is encrypted, or the schema
 * is rejected. In expected payloads, `#` stands for a ciphertext.
 * Contract: C255, C257, C266.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, defineMessage, memory } from "@bq/core";
import { z } from "zod";
import { AesGcmCipher, gdpr, mask, protect, sensitivePaths } from "../../gdpr/mod.ts";
import {
  definitionProvider,
  type JsonSchema,
  jsonSchemaOf,
  mapProvider,
  schema as schemaPlugin,
  standardSchema,
} from "../../features/schema/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { test } from "../fixtures/harness.ts";
import pydantic from "../features/schema/generated/pydantic.json" with { type: "json" };
import typebox from "../features/schema/generated/typebox.json" with { type: "json" };

const URN = "urn:babel:users:created";
const SECRET = "ada@example.com";
const MARK = { "x-gdpr-sensitive": "contact" };
const cipher = new AesGcmCipher(new Uint8Array(32));

/**
 * Publishes a payload, and asserts that the handler receives it unchanged. Returns the payload as
 * it was on the wire, with `#` for each ciphertext.
 */
async function assertRoundTrip(
  schemas: Parameters<typeof gdpr>[0]["schemas"],
  data: object,
): Promise<unknown> {
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: () => {} });
  try {
    bq.use(gdpr({ schemas, cipher, onWarning: () => {} }));
    const handled: unknown[] = [];
    bq.handle(URN, (payload) => void handled.push(payload));
    await bq.publish(URN, data);
    let wire = "";
    for await (const { body } of bq.peek()) wire = text(body);
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(handled, [data]);
    // A nonce and a tag are 28 bytes, so a ciphertext has at least 38 base64 characters.
    return JSON.parse(wire.replaceAll(/"[\w+/]{38,}=*"/g, '"#"')).data;
  } finally {
    await bq.close();
  }
}

/** Builds a payload with `email` in every kind of nesting. `whole` is marked as a whole object. */
const payloadWith = (email: string, whole: unknown) => ({
  nested: { id: 1, email },
  optional: email,
  optionalModel: { id: 2, email },
  whole,
  people: [{ id: 3, email }],
  union: { kind: "private", email },
  record: { home: email, default: email },
  patterned: { home: { id: 4, email } },
  pair: [5, email],
  tree: { email, boss: { email, boss: { email, boss: { email } } } },
});
const PLAINTEXT = payloadWith(SECRET, { line: SECRET });
const ENCRYPTED = payloadWith("#", "#");

const markedString = () => z.string().meta(MARK);
const person = z.object({ id: z.int(), email: markedString() }).meta({ id: "Person" });
const employee: z.ZodType = z.object({
  email: markedString(),
  boss: z.lazy(() => employee).optional(),
});
const zodPayload = z.object({
  nested: person.describe("A reference with a keyword beside it"),
  optional: markedString().nullish(),
  optionalModel: person.nullable(),
  whole: z.object({ line: z.string() }).check(z.meta(MARK)),
  people: z.array(person),
  union: z.discriminatedUnion("kind", [
    z.object({ kind: z.literal("private"), email: markedString() }),
    z.object({ kind: z.literal("company"), vat: z.string() }),
  ]),
  record: z.record(z.string(), markedString()),
  patterned: z.looseRecord(z.string().regex(/^h/), person),
  pair: z.tuple([z.int(), markedString()]),
  tree: employee,
});
const zod = {
  version: "as installed",
  schemas: {
    "2020-12": z.toJSONSchema(zodPayload),
    "draft-07, reused": z.toJSONSchema(zodPayload, { target: "draft-07", reused: "ref" }),
  },
};

for (const [tool, { version, schemas }] of Object.entries({ pydantic, typebox, zod })) {
  for (const [name, schema] of Object.entries(schemas as Record<string, JsonSchema>)) {
    test(`exactly the marked fields are encrypted and masked with a schema from ${tool} ${version} (${name})`, async () => {
      assert.deepEqual(await assertRoundTrip(mapProvider({ [URN]: schema }), PLAINTEXT), ENCRYPTED);
      const definition = defineMessage(URN, standardSchema(schema, { onWarning: () => {} }));
      assert.deepEqual(
        await assertRoundTrip(definitionProvider([definition]), PLAINTEXT),
        ENCRYPTED,
      );
      assert.deepEqual(mask(PLAINTEXT, schema), payloadWith("a***", "***"));
      const paths = sensitivePaths(schema).map(({ path }) => path);
      assert.ok(paths.includes("patterned.*.email"), `the sensitive paths are ${paths.join(", ")}`);
    });
  }
}

const identityCodec = { decode: (value: string) => value, encode: (value: string) => value };
const unmarked = z.object({ email: z.string(), id: z.int() });
const USER = { email: SECRET, id: 1 };

const ZOD_FIELDS: readonly { what: string; member: z.ZodType; value: unknown; onWire: unknown }[] =
  [
    {
      what: "encrypts marked fields in every kind of nesting",
      member: zodPayload,
      value: PLAINTEXT,
      onWire: ENCRYPTED,
    },
    {
      what: "encrypts a field that is marked at the end of a pipe",
      member: z.string().pipe(markedString()).optional(),
      value: SECRET,
      onWire: "#",
    },
    {
      what: "encrypts a field that is marked in the middle of a pipe",
      member: z.string().pipe(markedString()).transform((text) => text.length),
      value: SECRET,
      onWire: "#",
    },
    {
      what: "encrypts a marked pipe that has a description",
      member: z.string().pipe(markedString()).describe("mail"),
      value: SECRET,
      onWire: "#",
    },
    {
      what: "encrypts a marked value that is preprocessed",
      member: z.preprocess(String, markedString()),
      value: SECRET,
      onWire: "#",
    },
    {
      what: "encrypts a codec whose output is marked",
      member: z.codec(z.string(), markedString(), identityCodec).nullable(),
      value: SECRET,
      onWire: "#",
    },
    {
      what: "encrypts a pipe whose marked output is not JSON",
      member: z.string().transform((text) => new Date(text)).pipe(z.date().meta(MARK)),
      value: "1815-12-10",
      onWire: "#",
    },
    {
      what: "encrypts only the field that a pipe's output marks",
      member: unmarked.pipe(person),
      value: USER,
      onWire: { email: "#", id: 1 },
    },
    {
      what: "encrypts a field that both sides of a pipe mark",
      member: person.pipe(person),
      value: USER,
      onWire: { email: "#", id: 1 },
    },
    {
      what: "encrypts a pipe's whole input if a transform renames the marked field",
      member: z.object({ mail: z.string() }).transform(({ mail }) => ({ id: 1, email: mail })).pipe(
        person,
      ),
      value: { mail: SECRET },
      onWire: "#",
    },
    {
      what: "encrypts a pipe's whole input if its output has recursive marks",
      member: z.object({ email: z.string(), boss: z.any() }).pipe(employee as z.ZodAny),
      value: PLAINTEXT.tree,
      onWire: "#",
    },
    {
      what: "encrypts a marked field named 'default'",
      member: z.record(z.string(), z.object({ default: markedString() }).nullable()),
      value: { ada: { default: SECRET } },
      onWire: { ada: { default: "#" } },
    },
    {
      what: "encrypts nothing in a pipe without marks",
      member: unmarked.transform(({ id }) => id),
      value: USER,
      onWire: USER,
    },
  ];

for (const { what, member, value, onWire } of ZOD_FIELDS) {
  test(`with a zod definition, gdpr() ${what}`, async () => {
    const schemas = definitionProvider([defineMessage(URN, z.object({ member }))]);
    assert.deepEqual(await assertRoundTrip(schemas, { member: value }), { member: onWire });
  });
}

test("a field is encrypted if another schema library marks it only in the output schema", async () => {
  const exporterWith = (a: object) => () => ({ type: "object", properties: { a, b: {} } });
  const jsonSchema = { input: exporterWith({}), output: exporterWith(MARK) };
  const standard = { ...standardSchema({})["~standard"], vendor: "other", jsonSchema };
  const schemas = definitionProvider([defineMessage(URN, { "~standard": standard })]);
  assert.deepEqual(await assertRoundTrip(schemas, { a: 1, b: 2 }), { a: "#", b: 2 });
});

const defineWithField = (a: z.ZodType) => defineMessage(URN, z.object({ a }));
const INVALID_DEFINITIONS = [
  {
    what: "a misspelt mark",
    definitions: [defineWithField(z.string().meta({ xGdprSensitive: true }))],
    message: /'xGdprSensitive' at 'a' is not a mark/,
  },
  {
    what: "a mark on a record's keys",
    definitions: [defineWithField(z.record(markedString(), z.int()))],
    message: /is inside 'propertyNames'/,
  },
  {
    what: "two different definitions with the same URN",
    definitions: [defineWithField(markedString()), defineWithField(z.string())],
    message: /another definition has the same URN/,
  },
];

for (const { what, definitions, message } of INVALID_DEFINITIONS) {
  test(`definitionProvider() throws for ${what}`, () => {
    assert.throws(() => definitionProvider(definitions), { code: "invalid_option", message });
  });
}

test("jsonSchemaOf() exports a mark at the end of a pipe, with its category", () => {
  const piped = jsonSchemaOf(defineWithField(z.string().pipe(markedString())));
  assert.deepEqual(sensitivePaths(piped), [{ path: "a", category: "contact" }]);
});

const MISSPELT = [
  "x-gdpr-sensitve",
  "x_gdpr_sensitive",
  "X-GDPR-Sensitive",
  "gdpr-sensitive",
  "x-gpdr-sensitive",
  "x-gdpr-sensitive ",
  "x-gdpr",
];

/** Invalid schemas for a field named `a`. */
const INVALID_FIELDS: readonly { field: JsonSchema; message: RegExp }[] = [
  ...MISSPELT.map((name) => ({ field: { [name]: true }, message: /at 'a' is not a mark; write/ })),
  ...[1, "", null, ["contact"]].map((mark) => ({
    field: { "x-gdpr-sensitive": mark },
    message: /at 'a' must be true/,
  })),
  { field: { propertyNames: MARK }, message: /at 'a' is inside 'propertyNames'/ },
  { field: { not: MARK }, message: /is inside 'not'/ },
  { field: { contentSchema: { properties: { b: MARK } } }, message: /is inside 'contentSchema'/ },
  { field: { propertys: { b: MARK } }, message: /is inside 'propertys'/ },
  { field: { properties: { b: {}, ...MARK } }, message: /is inside 'properties'/ },
  {
    field: { items: { $ref: "person.json" } },
    message: /'person.json' at 'a\[\]' cannot be resolved/,
  },
  { field: { $ref: "#/$defs/Persn" }, message: /cannot be resolved/ },
];

for (const { field, message } of INVALID_FIELDS) {
  test(`publish(), protect() and mask() reject a field with the schema ${JSON.stringify(field)}`, async () => {
    const schema = { properties: { a: field } };
    const expected = { code: "invalid_option", message };
    await assert.rejects(assertRoundTrip(mapProvider({ [URN]: schema }), {}), expected);
    await assert.rejects(protect({}, schema, cipher), expected);
    assert.throws(() => mask({}, schema), expected);
  });
}

test("an unresolved $ref is accepted next to an explicit x-gdpr-sensitive, and other keywords mark nothing", async () => {
  const schema = {
    properties: {
      a: { $ref: "person.json", ...MARK },
      b: { $ref: "money.json", "x-sensitive": true, "x-gdpr-sensitive": false },
      c: { "x-gdpr-purpose": "billing", default: MARK },
    },
  };
  const wire = await assertRoundTrip(mapProvider({ [URN]: schema }), { a: 1, b: 2, c: 3 });
  assert.deepEqual(wire, { a: "#", b: 2, c: 3 });
});

test("gdpr() and schema() accept a list of definitions in place of a provider", async () => {
  const definitions = [defineMessage(URN, z.object({ id: z.int(), email: markedString() }))];
  assert.deepEqual(await assertRoundTrip(definitions, { id: 7, email: SECRET }), {
    id: 7,
    email: "#",
  });
  const bq = new BabelQueue(memory()).use(schemaPlugin(definitions, { onWarning: () => {} }));
  await assert.rejects(bq.publish(URN, { id: 7 }), { violation: "email: missing_required" });
  await bq.close();
});

test("gdpr() and schema() throw for a list of schemas that are not definitions", () => {
  const schemas = [z.object({})] as never;
  const refusal = { code: "invalid_option", message: /is not a definition from defineMessage/ };
  assert.throws(() => gdpr({ schemas, cipher }), refusal);
  assert.throws(() => schemaPlugin(schemas), refusal);
});

test("the warning about a mark under $ref suggests two fixes, and each fix stops the warning", async () => {
  const warningsOnPublish = async (user: JsonSchema, model: JsonSchema): Promise<string[]> => {
    const warnings: string[] = [];
    const schemas = mapProvider({ [URN]: { properties: { user }, $defs: { User: model } } });
    const bq = new BabelQueue(memory());
    bq.use(gdpr({ schemas, cipher, onWarning: (warning) => void warnings.push(warning) }));
    await bq.publish(URN, { user: { email: SECRET } });
    await bq.close();
    return warnings;
  };
  const reference = { $ref: "#/$defs/User" };
  const model = { properties: { email: MARK } };
  assert.match(
    (await warningsOnPublish(reference, model)).join(),
    /'user.email' as sensitive, but the mark is nested under '\$ref'.* inline the referenced schema .* or move the mark up to the outer field that contains '\$ref'$/,
  );

  // Inline the referenced schema.
  assert.deepEqual(await warningsOnPublish(model, model), []);
  // Move the mark to the outer field.
  assert.deepEqual(
    await warningsOnPublish({ ...reference, ...MARK }, { properties: { email: {} } }),
    [],
  );
});
