/**
 * Tests the refusal of marks that would have no effect (`gdpr/refusals.ts`, `gdpr/shapes.ts`).
 *
 * A _mark_ is the schema keyword `x-gdpr-sensitive`. It would have no effect if its definition is
 * _unlisted_ (missing from the plugin's `schemas`), or if the data has another type than declared.
 *
 * @module
 * @level unit
 */

import { type BabelQueue, defineMessage } from "@bq/core";
import { AesGcmCipher, allowUnencrypted, gdpr, mask } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { definitionProvider, mapProvider, standardSchema } from "@bq/core/schema";
import type { FakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { bytes, text } from "../fixtures/bytes.ts";
import { advanceUntilSettled, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const cipher = new AesGcmCipher(new Uint8Array(32));
const MARKED = { type: "string", "x-gdpr-sensitive": true };
const PERSON = { type: "object", properties: { name: MARKED } };
const User = defineMessage(URN, standardSchema<object>(PERSON));

/** Creates a plugin whose own provider has no schema, which a worker cannot know at its start. */
const gdprWithoutSchemas = () => gdpr({ schemas: { schemaFor: () => undefined }, cipher });

/** Consumes the queue, and returns the class and message of each dead letter's error. */
async function consumeAndListErrors(bq: BabelQueue, clock: FakeClock): Promise<string[]> {
  await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
  return await Array.fromAsync(bq.peek(`${bq.internals.queue}.dlq`), ({ body }) => {
    const { exception, error } = JSON.parse(text(body)).dead_letter;
    return `${exception}: ${error}`;
  });
}

const DELIVERIES = [
  { handler: "message", field: "name", isRefused: true },
  { handler: "batch", field: "name", isRefused: true },
  { handler: "job", field: "name", isRefused: true },
  // `User` does not mark this field.
  { handler: "message", field: "checksum", isRefused: false },
  { handler: "message", field: "name", hasSecondPlugin: true, isRefused: false },
];

for (const { handler, field, hasSecondPlugin, isRefused } of DELIVERIES) {
  const listing = hasSecondPlugin ? "listed by a second gdpr()" : "unlisted";
  test(`gdpr() ${isRefused ? "fails" : "passes"} a delivery with '${field}' if a ${handler} handler's definition is ${listing}`, () =>
    withClient({ companion: true, maxAttempts: 1 }, async ({ bq, clock }) => {
      await bq.publish(URN, { [field]: await cipher.encrypt(bytes('"Ada"').slice()) });
      bq.use(gdprWithoutSchemas());
      if (hasSecondPlugin) bq.use(gdpr({ schemas: [User], cipher }));
      let calls = 0;
      const count = (): void => void calls++;
      if (handler === "batch") bq.handleBatch(User, count, { maxSize: 1 });
      else if (handler === "job") new Jobs(bq).handle(User, count);
      else bq.handle(User, count);
      const errors = await consumeAndListErrors(bq, clock);
      assert.equal(calls, isRefused ? 0 : 1);
      assert.equal(errors.length, isRefused ? 1 : 0);
      for (const error of errors) assert.match(error, /^DecryptError: .*'name'.*'schemas'/);
    }));
}

test("gdpr() fails a delivery with clear text in an unlisted definition's related models", () =>
  withClient({ maxAttempts: 1 }, async ({ bq, clock }) => {
    // Eight models that all refer to each other are too large to inline.
    const names = [..."abcdefgh"];
    const relations = Object.fromEntries(names.map((name) => [name, { $ref: `#/$defs/${name}` }]));
    const $defs = Object.fromEntries(
      names.map((name) => [name, { properties: { ...relations, name: MARKED } }]),
    );
    const shape = standardSchema<object>({ properties: relations, $defs }, { onWarning() {} });
    await bq.publish(URN, { a: { b: { name: "Ada" } } });
    bq.use(gdprWithoutSchemas()).handle(defineMessage(URN, shape), () => {});
    assert.match((await consumeAndListErrors(bq, clock)).join(), /marks 'a\.b\.name'/);
  }));

const LIST = { type: "array", items: MARKED };
const schemaWithTo = (to: object) => ({ properties: { to } });
const SHAPES = [
  { what: "a string instead of a list", schema: schemaWithTo(LIST), to: "ada", isRefused: true },
  {
    what: "a string instead of a nullable list",
    schema: schemaWithTo({ anyOf: [LIST, { type: "null" }] }),
    to: "ada",
    isRefused: true,
  },
  {
    what: "an object instead of a list",
    schema: schemaWithTo({ type: "array", items: PERSON }),
    to: { name: "ada" },
    isRefused: true,
  },
  {
    what: "JSON text instead of an object",
    schema: schemaWithTo(PERSON),
    to: '{"name":"ada"}',
    isRefused: true,
  },
  {
    what: "an empty string instead of an object",
    schema: schemaWithTo(PERSON),
    to: "",
    isRefused: false,
  },
  {
    what: "an object without its marked field",
    schema: schemaWithTo(PERSON),
    to: { id: 7 },
    isRefused: false,
  },
  {
    what: "a type that its own anyOf allows",
    schema: schemaWithTo({ anyOf: [PERSON, { type: "integer" }] }),
    to: 7,
    isRefused: false,
  },
  {
    what: "a constant that its own anyOf allows",
    schema: schemaWithTo({ anyOf: [PERSON, { const: "nobody" }] }),
    to: "nobody",
    isRefused: false,
  },
  {
    what: "a type that an unrestricted alternative allows",
    schema: schemaWithTo({ anyOf: [PERSON, {}] }),
    to: "2027-01-01",
    isRefused: false,
  },
  {
    what: "a type that the root's anyOf allows",
    schema: { anyOf: [schemaWithTo(PERSON), schemaWithTo({ type: "string" })] },
    to: "ada",
    isRefused: false,
  },
] as const;

for (const { what, schema, to, isRefused } of SHAPES) {
  test(`gdpr() ${isRefused ? "refuses" : "accepts"} a published field that contains ${what}`, () =>
    withClient({}, async ({ bq }) => {
      bq.use(gdpr({ schemas: mapProvider({ [URN]: schema }), cipher, onWarning() {} }));
      if (isRefused) {
        // The error names the field, but does not quote its value.
        const message = /^(?!.*ada).*'to' would be sent unencrypted/;
        await assert.rejects(bq.publish(URN, { to }), { code: "invalid_data", message });
        bq.use(allowUnencrypted([URN]));
      }
      await bq.publish(URN, { to });
      assert.equal((await bq.size()).ready, 1);
    }));
}

test("mask() rejects a definition, and accepts the schema that its error recommends", async () => {
  assert.throws(() => mask({}, User as never), /definitionProvider\(.*\)\.schemaFor\(/);
  const schema = await definitionProvider([User]).schemaFor(User.urn);
  assert.deepEqual(mask({ name: "ada" }, schema!), { name: "a***" });
});
