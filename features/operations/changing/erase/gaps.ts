/**
 * Builds the _gaps_ of an erasure: the places that it could not see or clean.
 *
 * @module
 */

import type { ErasureGap } from "../../model/erasure.ts";

type Reason = ErasureGap["reason"];

interface NamedJob {
  readonly id: string;
  readonly traits: { readonly queue: string | null };
}

/** Maximum number of gaps of one kind that are named singly. */
const MAX_NAMED_GAPS = 50;

/** `bq erase` recognizes this gap by its `place`. */
export const NO_COMPANION: ErasureGap = {
  place: "the companion",
  queue: null,
  reason: "hidden",
  text: "none is configured, so timers, schedules, fair backlogs and jobs were not searched",
  nextStep: "If your workers have a companion, erase again with it.",
};

export const UNSEARCHABLE_OUTBOX: ErasureGap = {
  place: "the outbox",
  queue: null,
  reason: "hidden",
  text: "a custom store cannot be searched",
  nextStep: "Delete the customer's rows yourself.",
};

export const OMITTED_OUTBOX: ErasureGap = {
  place: "the outbox",
  queue: null,
  reason: "hidden",
  text: "it was not searched, because 'outbox' is not set",
  nextStep: "Set 'outbox' to its store, or to false if you have none, in bq.config.ts or in " +
    "planErase's options.",
};

export function queueGap(
  queue: string,
  reason: Reason,
  text: string,
  nextStep: string,
): ErasureGap {
  return { place: `queue '${queue}'`, queue, reason, text, nextStep };
}

export function jobGap(
  { id, traits: { queue } }: NamedJob,
  reason: Reason,
  text: string,
  nextStep: string,
): ErasureGap {
  return { place: `job '${id}'`, queue, reason, text, nextStep };
}

/** Replaces the end of a long list with one gap that counts it. */
export function limitGaps(gaps: readonly ErasureGap[]): readonly ErasureGap[] {
  if (gaps.length <= MAX_NAMED_GAPS + 1) return gaps;
  return [...gaps.slice(0, MAX_NAMED_GAPS), {
    place: `${gaps.length - MAX_NAMED_GAPS} more places`,
    queue: null,
    reason: gaps[MAX_NAMED_GAPS]!.reason,
    text: "they have gaps like those above",
    nextStep: "Close the gaps above, and erase again to see the rest.",
  }];
}

/** Returns words such as `1 message` or `2 messages`. */
export function counted(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}
