/**
 * Decides whether JSON can carry a value without loss. Contract: C17.
 *
 * `isClearlyWritable` is a cheap walk, which accepts ordinary data. If doubt remains,
 * `checkEveryValue` does a full walk, and throws with the bad value's path.
 *
 * @module
 */

import { MAX_NESTING } from "./contract.ts";
import { BabelQueueError } from "./errors.ts";
import { hasHiddenContents } from "./hidden_contents.ts";
import { PORTABLE_NESTING } from "./portable.ts";

/**
 * Returns true if `JSON.stringify` can write a value, `checkEveryValue` would accept it, and it
 * nests no deeper than `PORTABLE_NESTING`. This walk tracks no path, so it is much cheaper. False
 * means only that the value needs the full check.
 *
 * @param key The value's name or index in its parent, which a `toJSON` method receives.
 * @param depth The number of arrays and objects that enclose the value.
 */
export function isClearlyWritable(value: unknown, key: string | number, depth: number): boolean {
  if (typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value === "object") {
    if (value === null) return true;
    return typeof (value as { toJSON?: unknown }).toJSON === "function"
      ? hasClearlyWritableJson(value, key, depth)
      : hasClearlyWritableMembers(value, depth);
  }
  if (typeof value !== "bigint") return false;
  const json = resolveBigint(value, String(key));
  return typeof json === "string" || Number.isFinite(json);
}

/**
 * Applies `BigInt.prototype.toJSON`, which some applications define. Returns the `bigint` itself if
 * its digits must be written: the method is missing, returns them as raw JSON, or returns the nearest
 * number of an integer beyond 2^53.
 */
export function resolveBigint(value: bigint, key: string): unknown {
  const toJSON = getToJsonMethod(value);
  if (toJSON === undefined) return value;
  const json = toJSON.call(value, key);
  const standsForDigits = json === Number(value)
    ? !Number.isSafeInteger(json)
    : Object(json).rawJSON === String(value);
  return standsForDigits ? value : json;
}

/** Checks what an object's `toJSON` returns, because an ORM's row may have bytes in it. */
function hasClearlyWritableJson(value: object, key: string | number, depth: number): boolean {
  const { toJSON } = value as { toJSON(key: string): unknown };
  // Formatting a date is slow, and the result is known to be a string.
  if (toJSON === Date.prototype.toJSON && Object.getPrototypeOf(value) === Date.prototype) {
    return Number.isFinite((value as Date).getTime());
  }
  const json = toJSON.call(value, String(key));
  if (describeLossInToJson(value, json) !== undefined) return false;
  if (typeof json !== "object") return typeof json === "string" || Number.isFinite(json);
  return json !== null && hasClearlyWritableMembers(json, depth);
}

function hasClearlyWritableMembers(value: object, depth: number): boolean {
  // The depth limit also stops the walk on a cycle.
  if (depth >= PORTABLE_NESTING) return false;
  if (Array.isArray(value)) {
    for (let index = 0; index < value.length; index++) {
      if (!isClearlyWritable(value[index], index, depth + 1)) return false;
    }
    return true;
  }
  const prototype: unknown = Object.getPrototypeOf(value);
  const isClassInstance = prototype !== Object.prototype && prototype !== null;
  if (isClassInstance && !isOfOrdinaryClass(value)) return false;
  let hasField = false;
  for (const key in value) {
    // `JSON.stringify` skips inherited members, and an inherited getter may throw.
    if (isClassInstance && !Object.prototype.hasOwnProperty.call(value, key)) continue;
    const member = (value as Record<string, unknown>)[key];
    if (isClearlyWritable(member, key, depth + 1)) hasField = true;
    else if (key === "then" || !isOmittedFromObject(member)) return false;
  }
  return hasField || !isClassInstance || !hasHiddenContents(value);
}

function isOfOrdinaryClass(value: object): boolean {
  // A built-in class, such as `Map` or a boxed number, has a different tag, such as `[object Map]`.
  return Object.prototype.toString.call(value) === "[object Object]" &&
    !(value instanceof Error) && !isThenable(value);
}

