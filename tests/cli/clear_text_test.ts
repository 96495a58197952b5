/**
 * Tests edits that would replace a ciphertext with clear text (`cli/files/clear_text.ts`).
 *
 * A field is _marked_ if its schema has `x-gdpr-sensitive`. In the dead letters, only `email` is
 * marked and encrypted. The other fields merely look like ciphertexts.
 *
 * @module
 * @level short
 */

import { memory, MemoryStore } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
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
