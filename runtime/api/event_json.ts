/**
 * Converts the errors in events to plain values for logging. `JSON.stringify` alone would write an
 * `Error` without its message.
 *
 * @module
 */

import { MAX_MESSAGE_LENGTH, MAX_NAME_LENGTH, truncateText } from "../../core/shorten.ts";
import {
  innerErrorsOf,
  isInstanceOf,
  MAX_CAUSE_LENGTH,
  messageOf,
  orUndefined,
  stackOf,
  typeNameOf,
} from "../../core/thrown.ts";

/** Maximum number of `cause` links to follow. The chain may be cyclic. */
const MAX_CAUSE_DEPTH = 4;

/** Adds a non-enumerable `toJSON` to an event that has an `error`. The error is not modified. */
export function addErrorToJson(event: object): void {
  if (!("error" in event)) return;
  const toJSON = (): object => ({ ...event, error: errorToJson(event.error) });
  Reflect.defineProperty(event, "toJSON", { value: toJSON });
}

/** Summarises an error as a plain value: its name, message, code, stack and causes, truncated. */
export function toErrorSummary(error: unknown): unknown {
  return summariseError(error, MAX_CAUSE_DEPTH);
}

/**
 * Returns the fields that `JSON.stringify` writes for the error, plus the summary's fields that it
 * omits, such as `message` and `stack`. If serializing throws, only the summary is used.
 */
function errorToJson(error: unknown): unknown {
  const ownJson: unknown = orUndefined(() => JSON.parse(JSON.stringify(error, truncateStrings)));
  if (!isInstanceOf(error, Error)) return ownJson ?? toErrorSummary(error);
  return { ...Object(summariseError(error, MAX_CAUSE_DEPTH)), ...Object(ownJson) };
}

/** A replacer for `JSON.stringify`. A stack gets more room, as it repeats the message. */
function truncateStrings(key: string, value: unknown): unknown {
  if (typeof value !== "string") return value;
  return truncateText(
    value,
    key === "name"
      ? MAX_NAME_LENGTH
      : key === "stack"
      ? 3 * MAX_MESSAGE_LENGTH
      : MAX_MESSAGE_LENGTH,
  );
}

/**
 * Summarises an error and up to `remainingDepth` levels of its causes. Other properties are left
 * out, because a client library may attach the failed command, including its password or payload.
 */
function summariseError(error: unknown, remainingDepth: number): unknown {
  if (error === undefined) return error;
  // Only the outermost error has the full depth left. Its causes get a shorter limit.
  const maxLength = remainingDepth === MAX_CAUSE_DEPTH ? MAX_MESSAGE_LENGTH : MAX_CAUSE_LENGTH;
  const message = truncateText(messageOf(error), maxLength);
  if (!isInstanceOf(error, Error)) return message;
  return orUndefined(() => {
    const { code, cause } = error as Error & { code?: unknown };
    // The members of an `AggregateError` get a depth of 1, so their own members are not listed.
    const aggregatedErrors = remainingDepth > 1 ? innerErrorsOf(error) : undefined;
    return {
      name: typeNameOf(error),
      message,
      code: typeof code === "number" ? code : summariseError(code, 0),
      stack: stackOf(error, maxLength),
      cause: remainingDepth > 0 ? summariseError(cause, remainingDepth - 1) : undefined,
      ...(aggregatedErrors &&
        { errors: aggregatedErrors.map((inner) => summariseError(inner, 1)) }),
    };
  });
}
