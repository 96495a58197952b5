/**
 * Distinguishes the outage of a dependency (a schema provider, a key service or a store) from a
 * failure of the message, so that an outage uses no attempt.
 *
 * Code that calls a dependency tags its error with `tagAsOutage`. The tag is kept in a `WeakMap`, so
 * callers still get the original error. If that error ends a handler's run, the worker converts it
 * to a `DependencyError` with `toDependencyError`.
 *
 * @module
 */

import { DependencyError } from "../../core/errors.ts";
import { asError, codeOf, messageOf, typeNameOf } from "../../core/thrown.ts";

/** Error codes, names, HTTP statuses and messages that indicate an unreachable or busy service. */
const OUTAGE_PATTERN =
  /\b(ECONN\w+|ETIMEDOUT|ENOTFOUND|EAI_AGAIN|E\w+UNREACH|EPIPE|TimeoutError|ThrottlingException|fetch failed|error sending request|Network connection lost)\b|^(429|503)$/m;

/** Maximum number of errors examined along a `cause` chain. */
const MAX_CAUSES = 8;

/** Maps each tagged error to the action that failed. */
const failedActions: WeakMap<object, string> = new WeakMap();

/**
 * An outage that affects only some handlers, such as a failure of the optional companion store.
 * Where possible, their messages wait without a handler slot, so that others can still run.
 */
export class PartialOutageError extends DependencyError {}

/** Like {@linkcode toDependencyError}, but returns an outage as a `PartialOutageError`. */
export function toPartialOutage(thrown: unknown): unknown {
  const error = toDependencyError(thrown);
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
export function tagAsOutage(thrown: unknown, action: string): unknown {
  if (isInstruction(thrown)) return thrown;
  const error = typeof thrown === "object" && thrown !== null ? thrown : asError(thrown);
  failedActions.set(error, action);
  return error;
}

/** Wraps an error tagged by `tagAsOutage` in a `DependencyError`. Returns any other error unchanged. */
export function toDependencyError(error: unknown): unknown {
  const action = failedActions.get(error as object);
  if (action === undefined) return error;
  return new DependencyError(`Cannot ${action}: ${messageOf(error)}`, { cause: error });
}

/** Returns true for a `DependencyError`, unless the outage is only a guess from an unknown error. */
export function isCertainOutage(error: unknown): boolean {
  if (codeOf(error) !== "dependency") return false;
  return !failedActions.has(asError(error).cause as object) || indicatesOutage(error);
}

/** Returns true if the error or one of its causes shows an outage. */
export function indicatesOutage(error: unknown): boolean {
  let link = error as { cause?: unknown; status?: unknown; statusCode?: unknown } | undefined;
  for (let depth = 0; link && depth < MAX_CAUSES; depth++) {
    const clues = [codeOf(link), typeNameOf(link), messageOf(link), link.status ?? link.statusCode];
    if (clues.some((clue) => OUTAGE_PATTERN.test(String(clue)))) return true;
    link = link.cause as typeof link;
  }
  return false;
}
