/**
 * Makes `JSON.stringify` show the error of an event; it writes an `Error` without its message.
 *
 * @module
 */

import { attempt, isA, messageOf } from "../core/thrown.ts";

/** A chain of causes may be a cycle. */
const MAX_CAUSES = 4;

/** Gives an event with an error a `toJSON` that is not enumerable. The error itself is not changed. */
export function showErrorInJson(event: object): void {
  if (!("error" in event)) return;
  const value = (): object => ({ ...event, error: jsonOf(event.error, MAX_CAUSES) });
  Reflect.defineProperty(event, "toJSON", { value });
}

function jsonOf(error: unknown, causes: number): unknown {
  const written: unknown = attempt(() => JSON.parse(JSON.stringify(error)));
  if (!isA(error, Error)) return written ?? (error === undefined ? error : messageOf(error));
  return attempt(() => {
    const { name, message, code, stack, cause } = error as Error & { code?: unknown };
    return {
      name,
      message,
      code: jsonOf(code, 0),
      ...Object(written),
      stack,
      cause: causes > 0 ? jsonOf(cause, causes - 1) : undefined,
    };
  });
}
