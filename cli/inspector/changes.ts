/**
 * Turns what was typed into the editor into a change of `data`.
 *
 * @module
 */

import { BabelQueueError, type JsonObject, type JsonValue } from "@bq/core";
import { mergePatch } from "@bq/core/operations";
import { messageOf } from "@bq/core/transport";
import { jsonText } from "../text/printable.ts";
import { MASK, maskEncrypted } from "../text/secrets.ts";

type Member = JsonValue | undefined;

function refuse(why: string): never {
  throw new BabelQueueError("invalid_data", `Cannot edit the data: ${why}`);
}

function isObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function memberOf(value: Member, name: string): Member {
  if (typeof value !== "object" || value === null || !Object.hasOwn(value, name)) return undefined;
  return (value as JsonObject)[name];
}

/** Keeps every digit of an integer beyond 2^53. */
function exactly(_: string, value: unknown, { source = "" }: { source?: string } = {}): unknown {
  return /^-?\d+$/.test(source) && !Number.isSafeInteger(value) ? BigInt(source) : value;
}

/**
 * Reads the text of the editor.
 *
 * @param text A JSON object.
 * @param whole True if it is the whole data of one message, as shown; else it is a merge patch.
 * @throws {BabelQueueError} `invalid_data` when it is no JSON object.
 */
export function changeOf(text: string, whole: boolean): (data: JsonObject) => JsonObject {
  let typed: unknown;
  try {
    typed = JSON.parse(text, exactly);
  } catch (error) {
    refuse(`it is not valid JSON (${messageOf(error)})`);
  }
  if (!isObject(typed)) refuse("it must be a JSON object");
  return (data) => {
    const shown = maskEncrypted(data);
    return restore(data, shown, whole ? typed : mergePatch(shown, typed), "data") as JsonObject;
  };
}

/** True when a list has another length, or a changed item that stood at another place. */
function haveMoved(shown: readonly JsonValue[], edited: readonly JsonValue[]): boolean {
  if (edited.length !== shown.length) return true;
  const before = shown.map((item) => jsonText(item));
  const known = new Set(before);
  return edited.map((item) => jsonText(item)).some((text, at) =>
    text !== before[at] && known.has(text)
  );
}

/** Gives `edited`, with the stored ciphertext in the place of each mask. */
function restore(stored: Member, shown: Member, edited: JsonValue, path: string): JsonValue {
  if (typeof stored === "string" && stored !== shown) {
    if (edited === shown) return stored;
    refuse(
      `${path} is encrypted, and a new value would be stored unencrypted; if it only looks encrypted, use 'bq dlq edit --not-encrypted'`,
    );
  }
  if (typeof edited === "object" && edited !== null) {
    // Masks go by place. Where items have moved, one could get its neighbour's value.
    if (Array.isArray(edited) && Array.isArray(shown) && haveMoved(shown, edited)) {
      stored = shown = undefined;
    }
    const members = Object.entries(edited).map(([name, value]) =>
      [
        name,
        restore(memberOf(stored, name), memberOf(shown, name), value, `${path}.${name}`),
      ] as const
    );
    return Array.isArray(edited) ? members.map(([, value]) => value) : Object.fromEntries(members);
  }

  if (edited === MASK && stored !== MASK) refuse(`${path} holds the mask of an encrypted field`);
  return edited;
}
