/**
 * Tests edits that would replace a ciphertext with clear text (`cli/files/clear_text.ts`).
 *
 * A field is _marked_ if its schema has `x-gdpr-sensitive`. In the dead letters, only `email` is
 * marked and encrypted. The other fields merely look like ciphertexts.
 *
 * @module
 * @level short
 */

import { defineMessage, memory, MemoryStore } from "@bq/core";
import { AesGcmCipher, allowUnencrypted, gdpr } from "@bq/core/gdpr";
import { mapProvider, standardSchema } from "@bq/core/schema";
import assert from "node:assert/strict";
import * as zm from "zod/mini";
import { folderWithConfig, runBq } from "./command.ts";
import { test, URN, visibleText, Visit } from "./inspector/site.ts";

const cipher = new AesGcmCipher(new Uint8Array(32));
const schemas = mapProvider({ [URN]: { properties: { email: { "x-gdpr-sensitive": true } } } });
const noSchemas = mapProvider({});
/** Has the form of a ciphertext, but the cipher cannot decrypt it. */
const TOKEN = "q8Zr1LmW0aTx7KbN3vYc5HdJ9sUe2GfP6oRi4XwB";

const EDITS = [
  {
    what: "a ciphertext that the config does not mark",
    config: { cipher, schemas: noSchemas },
    flags: "--set email=new",
    refusedField: "email",
  },
  {
    what: "an unmarked ciphertext with --not-encrypted",
    config: { cipher, schemas: noSchemas },
    flags: "--set email=new --not-encrypted",
  },
  { what: "a ciphertext with a key id", flags: "--set phone=new", refusedField: "phone" },
  {
    what: "a ciphertext with a key id, with --not-encrypted",
    flags: "--set phone=new --not-encrypted",
  },
  {
    what: "any field, with a plugin that only decrypts",
    config: { plugins: [gdpr({ cipher, schemas, encrypt: false })] },
    flags: "--set shop=9",
    refusedField: "email",
  },
  {
    what: "a possible ciphertext, with a plugin that does not have the schema",
    config: { plugins: [gdpr({ cipher, schemas: noSchemas })] },
    flags: "--set token=new",
    refusedField: "token",
  },
  { what: "a marked field", config: { cipher, schemas }, flags: "--set email=new" },
  {
    what: "a token alongside a marked field",
    config: { cipher, schemas },
    flags: "--set token=new",
  },
  { what: "a checksum with a sha256: prefix", flags: "--set digest=new" },
];

for (const { what, config, flags, refusedField } of EDITS) {
  const isRefused = refusedField !== undefined;
  const outcome = isRefused ? "is refused" : "is accepted";
  test(`dlq edit of ${what} ${outcome}`, async () => {
    const store = new MemoryStore();
    const visit = new Visit({}, memory({ store }));
    visit.bq.use(gdpr({ cipher, schemas }));
    await visit.fail(2, {
      email: "ada@example.com",
      phone: `7:${TOKEN}`,
      token: TOKEN,
      digest: `sha256:${TOKEN}`,
    });
    const cwd = folderWithConfig({ ...config, transport: () => memory({ store }) });

    const { stderr } = await runBq(`dlq edit orders.dlq --yes ${flags}`.split(" "), { cwd });

    const [, field] = /data\.(\w+)(?: looks|: the value is) encrypted/.exec(stderr) ?? [];
    assert.equal(field, refusedField, stderr);
    // An accepted edit redrives both dead letters.
    assert.equal((await visit.bodies("orders")).length, isRefused ? 0 : 2);
  });
}

test("the inspector refuses an edit of a ciphertext with a key id", async () => {
  const visit = new Visit();
  await visit.fail(1, { phone: `7:${TOKEN}` });
  const plan = await visit.post("/plan?queue=orders", { action: "edit", text: '{"phone":"1"}' });
  assert.equal(plan.status, 400);
  assert.match(visibleText(plan), /data\.phone looks encrypted/);
});

const MARK = { "x-gdpr-sensitive": true };
const WIDER_SCHEMA = { type: "object", properties: { email: MARK, name: MARK } };
const widerSchemas = mapProvider({ [URN]: WIDER_SCHEMA });
const definitions = [defineMessage(URN, standardSchema<object>(WIDER_SCHEMA))];

/** Each config marks `name`, which the dead letter does not have. */
const NEW_FIELDS = [
  { what: "schemas but no cipher", config: { schemas: widerSchemas }, isRefused: true },
  { what: "definitions but no cipher", config: { definitions }, isRefused: true },
  {
    what: "a gdpr plugin that marks fewer fields",
    config: { schemas: widerSchemas, plugins: [gdpr({ cipher, schemas })] },
    isRefused: true,
  },
  {
    what: "schemas that mark fewer fields than its definitions",
    config: { definitions, schemas, cipher },
    isRefused: true,
  },
  { what: "a cipher", config: { schemas: widerSchemas, cipher }, isRefused: false },
  {
    what: "allowUnencrypted",
    config: { definitions, plugins: [allowUnencrypted([URN])] },
    isRefused: false,
  },
  {
    what: "no cipher, with --not-encrypted",
    config: { definitions },
    flags: "--set name=Ada --not-encrypted",
    isRefused: false,
  },
  {
    what: "no cipher, if the edit sets an unmarked field instead",
    config: { definitions },
    flags: "--set shop=9",
    isRefused: false,
  },
];

