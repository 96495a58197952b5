/**
 * Describes thrown values for logs, events and dead letters. JavaScript code can throw anything,
 * including a proxy or an object whose getters throw. No such value makes these functions throw.
 *
 * @module
 */

import { unicodeEscape } from "./hex.ts";
import { MAX_MESSAGE_LENGTH, MAX_NAME_LENGTH, truncateText } from "./shorten.ts";

/**
 * Returns an `Error` unchanged, and wraps any other thrown value in an `Error` as its `cause`.
 *
 * @internal Exported for the packages of this library.
 */
export function asError(thrown: unknown): Error {
  return isInstanceOf(thrown, Error) ? thrown : new Error(messageOf(thrown), { cause: thrown });
}

/** Like `instanceof`, but returns false if the test throws, as it can for a proxy. */
export function isInstanceOf<T>(
  thrown: unknown,
  type: abstract new (...args: never[]) => T,
): thrown is T {
  return orUndefined(() => thrown instanceof type) ?? false;
}

/**
 * Returns an error's `code`, if it has one. Unlike a class test, the code also identifies errors
 * from another copy of this library in the same process.
 */
export function codeOf(thrown: unknown): unknown {
  return orUndefined(() => (thrown as { code?: unknown }).code);
}

/**
 * Returns an error's message, or any other thrown value as a string.
 *
 * @internal Exported for the packages of this library.
 */
export function messageOf(thrown: unknown): string {
  return readMessage(thrown) || describeConnectErrors(thrown);
}

/**
 * Describes a failure to connect to a host name that has several addresses, which is reported as an
 * `AggregateError` with an empty message. Joins the messages of the inner `connect` errors, and
 * leaves out any others because they may contain secrets.
 */
function describeConnectErrors(thrown: unknown): string {
  const isConnectError = (inner: unknown): boolean =>
    orUndefined(() => (inner as { syscall?: unknown }).syscall) === "connect";
  return (innerErrorsOf(thrown) ?? []).filter(isConnectError).map(readMessage).join("; ");
}

/** Returns a value's `message`, or else the value as a string. Ignores any inner errors. */
function readMessage(thrown: unknown): string {
  const message = orUndefined(() => (thrown as { message?: unknown }).message);
  if (isObjectOrFunction(thrown) && typeof message === "string") return message;
  return orUndefined(() => String(thrown)) ??
    orUndefined(() => Object.prototype.toString.call(thrown)) ??
    "unknown error";
}

/** Returns an error's `name`, or the class or type of any other value. Long names are truncated. */
export function typeNameOf(thrown: unknown): string {
  if (!isObjectOrFunction(thrown)) return typeof thrown;
  const name = orUndefined(() => (thrown as { name?: unknown }).name);
  if (typeof name === "string" && name !== "") return truncateText(name, MAX_NAME_LENGTH);
  const className = orUndefined(() => (thrown.constructor as { name?: unknown }).name);
  return (typeof className === "string" && truncateText(className, MAX_NAME_LENGTH)) || "Object";
}

function isObjectOrFunction(value: unknown): value is object {
  return (typeof value === "object" && value !== null) || typeof value === "function";
}

/** Runs untrusted code, such as a getter, `toString` or a proxy. Returns undefined if it throws. */
export function orUndefined<T>(untrustedCall: () => T): T | undefined {
  try {
    return untrustedCall();
  } catch {
    return undefined;
  }
}

/** Maximum total length of the `at …` lines (frames) of a stack trace, in characters. */
const MAX_FRAMES_LENGTH = 4_000;

/**
 * Returns the `at …` lines of an error's stack trace, each preceded by a line break. The start of
 * the trace is left out, because it repeats the message.
 */
export function formatStackFrames(error: unknown): string {
  const stack = orUndefined(() => (error as Error).stack!.replace(readMessage(error), "")) ??
    "";
  return truncateText((stack.match(/\n[ \t]+at .*/g) ?? []).join(""), MAX_FRAMES_LENGTH)
    .toWellFormed();
}

/**
 * Returns an error's stack trace. If the trace is too long, its message is truncated to
 * `maxMessageLength` separately from the frames, so that a long message does not displace them.
 */
export function stackOf(error: unknown, maxMessageLength: number): string | undefined {
  const stack = orUndefined(() => (error as Error).stack);
  if (typeof stack !== "string") return undefined;
  if (stack.length <= maxMessageLength + MAX_FRAMES_LENGTH) return stack;
  return `${typeNameOf(error)}: ${truncateText(messageOf(error), maxMessageLength)}${
    formatStackFrames(error)
  }`;
}

/** Maximum number of causes and inner errors that are shown for one error. */
const MAX_CAUSES = 8;
/** Maximum length of the description of each cause, in characters. */
export const MAX_CAUSE_LENGTH = 500;

