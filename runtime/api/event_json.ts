/**
 * Converts the errors in events to plain values for logging. `JSON.stringify` alone would write an
 * `Error` without its message.
 *
 * @module
 */

import { MAX_MESSAGE, MAX_NAME, shortened } from "../../core/shorten.ts";
import {
  isA,
  MAX_CAUSE_LENGTH,
  messageOf,
  orUndefined,
  partsOf,
  stackOf,
  typeNameOf,
} from "../../core/thrown.ts";

/** Maximum number of `cause` links to follow. The chain may be cyclic. */
const MAX_CAUSE_DEPTH = 4;

/** Adds a non-enumerable `toJSON` to an event that has an `error`. The error is not modified. */
export function showErrorInJson(event: object): void {
  if (!("error" in event)) return;
  const toJSON = (): object => ({ ...event, error: errorToJson(event.error) });
  Reflect.defineProperty(event, "toJSON", { value: toJSON });
}

/** Summarises an error as a plain value: its name, message, code, stack and causes, truncated. */
export function outlineOfError(error: unknown): unknown {
  return summarise(error, MAX_CAUSE_DEPTH);
}

/** Returns what `JSON.stringify` would write for the error. Its summary fills in the gaps. */
function errorToJson(error: unknown): unknown {
  const serialized: unknown = orUndefined(() => JSON.parse(JSON.stringify(error, truncateStrings)));
  if (!isA(error, Error)) return serialized ?? outlineOfError(error);
  return { ...Object(summarise(error, MAX_CAUSE_DEPTH)), ...Object(serialized) };
}

function truncateStrings(name: string, value: unknown): unknown {
  if (typeof value !== "string") return value;
  return shortened(
    value,
    name === "name" ? MAX_NAME : name === "stack" ? 3 * MAX_MESSAGE : MAX_MESSAGE,
  );
}

/**
 * Summarises an error and up to `depth` levels of its causes. Other properties are left out,
 * because a client library may attach the failed command, including its password or payload.
 */
function summarise(error: unknown, depth: number): unknown {
  if (error === undefined) return error;
  const maxLength = depth === MAX_CAUSE_DEPTH ? MAX_MESSAGE : MAX_CAUSE_LENGTH;
  const message = shortened(messageOf(error), maxLength);
  if (!isA(error, Error)) return message;
  return orUndefined(() => {
    const { code, cause } = error as Error & { code?: unknown };
    const aggregatedErrors = depth > 1 ? partsOf(error) : undefined;
    return {
      name: typeNameOf(error),
      message,
      code: typeof code === "number" ? code : summarise(code, 0),
      stack: stackOf(error, maxLength),
      cause: depth > 0 ? summarise(cause, depth - 1) : undefined,
      ...(aggregatedErrors && { errors: aggregatedErrors.map((inner) => summarise(inner, 1)) }),
    };
  });
}
