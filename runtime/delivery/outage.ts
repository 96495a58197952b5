/**
 * Remembers which errors came from a schema provider, a key service or a store. A caller gets such an error as
 * it is; a delivery that ends with one uses no attempt.
 *
 * @module
 */

import { DependencyError } from "../../core/errors.ts";
import { asError, codeOf, messageOf } from "../../core/thrown.ts";

const outages: WeakMap<object, string> = new WeakMap();

/** The failure of a dependency that only some handlers have. Their messages wait without a slot, so that the others go on. */
export class PartialOutageError extends DependencyError {}

/** As {@linkcode forWorker}, for an error of the companion, which only some messages need. */
export function asPartial(thrown: unknown): unknown {
  const error = forWorker(thrown);
  if (codeOf(error) !== "dependency") return error;
  return new PartialOutageError(messageOf(error), { cause: asError(error).cause });
}

/** Returns true for an error whose code tells the worker what to do with the message. */
export function isInstruction(error: unknown): boolean {
  const codes: unknown[] = ["dependency", "deferred", "non_retriable", "retry_after"];
  return codes.includes(codeOf(error));
}

/**
 * Notes the error of a dependency.
 *
 * @param thrown What it threw.
 * @param doing What could not be done, for instance `get the schema of 'urn:a'`.
 * @returns The error to throw.
 */
export function outage(thrown: unknown, doing: string): unknown {
  if (isInstruction(thrown)) return thrown;
  const error = typeof thrown === "object" && thrown !== null ? thrown : asError(thrown);
  outages.set(error, doing);
  return error;
}

/** The error that a delivery ends with: a `DependencyError` for one that was noted, any other unchanged. */
export function forWorker(error: unknown): unknown {
  const doing = outages.get(error as object);
  if (doing === undefined) return error;
  return new DependencyError(`Cannot ${doing}: ${messageOf(error)}`, { cause: error });
}
