/**
 * Describes a thrown value. Any value may be thrown, and nothing here throws because of it.
 *
 * @module
 */

import { MAX_NAME, shortened } from "./shorten.ts";

/**
 * An error as it is, and an error that describes anything else that was thrown.
 *
 * @internal Exported for the packages of this library.
 */
export function asError(thrown: unknown): Error {
  return isA(thrown, Error) ? thrown : new Error(messageOf(thrown), { cause: thrown });
}

/** `instanceof`, which a proxy can make throw. */
export function isA<T>(thrown: unknown, type: abstract new (...args: never[]) => T): thrown is T {
  return orUndefined(() => thrown instanceof type) ?? false;
}

/** The `code` of an error; undefined without one. Another copy of this library makes errors of other classes, with the same codes. */
export function codeOf(thrown: unknown): unknown {
  return orUndefined(() => (thrown as { code?: unknown }).code);
}

/**
 * The message of an error, or the text of anything else that was thrown.
 *
 * @internal Exported for the packages of this library.
 */
export function messageOf(thrown: unknown): string {
  return ownMessageOf(thrown) || failedConnectsOf(thrown);
}

/** A connect to a name with several addresses fails with an empty `AggregateError`. Parts of another kind may hold secrets. */
function failedConnectsOf(thrown: unknown): string {
  const isConnect = (part: unknown): boolean =>
    orUndefined(() => (part as { syscall?: unknown }).syscall) === "connect";
  return (partsOf(thrown) ?? []).filter(isConnect).map(ownMessageOf).join("; ");
}

function ownMessageOf(thrown: unknown): string {
  const message = orUndefined(() => (thrown as { message?: unknown }).message);
  if (isObject(thrown) && typeof message === "string") return message;
  return orUndefined(() => String(thrown)) ??
    orUndefined(() => Object.prototype.toString.call(thrown)) ??
    "unknown error";
}

/** The name of an error's type, or of the type of anything else that was thrown. A long one is cut. */
export function typeNameOf(thrown: unknown): string {
  if (!isObject(thrown)) return typeof thrown;
  const name = orUndefined(() => (thrown as { name?: unknown }).name);
  if (typeof name === "string" && name !== "") return shortened(name, MAX_NAME);
  const constructed = orUndefined(() => (thrown.constructor as { name?: unknown }).name);
  return (typeof constructed === "string" && shortened(constructed, MAX_NAME)) || "Object";
}

function isObject(value: unknown): value is object {
  return (typeof value === "object" && value !== null) || typeof value === "function";
}

/** Runs foreign code, such as a getter, `toString` or a proxy. Returns undefined if it throws. */
export function orUndefined<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

/** Most characters of the frames of a stack trace. */
const MAX_FRAMES = 4_000;

/** Returns the frames of an error's stack trace, each behind a line break. Its first lines repeat the message. */
export function framesOf(error: unknown): string {
  const stack = orUndefined(() => (error as Error).stack!.replace(ownMessageOf(error), "")) ?? "";
  return shortened((stack.match(/\n[ \t]+at .*/g) ?? []).join(""), MAX_FRAMES).toWellFormed();
}

/** Returns an error's stack trace. In a long one, the message is cut to `max` characters, so that the frames stay. */
export function stackOf(error: unknown, max: number): string | undefined {
  const stack = orUndefined(() => (error as Error).stack);
  if (typeof stack !== "string") return undefined;
  if (stack.length <= max + MAX_FRAMES) return stack;
  return `${typeNameOf(error)}: ${shortened(messageOf(error), max)}${framesOf(error)}`;
}

/** The most causes and parts that are shown of one error, and the most characters of each. */
const MAX_CAUSES = 8;
export const MAX_CAUSE_LENGTH = 500;

/** Returns the first parts of an `AggregateError`, and undefined for anything else. */
export function partsOf(error: unknown): unknown[] | undefined {
  return orUndefined(() =>
    error instanceof AggregateError ? Array.from(error.errors.slice(0, MAX_CAUSES)) : undefined
  );
}

/** Returns the chain of an error's causes and the parts of an `AggregateError`, each behind a line break. `show` converts the text of each. */
export function causesOf(error: unknown, show: (text: string) => string = String): string {
  const found = new Set([error]);
  let text = "";
  for (const one of found) {
    for (const cause of [orUndefined(() => (one as Error).cause), ...partsOf(one) ?? []]) {
      if (cause === undefined || cause === null || found.has(cause)) continue;
      if (found.size > MAX_CAUSES) return `${text}\n    Caused by: more errors`;
      found.add(cause);
      const line = isA(cause, Error)
        ? `${typeNameOf(cause)}: ${ownMessageOf(cause)}`
        : textOf(cause);
      text += `\n    Caused by: ${show(shortened(line, MAX_CAUSE_LENGTH).toWellFormed())}`;
    }
  }
  return text;
}

/** Of an object such as a `Response` only these fields are shown, because the others may hold secrets. */
function textOf(cause: unknown): string {
  const json = isObject(cause) &&
    orUndefined(() => JSON.stringify(cause, ["message", "code", "status"]));
  return json && json !== "{}" ? json : messageOf(cause);
}

/** Returns the `error` of a dead letter. A plain object without a message shows its code and status instead. */
export function failureTextOf(thrown: unknown): string {
  const message = ownMessageOf(thrown);
  return /^\[object \w+\]$/.test(message) && !isA(thrown, Error) ? textOf(thrown) : message;
}
