/**
 * Writes JSON as `JSON.stringify` does, and refuses what that would silently lose. Contract: C12–C14,
 * C17.
 *
 * @module
 */

import { BabelQueueError } from "./errors.ts";
import { MAX_NESTING } from "./contract.ts";
import { isObject } from "./fold.ts";
import { type Fault, hasBytes, isShallow, PORTABLE_NESTING } from "./portable.ts";
import { nestsTooDeep } from "./scan.ts";
import { messageOf, orUndefined } from "./thrown.ts";

/** `JSON.rawJSON`, which no library of types knows yet. */
interface RawJson {
  rawJSON(text: string): unknown;
}

/**
 * Writes a value as compact JSON. A `bigint` becomes an integer literal.
 *
 * @param value The value.
 * @param pointer RFC 6901 pointer to the value, for messages.
 * @param onFault Called when the value holds bytes, or makes its envelope nest deeper than the .NET SDK reads.
 * @returns The text; undefined for a value that has none, as a function.
 * @throws {BabelQueueError} `invalid_data` for a number that is not finite, an invalid date, a cycle, a
 * function, symbol or undefined in an array, and an object whose contents JSON cannot see, as a `Map`.
 */
export function toJson(
  value: unknown,
  pointer: string,
  onFault?: (fault: Fault) => void,
): string | undefined {
  let text: string | undefined;
  try {
    text = JSON.stringify(value);
  } catch (cause) {
    if (!hasBigint(value, pointer)) throw unwritable(pointer, cause);
    try {
      text = JSON.stringify(value, writeBigint);
    } catch (boxed) {
      throw unwritable(pointer, boxed);
    }
    return within(text, value, pointer, onFault);
  }
  // What JSON.stringify cannot write in an array, and a number that is not finite, becomes null.
  if (text !== undefined && (hasNull(text) || hasOpaque(text, value)) && !isWritable(value, 0)) {
    check(value, pointer);
  }
  return within(text, value, pointer, onFault);
}

/**
 * Refuses what {@linkcode toJson} refuses, but does not write plain data. Bench line: `make + encode`.
 *
 * @throws {BabelQueueError} as `toJson` does.
 */
export function assertWritable(value: object, pointer: string): void {
  try {
    if (isWritable(value, 0)) return;
  } catch (cause) {
    // A getter has thrown. `toJson` has the error for that, unless its second reading works.
    toJson(value, pointer);
    throw unwritable(pointer, cause);
  }
  toJson(value, pointer);
}

/**
 * Returns true if `JSON.stringify` can write a value and `check` would refuse nothing in it. This
 * walk tracks no path, so it is much cheaper than `check`. It accepts JSON values, valid dates and
 * instances of ordinary classes. False means only that the value needs the full check.
 *
 * @param depth The number of arrays and objects that enclose the value.
 */
function isWritable(value: unknown, depth: number): boolean {
  if (typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value === "object") return value === null || isWritableObject(value, depth);
  if (typeof value !== "bigint") return false;
  // Some applications define `BigInt.prototype.toJSON`.
  const json = toJsonOf(value)?.call(value, "");
  return typeof json === "string" || Number.isFinite(json);
}

function isWritableObject(value: object, depth: number): boolean {
  // The depth limit also stops the walk on a cycle.
  if (depth === PORTABLE_NESTING) return false;
  if (typeof (value as { toJSON?: unknown }).toJSON === "function") return isValidDate(value);
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      if (!isWritable(value[index], depth + 1)) return false;
    }
    return true;
  }
  const prototype: unknown = Object.getPrototypeOf(value);
  const isInstance = prototype !== Object.prototype && prototype !== null;
  // A built-in class, such as `Map` or a boxed number, has another tag.
  if (isInstance && Object.prototype.toString.call(value) !== "[object Object]") return false;
  for (const key in value) {
    // `JSON.stringify` skips inherited members, and an inherited getter may throw.
    if (isInstance && !Object.prototype.hasOwnProperty.call(value, key)) continue;
    const member = (value as Record<string, unknown>)[key];
    if (!isWritable(member, depth + 1) && !isOmitted(member)) return false;
  }
  return true;
}

