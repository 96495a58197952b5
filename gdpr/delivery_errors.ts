/**
 * Keeps the decrypted values of a delivery out of its errors, and so out of its record, spans and events.
 *
 * @module
 */

import { InvalidPayloadError } from "../core/errors.ts";
import { isA } from "../core/thrown.ts";
import type { ErrorCleaner } from "../runtime/api/context.ts";
import { forWorker } from "../runtime/delivery/outage.ts";
import { keysOf, type MarkedValue } from "./marks.ts";
import type { Marks } from "./places.ts";
import type { Opened } from "./protect.ts";
import { REDACTED } from "./quotes.ts";
import { redact } from "./redact.ts";

/** How valibot and arktype end a message with the value. zod names only its type there. */
const RECEIVED =
  /( received |\(was )(?!(?:string|number|boolean|bigint|null|undefined|array|object)$).*/is;

/** Makes the function that removes the marked values of a delivery from an error. */
export function cleanerOf(marks: Marks, { values, recall }: Opened): ErrorCleaner {
  let last: { readonly error: unknown } | undefined;
  const clean = (thrown: unknown, more: readonly unknown[] = []): unknown => {
    // An error passes each plugin on its way out.
    if (last !== undefined && last.error === thrown && more.length === 0) return thrown;
    const error = withoutReceived(forWorker(thrown), values);
    last = { error: redact(error, [...recall(), ...more], (name) => marks.graph.declares(name)) };
    return last.error;
  };
  return Object.assign(clean, { values: recall });
}

/** A validator may quote the value after a transform, which no search finds. */
function withoutReceived(error: unknown, values: readonly MarkedValue[]): unknown {
  if (!isA(error, InvalidPayloadError) || !RECEIVED.test(error.violation)) return error;
  const { urn, violation } = error;
  const marked = values.some((value) => {
    const path = keysOf(value).join(".");
    return violation.startsWith(`${path}:`) || violation.startsWith(`${path}.`);
  });
  if (!marked) return error;
  const replaced = (_: string, start: string): string =>
    start + REDACTED + (start[0] === "(" ? ")" : "");
  return new InvalidPayloadError(urn, violation.replace(RECEIVED, replaced));
}
