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
    isRefused: true,
  },
  {
    what: "an unmarked ciphertext with --not-encrypted",
    config: { cipher, schemas: noSchemas },
    flags: "--set email=new --not-encrypted",
  },
  { what: "a ciphertext with a key id", flags: "--set phone=new", warnsOf: ["phone"] },
  {
    what: "any field, with a plugin that only decrypts",
    config: { plugins: [gdpr({ cipher, schemas, encrypt: false })] },
    flags: "--set shop=9",
    warnsOf: ["email"],
  },
  {
    what: "a possible ciphertext, with a plugin that does not have the schema",
    config: { plugins: [gdpr({ cipher, schemas: noSchemas })] },
    flags: "--set token=new",
    warnsOf: ["token"],
  },
  { what: "a marked field", config: { cipher, schemas }, flags: "--set email=new" },
  {
    what: "a token alongside a marked field",
    config: { cipher, schemas },
    flags: "--set token=new",
  },
  { what: "a checksum with a sha256: prefix", flags: "--set digest=new" },
];

for (const { what, config, flags, isRefused = false, warnsOf = [] } of EDITS) {
  const warning = warnsOf.length > 0 ? `warns about ${warnsOf[0]}` : "gives no clear-text warning";
  const outcome = isRefused ? "is refused" : warning;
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

    const warnings = stderr.matchAll(/data\.(\w+) looks encrypted/g);
    assert.deepEqual(Array.from(warnings, ([, field]) => field), warnsOf);
    assert.equal(stderr.includes("Cannot change data.email"), isRefused, stderr);
    // An accepted edit redrives both dead letters.
    assert.equal((await visit.bodies("orders")).length, isRefused ? 0 : 2);
  });
}

test("the inspector's plan warns of an edit of a ciphertext with a key id", async () => {
  const visit = new Visit();
  await visit.fail(1, { phone: `7:${TOKEN}` });
  const plan = await visit.post("/plan?queue=orders", { action: "edit", text: '{"phone":"1"}' });
  assert.match(visibleText(plan), /data\.phone looks encrypted/);
});
