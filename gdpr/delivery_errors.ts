/**
 * Removes a delivery's decrypted values from its errors, so that they cannot leak into dead
 * letters, spans or events. The `gdpr` plugin registers one cleaner for each delivery it decrypts.
 *
 * @module
 */

import { InvalidPayloadError } from "../core/errors.ts";
import { isInstanceOf } from "../core/thrown.ts";
import type { ErrorRedactor } from "../runtime/api/context.ts";
import { toDependencyError } from "../runtime/delivery/outage.ts";
import { keysOf, type MarkedValue } from "./marked_values.ts";
import type { Marks } from "./places.ts";
import type { DecryptionResult } from "./protect.ts";
import { REDACTED } from "./quotes.ts";
import { redact } from "./redact.ts";

/**
 * Matches the end of a valibot or arktype message, which quotes the invalid value: `received "x"`
 * or `(was "x")`. zod puts only the value's type there, which the lookahead excludes.
 */
const RECEIVED_VALUE =
  /( received |\(was )(?!(?:string|number|boolean|bigint|null|undefined|array|object)$).*/is;

/** A shorter string, such as a country code, can equal a personal value by coincidence. */
const MIN_IDENTIFYING_LENGTH = 8;

/**
 * Creates the function that removes one delivery's personal values from an error.
 *
 * @param readSentData Returns the payload as the broker had it.
 */
export function createErrorCleaner(
  marks: Marks,
  { values, clear, getPlaintexts: recall }: DecryptionResult,
  readSentData: () => unknown,
): ErrorRedactor {
  let lastCleaned: { readonly error: unknown } | undefined;
  const clean = (thrown: unknown, extraValues: readonly unknown[] = []): unknown => {
    // An error propagates through every plugin, so skip it if it has just been cleaned.
    if (lastCleaned !== undefined && lastCleaned.error === thrown && extraValues.length === 0) {
      return thrown;
    }
    const error = redactReceivedValue(toDependencyError(thrown), values);
    // Field names that the schema declares are not personal. Other keys of a value may be.
    lastCleaned = {
      error: redact(error, [...recall(), ...extraValues], (name) => marks.graph.declares(name)),
    };
    return lastCleaned.error;
  };
  const isRepeatedIn = (value: unknown): boolean => {
    const personalTexts = longTextsIn(recall());
    // A name that is also a constant of the schema, such as `shipping`, matches by coincidence.
    const repeatedTexts = [...longTextsIn(value, (name) => !marks.graph.hasConstant(name))]
      .filter((text) => personalTexts.has(text));
    if (repeatedTexts.length === 0) return false;
    // A marked field that arrived unencrypted is still personal, so such a payload exempts nothing.
    const publicTexts = longTextsIn(clear.length === 0 ? readSentData() : undefined);
    return repeatedTexts.some((text) => !publicTexts.has(text));
  };
  return Object.assign(clean, { values: recall, isRepeatedIn });
}

/** Collects the strings in a value that are long enough to identify someone. */
function longTextsIn(root: unknown, includesName?: (name: string) => boolean): Set<string> {
  const texts = new Set<string>();
  // The loop also visits the values that it adds.
  const values = new Set([root]);
  for (const value of values) {
    if (typeof value === "string" && value.length >= MIN_IDENTIFYING_LENGTH) texts.add(value);
    if (typeof value !== "object" || value === null) continue;
    for (const [name, inner] of Object.entries(value)) {
      values.add(inner);
      if (!Array.isArray(value) && includesName?.(name)) values.add(name);
    }
  }
  return texts;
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
