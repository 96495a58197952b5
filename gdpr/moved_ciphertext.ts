/**
 * Refuses a delivery whose schema has moved ciphertext into a marked field.
 *
 * Decryption runs before the schema, and knows only the marked names. If the schema renames a field
 * whose old name has lost its mark, the handler would take that field's ciphertext for the value.
 *
 * 1. Find the _suspects_: the texts in the output's marked fields that could contain ciphertext.
 *    Most messages have none, and need no further step.
 * 2. Leave out the suspects that arrived in a marked field, because the schema has not moved them.
 * 3. Find the texts of the payload's unmarked fields that a suspect contains.
 * 4. Ask the cipher about each of those texts, because a token or an id looks the same.
 *
 * @module
 */

import { MAX_NESTING } from "../core/contract.ts";
import { DecryptError } from "../core/errors.ts";
import { codeOf, orUndefined } from "../core/thrown.ts";
import { type FieldKeys, markSupportOf } from "../runtime/api/marks.ts";
import type { Plugin } from "../runtime/api/plugin.ts";
import { isInstruction } from "../runtime/delivery/outage.ts";
import type { OutageAwareCipher } from "./key_service.ts";
import { formatKeys } from "./marked_values.ts";
import type { PayloadPosition } from "./places.ts";
import { type DecryptionResult, mayHoldCiphertext } from "./protect.ts";

/** A delivery that a `gdpr` plugin has decrypted. */
export interface DecryptedDelivery {
  readonly urn: string;
  /** All plugins of the client. */
  readonly plugins: readonly Plugin[];
  /** The place of the whole payload. */
  readonly root: PayloadPosition;
  /** The payload before decryption. The schema gets a copy, and so cannot change this one. */
  readonly received: unknown;
  readonly decryption: DecryptionResult;
  readonly cipher: OutageAwareCipher;
}

interface FoundText {
  readonly text: string;
  readonly keys: FieldKeys;
}

/**
 * Rejects with a `DecryptError` if a marked field of the schema's output contains the ciphertext of
 * an unmarked field. Returns `undefined` if there is no suspect.
 */
export function checkOutput(
  delivery: DecryptedDelivery,
  output: unknown,
): Promise<void> | undefined {
  const suspects = findTexts(output, delivery.root, "marked");
  return suspects.length === 0 ? undefined : refuseMovedCiphertext(delivery, suspects);
}

async function refuseMovedCiphertext(
  { urn, plugins, root, received, decryption, cipher }: DecryptedDelivery,
  suspects: readonly FoundText[],
): Promise<void> {
  const plaintexts = findTexts(decryption.getPlaintexts(), undefined, "unmarked");
  // A schema may trim a text or change its case, as of an e-mail address, whether or not it moves it.
  const ownTexts = new Set(plaintexts.map(({ text }) => text.trim().toLowerCase()));
  const newTexts = suspects.map(({ text, keys }) => ({ text: text.trim().toLowerCase(), keys }))
    .filter(({ text }) => !ownTexts.has(text));
  if (newTexts.length === 0 || markSupportOf(plugins, urn).isWaived) return;
  for (const source of findTexts(received, root, "unmarked")) {
    const sourceText = source.text.toLowerCase();
    const target = newTexts.find(({ text }) => text.includes(sourceText));
    // A text that the publisher has also put in a marked value, such as the id in a link, is clear.
    if (target === undefined || plaintexts.some(({ text }) => text.includes(source.text))) continue;
    if (!await decrypts(cipher, source.text)) continue;
    throw new DecryptError(
      `Cannot decrypt '${urn}': its schema moves the ciphertext of '${formatKeys(source.keys)}', ` +
        `which has no mark, into the marked field '${formatKeys(target.keys)}'. Declare and mark ` +
        "both fields. See docs/guides/recipes.md#rename-an-encrypted-field",
    );
  }
}

/**
 * Returns true if a text decrypts to JSON. A cipher without authentication accepts any text, so its
 * success alone proves nothing. Rejects if the cipher cannot say now, as in an outage.
 */
async function decrypts(cipher: OutageAwareCipher, text: string): Promise<boolean> {
  try {
    JSON.parse(new TextDecoder().decode(await cipher.forMessage().decrypt(text)));
    return true;
  } catch (error) {
    if (isInstruction(error) && codeOf(error) !== "non_retriable") throw error;
    return false;
  }
}

/**
 * Lists the texts that could contain ciphertext, either inside or outside the marked fields. Unlike
 * `markedValues`, it accepts whatever a schema may return, such as a model with a cycle.
 */
function findTexts(
  data: unknown,
  root: PayloadPosition | undefined,
  wanted: "marked" | "unmarked",
): FoundText[] {
  const found: FoundText[] = [];
  const keys: (string | number)[] = [];
  let seen: Set<object> | undefined;
  const visit = (holder: object, outer: PayloadPosition | undefined, isInMarked: boolean): void => {
    for (const key of Array.isArray(holder) ? holder.keys() : Object.keys(holder)) {
      const value = (holder as Record<string | number, unknown>)[key];
      if (typeof value === "string" ? !mayHoldCiphertext(value) : !isContainer(value)) continue;
      const place = typeof key === "number" ? outer?.item(key) : outer?.member(key);
      const isMarked = isInMarked || place?.marked === true;
      if (wanted === "marked" ? !isMarked && place === undefined : isMarked) continue;
      if (typeof value === "string") {
        if (isMarked || wanted === "unmarked") found.push({ text: value, keys: [...keys, key] });
      } else if (keys.length < MAX_NESTING && !seen?.has(value as object)) {
        (seen ??= new Set()).add(value as object);
        keys.push(key);
        visit(value as object, place, isMarked);
        keys.pop();
      }
    }
  };
  // A model's getter may throw, which is no reason to fail the message.
  if (isContainer(data)) orUndefined(() => visit(data, root, false));
  return found;
}

function isContainer(value: unknown): value is object {
  return typeof value === "object" && value !== null && !ArrayBuffer.isView(value);
}
