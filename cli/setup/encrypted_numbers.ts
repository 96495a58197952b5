/**
 * Keeps the literals of numbers inside encrypted fields (see `text/exact_numbers.ts`).
 *
 * The `gdpr` plugin works on parsed values, so it would round or respell such a number. The plugin
 * still decides which fields are encrypted. These functions find those fields by comparing its
 * input with its output, and repeat the cipher's call where a number is involved.
 *
 * @module
 */

import type { JsonObject, Middleware, Plugin } from "@bq/core";
import type { Cipher } from "@bq/core/gdpr";
import {
  getOwnMember,
  isContainer,
  mapMembers,
  parseWithLiterals,
  restoreLiterals,
  withParsedNumbers,
} from "../text/exact_numbers.ts";
import { jsonText } from "../text/printable.ts";
import { markRoleOf } from "./known_marks.ts";

/** Returns the cipher of a `gdpr` plugin, or undefined for any other plugin. */
export function cipherOf(plugin: Plugin | Middleware | undefined): Cipher | undefined {
  return markRoleOf(plugin).cipher;
}

/** What one `gdpr` plugin has decrypted. */
export interface Decryption {
  readonly input: JsonObject;
  readonly output: JsonObject;
  readonly cipher: Cipher | undefined;
}

/** Returns the last step's output, with the literals of every field that a step has decrypted. */
export async function withDecryptedLiterals(
  stored: JsonObject,
  steps: readonly Decryption[],
): Promise<JsonObject> {
  let exact = stored;
  for (const { input, output, cipher } of steps) {
    exact = restoreLiterals(output, exact);
    if (cipher !== undefined) exact = await decryptLiterals(exact, input, cipher) as JsonObject;
  }
  return exact;
}

/**
 * Returns `decrypted` with the literals that its encrypted fields have in their plaintexts.
 *
 * @param stored The same data before the plugin decrypted it.
 */
async function decryptLiterals(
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
 */
export async function encryptLiterals(
  encrypted: unknown,
  exact: unknown,
  cipher: Cipher,
): Promise<unknown> {
  if (typeof encrypted !== "string") {
    return await mapMembersInTurn(
      encrypted,
      (member, name) => encryptLiterals(member, getOwnMember(exact, name), cipher),
    );
  }
  if (typeof exact !== "object") return encrypted;
  const plaintext = jsonText(exact);
  if (plaintext === jsonText(withParsedNumbers(exact))) return encrypted;
  return await cipher.encrypt(new TextEncoder().encode(plaintext));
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
