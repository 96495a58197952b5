/**
 * Keeps the literals of numbers inside encrypted fields (see `text/exact_numbers.ts`).
 *
 * The `gdpr` plugin works on parsed values, so it would round or respell such a number. The plugin
 * still decides which fields are encrypted. These functions find those fields by comparing its
 * input with its output, and repeat the cipher's call where a number is involved.
 *
 * @module
 */

import type { Cipher } from "@bq/core/gdpr";
import type { EditStages } from "../files/clear_text.ts";
import {
  getOwnMember,
  isContainer,
  mapMembers,
  parseWithLiterals,
  withParsedNumbers,
} from "../text/exact_numbers.ts";
import { jsonText } from "../text/printable.ts";

/**
 * Returns `decrypted` with the literals that its encrypted fields have in their plaintexts.
 *
 * @param stored The same data before the plugin decrypted it.
 */
export async function decryptLiterals(
  decrypted: unknown,
  stored: unknown,
  cipher: Cipher,
): Promise<unknown> {
  if (decrypted === stored || !holdsNumber(decrypted)) return decrypted;
  if (typeof stored === "string") {
    return parseWithLiterals(new TextDecoder().decode(await cipher.decrypt(stored)));
  }
  return await mapMembersInTurn(
    decrypted,
    (member, name) => decryptLiterals(member, getOwnMember(stored, name), cipher),
  );
}

/**
 * Returns `encrypted` with a new ciphertext for each field whose literals parsing has changed.
 *
 * @param exact The same data before it was parsed and encrypted.
 * @throws {Error} if there is such a field, but no cipher.
 */
export async function encryptLiterals(
  encrypted: unknown,
  exact: unknown,
  cipher: Cipher | undefined,
  path: string = "data",
): Promise<unknown> {
  if (typeof encrypted !== "string") {
    return await mapMembersInTurn(
      encrypted,
      (member, name) =>
        encryptLiterals(member, getOwnMember(exact, name), cipher, `${path}.${name}`),
    );
  }
  if (typeof exact !== "object") return encrypted;
  const plaintext = jsonText(exact);
  if (plaintext === jsonText(withParsedNumbers(exact))) return encrypted;
  if (cipher !== undefined) return await cipher.encrypt(new TextEncoder().encode(plaintext));
  throw new Error(
    `Cannot encrypt ${path}: the config's gdpr plugin would round or respell a number in it. ` +
      "Set 'cipher' in the config instead of adding the plugin",
  );
}

/**
 * Returns `stored` with the original ciphertext of each unedited field that contains a number. This
 * keeps its literals if the config has only a plugin, whose cipher the CLI cannot call.
 */
export function keepUneditedCiphertexts(
  { original, decrypted, edited, stored }: EditStages<unknown>,
): unknown {
  if (typeof original === "string" && typeof stored === "string") {
    return holdsNumber(decrypted) && jsonText(decrypted) === jsonText(edited) ? original : stored;
  }
  if (!isContainer(stored)) return stored;
  return mapMembers(stored, (member, name) =>
    keepUneditedCiphertexts({
      original: getOwnMember(original, name),
      decrypted: getOwnMember(decrypted, name),
      edited: getOwnMember(edited, name),
      stored: member,
    }));
}

function holdsNumber(value: unknown): boolean {
  if (isContainer(value)) return Object.values(value).some(holdsNumber);
  return typeof value === "number" || typeof value === "bigint";
}

/** Transforms one member at a time, because a cipher may call a key service that has a quota. */
async function mapMembersInTurn(
  value: unknown,
  transform: (member: unknown, name: string) => Promise<unknown>,
): Promise<unknown> {
  if (!isContainer(value)) return value;
  const results = new Map<string, unknown>();
  for (const [name, member] of Object.entries(value)) {
    results.set(name, await transform(member, name));
  }
  return mapMembers(value, (_, name) => results.get(name));
}
