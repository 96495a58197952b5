/**
 * Defines the fields of a job's stored _record_ that hold its handler's result and progress, and
 * which values fit into them. Both may be encrypted; see `sealed.ts`.
 *
 * @module
 */

import { assertStorable } from "../../core/json.ts";
import { messageOf } from "../../core/thrown.ts";
import { parseStored, stringifyValue } from "./record_json.ts";
import type { JobStatus } from "./types.ts";

const MAX_BYTES_BY_FIELD = { result: 1_048_576, progress: 4_096 } as const;
/** A parent holds all its parts' results in memory, so they share this many bytes equally. */
const MAX_BYTES_OF_ALL_PARTS = 64 * 1_048_576;
const MIN_BYTES_OF_ONE_PART = 65_536;

export interface OutputFields extends Pick<JobStatus, "result" | "progress"> {
  /** Why the handler's result was not stored. The status shows it as the `error` of a done job. */
  readonly resultError?: string | undefined;
  /** The last progress of an earlier attempt. It is kept until new progress is reported. */
  readonly lastProgress?: unknown;
  /** `created_at` of the message whose handler reported the progress. */
  readonly progressCreatedAt?: number | undefined;
  /**
   * For a part: the limit of its result, if its siblings leave it less than a job's usual limit.
   */
  readonly maxResultBytes?: number | undefined;
}

/** What a handler's return leaves in the record. Neither field is set if it returned nothing. */
export type HandlerOutput = Pick<OutputFields, "result" | "resultError">;

/** Returns true if there is a result, or the reason why it was not stored. */
export function hasOutput(output: HandlerOutput | undefined): boolean {
  return output?.result !== undefined || output?.resultError !== undefined;
}

/** Returns the `maxResultBytes` of each of this many parts, or undefined for the usual limit. */
export function resultLimitOfParts(total: number): number | undefined {
  const share = Math.max(MIN_BYTES_OF_ONE_PART, Math.floor(MAX_BYTES_OF_ALL_PARTS / total));
  return share < MAX_BYTES_BY_FIELD.result ? share : undefined;
}

/**
 * Validates a handler's result or progress, and returns the copy that readers will see.
 *
 * @param isPersonal If true, an error quotes nothing from the value. Even a key can be an address.
 * @param maxBytes The limit of the value's JSON, before any encryption.
 * @throws {TypeError} if the value is too large, or JSON would lose a part of it.
 */
export function toStorable(
  value: unknown,
  field: keyof typeof MAX_BYTES_BY_FIELD,
  isPersonal: boolean,
  maxBytes: number = MAX_BYTES_BY_FIELD[field],
): unknown {
  if (value === undefined) return undefined;
  const refusal = (reason: string, options?: ErrorOptions): TypeError =>
    new TypeError(`Cannot store the ${field} of a job: ${reason}`, options);
  let json: string | undefined;
  try {
    assertStorable(value, `/${field}`);
    json = stringifyValue(value);
  } catch (cause) {
    const reason = messageOf(cause);
    if (isPersonal) throw refusal(withoutQuotes(reason));
    throw refusal(reason.replace(/^Cannot encode (\S+): /, "at $1, "), { cause });
  }
  if (json === undefined) throw refusal(`JSON cannot represent this ${typeof value}`);
  // A UTF-16 code unit takes at most three bytes in UTF-8, so short text needs no measuring.
  const measuredBytes = 3 * json.length > maxBytes ? new TextEncoder().encode(json).length : 0;
  if (measuredBytes > maxBytes) {
    const cure = "store it elsewhere, and give a reference";
    const why = maxBytes < MAX_BYTES_BY_FIELD[field] ? ", because a job's parts share 64 MiB" : "";
    throw refusal(`it has ${measuredBytes} bytes, limit ${maxBytes}${why}; ${cure}`);
  }
  return parseStored(json);
}

/** Removes the path from an error of `assertStorable`, and whatever a getter or `toJSON` threw. */
function withoutQuotes(reason: string): string {
  const isReadError = !reason.startsWith("Cannot encode /") || reason.includes("reading it failed");
  return isReadError ? "reading it failed" : reason.split(": ").at(-1)!;
}
