/**
 * Encodes JSON like `JSON.stringify`, but throws for values that it would silently lose, such as
 * `NaN` (written as `null`) or a `Map` (written as `{}`). The walks that find those values are in
 * `writable.ts`. Contract: C12–C14, C17.
 *
 * @module
 */

import { BabelQueueError } from "./errors.ts";
import { MAX_NESTING } from "./contract.ts";
import { isObject } from "./fold.ts";
import { type Fault, PORTABLE_NESTING } from "./portable.ts";
import { type BigintReport, stringifyWithBigints, withRawBigints } from "./raw_bigints.ts";
import { nestsTooDeep } from "./scan.ts";
import { messageOf, orUndefined } from "./thrown.ts";
import {
  checkEveryValue,
  describeLossInToJson,
  escapePointerKey,
  getToJsonMethod,
  isClearlyWritable,
} from "./writable.ts";

export { escapePointerKey };

/**
 * Writes a value as compact JSON. A `bigint` becomes an integer literal.
 *
 * @param pointer The value's location in the envelope, as an RFC 6901 pointer such as `/data`. It
 *   appears in error messages, and its depth counts towards the nesting limits.
 * @param onFault Called if the value nests too deeply for the .NET SDK.
 * @param report Receives what is found among the `bigint`s.
 * @returns The JSON text, or undefined for a value that has none, such as a function.
 * @throws {BabelQueueError} `invalid_data` for a non-finite number, an invalid date, a cycle, an
 *   object whose contents JSON does not keep (such as a `Map`, bytes, an error or a thenable), or an
 *   array that contains a function, a symbol or undefined.
 */
export function toJson(
  value: unknown,
  pointer: string,
  onFault?: (fault: Fault) => void,
  report?: BigintReport,
): string | undefined {
  let text: string | undefined;
  try {
    text = JSON.stringify(value);
  } catch (cause) {
    return writePlainBigints(value, pointer, report) ??
      checkNesting(retryWithBigints(value, pointer, cause, report), pointer, onFault);
  }
  if (text === undefined) return text;
  if (orUndefined(() => isClearlyWritable(value, "", levelsAround(pointer)))) return text;
  // If `JSON.stringify` has accepted a `bigint`, then `BigInt.prototype.toJSON` may have rounded it.
  if (checkReadableValues(value, pointer)) text = writeBigints(value, pointer, report);
  return checkNesting(text, pointer, onFault);
}

/**
 * Like {@linkcode toJson}, for an envelope whose data `make` has normally checked already. It saves
 * a second walk unless the text shows a sign of loss, so it may miss bytes or an error that were
 * put into the envelope later.
 */
export function envelopeToJson(envelope: object): string {
  let text: string | undefined;
  try {
    text = JSON.stringify(envelope);
  } catch (cause) {
    return writePlainBigints(envelope, "") ??
      checkNesting(retryWithBigints(envelope, "", cause), "");
  }
  if (text === undefined) return "{}";
  // `JSON.stringify` writes `null` for a non-finite number and for an unsupported array element,
  // and `{}` for a class such as `Map`. A `toJSON` of `BigInt` may round without a sign.
  const mayHaveLoss = hasNull(text) || mayContainOpaqueObject(text, envelope) ||
    "toJSON" in BigInt.prototype;
  if (mayHaveLoss && !isClearlyWritable(envelope, "", 0) && checkEveryValue(envelope, "")) {
    text = writeBigints(envelope, "");
  }
  return checkNesting(text, "");
}

/**
 * Rejects the same values as {@linkcode toJson}, but saves the cost of serializing plain data. The
 * codec benchmark measures this in `make + encode`.
 *
 * @throws {BabelQueueError} as `toJson` does.
 */
export function assertWritable(value: object, pointer: string, report?: BigintReport): void {
  try {
    if (isClearlyWritable(value, "", 0)) return;
  } catch (cause) {
    // A getter threw. Let `toJson` report it, and throw here if the getter succeeds that time.
    toJson(value, pointer);
    throw createEncodeError(pointer, cause);
  }
  toJson(value, pointer, undefined, report);
}

/**
 * Rejects the same values as {@linkcode toJson}, for a caller that serializes the value itself, such
 * as a job's result. An array may hold undefined, as the result of `Promise.all` often does.
 *
 * @param pointer The name of the value in the error, such as `/result`.
 * @throws {BabelQueueError} `invalid_data`, with the path of the first value that would be lost.
 */
