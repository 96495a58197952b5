/**
 * Makes `JSON.stringify` show the error of an event; it writes an `Error` without its message.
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

/** A chain of causes may be a cycle. */
const MAX_CAUSES = 4;

/** Gives an event with an error a `toJSON` that is not enumerable. The error itself is not changed. */
export function showErrorInJson(event: object): void {
  if (!("error" in event)) return;
  const value = (): object => ({ ...event, error: jsonOf(event.error) });
  Reflect.defineProperty(event, "toJSON", { value });
}

/** An error as a plain value: name, message, code, stack and causes, each of a bounded length. */
export function outlineOfError(error: unknown): unknown {
  return outlineOf(error, MAX_CAUSES);
}

function jsonOf(error: unknown): unknown {
  const written: unknown = orUndefined(() => JSON.parse(JSON.stringify(error, bounded)));
  if (!isA(error, Error)) return written ?? outlineOfError(error);
  return { ...Object(outlineOf(error, MAX_CAUSES)), ...Object(written) };
}

function bounded(name: string, value: unknown): unknown {
  if (typeof value !== "string") return value;
  return shortened(
    value,
    name === "name" ? MAX_NAME : name === "stack" ? 3 * MAX_MESSAGE : MAX_MESSAGE,
  );
}

/** Leaves out the other members: a client keeps the failed command there, with its password or its payload. */
function outlineOf(error: unknown, causes: number): unknown {
  if (error === undefined) return error;
  const max = causes === MAX_CAUSES ? MAX_MESSAGE : MAX_CAUSE_LENGTH;
  const message = shortened(messageOf(error), max);
  if (!isA(error, Error)) return message;
  return orUndefined(() => {
    const { code, cause } = error as Error & { code?: unknown };
    const parts = causes > 1 ? partsOf(error) : undefined;
    return {
      name: typeNameOf(error),
      message,
      code: typeof code === "number" ? code : outlineOf(code, 0),
      stack: stackOf(error, max),
      cause: causes > 0 ? outlineOf(cause, causes - 1) : undefined,
      ...(parts && { errors: parts.map((part) => outlineOf(part, 1)) }),
    };
  });
}
