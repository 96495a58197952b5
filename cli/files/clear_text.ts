/**
 * Refuses an edit of a dead letter that would store personal data as clear text. `bq dlq edit`,
 * `bq serve` and a mounted inspector all call `assertEditKeepsEncryption`.
 *
 * The exact rule is that no marked field gets a new clear value. The tool may not know the schema,
 * so an edit is also refused if a cipher decrypts a value that it replaces, or if a field seems to
 * lose its encryption, as with a `<customer>:<base64>` value or a plugin with `encrypt: false`.
 *
 * @module
 */

import {
  DependencyError,
  type JsonObject,
  type MessageDefinition,
  type Middleware,
  type Plugin,
} from "@bq/core";
import { type Encryption, listMarkedOutsidePlugins } from "@bq/core/gdpr";
import { getOwnMember } from "@bq/core/operations";
import { arrayValuesByField, type Position, positionIn, ROOT, walk } from "../text/fields.ts";
import { jsonText } from "../text/printable.ts";
import { isCiphertext } from "../text/secrets.ts";

/** What says which fields of a message are encrypted. */
export interface EditRules {
  readonly urn: string;
  readonly definition: MessageDefinition<unknown, unknown> | undefined;
  readonly plugins: readonly (Plugin | Middleware)[];
  readonly encryptions: readonly Encryption[];
}

/** The versions that a payload, or one of its fields, goes through during an edit. */
export interface EditStages<Value = JsonObject> {
  readonly original: Value;
  /** `original` as the edit saw it. The inspector does not decrypt it. */
  readonly decrypted: Value;
  readonly edited: Value;
  /** `edited`, with its marked fields encrypted. */
  readonly stored: Value;
}

/** A string field that gets a new value, which the edit does not encrypt. */
interface Replacement extends EditStages<unknown>, Position {
  readonly original: string;
}

interface Located {
  readonly value: unknown;
  readonly at: Position;
}

/** A checksum such as `sha256:<base64>` has the same form as a ciphertext with a key id. */
const CHECKSUM_PREFIX = /^(hmac-?)?(sha|blake)-?\d[\w-]*:/i;

const ADVICE = "Use 'bq dlq edit' with a config that encrypts the field, or with --not-encrypted " +
  "if clear text is intended";

/** Throws if an edit would store clear text in a field that is, or seems to be, encrypted. */
export async function assertEditKeepsEncryption(
  stages: EditStages,
  rules: EditRules,
): Promise<void> {
  await assertNoClearMarks(stages, rules);
  for (const { encrypts, cipher } of rules.encryptions) {
    if (encrypts) await assertKeepsCiphertexts(stages, cipher);
  }
  assertNoClearText(stages);
}

/** Throws if the edit puts a new, unencrypted value into a marked field. */
async function assertNoClearMarks(
  { original, edited, stored }: EditStages,
  { urn, definition, plugins, encryptions }: EditRules,
): Promise<void> {
  const origin = { definition, plugins: plugins.filter((plugin) => typeof plugin !== "function") };
  const listMarked = async (data: JsonObject) => {
    const lists = await Promise.all(encryptions.map((role) => role.listMarked(urn, data)));
    const others = listMarkedOutsidePlugins(urn, data, origin, lists.some(Boolean));
    return [
      ...lists.flatMap((list) => list ?? []).map((keys) => ({
        ...locate(data, keys),
        hasCipher: true,
      })),
      ...others.map((keys) => ({ ...locate(data, keys), hasCipher: false })),
    ];
  };
  const editedValues = valuesIn(edited);
  // Only where no plugin has the cipher does a value's form count as proof of encryption.
  const suspects = (await listMarked(stored)).filter(({ value, hasCipher }) =>
    isUnencrypted(value, editedValues) && (hasCipher || !looksEncrypted(value))
  );
  if (suspects.length === 0) return;
  const keyOf = ({ value, at }: Located): string => `${at.field}=${jsonText(value)}`;
  const oldKeys = new Set((await listMarked(original)).map(keyOf));
  const clear = suspects.find((suspect) => !oldKeys.has(keyOf(suspect)));
  if (clear === undefined) return;
  throw new Error(
    `Cannot change ${clear.at.path}: its schema marks the field for encryption, but this edit ` +
      `would store it as clear text. ${ADVICE}`,
  );
}

/** Throws if the cipher decrypts a replaced value. Its ciphertexts need not look like Base64. */
async function assertKeepsCiphertexts(
  stages: EditStages,
  cipher: Encryption["cipher"],
): Promise<void> {
  for (const { path, original, stored } of findReplacements(stages, ROOT)) {
    if (!await canDecrypt(cipher, original) || await canDecrypt(cipher, stored)) continue;
    throw new Error(
      `Cannot change ${path}: the value is encrypted, but no known schema marks the field, so ` +
        `the new value would be stored as clear text. ${ADVICE}`,
    );
  }
}

/** Throws if a field seems to lose its encryption. */
function assertNoClearText(stages: EditStages): void {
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
    `${clear.path} looks encrypted, and this edit would store it as clear text. ${ADVICE}`,
  );
}

function locate(data: JsonObject, keys: readonly (string | number)[]): Located {
  return keys.map(String).reduce<Located>(
    ({ value, at }, name) => ({
      value: getOwnMember(value, name),
      at: positionIn(value, at, name),
    }),
    { value: data, at: ROOT },
  );
}

function valuesIn(data: JsonObject): Set<unknown> {
  return new Set(Array.from(walk(data), ([value]) => value));
}

/** Tests a value that is about to be stored. A string that the edit did not write is a ciphertext. */
function isUnencrypted(value: unknown, editedValues: ReadonlySet<unknown>): boolean {
  return value !== null && (typeof value !== "string" || editedValues.has(value));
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
    const isClear = hasEncryptedSiblings && isUnencrypted(value, editedValues) &&
      !looksEncrypted(value);
    return isClear ? { ...at, stored: value } : [];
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
      decrypted: getOwnMember(decrypted, name),
      edited: getOwnMember(edited, name),
      stored: getOwnMember(stored, name),
    }, positionIn(original, at, name))
  );
}

/** Recognizes a ciphertext by its form, also after a key id, as in `<customer>:<base64>`. */
export function looksEncrypted(value: unknown): boolean {
  if (typeof value !== "string" || CHECKSUM_PREFIX.test(value)) return false;
  return isCiphertext(value.slice(value.lastIndexOf(":") + 1));
}

async function canDecrypt(cipher: Encryption["cipher"], value: unknown): Promise<boolean> {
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
