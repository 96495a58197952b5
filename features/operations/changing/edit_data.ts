/**
 * Edits a message body as text, so that unchanged values keep their exact bytes. Parsing and
 * serializing the whole body would lose whitespace, escapes and the formatting of numbers.
 *
 * An object or array is split into entries, the changed values are replaced recursively, and the
 * entries are joined again.
 *
 * @module
 */

import { BIGINT_MARK, MAX_NESTING } from "../../../core/contract.ts";
import type { JsonObject, JsonValue } from "../../../core/envelope.ts";
import { isExactNumber, parseWithLiterals } from "../../../core/exact_numbers.ts";
import { isObject, ownProperty } from "../../../core/fold.ts";
import { toJson } from "../../../core/json.ts";
import { mayHoldLongNumbers, parseExactly } from "../../../core/numbers.ts";
import { endOfContainer, endOfString, skipSpace } from "../../../core/scan.ts";
import { encodeUtf8 } from "../../../core/text.ts";
import {
  addsAmbiguousInteger,
  findMovedNumbers,
  holdsRaw,
  type MovedNumbers,
  withExactValues,
  withMovedNumbers,
} from "./number_literals.ts";

/** The source text of one object member or array item. */
interface Entry {
  /** The decoded member name. Empty for an array item, or for an entry from `newEntry`. */
  readonly name: string;
  /** The text between the preceding comma or bracket and the value, including any member name. */
  readonly head: string;
  readonly value: string;
  /** The whitespace after the value. */
  readonly tail: string;
}

/**
 * Applies a JSON merge patch (RFC 7386): objects are merged, `null` removes a field, and any other
 * value replaces the field.
 *
 * @param data The payload, which is not modified.
 * @param patch The fields to set or remove.
 * @returns The new payload.
 * @internal Exported for the packages of this library.
 *
 * @example Set one field and remove another
 * ```ts
 * import { mergePatch } from "@bq/core/operations";
 * import assert from "node:assert/strict";
 *
 * const data = { shop: 7, address: { zip: "0", note: "x" } };
 * const patched = mergePatch(data, { address: { zip: "10115", note: null } });
 * assert.deepEqual(patched, { shop: 7, address: { zip: "10115" } });
 * ```
 */
export function mergePatch(data: JsonObject, patch: JsonObject): JsonObject {
  // Unlike a plain object, a `Map` treats `__proto__` as an ordinary key.
  const members = new Map<string, JsonValue>(hasMembers(data) ? Object.entries(data) : []);
  for (const [name, value] of Object.entries(patch)) {
    if (value === null) members.delete(name);
    else if (!hasMembers(value)) members.set(name, value);
    else members.set(name, mergePatch(members.get(name) as JsonObject, value as JsonObject));
  }
  return Object.fromEntries(members);
}

/** Returns true for a JSON object. A value from `JSON.rawJSON` only looks like one. */
function hasMembers(value: unknown): value is Record<string, unknown> {
  return isObject(value) && !isExactNumber(value);
}

/**
 * Returns the body with its `data` member replaced, or added if it was missing. It sets
 * `meta.bq_bigint` if a handler would otherwise receive a new integer as another value.
 *
 * @param bodyText A valid JSON object.
 * @throws {BabelQueueError} `invalid_data` if the payload cannot be represented as JSON.
 */
export function withData(bodyText: string, data: JsonObject): Uint8Array {
  // Serialize and reparse, so that the codec decides how values such as dates appear on the wire.
  const json = toJson(data, "/data")!;
  const entries = splitEntries(bodyText.trim());
  const dataIndex = entries.findLastIndex(({ name }) => name === "data");
  const entry = entries[dataIndex];
  const value = withExactValues(parseExactly(json, true), data);
  if (entry === undefined) entries.push({ name: "data", head: '"data":', value: json, tail: "" });
  else {
    const moved = findMovedNumbers(entry.value, value);
    entries[dataIndex] = { ...entry, value: rewriteValue(entry.value, value, moved) };
  }
  const needsMark = addsAmbiguousInteger(entry?.value ?? "{}", value);
  return encodeUtf8(`{${joinEntries(needsMark ? entries.map(withBigintMark) : entries)}}`);
}

/** Marks the `meta` of a JavaScript message. Other languages' long integers are always bigints. */
function withBigintMark(entry: Entry): Entry {
  const meta = entry.name === "meta" && parseExactly(entry.value);
  if (!isObject(meta) || !mayHoldLongNumbers(meta)) return entry;
  return {
    ...entry,
    value: rewriteValue(entry.value, { ...meta, [BIGINT_MARK]: true }, new Map()),
  };
}

/** Applies a merge patch to a body's existing top-level members. It adds no new ones. */
export function withPatch(bodyText: string, patch: JsonObject): Uint8Array {
  const entries = splitEntries(bodyText.trim()).map((entry) => {
    const { name, value } = entry;
    if (!Object.hasOwn(patch, name)) return entry;
    const patched = mergePatch({ [name]: parseExactly(value, true) as JsonValue }, patch);
    return { ...entry, value: rewriteValue(value, patched[name], new Map()) };
  });
  return encodeUtf8(`{${joinEntries(entries)}}`);
}

