/**
 * Makes `JSON.stringify` show the error of an event; it writes an `Error` without its message.
 *
 * @module
 */

import { isA, messageOf, orUndefined, partsOf } from "../../core/thrown.ts";

/** A chain of causes may be a cycle. */
const MAX_CAUSES = 4;

/** Gives an event with an error a `toJSON` that is not enumerable. The error itself is not changed. */
export function showErrorInJson(event: object): void {
  if (!("error" in event)) return;
  const value = (): object => ({ ...event, error: jsonOf(event.error) });
  Reflect.defineProperty(event, "toJSON", { value });
}

/** An error as a plain value: name, message, code, stack and causes. */
export function outlineOfError(error: unknown): unknown {
  return outlineOf(error, MAX_CAUSES);
}

function jsonOf(error: unknown): unknown {
  const written: unknown = orUndefined(() => JSON.parse(JSON.stringify(error)));
  if (!isA(error, Error)) return written ?? outlineOf(error, 0);
  return { ...Object(outlineOf(error, MAX_CAUSES)), ...Object(written) };
}

/** Leaves out the other members: a client keeps the failed command there, with its password or its payload. */
function outlineOf(error: unknown, causes: number): unknown {
  if (!isA(error, Error)) return error === undefined ? error : messageOf(error);
  return orUndefined(() => {
    const { name, message, code, stack, cause } = error as Error & { code?: unknown };
    const parts = causes > 1 ? partsOf(error) : undefined;
    return {
      name,
      message,
      code: typeof code === "number" ? code : outlineOf(code, 0),
      stack,
      cause: causes > 0 ? outlineOf(cause, causes - 1) : undefined,
      ...(parts && { errors: parts.map((part) => outlineOf(part, 1)) }),
    };
  });
}
