/**
 * Encodes JSON like `JSON.stringify`, but throws for values that it would silently lose, such as
 * `NaN` (written as `null`) or a `Map` (written as `{}`). Contract: C12–C14, C17.
 *
 * Checking every value of every message would be slow, so `toJson` works in three stages:
 *
 * 1. It calls `JSON.stringify`, and looks for signs of loss, such as `null` or `{}` in the text.
 * 2. If there are any, `isClearlyWritable` does a cheap walk, which accepts ordinary data.
 * 3. If doubt remains, `checkEveryValue` does a full walk, and throws with the bad value's path.
 *
 * @module
 */

import { BabelQueueError } from "./errors.ts";
import { MAX_NESTING } from "./contract.ts";
import { isObject } from "./fold.ts";
import {
  type Fault,
  hasBytes,
  isCertainlyShallowAndNotBinary,
  PORTABLE_NESTING,
} from "./portable.ts";
import { nestsTooDeep } from "./scan.ts";
import { messageOf, orUndefined } from "./thrown.ts";

/** Declares `JSON.rawJSON`, which the standard type definitions do not include yet. */
interface RawJsonApi {
  rawJSON(text: string): unknown;
}

/**
 * Writes a value as compact JSON. A `bigint` becomes an integer literal.
 *
 * @param pointer The value's location in the envelope, as an RFC 6901 pointer such as `/data`. It
 *   appears in error messages, and its depth counts towards the nesting limits.
 * @param onFault Called if the value contains bytes, or nests too deeply for the .NET SDK.
 * @returns The JSON text, or undefined for a value that has none, such as a function.
 * @throws {BabelQueueError} `invalid_data` for a non-finite number, an invalid date, a cycle, an
 *   object whose contents JSON cannot see (such as a `Map`), or an array that contains a function,
 *   a symbol or undefined. A nested typed array, or a nested error with added properties, may go
 *   undetected (see `mayContainOpaqueObject`).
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
    // `JSON.stringify` throws for a `bigint`. If that was the cause, retry with a replacer.
    if (!failsOnlyForBigint(value, pointer)) throw createEncodeError(pointer, cause);
    try {
      text = JSON.stringify(value, bigintReplacer);
    } catch (retryError) {
      throw createEncodeError(pointer, retryError);
    }
    return checkNestingAndPortability(text, value, pointer, onFault);
  }
  // `JSON.stringify` writes `null` for a non-finite number and for an unsupported array element,
  // and `{}` for a class such as `Map`. Without a sign of loss, the value is not walked.
  if (
    text !== undefined && (hasNull(text) || mayContainOpaqueObject(text, value)) &&
    !isClearlyWritable(value, 0)
  ) {
    checkEveryValue(value, pointer);
  }
  return checkNestingAndPortability(text, value, pointer, onFault);
}

/**
 * Rejects the same values as {@linkcode toJson}, but saves the cost of serializing plain data. The
 * codec benchmark measures this in `make + encode`.
 *
 * @throws {BabelQueueError} as `toJson` does.
 */
export function assertWritable(value: object, pointer: string): void {
  try {
    if (isClearlyWritable(value, 0)) return;
  } catch (cause) {
    // A getter threw. Let `toJson` report it, and throw here if the getter succeeds that time.
    toJson(value, pointer);
    throw createEncodeError(pointer, cause);
  }
  toJson(value, pointer);
}

/**
 * Returns true if `JSON.stringify` can write a value and `checkEveryValue` would accept it. This
 * walk tracks no path, so it is much cheaper. It accepts JSON values, valid dates and instances of
 * ordinary classes. False means only that the value needs the full check.
 *
 * @param depth The number of arrays and objects that enclose the value.
 */
function isClearlyWritable(value: unknown, depth: number): boolean {
  if (typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value === "object") return value === null || isClearlyWritableObject(value, depth);
  if (typeof value !== "bigint") return false;
  // Some applications define `BigInt.prototype.toJSON`.
  const json = getToJsonMethod(value)?.call(value, "");
  return typeof json === "string" || Number.isFinite(json);
}

function isClearlyWritableObject(value: object, depth: number): boolean {
  // The depth limit also stops the walk on a cycle.
  if (depth === PORTABLE_NESTING) return false;
  if (typeof (value as { toJSON?: unknown }).toJSON === "function") return isValidPlainDate(value);
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      if (!isClearlyWritable(value[index], depth + 1)) return false;
    }
    return true;
  }
  const prototype: unknown = Object.getPrototypeOf(value);
  const isClassInstance = prototype !== Object.prototype && prototype !== null;
  // A built-in class, such as `Map` or a boxed number, has a different tag, such as `[object Map]`.
  if (isClassInstance && Object.prototype.toString.call(value) !== "[object Object]") return false;
  for (const key in value) {
    // `JSON.stringify` skips inherited members, and an inherited getter may throw.
    if (isClassInstance && !Object.prototype.hasOwnProperty.call(value, key)) continue;
    const member = (value as Record<string, unknown>)[key];
    if (!isClearlyWritable(member, depth + 1) && !isOmittedFromObject(member)) return false;
  }
  return true;
}

