/**
 * Turns the text from the inspector's editor into a function that changes a dead letter's `data`.
 *
 * The editor shows each encrypted field as a _mask_, the text `[encrypted]`. So an edit involves
 * three versions of the data: `stored` has the ciphertexts, `shown` has the masks, and `edited` is
 * `shown` with the user's changes. The result is `edited` with the ciphertexts put back. In all
 * three, numbers keep their literals (see `text/exact_numbers.ts`), and are compared by their text.
 *
 * @module
 */

import { BabelQueueError, type JsonObject, type JsonValue } from "@bq/core";
import { type FoundMessage, mergePatch } from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import { isContainer, parseWithLiterals, withAllLiterals } from "../text/exact_numbers.ts";
import { jsonText } from "../text/printable.ts";
import { MASK, maskEncrypted } from "../text/secrets.ts";

type MaybeJson = JsonValue | undefined;

function refuse(why: string): never {
  throw new BabelQueueError("invalid_data", `Cannot edit the data: ${why}`);
}

function isObject(value: unknown): value is JsonObject {
  return isContainer(value) && !Array.isArray(value);
}

function getOwnMember(value: MaybeJson, name: string): MaybeJson {
  if (!isContainer(value) || !Object.hasOwn(value, name)) return undefined;
  return (value as JsonObject)[name];
}

/**
 * Parses the editor's text, and returns the function that applies the edit.
 *
 * @param isFullData True if the text replaces one message's data; false if it is a merge patch.
 * @throws {BabelQueueError} `invalid_data` if the text is not a JSON object.
 */
export function parseEdit(
  text: string,
  isFullData: boolean,
): (data: JsonObject, message: FoundMessage) => JsonObject {
  let input: unknown;
  try {
    input = parseWithLiterals(text);
  } catch (error) {
    refuse(`it is not valid JSON (${messageOf(error)})`);
  }
  if (!isObject(input)) refuse("it must be a JSON object");
  return (parsedData, { body }) => {
    const data = withAllLiterals(parsedData, body);
    const shown = maskEncrypted(data);
    return unmask(data, shown, isFullData ? input : mergePatch(shown, input), "data") as JsonObject;
  };
}

/** Returns true if an array's length has changed, or an item now appears at a different index. */
function haveItemsMoved(shown: readonly JsonValue[], edited: readonly JsonValue[]): boolean {
  if (edited.length !== shown.length) return true;
  const shownTexts = shown.map((item) => jsonText(item));
  const shownTextSet = new Set(shownTexts);
  return edited.map((item) => jsonText(item)).some((text, index) =>
    text !== shownTexts[index] && shownTextSet.has(text)
  );
}

/** Returns `edited` with each mask replaced by its ciphertext. Throws if a mask was edited. */
function unmask(stored: MaybeJson, shown: MaybeJson, edited: JsonValue, path: string): JsonValue {
  // A stored string differs from the shown one only if it was masked.
  if (typeof stored === "string" && stored !== shown) {
    if (edited === shown) return stored;
    refuse(
      `${path} is encrypted, and the inspector cannot encrypt a new value. If the inspector has ` +
        "mistaken plain text for ciphertext, use 'bq dlq edit --not-encrypted' instead",
    );
  }
  if (isContainer(edited)) {
    // Masks are matched to ciphertexts by index, so a moved item could get its neighbour's value.
    // Forget the originals instead, so that any mask in this array is refused below.
    if (Array.isArray(edited) && Array.isArray(shown) && haveItemsMoved(shown, edited)) {
      stored = undefined;
      shown = undefined;
    }
    const members = Object.entries(edited).map(([name, value]) =>
      [
        name,
        unmask(getOwnMember(stored, name), getOwnMember(shown, name), value, `${path}.${name}`),
      ] as const
    );
    return Array.isArray(edited) ? members.map(([, value]) => value) : Object.fromEntries(members);
  }
  // This mask has no ciphertext to restore, so storing it would write the literal text.
  if (edited === MASK && stored !== MASK) {
    refuse(
      `${path} contains the placeholder that is shown for encrypted fields, and the ` +
        "placeholder cannot be stored as a value",
    );
  }
  return edited;
}
