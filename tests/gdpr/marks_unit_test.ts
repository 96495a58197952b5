/**
 * A marked member is encrypted, or its schema is refused: with the schemas that pydantic, TypeBox and zod write.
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

/** Publishes and handles a payload. Returns it as it was on the wire, with `#` for each ciphertext. */
async function onTheWire(
  schemas: Parameters<typeof gdpr>[0]["schemas"],
  data: object,
): Promise<unknown> {
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: () => {} });
  try {
    bq.use(gdpr({ schemas, cipher, onWarning: () => {} }));
    const seen: unknown[] = [];
    bq.handle(URN, (payload) => void seen.push(payload));
    await bq.publish(URN, data);
    let wire = "";
    for await (const { body } of bq.peek()) wire = text(body);
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [data]);
    return JSON.parse(wire.replaceAll(/"[\w+/]{38,}=*"/g, '"#"')).data;
  } finally {
    await bq.close();
  }
}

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
const [CLEAR, SEALED] = [payloadWith(SECRET, { line: SECRET }), payloadWith("#", "#")];

const email = () => z.string().meta(MARK);
const person = z.object({ id: z.int(), email: email() }).meta({ id: "Person" });
const employee: z.ZodType = z.object({ email: email(), boss: z.lazy(() => employee).optional() });
const message = z.object({
  nested: person.describe("A reference with a keyword beside it"),
  optional: email().nullish(),
  optionalModel: person.nullable(),
  whole: z.object({ line: z.string() }).meta(MARK),
  people: z.array(person),
  union: z.discriminatedUnion("kind", [
    z.object({ kind: z.literal("private"), email: email() }),
    z.object({ kind: z.literal("company"), vat: z.string() }),
  ]),
  record: z.record(z.string(), email()),
  patterned: z.looseRecord(z.string().regex(/^h/), person),
  pair: z.tuple([z.int(), email()]),
  tree: employee,
});
const zod = {
  version: "as installed",
  schemas: {
    "2020-12": z.toJSONSchema(message),
    "draft-07, reused": z.toJSONSchema(message, { target: "draft-07", reused: "ref" }),
  },
};

for (const [tool, { version, schemas }] of Object.entries({ pydantic, typebox, zod })) {
  for (const [name, schema] of Object.entries(schemas as Record<string, JsonSchema>)) {
    test(`exactly the marked members are encrypted: ${tool} ${version}, ${name}`, async () => {
      assert.deepEqual(await onTheWire(mapProvider({ [URN]: schema }), CLEAR), SEALED);
      const definition = defineMessage(URN, standardSchema(schema, { onWarning: () => {} }));
      assert.deepEqual(await onTheWire(definitionProvider([definition]), CLEAR), SEALED);
      assert.deepEqual(mask(CLEAR, schema), payloadWith("a***", "***"));
      assert.ok(sensitivePaths(schema).some(({ path }) => path === "patterned.*.email"));
    });
  }
}

const same = { decode: (value: string) => value, encode: (value: string) => value };
const unmarked = z.object({ email: z.string(), id: z.int() });
const USER = { email: SECRET, id: 1 };

/** The zod schema of a member, a value, and the value on the wire. */
const DEFINITIONS: Readonly<Record<string, readonly [z.ZodType, unknown, unknown]>> = {
  "every kind of nesting": [message, CLEAR, SEALED],
  "the end of a pipe": [z.string().pipe(email()).optional(), SECRET, "#"],
  "the middle of pipes": [z.string().pipe(email()).transform((text) => text.length), SECRET, "#"],
  "a pipe with a description": [z.string().pipe(email()).describe("mail"), SECRET, "#"],
  "a preprocessed value": [z.preprocess(String, email()), SECRET, "#"],
  "the output of a codec": [z.codec(z.string(), email(), same).nullable(), SECRET, "#"],
  "an output that is no JSON": [
    z.string().transform((text) => new Date(text)).pipe(z.date().meta(MARK)),
    "1815-12-10",
    "#",
  ],
  "a member behind a pipe": [unmarked.pipe(person), USER, { email: "#", id: 1 }],
  "a member on both sides": [person.pipe(person), USER, { email: "#", id: 1 }],
  "a member that a transform renames": [
    z.object({ mail: z.string() }).transform(({ mail }) => ({ id: 1, email: mail })).pipe(person),
    { mail: SECRET },
    "#",
  ],
  "a recursion behind a pipe": [
    z.object({ email: z.string(), boss: z.any() }).pipe(employee as z.ZodAny),
    CLEAR.tree,
    "#",
  ],
  "a member named default": [
    z.record(z.string(), z.object({ default: email() }).nullable()),
    { ada: { default: SECRET } },
    { ada: { default: "#" } },
  ],
  "a pipe without marks": [unmarked.transform(({ id }) => id), USER, USER],
};

for (const [name, [member, value, sealed]] of Object.entries(DEFINITIONS)) {
  test(`a zod definition keeps its marks: ${name}`, async () => {
    const schemas = definitionProvider([defineMessage(URN, z.object({ member }))]);
    assert.deepEqual(await onTheWire(schemas, { member: value }), { member: sealed });
  });
}