/** Returns false for a `Date` subclass or a custom `toJSON`, which could write anything. */
function isValidPlainDate(value: object): boolean {
  if (Object.getPrototypeOf(value) !== Date.prototype) return false;
  const date = value as Date;
  return date.toJSON === Date.prototype.toJSON && Number.isFinite(date.getTime());
}

/** Returns true if `JSON.stringify` leaves out an object's member that has this value. */
function isOmittedFromObject(value: unknown): boolean {
  if (typeof value === "function") return getToJsonMethod(value) === undefined;
  return value === undefined || typeof value === "symbol";
}

/**
 * Returns `text`, or throws if it would make the envelope nest deeper than the wire contract
 * allows. It calls `onFault` if the value contains bytes, or if its nesting is allowed but too deep
 * for the .NET SDK. Contract: C68.
 */
function checkNestingAndPortability(
  text: string | undefined,
  value: unknown,
  pointer: string,
  onFault?: (fault: Fault) => void,
): string | undefined {
  if (text === undefined) return text;
  const enclosingLevels = pointer.split("/").length - 1;
  // `PORTABLE_NESTING` is the .NET SDK's limit. It is lower than `MAX_NESTING`, so a value within
  // it needs no second check of its depth.
  const portableLevels = PORTABLE_NESTING - enclosingLevels;
  if (onFault) {
    // These walks only warn, so a getter that throws must not fail the publish.
    if (orUndefined(() => isCertainlyShallowAndNotBinary(value as object, portableLevels))) {
      return text;
    }
    if (orUndefined(() => hasBytes(value, portableLevels))) onFault("bytes");
    if (!nestsTooDeep(text, portableLevels)) return text;
  }
  const maxLevels = MAX_NESTING - enclosingLevels;
  if (!nestsTooDeep(text, maxLevels)) {
    onFault?.("nesting");
    return text;
  }
  throw new BabelQueueError(
    "invalid_data",
    `Cannot encode ${pointer || "the envelope"}: it nests deeper than ${maxLevels} levels`,
  );
}

/** Creates the error for a value that made serialization throw, for example in a getter. */
export function createEncodeError(pointer: string, cause: unknown): BabelQueueError {
  return new BabelQueueError(
    "invalid_data",
    `Cannot encode ${pointer || "the envelope"}: reading it failed: ${messageOf(cause)}`,
    { cause },
  );
}

/**
 * Applies a value's `toJSON` method as `JSON.stringify` would, so that the caller can inspect the
 * result before it is written. A value without `toJSON` is returned unchanged.
 *
 * @throws {BabelQueueError} `invalid_data` when its `toJSON` throws.
 */
export function applyToJson(value: unknown, key: string, pointer: string): unknown {
  try {
    const toJSON = getToJsonMethod(value);
    if (toJSON === undefined) return value;
    const result: unknown = toJSON.call(value, key);
    if (!isObject(result) || getToJsonMethod(result) === undefined) return result;
    // `JSON.stringify` applies `toJSON` only once. Remove the result's own `toJSON`, or it would
    // run when the caller serializes the result.
    const { toJSON: _, ...members } = result;
    return members;
  } catch (cause) {
    throw createEncodeError(pointer, cause);
  }
}

function getToJsonMethod(value: unknown): ((this: unknown, key: string) => unknown) | undefined {
  const method = (value as { toJSON?: unknown } | null | undefined)?.toJSON;
  if (typeof method !== "function") return undefined;
  return method as (this: unknown, key: string) => unknown;
}

function hasNull(text: string): boolean {
  // Engines search for a short string by its first character. Most texts have fewer `u` than `n`,
  // so a search for "ull" fails faster. Benchmark: `body of a publish`, 2 KB, on Deno and Node.
  return text.includes("ull") && text.includes("null");
}

/**
 * Returns true if the value may contain an _opaque_ object: an instance of a built-in class whose
 * contents JSON does not preserve. Most are written as `{}`, but a typed array, or an error with
 * added properties, is written with members. Those two are looked for only in the value and its
 * direct members, where they usually are, because a deeper search would slow down every message
 * (benchmark: `body of a publish`).
 */
function mayContainOpaqueObject(text: string, value: unknown): boolean {
  if (text.includes("{}")) return true;
  for (const key in value as Record<string, unknown>) {
    const member = (value as Record<string, unknown>)[key];
    if (typeof member === "object" && isErrorOrBufferView(member)) return true;
  }
  return isErrorOrBufferView(value);
}

function isErrorOrBufferView(value: unknown): boolean {
  return value instanceof Error || ArrayBuffer.isView(value);
}

/** Matches the `Object.prototype.toString` tags of the opaque built-in classes. */
const OPAQUE_TAGS = new RegExp(
  "^(Map|Set|WeakMap|WeakSet|WeakRef|Error|DOMException|RegExp|Promise|ArrayBuffer|SharedArrayBuffer|" +
    "DataView|.*Array|.* Iterator|Generator|AsyncGenerator|Headers|FormData|URLSearchParams|Blob|File|" +
    "Request|Response|ReadableStream)$",
);