export function assertStorable(value: unknown, pointer: string): void {
  try {
    if (!isClearlyWritable(value, "", 0)) checkEveryValue(value, pointer, true);
  } catch (error) {
    throw error instanceof BabelQueueError ? error : createEncodeError(pointer, error);
  }
}

/** The fast path for ordinary data that holds a `bigint`. Returns undefined if doubt remains. */
function writePlainBigints(
  value: unknown,
  pointer: string,
  report?: BigintReport,
): string | undefined {
  return orUndefined(() => {
    const depth = levelsAround(pointer);
    const raw = withRawBigints(value, depth, report);
    return raw !== value && isClearlyWritable(raw, "", depth) ? JSON.stringify(raw) : undefined;
  });
}

/** Writes a value for which `JSON.stringify` threw `cause`, if a `bigint` is its only problem. */
function retryWithBigints(
  value: unknown,
  pointer: string,
  cause: unknown,
  report?: BigintReport,
): string {
  if (!checkReadableValues(value, pointer)) throw createEncodeError(pointer, cause);
  return writeBigints(value, pointer, report);
}

function writeBigints(value: unknown, pointer: string, report?: BigintReport): string {
  try {
    return stringifyWithBigints(value, report);
  } catch (cause) {
    throw createEncodeError(pointer, cause);
  }
}

/**
 * Calls `checkEveryValue`, but returns false if a getter or a `toJSON` throws. `JSON.stringify` has
 * read the value already, so the caller has either its text or its error.
 */
function checkReadableValues(value: unknown, pointer: string): boolean {
  try {
    return checkEveryValue(value, pointer);
  } catch (error) {
    if (error instanceof BabelQueueError) throw error;
    return false;
  }
}

/** Returns the number of objects that enclose the location of a pointer. */
function levelsAround(pointer: string): number {
  let levels = 0;
  for (let index = 0; index < pointer.length; index++) if (pointer[index] === "/") levels++;
  return levels;
}

/**
 * Returns `text`, or throws if it would make the envelope nest deeper than the wire contract
 * allows. It calls `onFault` if the nesting is allowed but too deep for the .NET SDK. Contract: C68.
 */
function checkNesting(text: string, pointer: string, onFault?: (fault: Fault) => void): string {
  const enclosingLevels = levelsAround(pointer);
  // `PORTABLE_NESTING` is the .NET SDK's limit. It is lower than `MAX_NESTING`, so a value within
  // it needs no second check of its depth.
  if (onFault && !nestsTooDeep(text, PORTABLE_NESTING - enclosingLevels)) return text;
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
 * @throws {BabelQueueError} `invalid_data` when its `toJSON` throws, and for a `Buffer` or a
 *   thenable.
 */
export function applyToJson(value: unknown, key: string, pointer: string): unknown {
  let loss: string | undefined;
  try {
    const toJSON = getToJsonMethod(value);
    if (toJSON === undefined) return value;
    const result: unknown = toJSON.call(value, key);
    loss = describeLossInToJson(value as object, result);
    if (loss === undefined) return withoutToJson(result);
  } catch (cause) {
    throw createEncodeError(pointer, cause);
  }
  throw new BabelQueueError("invalid_data", `Cannot encode ${pointer || "the envelope"}: ${loss}`);
}

/**
 * `JSON.stringify` applies `toJSON` only once. This removes a result's own `toJSON`, which would
 * otherwise run when the caller serializes the result.
 */
function withoutToJson(result: unknown): unknown {
  if (!isObject(result) || getToJsonMethod(result) === undefined) return result;
  const { toJSON: _, ...members } = result;
  return members;
}

function hasNull(text: string): boolean {
  // Engines search for a short string by its first character. Most texts have fewer `u` than `n`,
  // so a search for "ull" fails faster.
  return text.includes("ull") && text.includes("null");
}

/**
 * Returns true if the value may contain an _opaque_ object: an instance of a built-in class whose
 * contents JSON does not preserve. Most are written as `{}`, but a typed array, or an error with
 * added properties, is written with members. Those two are looked for only in the value and its
 * direct members, because a deeper search would slow down every message (benchmark:
 * `make + encode`).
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
