/**
 * Removes a delivery's decrypted values from its errors, so that they cannot leak into dead
 * letters, spans or events. The `gdpr` plugin registers one cleaner for each delivery it decrypts.
 *
 * @module
 */

import { InvalidPayloadError } from "../core/errors.ts";
import { isInstanceOf, messageOf } from "../core/thrown.ts";
import type { ErrorRedactor } from "../runtime/api/context.ts";
import { toDependencyError } from "../runtime/delivery/outage.ts";
import { keysOf, type MarkedValue } from "./marked_values.ts";
import type { Marks } from "./places.ts";
import type { DecryptionResult } from "./protect.ts";
import { REDACTED } from "./quotes.ts";
import { redactAll } from "./redact.ts";

/**
 * Matches the end of a valibot or arktype message, which quotes the invalid value: `received "x"`
 * or `(was "x")`. zod puts only the value's type there, which the lookahead excludes.
 */
const RECEIVED_VALUE =
  /( received |\(was )(?!(?:string|number|boolean|bigint|null|undefined|array|object)$).*/is;

/** An error, with its message just after `personalValues` were removed from it. */
interface CleanedError {
  readonly error: unknown;
  readonly message: string;
  readonly personalValues: readonly unknown[];
}

/** Creates the function that removes one delivery's personal values from an error. */
export function createErrorCleaner(
  marks: Marks,
  { values, getPlaintexts: recall }: DecryptionResult,
): ErrorRedactor {
  let lastCleaned: CleanedError | undefined;
  const cleanAll = (errors: readonly unknown[], personalValues: readonly unknown[]): unknown[] =>
    redactAll(
      errors.map((thrown) => redactReceivedValue(toDependencyError(thrown), values)),
      personalValues,
      // Field names that the schema declares are not personal. Other keys of a value may be.
      (name) => marks.graph.declares(name),
    );
  const clean = (thrown: unknown, batchValues?: readonly unknown[]): unknown => {
    // An error propagates through every plugin, so skip it if it has just been cleaned. But a
    // middleware may have added to its message since, for any message that shares the error.
    const earlier = lastCleaned?.error === thrown ? lastCleaned : undefined;
    if (!batchValues && earlier?.message === messageOf(thrown)) return thrown;
    const personalValues = batchValues ?? earlier?.personalValues ?? recall();
    const [error] = cleanAll([thrown], personalValues);
    lastCleaned = { error, message: messageOf(error), personalValues };
    return error;
  };
  const noteRedacted = (error: unknown, personalValues: readonly unknown[]): void => {
    // A validation error may be about a marked field that only this message of the batch has.
    if (redactReceivedValue(error, values) !== error) return;
    lastCleaned = { error, message: messageOf(error), personalValues };
  };
  return Object.assign(clean, { values: recall, redactAll: cleanAll, noteRedacted });
}

/**
 * Redacts the received value in a validation error about a field that the schema marks as personal.
 * A validator may quote the value after transforming it, so a search for the original would fail.
 */
function redactReceivedValue(error: unknown, markedFields: readonly MarkedValue[]): unknown {
  if (!isInstanceOf(error, InvalidPayloadError) || !RECEIVED_VALUE.test(error.violation)) {
    return error;
  }
  const { urn, violation } = error;
  const isAboutMarkedField = markedFields.some((field) => {
    const path = keysOf(field).join(".");
    return violation.startsWith(`${path}:`) || violation.startsWith(`${path}.`);
  });
  if (!isAboutMarkedField) return error;
  const replacer = (_: string, prefix: string): string =>
    prefix + REDACTED + (prefix[0] === "(" ? ")" : "");
  return new InvalidPayloadError(urn, violation.replace(RECEIVED_VALUE, replacer));
}
