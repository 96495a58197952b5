/**
 * Tells `Isolation` how close a _suspect_ (a message that may have crashed a worker) is to being
 * dead-lettered, and which suspect to run first. Brokers such as SQS dead-letter a message at a
 * delivery limit, and a crash uses up one delivery of every message in the worker.
 *
 * @module
 */

import type { Delivery } from "../../transports/kit/transport.ts";
import type { Suspicion } from "./verdict.ts";

/** A suspect with fewer deliveries left must not wait in the worker, as each crash costs it one. */
const MIN_SAFE_DELIVERIES = 5;

/** The fields of `ActiveDelivery` that isolation reads. */
export interface Candidate {
  readonly delivery: Delivery;
  /** The delivery's sequence number in its worker. */
  readonly arrival: number;
  readonly state: string;
  /** Set while the delivery waits. `keeper` names the part of the worker that holds it. */
  readonly wait: { readonly keeper: string } | undefined;
  /** True from the start of a run until the run has an outcome or must wait. */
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
export function crashWouldConvict(group: readonly Candidate[]): boolean {
  // The level "suspect" is the only one that is more than one crash away from a dead letter.
  return group.length === 1 && group[0]!.placement.suspect !== "suspect";
}

/**
 * Compares urgent suspects. Where suspects cannot be requeued, running them in this order keeps
 * healthy messages from being dead-lettered along with the message that causes the crashes.
 * Suspects with fewer `deliveriesLeft` run first, and all values of two or more count as equal.
 *
 * Suspects with one delivery left run by ascending id. So when the cause crashes the worker, the
 * lower ids have finished, and the cause is the lowest id that comes back. The suspects then have
 * no delivery left and run by descending id, so the cause runs after all the others.
 */
export function byUrgency(a: Candidate, b: Candidate): number {
  const [aLeft, bLeft] = [a, b].map(({ delivery }) => Math.min(2, delivery.deliveriesLeft ?? 2));
  if (aLeft !== bLeft || aLeft === 2 || a.message.messageId === b.message.messageId) {
    return aLeft! - bLeft!;
  }
  return (a.message.messageId < b.message.messageId) === (aLeft === 1) ? -1 : 1;
}