/** Serializes `value`, reusing the parts of `oldText` that have not changed. */
function rewriteValue(oldText: string, value: unknown, moved: MovedNumbers): string {
  if (oldText[0] === "{" && hasMembers(value)) return rewriteObject(oldText, value, moved);
  if (oldText[0] === "[" && Array.isArray(value)) return rewriteArray(oldText, value, moved);
  if (oldText[0] === "{" || oldText[0] === "[") return serialize(value, moved);
  const oldValue = parseExactly(oldText);
  // `parseExactly` returns a `bigint` for an integer beyond 2^53. If the new value is that integer
  // rounded, it was not edited: it only went through `JSON.parse`.
  const isUnchanged = oldValue === value ||
    (typeof oldValue === "bigint" && Number(oldValue) === value);
  return isUnchanged ? oldText : serialize(value, moved);
}

function rewriteObject(
  oldText: string,
  value: Record<string, unknown>,
  moved: MovedNumbers,
): string {
  const entries = splitEntries(oldText);
  const lastByName = new Map(entries.map((entry) => [entry.name, entry]));
  const kept = entries.filter(({ name }) => Object.hasOwn(value, name)).map((entry) =>
    // If a name is repeated, JSON parsers use the last member, so only that one is edited.
    lastByName.get(entry.name) === entry
      ? { ...entry, value: rewriteValue(entry.value, ownProperty(value, entry.name), moved) }
      : entry
  );
  const added = Object.keys(value).filter((name) => !lastByName.has(name))
    .map((name) => newEntry(`${JSON.stringify(name)}:`, ownProperty(value, name), moved));
  return entries.length + added.length === 0 ? oldText : `{${joinEntries([...kept, ...added])}}`;
}

function rewriteArray(oldText: string, items: readonly unknown[], moved: MovedNumbers): string {
  const entries = splitEntries(oldText);
  if (entries.length + items.length === 0) return oldText;
  const rewrittenEntries = items.map((item, index) => {
    const entry = entries[index];
    return entry
      ? { ...entry, value: rewriteValue(entry.value, item, moved) }
      : newEntry("", item, moved);
  });
  if (rewrittenEntries.every(({ value }, i) => value === entries[i]?.value)) {
    return `[${joinEntries(rewrittenEntries)}]`;
  }
  // An item that has only moved to another index also keeps its original text.
  // Raw values are compared by their text, so that `1` does not pass for a moved `1.0`.
  const parse = holdsRaw(items) ? parseWithLiterals : parseExactly;
  const oldTextByJson = new Map(
    entries.map(({ value }) => [toJson(parse(value), "/data"), value]),
  );
  const finalEntries = rewrittenEntries.map((entry, index) =>
    entry.value === entries[index]?.value
      ? entry
      : { ...entry, value: oldTextByJson.get(toJson(items[index], "/data")) ?? entry.value }
  );
  return `[${joinEntries(finalEntries)}]`;
}

function newEntry(head: string, value: unknown, moved: MovedNumbers): Entry {
  return { name: "", head, value: serialize(value, moved), tail: "" };
}

function serialize(value: unknown, moved: MovedNumbers): string {
  return isExactNumber(value) ? value.rawJSON : toJson(withMovedNumbers(value, moved), "/data")!;
}

function joinEntries(entries: readonly Entry[]): string {
  return entries.map(({ head, value, tail }) => head + value + tail).join(",");
}

/** Splits an object or array into its entries. `text` must be valid JSON, and trimmed. */
function splitEntries(text: string): Entry[] {
  const entries: Entry[] = [];
  for (let start = 1; skipSpace(text, start) < text.length - 1;) {
    let pos = skipSpace(text, start);
    let name = "";
    if (text[0] === "{") {
      const nameEnd = endOfString(text, pos);
      name = JSON.parse(text.slice(pos, nameEnd));
      pos = skipSpace(text, skipSpace(text, nameEnd) + 1);
    }
    const valueEnd = endOfValue(text, pos);
    const delimiterPos = skipSpace(text, valueEnd);
    const [head, value, tail] = [
      text.slice(start, pos),
      text.slice(pos, valueEnd),
      text.slice(valueEnd, delimiterPos),
    ];
    entries.push({ name, head, value, tail });
    start = delimiterPos + 1;
  }
  return entries;
}

function endOfValue(text: string, start: number): number {
  if (text[start] === '"') return endOfString(text, start);
  if (text[start] === "{" || text[start] === "[") return endOfContainer(text, start, MAX_NESTING);
  const literalPattern = /[\w.+-]+/y;
  literalPattern.lastIndex = start;
  literalPattern.test(text);
  return literalPattern.lastIndex;
}
