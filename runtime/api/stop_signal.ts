/**
 * Tells the abort signal from `shutdownSignal` which clients it stops, so it can report on them.
 *
 * @module
 */

/**
 * The key of an optional method on a stop signal, which `run` and `consume` call with their client.
 * It is a global symbol, so that all copies of this library share it.
 */
export const ON_RUN: unique symbol = Symbol.for("@bq/core/onRun");

/** Notifies `signal` that it will stop `client`. Does nothing for an ordinary `AbortSignal`. */
export function announceRun(signal: AbortSignal | undefined, client: object): void {
  (signal as { [ON_RUN]?(client: object): void } | undefined)?.[ON_RUN]?.(client);
}
