/**
 * Finds the fields in which an edit of a dead letter would replace ciphertext with clear text.
 *
 * An edit is refused if the config's `cipher` decrypts the old value, or if a field seems to lose
 * its encryption, as with a `<customer>:<base64>` value or a plugin with `encrypt: false`.
 * So is new clear text in a field that a schema marks, or that looks encrypted in an array's other
 * items.
 * `--not-encrypted` skips these checks, for a value that is only a key or a token.
 *
 * @module
 */

import { DependencyError, type JsonObject } from "@bq/core";
import { type Cipher, mask } from "@bq/core/gdpr";
import type { JsonSchema } from "@bq/core/schema";
import { isContainer } from "../text/exact_numbers.ts";
import { arrayValuesByField, type Position, positionIn, ROOT, walk } from "../text/fields.ts";
import { jsonText } from "../text/printable.ts";
import { isCiphertext } from "../text/secrets.ts";

/** The versions that a payload, or one of its fields, goes through during an edit. */
export interface EditStages<Value = JsonObject> {
  readonly original: Value;
  readonly decrypted: Value;
  readonly edited: Value;
  /** `edited`, with its marked fields encrypted. */
  readonly stored: Value;
}

/** A string field that gets a new value, which the edit does not encrypt. */
interface Replacement extends EditStages<unknown>, Position {
  readonly original: string;
}

/** A checksum such as `sha256:<base64>` has the same form as a ciphertext with a key id. */
const CHECKSUM_PREFIX = /^(hmac-?)?(sha|blake)-?\d[\w-]*:/i;

/** Throws if the cipher decrypts an old value that the edit would store as clear text. */
export async function assertKeepsCiphertexts(stages: EditStages, cipher: Cipher): Promise<void> {
  for (const { path, original, stored } of findReplacements(stages, ROOT)) {
    if (!await canDecrypt(cipher, original) || await canDecrypt(cipher, stored)) continue;
    throw new Error(
      `Cannot change ${path}: the value is encrypted, but the config's schemas do not mark the ` +
        "field, so the new value would be stored as clear text. Add this message's schema to the " +
        "config, or pass --not-encrypted",
    );
  }
}

/** Throws if a field seems to lose its encryption. */
export function assertNoClearText(stages: EditStages): void {
  // Without a schema for the URN, nothing tells a ciphertext from a token that resembles one.
  const hasMarks = stages.decrypted !== stages.original;
  const mayBeCiphertext = (value: unknown): boolean =>
    looksEncrypted(value) && (!hasMarks || String(value).includes(":"));
  const losesEncryption = ({ original, decrypted, stored }: Replacement): boolean =>
    decrypted !== original || (mayBeCiphertext(original) && !looksEncrypted(stored));
  const suspects = [
    ...findReplacements(stages, ROOT).filter(losesEncryption),
    ...findClearSiblings(stages, mayBeCiphertext),
  ];
  if (suspects.length === 0) return;
  // An item that has only moved to a ciphertext's index was already stored as clear text.
  const oldValues = arrayValuesByField(stages.original);
  const clear = suspects.find(({ field, stored }) => !oldValues.get(field)?.includes(stored));
  if (clear === undefined) return;
  throw new Error(
    `${clear.path} looks encrypted, and this edit would store it as clear text. Use ` +
      "'bq dlq edit' with a config that encrypts the field, or with --not-encrypted if clear " +
      "text is intended",
  );
}

/** Throws if the edit puts a new, unencrypted value into a field that `schema` marks. */
export function assertNoClearMarks(
  { original, edited, stored }: EditStages,
  schema: JsonSchema,
): void {
  const keyOf = (value: unknown, { field }: Position): string => `${field}=${jsonText(value)}`;
  const oldKeys = new Set(
    findMasked(original, mask(original, schema), ROOT).map(([value, at]) => keyOf(value, at)),
  );
  const editedValues = valuesIn(edited);
  for (const [value, at] of findMasked(stored, mask(stored, schema), ROOT)) {
    if (!isClear(value, editedValues) || oldKeys.has(keyOf(value, at))) continue;
    throw new Error(
      `Cannot change ${at.path}: its schema marks the field for encryption, but the config does ` +
        "not encrypt it. Use a config whose 'cipher' and 'schemas' cover the field, or pass " +
        "--not-encrypted",
    );
  }
}

