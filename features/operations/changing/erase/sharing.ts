/**
 * Decides what an erasure does with a _tree_ (a job and its parts), given all the messages that
 * have the ids of those jobs. A tree that another customer has a stake in is left, and named.
 *
 * @module
 */

import type { ErasureGap } from "../../model/erasure.ts";
import { jobGap } from "./gaps.ts";
import type { Tree } from "./job_trees.ts";
import type { Sighting } from "./message_search.ts";

export interface Verdict {
  readonly erasesRecords: boolean;
  /** The messages that belong to the customer alone. */
  readonly messages: readonly Sighting[];
  readonly gap?: ErasureGap;
}

export function judgeTree(top: Tree, messages: readonly Sighting[]): Verdict {
  const { neededBy, traits: { state, isTagged } } = top;
  const leave = (text: string, nextStep: string): Verdict => (
    { erasesRecords: false, messages: [], gap: jobGap(top, "shared", text, nextStep) }
  );
  const eraseAfter = (id: string): string =>
    `Erase again once job '${id}' is done, or after 'bq jobs cancel ${id}'.`;
  // A _rival_ is a message that has the top's id, but is not the customer's alone. A part's id is
  // never reused, so only the top can have messages of another job.
  const { own = [], rivals = [] } = Object.groupBy(
    messages.filter(({ id }) => id === top.id),
    ({ traits }) => traits.owner === "customer" ? "own" : "rivals",
  );
  const liveRival = rivals.find(isLive);
  if (liveRival !== undefined && own.some(isLive)) {
    const text =
      `a message on '${liveRival.traits.queue}' has the same id, and is not the customer's`;
    return leave(text, "Erase again once that message has been handled.");
  }
  // Among dead letters, the record belongs to the one that failed last, unless its tag shows that
  // it is the customer's.
  const failedAfterAllOwn = (rival: Sighting): boolean =>
    own.every(({ failedAtMs }) => (rival.failedAtMs ?? 0) >= (failedAtMs ?? 0));
  const hasLaterFailure = !own.some(isLive) && !isTagged && rivals.some(failedAfterAllOwn);
  const isRecordOfRival = liveRival !== undefined || hasLaterFailure;
  if (isRecordOfRival) {
    return {
      erasesRecords: false,
      messages: messages.filter(({ traits }) => traits.owner === "customer"),
    };
  }
  if (neededBy !== undefined) {
    const text = `it is a part of job '${neededBy}', which is not known to be the customer's`;
    return leave(text, eraseAfter(neededBy));
  }
  const { ownParts = [], foreignParts = [] } = Object.groupBy(
    messages.filter(({ id }) => id !== top.id),
    ({ traits: { owner } }) =>
      owner === "customer" || owner === "unknown" ? "ownParts" : "foreignParts",
  );
  // Cancelling the top has cancelled its parts too, so none of them loses its run.
  if (foreignParts.length > 0 && state !== "cancelled") {
    const text = `its part '${foreignParts[0]!.id}' belongs to another customer`;
    const nextStep = state === "failed"
      ? "Retry the job, or drop that part's message, and erase again."
      : eraseAfter(top.id);
    return leave(text, nextStep);
  }
  return { erasesRecords: true, messages: [...own, ...ownParts] };
}

/** Returns true for a message that can still run. */
function isLive({ traits }: Sighting): boolean {
  return traits.kind !== "deadLetters";
}