/** Returns false for a subclass or a date with its own `toJSON`, which could write anything. */
function isValidDate(value: object): boolean {
  if (Object.getPrototypeOf(value) !== Date.prototype) return false;
  const date = value as Date;
  return date.toJSON === Date.prototype.toJSON && Number.isFinite(date.getTime());
}

/** Returns true if `JSON.stringify` leaves out an object's member that has this value. */
function isOmitted(value: unknown): boolean {
  if (typeof value === "function") return toJsonOf(value) === undefined;
  return value === undefined || typeof value === "symbol";
}

/** Refuses a text that nests deeper than anyone may read. Contract: C68. */
function within(
  text: string | undefined,
  value: unknown,
  pointer: string,
  onFault?: (fault: Fault) => void,
): string | undefined {
  if (text === undefined) return text;
  const above = pointer.split("/").length - 1;
  // A value within the lower limit needs no check of the higher one.
  const room = PORTABLE_NESTING - above;
  if (onFault) {
    // These walks only warn, so a getter that throws must not fail the publish.
    if (orUndefined(() => isShallow(value as object, room))) return text;
    if (orUndefined(() => hasBytes(value, room))) onFault("bytes");
    if (!nestsTooDeep(text, room)) return text;
  }
  const levels = MAX_NESTING - above;
  if (!nestsTooDeep(text, levels)) {
    onFault?.("nesting");
    return text;
  }
  throw new BabelQueueError(
    "invalid_data",
    `Cannot encode ${pointer || "the envelope"}: it nests deeper than ${levels} containers`,
  );
}

/** The error of a value whose own code, or whose shape, `JSON.stringify` cannot take. */
export function unwritable(pointer: string, cause: unknown): BabelQueueError {
  return new BabelQueueError(
    "invalid_data",
    `Cannot encode ${pointer || "the envelope"}: reading it failed: ${messageOf(cause)}`,
    { cause },
  );
}

/**
 * The value that `JSON.stringify` writes in place of one that knows its own JSON, so that it can be
 * looked at before it is written. A value without `toJSON` is given back as it is.
 *
 * @throws {BabelQueueError} `invalid_data` when its `toJSON` throws.
 */
export function applyToJson(value: unknown, key: string, pointer: string): unknown {
  try {
    const toJSON = toJsonOf(value);
    if (toJSON === undefined) return value;
    const result: unknown = toJSON.call(value, key);
    if (!isObject(result) || toJsonOf(result) === undefined) return result;
    // JSON.stringify calls toJSON once, and not again on its result.
    const { toJSON: _, ...members } = result;
    return members;
  } catch (cause) {
    throw unwritable(pointer, cause);
  }
}

/** Function that returns the value to write in place of another. */
function toJsonOf(value: unknown): ((this: unknown, key: string) => unknown) | undefined {
  const found = (value as { toJSON?: unknown } | null | undefined)?.toJSON;
  if (typeof found !== "function") return undefined;
  return found as (this: unknown, key: string) => unknown;
}

function hasNull(text: string): boolean {
  // Engines look for the first character of a short word, and most texts contain more n than u.
  // Bench line: `body of a publish`, 2 KB, on Deno and Node.
  return text.includes("ull") && text.includes("null");
}

/**
 * Returns true when a text may lack the content of an object of a built-in class: it is written as `{}`, and an
 * error with members that were added to it, or bytes, as members. These are looked for where they mostly
 * stand, since more would cost every message (`body of a publish` in the codec's bench).
 */
function hasOpaque(text: string, value: unknown): boolean {
  if (text.includes("{}")) return true;
  for (const key in value as Record<string, unknown>) {
    const member = (value as Record<string, unknown>)[key];
    if (typeof member === "object" && isOpaqueWithMembers(member)) return true;
  }
  return isOpaqueWithMembers(value);
}

function isOpaqueWithMembers(value: unknown): boolean {
  return value instanceof Error || ArrayBuffer.isView(value);
}

