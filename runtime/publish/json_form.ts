/**
 * Catches data that satisfies its schema when published, but not once a worker reads it from JSON.
 * A `Date`, for example, arrives as a string. The publisher rejects such data.
 *
 * @module
 */

import { InvalidPayloadError } from "../../core/errors.ts";
import { mayHoldLongInteger } from "../../core/numbers.ts";
import { orUndefined } from "../../core/thrown.ts";
import { type MessageDefinition, validate } from "../api/message.ts";
import { validateFittingIntegers } from "../delivery/fit_integers.ts";
import { readForHandler } from "../delivery/long_integers.ts";

/** Data nested more deeply, which includes any cycle, is assumed not to survive JSON. */
const MAX_DEPTH = 64;

/** Returns true if a worker will read the value unchanged. False means only that it may not. */
export function survivesJson(value: unknown): boolean {
  return orUndefined(() => isPlainJson(value, 0)) ?? false;
}

function isPlainJson(value: unknown, depth: number): boolean {
  if (typeof value !== "object") {
    return typeof value === "string" || typeof value === "number" || typeof value === "boolean";
  }
  if (value === null) return true;
  const prototype: unknown = Object.getPrototypeOf(value);
  const isPlain = prototype === Object.prototype || prototype === Array.prototype;
  return isPlain && depth < MAX_DEPTH &&
    Object.values(value).every((member) => isPlainJson(member, depth + 1));
}

/**
 * Validates an encoded message's data as a worker will read it. The handler's `bigint` option,
 * which decides how integers beyond 2^53 are read, is unknown, so any value of it is accepted.
 *
 * @throws {InvalidPayloadError} with the first violation.
 */
export async function validateJsonForm(
  definition: MessageDefinition<unknown, unknown>,
  body: Uint8Array,
): Promise<void> {
  const validateAsRead = (bigint: boolean): Promise<unknown> =>
    validate(definition, readForHandler(body, bigint).data);
  try {
    if (!mayHoldLongInteger(body)) await validateAsRead(false);
    else {
      await validateFittingIntegers(definition, readForHandler(body, undefined).data)
        .catch(() => validateAsRead(true))
        .catch(() => validateAsRead(false));
    }
  } catch (error) {
    if (!(error instanceof InvalidPayloadError)) throw error;
    const hint = hintForSchemaLibrary(definition.schema["~standard"].vendor);
    throw new InvalidPayloadError(
      error.urn,
      error.violation,
      `${error.message}; workers receive the data as JSON, which cannot represent a Date, ` +
        `bigint, undefined or class instance${hint}`,
    );
  }
}

function hintForSchemaLibrary(vendor: string): string {
  if (vendor === "zod") {
    return "; write z.coerce.date() for a date, and z.coerce.bigint() for a bigint";
  }
  const example = vendor === "valibot" ? ", as with v.pipe(v.string(), v.toDate())" : "";
  return `; publish a string, and let the schema convert it${example}`;
}
