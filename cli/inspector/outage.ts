/**
 * Tells which service an outage concerns, and what became of a change that it has interrupted.
 *
 * @module
 */

import { messageOf } from "@bq/core/transport";
import { HTTPException } from "hono/http-exception";
import { isOutage } from "./site.ts";

/** Returns true if the error, or one of its causes, is a failed call to the companion's store. */
export function isCompanionOutage(error: unknown): boolean {
  const seen = new Set<Error>();
  for (; error instanceof Error && !seen.has(error); error = error.cause) seen.add(error);
  // The code `connection` is the same as the broker's, so only the text tells them apart.
  return [...seen].some((link) =>
    isOutage(link) && / in the companion \(|the companion's store/.test(link.message)
  );
}

/** Returns true if the error is a failed lookup of a job in the outbox. */
export function isOutboxOutage(error: Error): boolean {
  return error.message.includes(": the outbox cannot be read (");
}

/** An outage during a change. The error page shows `outcome` as its title. */
export class InterruptedChange extends HTTPException {
  readonly outcome: string;

  constructor(action: string, outcome: string, advice: string, cause: unknown) {
    // The cause names the step that failed, such as listing the workers, and not the user's action.
    const reason = messageOf(cause).replace(/^Cannot [^:]*: /, "").replace(/\.$/, "");
    super(503, { message: `Cannot ${action}: ${reason}. ${advice}`, cause });
    this.outcome = outcome;
  }
}

/** Awaits a read that prepares a change. `action` completes "Cannot …", as in "cancel the job". */
export function beforeChange<T>(action: string, read: Promise<T>): Promise<T> {
  return explainOutage(read, action, "Nothing was changed", "Try again when the store is back.");
}

/** Awaits the write itself, which may have taken effect although its reply was lost. */
export function duringChange<T>(action: string, write: Promise<T>): Promise<T> {
  const advice = "When the store is back, check whether the change took effect.";
  return explainOutage(write, action, "The change was not confirmed", advice);
}

async function explainOutage<T>(
  step: Promise<T>,
  action: string,
  outcome: string,
  advice: string,
): Promise<T> {
  try {
    return await step;
  } catch (error) {
    throw isOutage(error) ? new InterruptedChange(action, outcome, advice, error) : error;
  }
}
