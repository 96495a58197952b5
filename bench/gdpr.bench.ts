/**
 * Measures `protect` and `unprotect` of a message with 20 personal fields beside WebCrypto awaited field by field,
 * on the same imported key.
 *
 * Run `deno run -A bench/gdpr.bench.ts`, `bun bench/gdpr.bench.ts` or `node bench/gdpr.bench.ts`.
 *
 * @module
 */

import { AesGcmCipher, protect, unprotect } from "@bq/core/gdpr";
import { platform, ratioInTurn, report } from "./measure.ts";

const FIELDS = 20;
const MESSAGES = 100;
const ROUNDS = 15;
/** The goal; the cost of one awaited call differs between the engines. */
const GOAL = platform === "bun" ? 8 : 3;

const names = Array.from({ length: FIELDS }, (_, n) => `field_${n}`);
const schema = {
  properties: Object.fromEntries(names.map((name) => [name, { "x-gdpr-sensitive": true }])),
};
const cipher = new AesGcmCipher(new Uint8Array(32).fill(7));

function clear(): Record<string, string> {
  return Object.fromEntries(names.map((name) => [name, `a personal text of ${name}`]));
}

/** Messages a second. */
async function rate(work: () => Promise<void>): Promise<number> {
  const start = performance.now();
  for (let n = 0; n < MESSAGES; n++) await work();
  return MESSAGES / (performance.now() - start) * 1_000;
}

const encoder = new TextEncoder();
const decoder = new TextDecoder();
const sealed: Record<string, unknown> = clear();
await protect(sealed, schema, cipher);

const encrypting = {
  own: () => protect(clear(), schema, cipher),
  async base() {
    const data = clear();
    for (const name of names) {
      data[name] = await cipher.encrypt(encoder.encode(JSON.stringify(data[name])));
    }
  },
};
const decrypting = {
  own: () => unprotect({ ...sealed }, schema, cipher),
  async base() {
    const data = { ...sealed };
    for (const name of names) {
      data[name] = JSON.parse(decoder.decode(await cipher.decrypt(data[name] as string)));
    }
  },
};

console.log(`# ${platform}`);
for (const [name, { own, base }] of Object.entries({ encrypting, decrypting })) {
  const value = await ratioInTurn(ROUNDS, () => rate(own), () => rate(base));
  report(
    `${name} ${FIELDS} fields at once, beside one by one`,
    "",
    value,
    GOAL,
  );
}
