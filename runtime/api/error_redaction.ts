/**
 * Keeps the personal data that a plugin has decrypted out of the errors of a message or a batch.
 *
 * @module
 */

import type { TextEncryption } from "./text_encryption.ts";

/** Redacts one message's personal data from errors. The `gdpr` plugin creates it. */
export interface ErrorRedactor {
  /** Returns the error with the message's personal values removed, or else all of `batchValues`. */
  (error: unknown, batchValues?: readonly unknown[]): unknown;
  /** Returns the personal values, so that they can be redacted from the error of a whole batch. */
  values(): readonly unknown[];
  /** Does the same for several errors of a batch, with one search for its `values`. */
  redactAll?(errors: readonly unknown[], values: readonly unknown[]): unknown[];
  /** Notes that `redactAll` has removed a batch's `values` from an error, to save a search. */
  noteRedacted?(error: unknown, values: readonly unknown[]): void;
  /** Set if whatever a job's handler makes of these values must be encrypted, by this plugin. */
  readonly encryption?: TextEncryption | undefined;
}

/**
 * Returns a function that redacts the error with which one message of a batch fails. That error
 * may quote any of the batch's messages.
 *
 * @param knownErrors The errors so far. They share one search, whose time grows with the batch.
 */
export function createBatchCleaner<Context>(
  contexts: readonly Context[],
  redactorsOf: (ctx: Context) => readonly ErrorRedactor[],
  knownErrors: readonly unknown[],
): (ctx: Context, error: unknown) => unknown {
  const errorRedactors = contexts.flatMap(redactorsOf);
  const [first] = errorRedactors;
  if (first === undefined) return (_, error) => error;
  // Redact the values of all messages in one pass. Otherwise, removing one value could break up a
  // similar value, whose remainder would then no longer be found.
  const values = errorRedactors.flatMap((redact) => redact.values());
  const redactedByError = new Map<unknown, unknown>();
  const addErrors = (errors: readonly unknown[]): void => {
    const copies = first.redactAll?.(errors, values) ?? errors.map((error) => first(error, values));
    copies.forEach((copy, index) => redactedByError.set(errors[index], copy));
  };
  addErrors([...new Set(knownErrors)]);
  return (ctx, error) => {
    if (!redactedByError.has(error)) addErrors([error]);
    const redacted = redactedByError.get(error);
    for (const redact of redactorsOf(ctx)) redact.noteRedacted?.(redacted, values);
    return redacted;
  };
}
