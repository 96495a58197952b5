/**
 * Puts the same edits through the three callers of `assertEditKeepsEncryption`
 * (`cli/files/clear_text.ts`): `bq dlq edit`, `bq serve` and a mounted inspector.
 *
 * Each gets the same plugins. Only `bq dlq edit` can encrypt, so it accepts some edits that the
 * other two refuse.
 *
 * @module
 * @level short
 */

import { type JsonObject, memory, type Plugin } from "@bq/core";
import { AesGcmCipher, allowUnencrypted, type Cipher, gdpr } from "@bq/core/gdpr";
import { mapProvider, schema } from "@bq/core/schema";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { test, Visit } from "./inspector/site.ts";
import { ORDER, Shop } from "./shop.ts";

const MARK = { "x-gdpr-sensitive": true };
const home = { type: "object", properties: { street: MARK } };
const properties = { email: MARK, phone: MARK, home, to: { items: MARK } };
const schemas = mapProvider({ [ORDER]: { properties } });
const aes = new AesGcmCipher(new Uint8Array(32));
/** Its ciphertexts do not look encrypted, so only the cipher can recognize them. */
const cipher: Cipher = {
  encrypt: async (bytes) => Buffer.from(await aes.encrypt(bytes), "base64").toString("hex"),
  decrypt: (text) => aes.decrypt(Buffer.from(text, "hex").toString("base64")),
};
const EMAIL = await cipher.encrypt(new TextEncoder().encode('"old"'));
const WITH_KEY_ID = `7:${await aes.encrypt(new TextEncoder().encode('"old"'))}`;
/** The personal value that no edit may store as clear text. */
const SECRET = "ada@example.com";

const encrypting = gdpr({ schemas, cipher, acceptClear: true });

interface Edit {
  readonly what: string;
  readonly plugins: readonly Plugin[];
  readonly stored: JsonObject;
  readonly patch: JsonObject;
  /** Without it, all three accept the edit. */
  readonly refusal?: RegExp;
  /** True if `bq dlq edit` encrypts the value instead of refusing it. */
  readonly isEncryptable?: boolean;
}

const EDITS: readonly Edit[] = [
  {
    what: "an unmarked field alongside a ciphertext",
    plugins: [encrypting],
    stored: { email: EMAIL },
    patch: { shop: 9 },
  },
  {
    what: "an unmarked field alongside a marked one that was already clear",
    plugins: [encrypting],
    stored: { email: "old" },
    patch: { shop: 9 },
  },
  {
    what: "the removal of a ciphertext",
    plugins: [encrypting],
    stored: { email: EMAIL },
    patch: { email: null },
  },
  {
    what: "a ciphertext in a marked field",
    plugins: [encrypting],
    stored: { email: EMAIL },
    patch: { email: SECRET },
    refusal: /data\.email: its schema marks/,
    isEncryptable: true,
  },
  {
    what: "a new object in a marked field",
    plugins: [gdpr({ schemas, cipher })],
    stored: {},
    patch: { phone: { owner: SECRET } },
    refusal: /data\.phone: its schema marks/,
    isEncryptable: true,
  },
  {
    what: "a new marked item",
    plugins: [encrypting],
    stored: { to: [] },
    patch: { to: [SECRET] },
    refusal: /data\.to\.0: its schema marks/,
    isEncryptable: true,
  },
  {
    what: "a string where only an object's field is marked",
    plugins: [encrypting],
    stored: {},
    patch: { home: SECRET },
    refusal: /data\.home: its schema marks|home\S* would be sent unencrypted/,
  },
  {
    what: "a field that only schema() marks",
    plugins: [schema(schemas)],
    stored: {},
    patch: { phone: SECRET },
    refusal: /data\.phone: its schema marks/,
  },
  {
    what: "a marked field of a message in allowUnencrypted()",
    plugins: [schema(schemas), allowUnencrypted([ORDER])],
    stored: {},
    patch: { phone: "public" },
  },
  {
    what: "an unmarked value that the cipher decrypts",
    plugins: [gdpr({ schemas: mapProvider({}), cipher })],
    stored: { email: EMAIL },
    patch: { email: SECRET },
    refusal: /data\.email: the value is encrypted/,
  },
  {
    what: "a value that looks encrypted, without any plugin",
    plugins: [],
    stored: { email: WITH_KEY_ID },
    patch: { email: SECRET },
    refusal: /data\.email looks encrypted/,
  },
];

/** Each entry point returns the text of its refusal, or undefined if it accepts the edit. */
const ENTRY_POINTS: Record<string, (shop: Shop, edit: Edit) => Promise<string | undefined>> = {
  async "bq dlq edit"(shop, { patch }) {
    const args = ["dlq", "edit", "orders.dlq", "--yes", "--patch", JSON.stringify(patch)];
    const { code, stderr } = await shop.bq(args);
    return code === 0 ? undefined : stderr;
  },

  async "bq serve"(shop, { patch }) {
    const stop = new AbortController();
    const { promise: url, resolve: onStdout } = Promise.withResolvers<string>();
    const serving = shop.bq("serve --write", { signal: stop.signal, onStdout });
    try {
      const exited = serving.then(({ stderr }) => assert.fail(`bq serve exited: ${stderr}`));
      const login = await fetch(await Promise.race([url, exited]), { redirect: "manual" });
      await login.body?.cancel();
      const planUrl = new URL("plan?queue=orders", login.headers.get("location")!);
      const answer = await fetch(planUrl, {
        method: "POST",
        redirect: "manual",
        headers: {
          origin: planUrl.origin,
          cookie: login.headers.getSetCookie()[0]!.split(";")[0]!,
        },
        body: new URLSearchParams({ action: "edit", text: JSON.stringify(patch) }),
      });
      const text = await answer.text();
      return answer.status === 303 ? undefined : text;
    } finally {
      stop.abort();
      await serving;
    }
  },

  async "a mounted inspector"({ store }, { plugins, patch }) {
    const visit = new Visit({}, memory({ store }));
    for (const plugin of plugins) visit.bq.use(plugin);
    const form = { action: "edit", text: JSON.stringify(patch) };
    const { status, text } = await visit.post("/plan?queue=orders", form);
    return status === 200 ? undefined : text;
  },
};

for (const edit of EDITS) {
  for (const [name, submit] of Object.entries(ENTRY_POINTS)) {
    const refusal = edit.isEncryptable && name === "bq dlq edit" ? undefined : edit.refusal;
    test(`${name} ${refusal ? "refuses" : "accepts"} an edit of ${edit.what}`, async () => {
      const shop = await new Shop({ plugins: edit.plugins }).fail(edit.stored);

      const answer = await submit(shop, edit);

      if (refusal) assert.match(answer ?? "accepted", refusal);
      else assert.equal(answer, undefined);
      assert.ok(!(await shop.bodies("orders")).join().includes(SECRET), "stored as clear text");
    });
  }
}