for (const { what, config, flags = "--set name=Ada", isRefused } of NEW_FIELDS) {
  test(`dlq edit of a new marked field is ${isRefused ? "refused" : "accepted"} for a config with ${what}`, async () => {
    const store = new MemoryStore();
    const visit = new Visit({}, memory({ store }));
    visit.bq.use(gdpr({ cipher, schemas }));
    await visit.fail(1, { email: "ada@example.com" });
    const cwd = folderWithConfig({ ...config, transport: () => memory({ store }) });

    const { stderr } = await runBq(`dlq edit orders.dlq --yes ${flags}`.split(" "), { cwd });

    assert.equal(/data\.name: its schema marks the field/.test(stderr), isRefused, stderr);
    assert.equal((await visit.bodies("orders")).length, isRefused ? 0 : 1);
  });
}

test("dlq edit accepts a definition that has no marks and a reference to another file", async () => {
  const store = new MemoryStore();
  const visit = new Visit({}, memory({ store }));
  await visit.fail(1, { shop: 1 });
  const schema = { type: "object", properties: { address: { $ref: "address.json" } } };
  const definition = defineMessage(URN, standardSchema<object>(schema, { onWarning: () => {} }));
  const cwd = folderWithConfig({ definitions: [definition], transport: () => memory({ store }) });

  const { stderr } = await runBq("dlq edit orders.dlq --yes --set shop=9".split(" "), { cwd });

  assert.equal((await visit.bodies("orders")).length, 1, stderr);
});

test("dlq edit refuses a definition that has a mark, but no JSON Schema to locate it", async () => {
  const store = new MemoryStore();
  const visit = new Visit({}, memory({ store }));
  await visit.fail(1);
  const definition = defineMessage(URN, zm.object({ name: zm.string().check(zm.meta(MARK)) }));
  const cwd = folderWithConfig({ definitions: [definition], transport: () => memory({ store }) });

  const { stderr } = await runBq("dlq edit orders.dlq --yes --set name=Ada".split(" "), { cwd });

  assert.match(stderr, /its definition marks fields for encryption/);
  assert.deepEqual(await visit.bodies("orders"), []);
});

const WITH_KEY_ID = `7:${TOKEN}`;
const NEW_ITEMS = [
  {
    what: "clear text in a field that is encrypted in the other items",
    old: { email: WITH_KEY_ID },
    added: { email: "bo@example.com" },
    refusedPath: "data.to.1.email",
  },
  {
    what: "an object in a field that is encrypted in the other items",
    old: { address: WITH_KEY_ID },
    added: { address: { city: "Bonn" } },
    refusedPath: "data.to.1.address",
  },
  { what: "clear text after ciphertexts", old: WITH_KEY_ID, added: "bo", refusedPath: "data.to.1" },
  {
    what: "clear text at a tuple's encrypted index",
    old: [1, WITH_KEY_ID],
    added: [2, "bo@example.com"],
    refusedPath: "data.to.1.1",
  },
  { what: "null in the encrypted field", old: { email: WITH_KEY_ID }, added: { email: null } },
  { what: "only unencrypted fields", old: { id: 1, email: WITH_KEY_ID }, added: { id: 2 } },
  { what: "a ciphertext", old: { email: WITH_KEY_ID }, added: { email: `8:${TOKEN}` } },
];

for (const { what, old, added, refusedPath } of NEW_ITEMS) {
  test(`the inspector ${refusedPath ? "refuses" : "accepts"} a new item with ${what}`, async () => {
    const visit = new Visit();
    await visit.fail(1, { to: [old] });
    const text = JSON.stringify({ to: [old, added] });
    const plan = await visit.post("/plan?queue=orders", { action: "edit", text });
    const [, path] = /(data[\w.]+) looks encrypted/.exec(visibleText(plan)) ?? [];
    assert.equal(path, refusedPath);
    assert.equal(plan.status === 400, refusedPath !== undefined);
  });
}

const APPENDS = [
  { what: "without a cipher", flags: [], isRefused: true },
  { what: "with --not-encrypted", flags: ["--not-encrypted"], isRefused: false },
];

for (const { what, flags, isRefused } of APPENDS) {
  test(`dlq edit ${what} ${isRefused ? "refuses" : "accepts"} clear text after ciphertexts`, async () => {
    const store = new MemoryStore();
    const visit = new Visit({}, memory({ store }));
    await visit.fail(1, { to: [TOKEN] });
    const cwd = folderWithConfig({ transport: () => memory({ store }) });

    const command = ["dlq", "edit", "orders.dlq", "--yes", "--set", "to.1=bo", ...flags];
    const { stderr } = await runBq(command, { cwd });

    assert.equal(/data\.to\.1 looks encrypted/.test(stderr), isRefused, stderr);
    assert.equal((await visit.bodies("orders")).length, isRefused ? 0 : 1);
  });
}
