/**
 * Decides how a handler receives _long integers_, those beyond 2^53.
 *
 * By default they arrive as `bigint`. JavaScript can also send them as numbers, so in its messages a
 * long integer stays a number if that number _prints alike_: it is written with the same digits. A
 * publisher that sends such a `bigint` says so in `meta`. A handler's option `bigint` overrides the
 * default.
 *
 * @module
 */

import { CORE_META } from "../../core/contract.ts";
import type { JsonObject } from "../../core/envelope.ts";
import {
  mayHoldLongNumbers,
  parseExactly,
  printsAlike,
  replaceNumbers,
} from "../../core/numbers.ts";
import { validateBody, type Validation } from "../../core/reading.ts";
import { textOf } from "../../core/text.ts";

/**
 * Reads a body for a handler.
 *
 * @param bigint The handler's option.
 * @param rounded The body as `validateBody` reads it, if the caller already has that.
 */
export function readForHandler(
  bytes: Uint8Array,
  bigint: boolean | undefined,
  rounded: Validation = validateBody(bytes),
): Validation {
  if (bigint === false || !rounded.inexactIntegers) return rounded;
  const exact = validateBody(bytes, { bigint: true });
  if (bigint === undefined && mayHoldLongNumbers(exact.meta)) restoreNumbers(exact.data);
  return exact;
}

/**
 * Returns a body's `meta` for a handler. Its extension fields follow the same rules as `data`. The
 * standard fields, such as `created_at`, keep their declared types.
 *
 * @param bigint The handler's option.
 */
export function metaForHandler(
  bytes: Uint8Array,
  bigint: boolean | undefined,
  { meta, canonical }: Validation,
): JsonObject {
  // A canonical body has no extension fields.
  if (canonical || bigint === false || !holdsLargeNumber(meta)) return meta;
  const onlyIfLossy = bigint === undefined && mayHoldLongNumbers(meta);
  const { meta: exact } = parseExactly(textOf(bytes)!, onlyIfLossy) as { meta: JsonObject };
  return Object.fromEntries(
    Object.keys(meta).map((name) => [name, (CORE_META.includes(name) ? meta : exact)[name]!]),
  );
}

/** Returns true if parsed JSON has a number beyond 2^53, which parsing may have rounded. */
function holdsLargeNumber(value: unknown): boolean {
  if (typeof value === "number") return Math.abs(value) > Number.MAX_SAFE_INTEGER;
  return typeof value === "object" && value !== null && Object.values(value).some(holdsLargeNumber);
}

/** Replaces, in place, each `bigint` of parsed JSON with a number if that prints alike. */
function restoreNumbers(data: object | null): void {
  replaceNumbers(
    data ?? {},
    (value) => typeof value === "bigint" && printsAlike(value) ? Number(value) : undefined,
  );
}
