/**
 * Says how near a suspect is to the dead-letter queue, and which one runs first.
 *
 * @module
 */

import type { Delivery } from "../../transports/kit/transport.ts";
import type { Suspicion } from "./verdict.ts";

/** A suspect with fewer deliveries left does not wait in the worker, where each crash would use one. */
const SAFE_DELIVERIES = 5;

/** The fields of an active delivery that isolation reads. */
export interface Candidate {
  readonly delivery: Delivery;
  readonly arrival: number;
  readonly state: string;
  readonly wait: { readonly keeper: string } | undefined;
  readonly isAtWork: boolean;
  readonly startedAtMs: number;
  readonly message: { readonly messageId: string };
  readonly placement: { readonly suspect?: Suspicion | undefined };
}

/** Returns true when the crash of any message in its worker could dead-letter it. */
export function isUrgent({ placement }: Candidate): boolean {
  return placement.suspect === "urgent";
}

/** Returns true when a few such crashes could. */
export function isExposed(suspect: Candidate): boolean {
  return isUrgent(suspect) || (suspect.delivery.deliveriesLeft ?? Infinity) < SAFE_DELIVERIES;
}

/** Returns true when a crash during the run of this group could dead-letter a message. */
export function convicts(group: readonly Candidate[]): boolean {
  return group.length === 1 && group[0]!.placement.suspect !== "suspect";
}

/**
 * Suspects that cannot be requeued run by ascending id at their last delivery but one. A crash then leaves only higher
 * ids beside its cause. At the last delivery they run by descending id, so the cause comes after all of them.
 */
export function byUrgency(a: Candidate, b: Candidate): number {
  const [left, other] = [a, b].map(({ delivery }) => Math.min(2, delivery.deliveriesLeft ?? 2));
  if (left !== other || left === 2 || a.message.messageId === b.message.messageId) {
    return left! - other!;
  }
  return (a.message.messageId < b.message.messageId) === (left === 1) ? -1 : 1;
}