/** Returns up to `MAX_CAUSES` inner errors of an `AggregateError`, and otherwise undefined. */
export function innerErrorsOf(error: unknown): unknown[] | undefined {
  return orUndefined(() =>
    error instanceof AggregateError ? Array.from(error.errors.slice(0, MAX_CAUSES)) : undefined
  );
}

/**
 * Describes an error's chain of causes, including the inner errors of any `AggregateError`. Each
 * gets a "Caused by" line, preceded by a line break. `format` is applied to each description.
 */
export function describeCauses(error: unknown, format: (text: string) => string = String): string {
  const visited = new Set([error]);
  let lines = "";
  // Iterating a `Set` also visits entries that are added meanwhile, so this walks breadth first.
  for (const parent of visited) {
    for (
      const cause of [orUndefined(() => (parent as Error).cause), ...innerErrorsOf(parent) ?? []]
    ) {
      if (cause === undefined || cause === null || visited.has(cause)) continue;
      if (visited.size > MAX_CAUSES) return `${lines}\n    Caused by: more errors`;
      visited.add(cause);
      const description = isInstanceOf(cause, Error)
        ? `${typeNameOf(cause)}: ${readMessage(cause)}`
        : describeNonError(cause);
      lines += `\n    Caused by: ${
        format(truncateText(description, MAX_CAUSE_LENGTH).toWellFormed())
      }`;
    }
  }
  return lines;
}

/**
 * Describes a thrown value that is not an `Error`. For an object, such as a `Response`, only three
 * fields are shown, because the others may contain secrets.
 */
function describeNonError(value: unknown): string {
  const json = isObjectOrFunction(value) &&
    orUndefined(() => JSON.stringify(value, ["message", "code", "status"]));
  return json && json !== "{}" ? json : messageOf(value);
}

/**
 * Returns the text for a dead letter's `error` field. A plain object without a message would appear
 * as `[object Object]`, so its `code` and `status` are shown instead.
 */
export function failureTextOf(thrown: unknown): string {
  const message = readMessage(thrown);
  return /^\[object \w+\]$/.test(message) && !isInstanceOf(thrown, Error)
    ? describeNonError(thrown)
    : message;
}

/** Formats an error's stack trace and causes for the console. A line break precedes each line. */
export function formatStackAndCauses(error: unknown, stack: unknown): string {
  const causes = describeCauses(error, escapeControls);
  if (typeof stack !== "string" || stack === "") return causes;
  const message = messageOf(error);
  // Escape the message before splitting the stack, so that its line breaks do not start new lines.
  const lines = stack.replace(message, () => escapeControls(message)).split("\n").map(
    escapeControls,
  );
  // A stack may contain text other than the message. Indent every line after the first, so that
  // such text cannot be mistaken for the log line of another event.
  return `\n${lines.join("\n").replace(/\n(?! )/g, "\n    ")}${causes}`;
}

/** Characters that a terminal acts on: controls, text direction marks and Unicode line breaks. */
const CONTROL_CHARACTERS = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;

/** Writes control characters as escapes: ASCII's as in JSON, such as `\n`, and others as `\u…`. */
export function escapeControls(text: string): string {
  return text.replace(
    CONTROL_CHARACTERS,
    (char) => char < " " ? JSON.stringify(char).slice(1, -1) : unicodeEscape(char),
  );
}

/**
 * Formats a thrown value's message, stack trace and causes for the console. Its other properties
 * are left out, because HTTP and broker clients keep credentials there.
 */
export function describeThrown(
  thrown: unknown,
  maxMessageLength: number = MAX_MESSAGE_LENGTH,
): string {
  const message = failureTextOf(thrown);
  const shortMessage = truncateText(message, maxMessageLength);
  const stack = stackOf(thrown, maxMessageLength) ?? "";
  // The stack trace does not have a message that was changed after the error was created.
  const hasMessage = stack.includes(message) || stack.includes(shortMessage);
  const text = hasMessage ? stack : `${shortMessage}\n${stack}`.trimEnd();
  return formatStackAndCauses(thrown, text).trimStart();
}

/** A _hook_ is a callback that the library does not await. These have had a rejection logged. */
const loggedHooks: Set<string> = /* @__PURE__ */ new Set();

/**
 * Keeps an async hook's rejection from ending the process. Only the first rejection for each
 * `hookName` is logged, because a hook may fail for every message.
 *
 * A result that is not a real `Promise` is ignored, because calling `then` on a query builder would
 * run its query.
 */
export function catchRejection(hookName: string, result: unknown): void {
  if (!(result instanceof Promise)) return;
  result.catch((error: unknown) => {
    if (loggedHooks.has(hookName)) return;
    loggedHooks.add(hookName);
    logHookFailure(hookName, error);
  });
}

/** Prints what a hook threw. Given the value itself, the console would print every property. */
export function logHookFailure(hookName: string, thrown: unknown): void {
  console.warn(`BabelQueue: the ${hookName} callback threw`, describeThrown(thrown));
}