/** Built-in classes whose objects JSON writes without their content, by their tags. */
const OPAQUE = new RegExp(
  "^(Map|Set|WeakMap|WeakSet|WeakRef|Error|DOMException|RegExp|Promise|ArrayBuffer|SharedArrayBuffer|" +
    "DataView|.*Array|.* Iterator|Generator|AsyncGenerator|Headers|FormData|URLSearchParams|Blob|File|" +
    "Request|Response|ReadableStream)$",
);

/** Name of the class of an object that JSON would write without its content. */
function opaqueKind(value: object): string | undefined {
  if (Array.isArray(value)) return undefined;
  const tag = Object.prototype.toString.call(value).slice(8, -1);
  return OPAQUE.test(tag) ? tag : undefined;
}

/** Returns true when a value that could not be written contains a `bigint` and nothing worse. */
function hasBigint(value: unknown, pointer: string): boolean {
  try {
    return check(value, pointer);
  } catch (error) {
    if (error instanceof BabelQueueError) throw error;
    return false;
  }
}

function writeBigint(_key: string, value: unknown): unknown {
  return typeof value === "bigint" ? (JSON as unknown as RawJson).rawJSON(String(value)) : value;
}

/** A container on the way down. */
interface Level {
  readonly value: object;
  readonly keys: readonly string[];
  readonly isArray: boolean;
  next: number;
}

/** Looks at every value that would be written; returns true when one of them is a `bigint`. */
function check(root: unknown, pointer: string): boolean {
  const levels: Level[] = [];
  const above = new Set<object>();
  let found = false;
  const path = (): string =>
    pointer + levels.map(({ keys, next }) => `/${escape(keys[next - 1] ?? "")}`).join("");
  const refuse = (what: string): never => {
    throw new BabelQueueError("invalid_data", `Cannot encode ${path() || "the envelope"}: ${what}`);
  };

  const refuseOpaque = (value: object): void => {
    const kind = opaqueKind(value);
    if (kind === undefined) return;
    refuse(`JSON has no form of ${article(kind)} ${kind}`);
  };

  const visit = (given: unknown, key: string, inArray: boolean): void => {
    const value = written(given, key);
    switch (typeof value) {
      case "number":
        if (!Number.isFinite(value)) refuse(`${value} is not a JSON number`);
        return;
      case "bigint":
        if (!Number.isFinite(Number(value))) refuse("the bigint is beyond the range of a double");
        found = true;
        return;
      case "function":
      case "symbol":
      case "undefined":
        if (inArray) refuse(`an array cannot hold a value of type ${typeof value}`);
        return;
      case "object":
        if (value === null) {
          if (given instanceof Date) refuse("the date is invalid");
          return;
        }
        if (above.has(value)) refuse("the value contains itself");
        refuseOpaque(value);
        if (levels.length >= MAX_NESTING) {
          refuse(`it nests deeper than ${MAX_NESTING} levels`);
        }
        above.add(value);
        levels.push(levelOf(value));
    }
  };

  visit(root, "", false);
  for (let level = levels.at(-1); level !== undefined; level = levels.at(-1)) {
    const key = level.keys[level.next++];
    if (key === undefined) {
      above.delete(level.value);
      levels.pop();
    } else {
      visit((level.value as Record<string, unknown>)[key], key, level.isArray);
    }
  }
  return found;
}

function article(noun: string): string {
  return /^[AEIO]/.test(noun) ? "an" : "a";
}

function levelOf(value: object): Level {
  const isArray = Array.isArray(value);
  // An array's holes are written too.
  const keys = isArray ? Array.from(value, (_, index) => String(index)) : Object.keys(value);
  return { value, keys, isArray, next: 0 };
}

/** The value that JSON.stringify writes in place of another. */
function written(value: unknown, key: string): unknown {
  let result = value;
  if (typeof value === "bigint" || (typeof value === "object" && value !== null)) {
    const toJSON = toJsonOf(value);
    if (toJSON !== undefined) result = toJSON.call(value, key);
  }
  if (result instanceof Number || result instanceof BigInt) return result.valueOf();
  if (result instanceof String || result instanceof Boolean) return null;
  return result;
}

/** A name inside an RFC 6901 pointer. Contract: C53. */
export function escape(name: string): string {
  return name.replaceAll("~", "~0").replaceAll("/", "~1");
}
