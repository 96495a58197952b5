/**
 * Tells `Isolation` how close a _suspect_ (a message that may have crashed a worker) is to being
 * dead-lettered, and which suspect to run first. Brokers such as SQS dead-letter a message at a
 * delivery limit, and a crash uses up one delivery of every message in the worker.
 *
 * @module
 */

import type { Delivery } from "../../transports/kit/transport.ts";
import type { Suspicion } from "./verdict.ts";

/** A suspect with fewer deliveries left must not wait in the worker, where each crash uses one. */
const MIN_SAFE_DELIVERIES = 5;

/** The fields of `ActiveDelivery` that isolation reads. */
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

/** Returns true if one crash, caused by any message, could dead-letter the suspect. */
export function isUrgent({ placement }: Candidate): boolean {
  return placement.suspect === "urgent";
}

/** Returns true if a few crashes, caused by any messages, could dead-letter the suspect. */
export function isExposed(suspect: Candidate): boolean {
  return isUrgent(suspect) || (suspect.delivery.deliveriesLeft ?? Infinity) < MIN_SAFE_DELIVERIES;
}

/** Returns true if a crash while this group runs could dead-letter its only member. */
export function convicts(group: readonly Candidate[]): boolean {
  return group.length === 1 && group[0]!.placement.suspect !== "suspect";
}

/**
 * Orders urgent suspects. Where they cannot be requeued, this order keeps healthy messages from
 * being dead-lettered along with the cause of the crashes. Suspects with fewer `deliveriesLeft` run
 * first, and all values of two or more count as equal.
 *
 * With one delivery left, suspects run by ascending id, so after a crash only the cause and higher
 * ids remain. With none left, they run by descending id, so the cause runs after all the others.
 */
export function byUrgency(a: Candidate, b: Candidate): number {
  const [left, otherLeft] = [a, b].map(({ delivery }) => Math.min(2, delivery.deliveriesLeft ?? 2));
  if (left !== otherLeft || left === 2 || a.message.messageId === b.message.messageId) {
    return left! - otherLeft!;
  }
  return (a.message.messageId < b.message.messageId) === (left === 1) ? -1 : 1;
}