/** Returns true if `JSON.stringify` leaves out an object's member that has this value. */
function isOmittedFromObject(value: unknown): boolean {
  if (typeof value === "function") return getToJsonMethod(value) === undefined;
  return value === undefined || typeof value === "symbol";
}

export function getToJsonMethod(
  value: unknown,
): ((this: unknown, key: string) => unknown) | undefined {
  const method = (value as { toJSON?: unknown } | null | undefined)?.toJSON;
  if (typeof method !== "function") return undefined;
  return method as (this: unknown, key: string) => unknown;
}

function isThenable(value: object): boolean {
  return typeof (value as { then?: unknown }).then === "function";
}

/** Matches the `Object.prototype.toString` tags of the built-in classes that JSON empties. */
const OPAQUE_TAGS = new RegExp(
  "^(Map|Set|WeakMap|WeakSet|WeakRef|Error|DOMException|RegExp|Promise|ArrayBuffer|SharedArrayBuffer|" +
    "DataView|.*Array|.* Iterator|Generator|AsyncGenerator|Headers|FormData|URLSearchParams|Blob|File|" +
    "Request|Response|ReadableStream)$",
);

const BYTES_ADVICE = "; send bytes as a Base64 string, or numbers as an array";
const THENABLE_LOSS =
  "JSON cannot represent a thenable, such as a query that has not run; await it";

/** Explains why an object's members do not carry its contents. Returns undefined if they do. */
function describeLoss(value: object): string | undefined {
  if (Array.isArray(value)) return undefined;
  // Take `Map` from `[object Map]`.
  const tag = Object.prototype.toString.call(value).slice(8, -1);
  const isError = value instanceof Error || tag === "Error";
  if (isError || OPAQUE_TAGS.test(tag)) {
    const className = OPAQUE_TAGS.test(tag) ? tag : "Error";
    const errorAdvice = isError ? "; copy its message into a plain object" : "";
    const advice = ArrayBuffer.isView(value) ? BYTES_ADVICE : errorAdvice;
    return `JSON cannot represent ${indefiniteArticle(className)} ${className}${advice}`;
  }
  if (isThenable(value)) return THENABLE_LOSS;
  if (!hasHiddenContents(value)) return undefined;
  return `an instance of ${value.constructor?.name || "a class"} has getters but no public ` +
    "field, so it would arrive empty; give it a toJSON() method";
}

/**
 * Explains why `json`, the result of an object's `toJSON`, cannot stand for that object. Returns
 * undefined if it can.
 */
export function describeLossInToJson(value: object, json: unknown): string | undefined {
  if (isThenable(value)) return THENABLE_LOSS;
  // The core cannot import `Buffer`, so it recognizes the built-in `toJSON` by its result.
  const isPlainBuffer = (json as { type?: unknown } | null | undefined)?.type === "Buffer" &&
    ArrayBuffer.isView(value) && !Object.hasOwn(value, "toJSON");
  return isPlainBuffer ? `JSON cannot represent a Buffer${BYTES_ADVICE}` : undefined;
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
 *
 * @param allowsUndefinedItems If true, an array may hold undefined, which is written as `null`.
 */
export function checkEveryValue(
  root: unknown,
  pointer: string,
  allowsUndefinedItems: boolean = false,
): boolean {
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

  const refuseLoss = (loss: string | undefined): void => {
    if (loss !== undefined) refuse(loss);
  };

  const visit = (original: unknown, key: string, inArray: boolean): void => {
    const value = resolveJsonValue(original, key);
    if (typeof original === "object" && original !== null && value !== original) {
      refuseLoss(describeLossInToJson(original, value));
    }
    if (value === undefined && allowsUndefinedItems) return;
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
          if (isDate(original)) refuse("the date is invalid");
          return;
        }
        if (ancestors.has(value)) refuse("the value contains itself");
        refuseLoss(describeLoss(value));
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

/** Unlike `instanceof`, this also recognizes a date from another realm, such as a `vm` context. */
function isDate(value: unknown): boolean {
  return value instanceof Date || Object.prototype.toString.call(value) === "[object Date]";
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
  if (typeof value === "bigint") result = resolveBigint(value, key);
  else if (typeof value === "object" && value !== null) {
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