test("a mark that only the output of another library has is carried to the input", async () => {
  const side = (a: object) => () => ({ type: "object", properties: { a, b: {} } });
  const jsonSchema = { input: side({}), output: side(MARK) };
  const standard = { ...standardSchema({})["~standard"], vendor: "other", jsonSchema };
  const schemas = definitionProvider([defineMessage(URN, { "~standard": standard })]);
  assert.deepEqual(await onTheWire(schemas, { a: 1, b: 2 }), { a: "#", b: 2 });
});

test("a definition is refused for a misspelt mark, a marked name, and a second schema of its URN", () => {
  const of = (a: z.ZodType) => defineMessage(URN, z.object({ a }));
  const rows = [
    [[of(z.string().meta({ xGdprSensitive: true }))], /'xGdprSensitive' at 'a' is not a mark/],
    [[of(z.record(email(), z.int()))], /is inside 'propertyNames'/],
    [[of(email()), of(z.string())], /another definition has the same URN/],
  ] as const;
  for (const [definitions, message] of rows) {
    assert.throws(() => definitionProvider(definitions), { code: "invalid_option", message });
  }
  const piped = jsonSchemaOf(of(z.string().pipe(email())));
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

/** The schema of a member `a`, and the reason why it is refused. */
const REFUSED: readonly (readonly [JsonSchema, RegExp])[] = [
  ...MISSPELT.map((name) => [{ [name]: true }, /at 'a' is not a mark; write/] as const),
  ...[1, "", null, ["contact"]].map((mark) =>
    [{ "x-gdpr-sensitive": mark }, /at 'a' must be true/] as const
  ),
  [{ propertyNames: MARK }, /at 'a' is inside 'propertyNames'/],
  [{ not: MARK }, /is inside 'not'/],
  [{ contentSchema: { properties: { b: MARK } } }, /is inside 'contentSchema'/],
  [{ propertys: { b: MARK } }, /is inside 'propertys'/],
  [{ properties: { b: {}, ...MARK } }, /is inside 'properties'/],
  [{ items: { $ref: "person.json" } }, /'person.json' at 'a\[\]' cannot be resolved/],
  [{ $ref: "#/$defs/Persn" }, /cannot be resolved/],
];

for (const [a, message] of REFUSED) {
  test(`a publish, protect() and mask() refuse the member ${JSON.stringify(a)}`, async () => {
    const schema = { properties: { a } };
    const expected = { code: "invalid_option", message };
    await assert.rejects(onTheWire(mapProvider({ [URN]: schema }), {}), expected);
    await assert.rejects(protect({}, schema, cipher), expected);
    assert.throws(() => mask({}, schema), expected);
  });
}

test("a mark beside a doubtful keyword settles it, and other extensions are no marks", async () => {
  const schema = {
    properties: {
      a: { $ref: "person.json", ...MARK },
      b: { $ref: "money.json", "x-sensitive": true, "x-gdpr-sensitive": false },
      c: { "x-gdpr-purpose": "billing", default: MARK },
    },
  };
  const wire = await onTheWire(mapProvider({ [URN]: schema }), { a: 1, b: 2, c: 3 });
  assert.deepEqual(wire, { a: "#", b: 2, c: 3 });
});

test("gdpr() and schema() take a list of definitions, and refuse a list of anything else", async () => {
  const definitions = [defineMessage(URN, z.object({ id: z.int(), email: email() }))];
  assert.deepEqual(await onTheWire(definitions, { id: 7, email: SECRET }), { id: 7, email: "#" });
  const bq = new BabelQueue(memory()).use(schemaPlugin(definitions, { onWarning: () => {} }));
  await assert.rejects(bq.publish(URN, { id: 7 }), { violation: "email: missing_required" });
  await bq.close();
  const schemas = [z.object({})] as never;
  const refusal = { code: "invalid_option", message: /is not a definition from defineMessage/ };
  assert.throws(() => gdpr({ schemas, cipher }), refusal);
  assert.throws(() => schemaPlugin(schemas), refusal);
});

test("the warning about a mark in a nested model names two cures, and each ends it", async () => {
  const warningsOf = async (user: JsonSchema, model: JsonSchema): Promise<string[]> => {
    const warnings: string[] = [];
    const schemas = mapProvider({ [URN]: { properties: { user }, $defs: { User: model } } });
    const bq = new BabelQueue(memory());
    bq.use(gdpr({ schemas, cipher, onWarning: (warning) => void warnings.push(warning) }));
    await bq.publish(URN, { user: { email: SECRET } });
    await bq.close();
    return warnings;
  };
  const [reference, model] = [{ $ref: "#/$defs/User" }, { properties: { email: MARK } }];
  assert.match(
    (await warningsOf(reference, model)).join(),
    /'user.email' as sensitive, but the mark is nested under '\$ref'.* inline the referenced schema .* or move the mark up to the outer field that contains '\$ref'$/,
  );
  assert.deepEqual(await warningsOf(model, model), []);
  assert.deepEqual(await warningsOf({ ...reference, ...MARK }, { properties: { email: {} } }), []);
});