/** Returns the class name of an opaque object, or undefined for any other object. */
function opaqueClassName(value: object): string | undefined {
  if (Array.isArray(value)) return undefined;
  // Take `Map` from `[object Map]`.
  const tag = Object.prototype.toString.call(value).slice(8, -1);
  return OPAQUE_TAGS.test(tag) ? tag : undefined;
}

/**
 * Diagnoses a value for which `JSON.stringify` threw. Returns true if its only problem is a
 * `bigint`. Throws if `checkEveryValue` rejects the value, because that error names the path.
 */
function failsOnlyForBigint(value: unknown, pointer: string): boolean {
  try {
    return checkEveryValue(value, pointer);
  } catch (error) {
    if (error instanceof BabelQueueError) throw error;
    return false;
  }
}

function bigintReplacer(_key: string, value: unknown): unknown {
  return typeof value === "bigint" ? (JSON as unknown as RawJsonApi).rawJSON(String(value)) : value;
}

/** An object or array on the stack of `checkEveryValue`. */
interface StackFrame {
  readonly value: object;
  readonly keys: readonly string[];
  readonly isArray: boolean;
  /** The index in `keys` of the next child to visit. */
  next: number;
}

/**
 * Walks depth-first through every value that would be written, and throws at the first that JSON
 * cannot represent. Returns true if any of the values is a `bigint`.
 */
function checkEveryValue(root: unknown, pointer: string): boolean {
  const stack: StackFrame[] = [];
  const ancestors = new Set<object>();
  let hasBigint = false;
  const currentPointer = (): string =>
    pointer + stack.map(({ keys, next }) => `/${escapePointerKey(keys[next - 1] ?? "")}`).join("");
  const refuse = (reason: string): never => {
    throw new BabelQueueError(
      "invalid_data",
      `Cannot encode ${currentPointer() || "the envelope"}: ${reason}`,
    );
  };

  const refuseOpaque = (value: object): void => {
    const className = opaqueClassName(value);
    if (className === undefined) return;
    refuse(`JSON cannot represent ${indefiniteArticle(className)} ${className}`);
  };

  const visit = (original: unknown, key: string, inArray: boolean): void => {
    const value = resolveJsonValue(original, key);
    switch (typeof value) {
      case "number":
        if (!Number.isFinite(value)) refuse(`${value} is not a JSON number`);
        return;
      case "bigint":
        if (!Number.isFinite(Number(value))) refuse("the bigint is beyond the range of a double");
        hasBigint = true;
        return;
      case "function":
      case "symbol":
      case "undefined":
        if (inArray) refuse(`an array cannot hold a value of type ${typeof value}`);
        return;
      case "object":
        if (value === null) {
          // The `toJSON` of an invalid date returns null.
          if (original instanceof Date) refuse("the date is invalid");
          return;
        }
        if (ancestors.has(value)) refuse("the value contains itself");
        refuseOpaque(value);
        if (stack.length >= MAX_NESTING) {
          refuse(`it nests deeper than ${MAX_NESTING} levels`);
        }
        ancestors.add(value);
        stack.push(createFrame(value));
    }
  };

  visit(root, "", false);
  for (let frame = stack.at(-1); frame !== undefined; frame = stack.at(-1)) {
    const key = frame.keys[frame.next++];
    if (key === undefined) {
      ancestors.delete(frame.value);
      stack.pop();
    } else {
      visit((frame.value as Record<string, unknown>)[key], key, frame.isArray);
    }
  }
  return hasBigint;
}

/** `U` is left out because of "a Uint8Array" and "a URLSearchParams". */
function indefiniteArticle(noun: string): string {
  return /^[AEIO]/.test(noun) ? "an" : "a";
}

function createFrame(value: object): StackFrame {
  const isArray = Array.isArray(value);
  // `Object.keys` would skip an array's holes, which `JSON.stringify` writes as `null`.
  const keys = isArray ? Array.from(value, (_, index) => String(index)) : Object.keys(value);
  return { value, keys, isArray, next: 0 };
}

/** Applies `toJSON` and unboxes a number. A boxed string or boolean is safe, and becomes null. */
function resolveJsonValue(value: unknown, key: string): unknown {
  let result = value;
  if (typeof value === "bigint" || (typeof value === "object" && value !== null)) {
    const toJSON = getToJsonMethod(value);
    if (toJSON !== undefined) result = toJSON.call(value, key);
  }
  if (result instanceof Number || result instanceof BigInt) return result.valueOf();
  if (result instanceof String || result instanceof Boolean) return null;
  return result;
}

/** Escapes a key for use in an RFC 6901 pointer. Contract: C53. */
export function escapePointerKey(name: string): string {
  return name.replaceAll("~", "~0").replaceAll("/", "~1");
}
