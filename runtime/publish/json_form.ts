/**
 * Refuses at a publish the data that a definition accepts, but not after JSON has carried it.
 *
 * @module
 */

import { InvalidPayloadError } from "../../core/errors.ts";
import { mayHoldLongInteger } from "../../core/numbers.ts";
import { validateBody } from "../../core/reading.ts";
import { orUndefined } from "../../core/thrown.ts";
import { type MessageDefinition, validate } from "../api/message.ts";

/** Deeper data, and so a cycle, counts as changed. */
const MAX_DEPTH = 64;

/** Returns true when a worker reads the value as it was given; false is not certain. */
export function survivesJson(value: unknown): boolean {
  return orUndefined(() => isJson(value, 0)) ?? false;
}

function isJson(value: unknown, depth: number): boolean {
  if (typeof value !== "object") {
    return typeof value === "string" || typeof value === "number" || typeof value === "boolean";
  }
  if (value === null) return true;
  const prototype: unknown = Object.getPrototypeOf(value);
  const isPlain = prototype === Object.prototype || prototype === Array.prototype;
  return isPlain && depth < MAX_DEPTH &&
    Object.values(value).every((member) => isJson(member, depth + 1));
}

/**
 * Validates the data of an encoded message as a worker will, with or without the handler option `bigint`.
 *
 * @throws {InvalidPayloadError} with the first violation.
 */
export async function validateJsonForm(
  definition: MessageDefinition<unknown, unknown>,
  body: Uint8Array,
): Promise<void> {
  const asRead = async (bigint: boolean): Promise<unknown> =>
    await validate(definition, validateBody(body, { bigint }).data);
  try {
    await asRead(true).catch((error) =>
      mayHoldLongInteger(body) ? asRead(false) : Promise.reject(error)
    );
  } catch (error) {
    if (!(error instanceof InvalidPayloadError)) throw error;
    const cure = cureFor(definition.schema["~standard"].vendor);
    throw new InvalidPayloadError(
      error.urn,
      error.violation,
      `${error.message}; a worker gets the data as JSON, which has no Date, bigint, undefined or class${cure}`,
    );
  }
}

function cureFor(vendor: string): string {
  if (vendor === "zod") {
    return "; write z.coerce.date() for a date, and z.coerce.bigint() for a bigint";
  }
  const pipe = vendor === "valibot" ? ", as with v.pipe(v.string(), v.toDate())" : "";
  return `; publish a string, and let the schema convert it${pipe}`;
}