/** Returns the marked values, which are those that `mask` has replaced. */
function findMasked(value: unknown, masked: unknown, at: Position): [unknown, Position][] {
  if (!isContainer(masked)) return masked === value ? [] : [[value, at]];
  return Object.entries(masked).flatMap(([name, member]) =>
    findMasked(memberOf(value, name), member, positionIn(value, at, name))
  );
}

function valuesIn(data: JsonObject): Set<unknown> {
  return new Set(Array.from(walk(data), ([value]) => value));
}

/** Tests a value that is about to be stored. A string that the edit did not write is a ciphertext. */
function isClear(value: unknown, editedValues: ReadonlySet<unknown>): boolean {
  const isNewlyEncrypted = typeof value === "string" && !editedValues.has(value);
  return value !== null && !isNewlyEncrypted && !looksEncrypted(value);
}

/** Finds clear values in arrays whose _siblings_, the old items' values, were all encrypted. */
function findClearSiblings(
  { original, edited, stored }: EditStages,
  mayBeCiphertext: (value: unknown) => boolean,
): (Position & { readonly stored: unknown })[] {
  const isEncryptedByGroup = new Map<string, boolean>();
  for (const [value, at] of walk(original)) {
    if (value === null) continue;
    for (const group of siblingGroupsOf(at)) {
      isEncryptedByGroup.set(
        group,
        isEncryptedByGroup.get(group) !== false && mayBeCiphertext(value),
      );
    }
  }
  const editedValues = valuesIn(edited);
  return [...walk(stored)].flatMap(([value, at]) => {
    const hasEncryptedSiblings = siblingGroupsOf(at).some((group) => isEncryptedByGroup.get(group));
    return hasEncryptedSiblings && isClear(value, editedValues) ? { ...at, stored: value } : [];
  });
}

/**
 * Names the groups of siblings that a position belongs to. An array inside an item may be a tuple,
 * so its values are also grouped by their index.
 */
function siblingGroupsOf({ path, field, isInArray }: Position): string[] {
  if (!isInArray) return [];
  const mayBeInTuple = /\[\].*\[\]$/s.test(field);
  return mayBeInTuple ? [field, field + path.slice(path.lastIndexOf("."))] : [field];
}

function findReplacements(stages: EditStages<unknown>, at: Position): Replacement[] {
  const { original, decrypted, edited, stored } = stages;
  if (stored === undefined || stored === null || stored === original) return [];
  const isNewlyEncrypted = typeof stored === "string" && stored !== edited;
  if (isNewlyEncrypted) return [];
  if (typeof original === "string") return [{ ...stages, original, ...at }];
  return Object.entries(original ?? {}).flatMap(([name, member]) =>
    findReplacements({
      original: member,
      decrypted: memberOf(decrypted, name),
      edited: memberOf(edited, name),
      stored: memberOf(stored, name),
    }, positionIn(original, at, name))
  );
}

function memberOf(value: unknown, name: string): unknown {
  if (typeof value !== "object" || value === null || !Object.hasOwn(value, name)) return undefined;
  return (value as JsonObject)[name];
}

/** Recognizes a ciphertext by its form, also after a key id, as in `<customer>:<base64>`. */
function looksEncrypted(value: unknown): boolean {
  if (typeof value !== "string" || CHECKSUM_PREFIX.test(value)) return false;
  return isCiphertext(value.slice(value.lastIndexOf(":") + 1));
}

async function canDecrypt(cipher: Cipher, value: unknown): Promise<boolean> {
  if (typeof value !== "string") return false;
  try {
    await cipher.decrypt(value);
    return true;
  } catch (error) {
    // An outage of the key service does not show that the value is clear text.
    if (error instanceof DependencyError && looksEncrypted(value)) throw error;
    return false;
  }
}
