/**
 * Turns the text from the inspector's editor into a function that changes a dead letter's `data`.
 *
 * The editor shows each encrypted value as a _mask_, the text `[encrypted]`. Items of an array can
 * move, so a mask in an array has a number, as in `[encrypted 2]`, and is valid anywhere in its own
 * field (see `text/fields.ts`).
 *
 * An edit involves three versions of the data: `stored` has the ciphertexts, `shown` has the masks,
 * and `edited` is `shown` with the user's changes. The result is `edited` with the ciphertexts put
 * back. In all three, numbers keep their literals (see `text/exact_numbers.ts`).
 *
 * @module
 */

import { BabelQueueError, type JsonObject } from "@bq/core";
import {
  type FoundMessage,
  isContainer,
  mapMembers,
  mergePatch,
  parseWithLiterals,
} from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import { withAllLiterals } from "../text/exact_numbers.ts";
import { arrayValuesByField, type Position, positionIn, ROOT, walk } from "../text/fields.ts";
import { jsonText } from "../text/printable.ts";
import { isCiphertext, MASK } from "../text/secrets.ts";

/** One message's data before and after an edit. */
export interface Edit {
  readonly shown: JsonObject;
  readonly edited: JsonObject;
  /** The data to store. */
  readonly result: JsonObject;
}

/** The values behind the masks: by field, and then by mask. */
type HiddenValues = Map<string, Map<string, string>>;

function refuse(why: string): never {
  throw new BabelQueueError("invalid_data", `Cannot edit the data: ${why}`);
}

function refuseClearText({ path }: Position): never {
  refuse(
    `${path} is encrypted, and the inspector cannot encrypt a new value. If the inspector has ` +
      "mistaken plain text for ciphertext, use 'bq dlq edit --not-encrypted' instead",
  );
}

function isObject(value: unknown): value is JsonObject {
  return isContainer(value) && !Array.isArray(value);
}

function isMask(value: unknown): value is string {
  return typeof value === "string" && /^\[encrypted(?: \d+)?\]$/.test(value);
}

/** Returns the data as the editor shows it, and the values that its masks stand for. */
export function maskForEditor(stored: JsonObject): { shown: JsonObject; hidden: HiddenValues } {
  const hidden: HiddenValues = new Map();
  let lastNumber = 0;
  const mask = (value: unknown, at: Position): unknown => {
    if (isContainer(value)) {
      return mapMembers(value, (member, name) => mask(member, positionIn(value, at, name)));
    }
    // In an array, a stored text that reads like a mask is masked too, so that no number repeats.
    const isHidden = typeof value === "string" &&
      (isCiphertext(value) || (at.isInArray && isMask(value)));
    if (!isHidden) return value;
    const text = at.isInArray ? `[encrypted ${++lastNumber}]` : MASK;
    hidden.set(at.field, (hidden.get(at.field) ?? new Map()).set(text, value));
    return text;
  };
  return { shown: mask(stored, ROOT) as JsonObject, hidden };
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
): (data: JsonObject, message: FoundMessage) => Edit {
  let input: unknown;
  try {
    input = parseWithLiterals(text);
  } catch (error) {
    refuse(`it is not valid JSON (${messageOf(error)})`);
  }
  if (!isObject(input)) refuse("it must be a JSON object");
  if (!isFullData) assertNoMaskInArrays(input);
  return (data, { body }) => {
    const { shown, hidden } = maskForEditor(withAllLiterals(data, body));
    const edited = isFullData ? input : mergePatch(shown, input) as JsonObject;
    const result = unmask(shown, edited, hidden);
    assertNoClearItems(shown, edited, hidden);
    return { shown, edited, result };
  };
}

/** The author of a patch has not seen the items, so even a numbered mask would be a guess. */
function assertNoMaskInArrays(patch: JsonObject): void {
  for (const [value, { path, isInArray }] of walk(patch)) {
    if (!isInArray || !isMask(value)) continue;
    refuse(
      `${path} contains the placeholder for an encrypted value, but a patch replaces the whole ` +
        "array, and cannot tell which item's value is meant. Edit one message at a time, or " +
        "use 'bq dlq edit --set'",
    );
  }
}

/** Returns `edited` with each mask replaced by its ciphertext. Throws if a mask was edited. */
function unmask(shown: JsonObject, edited: JsonObject, hidden: HiddenValues): JsonObject {
  const literalMasks = new Set<string>();
  for (const [value, { field, isInArray }] of walk(shown)) {
    if (!isInArray && isMask(value)) literalMasks.add(`${field}=${value}`);
  }
  const restore = (value: unknown, at: Position): unknown => {
    const valuesByMask = hidden.get(at.field);
    if (isMask(value) && valuesByMask?.has(value)) return valuesByMask.get(value);
    if (valuesByMask !== undefined && !at.isInArray) refuseClearText(at);
    if (isContainer(value)) {
      return mapMembers(value, (member, name) => restore(member, positionIn(value, at, name)));
    }
    if (!isMask(value) || literalMasks.has(`${at.field}=${value}`)) return value;
    // This mask has no ciphertext to restore, so storing it would write the literal text.
    refuse(
      `${at.path} contains the placeholder ${value}, which stands for no encrypted value of this ` +
        "field. Keep each placeholder in its own field, exactly as the editor shows it",
    );
  };
  return restore(edited, ROOT) as JsonObject;
}

/**
 * Throws if an array gets a new value in a field that has masks. That is allowed only if the field
 * also had plain values and keeps all its masks, as in a list of tags where one looks encrypted.
 */
function assertNoClearItems(shown: JsonObject, edited: JsonObject, hidden: HiddenValues): void {
  if (hidden.size === 0) return;
  const editedValues = arrayValuesByField(edited);
  const allowedByField = new Map<string, Set<string>>();
  for (const [field, values] of arrayValuesByField(shown)) {
    if (!hidden.has(field)) continue;
    const kept = new Set(editedValues.get(field));
    const hasPlainValues = values.some((value) => value !== null && !isMask(value));
    const keepsMasks = values.filter(isMask).every((mask) => kept.has(mask));
    if (hasPlainValues && keepsMasks) continue;
    allowedByField.set(field, new Set([null, ...values].map((value) => jsonText(value))));
  }
  for (const [value, at] of walk(edited)) {
    if (allowedByField.get(at.field)?.has(jsonText(value)) === false) refuseClearText(at);
  }
}
