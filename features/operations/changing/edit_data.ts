/**
 * Changes a body in its text, so that every value that stays keeps its bytes.
 *
 * @module
 */

import { MAX_NESTING } from "../../../core/contract.ts";
import type { JsonObject, JsonValue } from "../../../core/envelope.ts";
import { isObject, own } from "../../../core/fold.ts";
import { toJson } from "../../../core/json.ts";
import { parseExactly } from "../../../core/numbers.ts";
import { endOfContainer, endOfString, skipSpace } from "../../../core/scan.ts";
import { encodeUtf8 } from "../../../core/text.ts";

/** A member of an object, or an item of a list, as it stands in a text. */
interface Entry {
  /** The name of a member. */
  readonly name: string;
  /** The text from the comma or the bracket before it up to its value. */
  readonly head: string;
  readonly value: string;
  /** The white space after its value. */
  readonly tail: string;
}

/**
 * Applies a JSON merge patch (RFC 7386): objects merge, `null` removes a field, any other value
 * replaces.
 *
 * @param data The payload; it is not changed.
 * @param patch The patch.
 * @returns The new payload.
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
  // A map takes `__proto__` as a name like any other.
  const members = new Map<string, JsonValue>(isObject(data) ? Object.entries(data) : []);
  for (const [name, value] of Object.entries(patch)) {
    if (value === null) members.delete(name);
    else if (!isObject(value)) members.set(name, value);
    else members.set(name, mergePatch(members.get(name) as JsonObject, value as JsonObject));
  }
  return Object.fromEntries(members);
}

/**
 * Returns a body with another payload.
 *
 * @param text The body, a valid JSON object.
 * @throws {BabelQueueError} `invalid_data` for a payload that JSON cannot hold.
 */
export function withData(text: string, data: JsonObject): Uint8Array {
  // The codec decides what a value becomes on the wire, for instance a date.
  const json = toJson(data, "/data")!;
  const entries = entriesOf(text.trim());
  const at = entries.findLastIndex(({ name }) => name === "data");
  if (at < 0) entries.push({ name: "data", head: '"data":', value: json, tail: "" });
  else {entries[at] = {
      ...entries[at]!,
      value: revise(entries[at]!.value, parseExactly(json, true)),
    };}
  return encodeUtf8(`{${joined(entries)}}`);
}

/** Returns a body in which a merge patch has changed some of the members that it has. */
export function withPatch(text: string, patch: JsonObject): Uint8Array {
  const entries = entriesOf(text.trim()).map((entry) => {
    const { name, value } = entry;
    if (!Object.hasOwn(patch, name)) return entry;
    const patched = mergePatch({ [name]: parseExactly(value, true) as JsonValue }, patch);
    return { ...entry, value: revise(value, patched[name]) };
  });
  return encodeUtf8(`{${joined(entries)}}`);
}

/** Writes a value with as much of its old text as still holds. */
function revise(old: string, value: unknown): string {
  if (old[0] === "{" && isObject(value)) return reviseObject(old, value);
  if (old[0] === "[" && Array.isArray(value)) return reviseList(old, value);
  if (old[0] === "{" || old[0] === "[") return toJson(value, "/data")!;
  const was = parseExactly(old);
  // A long integer that comes back rounded has passed through `JSON.parse`; that is no edit.
  const same = was === value || (typeof was === "bigint" && Number(was) === value);
  return same ? old : toJson(value, "/data")!;
}

function reviseObject(old: string, value: Record<string, unknown>): string {
  const entries = entriesOf(old);
  const last = new Map(entries.map((entry) => [entry.name, entry]));
  const kept = entries.filter(({ name }) => Object.hasOwn(value, name)).map((entry) =>
    // Of a repeated member, the last one counts.
    last.get(entry.name) === entry
      ? { ...entry, value: revise(entry.value, own(value, entry.name)) }
      : entry
  );
  const added = Object.keys(value).filter((name) => !last.has(name))
    .map((name) => entryOf(`${JSON.stringify(name)}:`, own(value, name)));
  return entries.length + added.length === 0 ? old : `{${joined([...kept, ...added])}}`;
}

function reviseList(old: string, items: readonly unknown[]): string {
  const entries = entriesOf(old);
  if (entries.length + items.length === 0) return old;
  const revised = items.map((item, at) => {
    const entry = entries[at];
    return entry ? { ...entry, value: revise(entry.value, item) } : entryOf("", item);
  });
  if (revised.every(({ value }, at) => value === entries[at]?.value)) return `[${joined(revised)}]`;
  // An item that only has another place keeps its text too.
  const texts = new Map(entries.map(({ value }) => [toJson(parseExactly(value), "/data"), value]));
  const moved = revised.map((entry, at) =>
    entry.value === entries[at]?.value
      ? entry
      : { ...entry, value: texts.get(toJson(items[at], "/data")) ?? entry.value }
  );
  return `[${joined(moved)}]`;
}

function entryOf(head: string, value: unknown): Entry {
  return { name: "", head, value: toJson(value, "/data")!, tail: "" };
}

function joined(entries: readonly Entry[]): string {
  return entries.map(({ head, value, tail }) => head + value + tail).join(",");
}

/** Splits the valid text of an object or a list. */
function entriesOf(text: string): Entry[] {
  const entries: Entry[] = [];
  for (let start = 1; skipSpace(text, start) < text.length - 1;) {
    let at = skipSpace(text, start);
    let name = "";
    if (text[0] === "{") {
      const nameEnd = endOfString(text, at);
      name = JSON.parse(text.slice(at, nameEnd));
      at = skipSpace(text, skipSpace(text, nameEnd) + 1);
    }
    const end = endOfValue(text, at);
    const next = skipSpace(text, end);
    const [head, value, tail] = [text.slice(start, at), text.slice(at, end), text.slice(end, next)];
    entries.push({ name, head, value, tail });
    start = next + 1;
  }
  return entries;
}

function endOfValue(text: string, at: number): number {
  if (text[at] === '"') return endOfString(text, at);
  if (text[at] === "{" || text[at] === "[") return endOfContainer(text, at, MAX_NESTING);
  const literal = /[\w.+-]+/y;
  literal.lastIndex = at;
  literal.test(text);
  return literal.lastIndex;
}
