/**
 * Distinguishes the outage of a dependency (a schema provider, a key service or a store) from a
 * failure of the message, so that an outage uses no attempt.
 *
 * Code that calls a dependency tags its error with `outage`. The tag is kept in a `WeakMap`, so
 * callers still get the original error. If that error ends a handler's run, the worker converts it
 * to a `DependencyError` with `forWorker`.
 *
 * @module
 */

import { DependencyError } from "../../core/errors.ts";
import { asError, codeOf, messageOf } from "../../core/thrown.ts";

/** Maps each tagged error to the action that failed. */
const failedActions: WeakMap<object, string> = new WeakMap();

/**
 * An outage that affects only some handlers, such as a failure of the optional companion store.
 * Where possible, their messages wait without a handler slot, so that others can still run.
 */
export class PartialOutageError extends DependencyError {}

/** Like {@linkcode forWorker}, but returns an outage as a `PartialOutageError`. */
export function asPartial(thrown: unknown): unknown {
  const error = forWorker(thrown);
  if (codeOf(error) !== "dependency") return error;
  return new PartialOutageError(messageOf(error), { cause: asError(error).cause });
}

/** Returns true if the error's code already instructs the worker what to do with the message. */
export function isInstruction(error: unknown): boolean {
  const instructionCodes: unknown[] = ["dependency", "deferred", "non_retriable", "retry_after"];
  return instructionCodes.includes(codeOf(error));
}

/**
 * Tags what a dependency threw as an outage, and returns the error to throw.
 *
 * @param action What could not be done, for instance `get the schema of 'urn:a'`.
 */
export function outage(thrown: unknown, action: string): unknown {
  if (isInstruction(thrown)) return thrown;
  const error = typeof thrown === "object" && thrown !== null ? thrown : asError(thrown);
  failedActions.set(error, action);
  return error;
}

/** Wraps an error tagged by `outage` in a `DependencyError`. Returns any other error unchanged. */
export function forWorker(error: unknown): unknown {
  const action = failedActions.get(error as object);
  if (action === undefined) return error;
  return new DependencyError(`Cannot ${action}: ${messageOf(error)}`, { cause: error });
}
