/**
 * The warnings about ciphertext that reaches a handler, and about data that escapes its mark.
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
import { advanceUntilSettled, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";

const cipher = new AesGcmCipher(new Uint8Array(32));
const MARKED = { type: "string", "x-gdpr-sensitive": true };
const PERSON = { type: "object", properties: { name: MARKED } };
const User = defineMessage(URN, standardSchema<object>(PERSON));

/** A plugin whose `onWarning` throws, which must fail no message. */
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

const WORKERS = [
  { kind: "message", field: "name", warnings: 1 },
  { kind: "batch", field: "name", warnings: 1 },
  { kind: "job", field: "name", warnings: 1 },
  { kind: "message", field: "checksum", warnings: 0 },
  { kind: "message with a second gdpr", field: "name", warnings: 0 },
];

for (const { kind, field, warnings: expected } of WORKERS) {
  test(`an unlisted ${kind} with ciphertext as its ${field} gives ${expected} warnings`, () =>
    withClient({ companion: true }, async ({ bq, clock }) => {
      const data = { name: "Ada", [field]: await cipher.encrypt(bytes('"Ada"').slice()) };
      for (let count = 0; count < 2; count++) await bq.publish(URN, data);
      const warnings: string[] = [];
      bq.use(strictGdpr({}, warnings));
      if (kind.includes("second")) bq.use(gdpr({ schemas: [User], cipher }));
      if (kind === "batch") bq.handleBatch(User, () => {}, { maxSize: 2 });
      else if (kind === "job") new Jobs(bq).handle(User, () => {});
      else bq.handle(User, () => {});
      const { handled } = await advanceUntilSettled(bq.consume({ waitMs: 0 }), clock);
      assert.deepEqual({ handled, warnings: warnings.length }, { handled: 2, warnings: expected });
      for (const text of warnings) assert.match(text, /orders:created.*'name'.*'schemas'/);
    }));
}

const LIST = { type: "array", items: MARKED };
const having = (to: object) => ({ properties: { to } });
const SHAPES = [
  ["a text for a list", having(LIST), "ada", 1],
  ["a text for a nullable list", having({ anyOf: [LIST, { type: "null" }] }), "ada", 1],
  ["an object for a list", having({ type: "array", items: PERSON }), { name: "ada" }, 1],
  ["JSON text for an object", having(PERSON), '{"name":"ada"}', 1],
  ["an empty text for an object", having(PERSON), "", 0],
  ["an object without its marked field", having(PERSON), { id: 7 }, 0],
  ["an alternative", having({ anyOf: [PERSON, { type: "integer" }] }), 7, 0],
  ["an outer alternative", { anyOf: [having(PERSON), having({ type: "string" })] }, "ada", 0],
] as const;

for (const [title, schema, to, expected] of SHAPES) {
  test(`publishing ${title} gives ${expected} warnings`, () =>
    withClient({}, async ({ bq }) => {
      const warnings: string[] = [];
      bq.use(strictGdpr({ [URN]: schema }, warnings));
      for (let count = 0; count < 2; count++) await bq.publish(URN, { to });
      assert.equal(warnings.length, expected);
      for (const text of warnings) assert.ok(text.includes("'to'") && !text.includes("ada"), text);
    }));
}

test("mask refuses a definition with advice that works", async () => {
  assert.throws(() => mask({}, User as never), /definitionProvider\(.*\)\.schemaFor\(/);
  const schema = await definitionProvider([User]).schemaFor(User.urn);
  assert.deepEqual(mask({ name: "ada" }, schema!), { name: "a***" });
});
