/**
 * Tests the warnings about marks that have no effect (`gdpr/unused_marks.ts`, `gdpr/shapes.ts`).
 *
 * A _mark_ is the schema keyword `x-gdpr-sensitive`. It has no effect if its definition is
 * _unlisted_ (missing from the plugin's `schemas`), or if the data has another type than declared.
 *
 * @module
 * @level unit
 */

import { defineMessage } from "@bq/core";
import { AesGcmCipher, gdpr, mask } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { definitionProvider, mapProvider, standardSchema } from "@bq/core/schema";
import assert from "node:assert/strict";
import { bytes } from "../fixtures/bytes.ts";
import {
  advanceUntilSettled,
  captureConsoleWarnings,
  URN,
  withClient,
} from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const cipher = new AesGcmCipher(new Uint8Array(32));
const MARKED = { type: "string", "x-gdpr-sensitive": true };
const PERSON = { type: "object", properties: { name: MARKED } };
const User = defineMessage(URN, standardSchema<object>(PERSON));

/** Creates a plugin whose `onWarning` records and then throws, which must not fail a message. */
function strictGdpr(schemas: Record<string, Record<string, unknown>>, warnings: string[]) {
  return gdpr({
    schemas: mapProvider(schemas),
    cipher,
    onWarning(text) {
      if (text.includes("other SDKs")) return;
      warnings.push(text);
      throw new Error(text);
    },
  });
}

const DELIVERIES = [
  { handler: "message", field: "name", warningCount: 1 },
  { handler: "batch", field: "name", warningCount: 1 },
  { handler: "job", field: "name", warningCount: 1 },
  // `User` does not mark this field.
  { handler: "message", field: "checksum", warningCount: 0 },
  { handler: "message", field: "name", hasSecondPlugin: true, warningCount: 0 },
];

for (const { handler, field, hasSecondPlugin, warningCount } of DELIVERIES) {
  const outcome = warningCount === 0 ? "does not warn" : "warns once";
  const listing = hasSecondPlugin ? "listed by a second gdpr()" : "unlisted";
  test(`gdpr() ${outcome} about ciphertext in '${field}' if a ${handler} handler's definition is ${listing}`, () =>
    withClient({ companion: true }, async ({ bq, clock }) => {
      const data = { name: "Ada", [field]: await cipher.encrypt(bytes('"Ada"').slice()) };
      for (let count = 0; count < 2; count++) await bq.publish(URN, data);
      const warnings: string[] = [];
      bq.use(strictGdpr({}, warnings));
      if (hasSecondPlugin) bq.use(gdpr({ schemas: [User], cipher }));
      if (handler === "batch") bq.handleBatch(User, () => {}, { maxSize: 2 });
      else if (handler === "job") new Jobs(bq).handle(User, () => {});
      else bq.handle(User, () => {});
      const { handled } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.equal(handled, 2);
      assert.equal(warnings.length, warningCount);
      for (const text of warnings) assert.match(text, /orders:created.*'name'.*'schemas'/);
    }));
}

test("gdpr() finds ciphertext in an unlisted definition's related models, without inlining them", () =>
  withClient({}, async ({ bq, clock }) => {
    // Eight models that all refer to each other. Inlining them would warn on the console.
    const names = [..."abcdefgh"];
    const relations = Object.fromEntries(names.map((name) => [name, { $ref: `#/$defs/${name}` }]));
    const $defs = Object.fromEntries(
      names.map((name) => [name, { properties: { ...relations, name: MARKED } }]),
    );
    const shape = standardSchema<object>({ properties: relations, $defs }, { onWarning() {} });
    await bq.publish(URN, { a: { b: { name: await cipher.encrypt(bytes('"Ada"').slice()) } } });
    const warnings: string[] = [];
    bq.use(strictGdpr({}, warnings)).handle(defineMessage(URN, shape), () => {});

    const consoleWarnings = await captureConsoleWarnings(async () => {
      await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
    });

    assert.deepEqual(consoleWarnings, []);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0]!, /received ciphertext in 'a\.b\.name'/);
  }));

const LIST = { type: "array", items: MARKED };
const schemaWithTo = (to: object) => ({ properties: { to } });
const SHAPES = [
  { what: "a string instead of a list", schema: schemaWithTo(LIST), to: "ada", warningCount: 1 },
  {
    what: "a string instead of a nullable list",
    schema: schemaWithTo({ anyOf: [LIST, { type: "null" }] }),
    to: "ada",
    warningCount: 1,
  },
  {
    what: "an object instead of a list",
    schema: schemaWithTo({ type: "array", items: PERSON }),
    to: { name: "ada" },
    warningCount: 1,
  },
  {
    what: "JSON text instead of an object",
    schema: schemaWithTo(PERSON),
    to: '{"name":"ada"}',
    warningCount: 1,
  },
  {
    what: "an empty string instead of an object",
    schema: schemaWithTo(PERSON),
    to: "",
    warningCount: 0,
  },
  {
    what: "an object without its marked field",
    schema: schemaWithTo(PERSON),
    to: { id: 7 },
    warningCount: 0,
  },
  {
    what: "a type that its own anyOf allows",
    schema: schemaWithTo({ anyOf: [PERSON, { type: "integer" }] }),
    to: 7,
    warningCount: 0,
  },
  {
    what: "a type that the root's anyOf allows",
    schema: { anyOf: [schemaWithTo(PERSON), schemaWithTo({ type: "string" })] },
    to: "ada",
    warningCount: 0,
  },
] as const;

for (const { what, schema, to, warningCount } of SHAPES) {
  const outcome = warningCount === 0 ? "does not warn" : "warns once";
  test(`gdpr() ${outcome} if a published field contains ${what}`, () =>
    withClient({}, async ({ bq }) => {
      const warnings: string[] = [];
      bq.use(strictGdpr({ [URN]: schema }, warnings));
      for (let count = 0; count < 2; count++) await bq.publish(URN, { to });
      assert.equal(warnings.length, warningCount);
      for (const warning of warnings) {
        assert.ok(warning.includes("'to'"), `the warning does not name the field: ${warning}`);
        assert.ok(!warning.includes("ada"), `the warning quotes the value: ${warning}`);
      }
    }));
}

test("mask() rejects a definition, and accepts the schema that its error recommends", async () => {
  assert.throws(() => mask({}, User as never), /definitionProvider\(.*\)\.schemaFor\(/);
  const schema = await definitionProvider([User]).schemaFor(User.urn);
  assert.deepEqual(mask({ name: "ada" }, schema!), { name: "a***" });
});
