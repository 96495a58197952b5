/**
 * Applies a plan of `writers.ts`: it reads the queue again, recognises the planned messages, and
 * redrives, edits or drops them. Working _in place_ means peeking and removing individual messages,
 * instead of receiving them. A _ref_ is a hash of a message's body, headers and key.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { createMove, type Step } from "../../redrive/batch.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { Delivery } from "../../../transports/kit/transport.ts";
import { dropFromFairBacklog } from "./backlog_drop.ts";
import type { DroppedJobs } from "./dropped_jobs.ts";
import { exportLine } from "../model/lines.ts";
import type { Look } from "../reading/look.ts";
import { exportSelection } from "../reading/search.ts";
import { ParsedMessage } from "../model/message.ts";
import type { Write } from "../model/plan.ts";
import { passesOver } from "./passes.ts";
import { createRefMatcher, type Extent, type Writer } from "./plan_scan.ts";
import { trackRedrivenJobs } from "./redriven_jobs.ts";

class PlannedMessages {
  readonly #selection: Writer["selection"];
  readonly #latestMs: number;
  readonly #copiesByDigest: Map<string, number> | undefined;
  readonly #takeRef: ((message: ParsedMessage) => boolean) | undefined;
  #remaining: number;

  constructor(selection: Writer["selection"], extent: Extent, refs: readonly string[] | undefined) {
    this.#selection = selection;
    this.#latestMs = extent.latestMs;
    this.#copiesByDigest = extent.bodies && new Map(extent.bodies);
    this.#takeRef = refs && createRefMatcher(refs);
    this.#remaining = extent.count;
  }

  get remaining(): number {
    return this.#remaining;
  }

  /**
   * Returns true if the plan includes the message. It uses up one copy of the ref and the body, so
   * that of several identical messages, no more are taken than were planned.
   */
  claim(message: ParsedMessage): boolean {
    if (this.#remaining <= 0 || !this.#selection.matches(message)) return false;
    // Messages with equal bodies can differ in their headers, and only the ref distinguishes them.
    const hasWantedRef = this.#takeRef?.(message) ?? true;
    if (!hasWantedRef) return false;
    // A very large plan does not record bodies, so it takes any match up to its newest message.
    if (this.#copiesByDigest === undefined) {
      return (message.ageStartMs ?? -Infinity) <= this.#latestMs;
    }
    const { bodyDigest } = message;
    const copies = this.#copiesByDigest.get(bodyDigest) ?? 0;
    if (copies > 0) this.#copiesByDigest.set(bodyDigest, copies - 1);
    return copies > 0;
  }

  /** Counts a claimed message that will be changed. One that the writer skips does not count. */
  countChosen(): void {
    this.#remaining--;
  }
}

/** Yields the export lines of the planned messages, which it recognises as `apply` does. */
export function exportPlanned(
  bq: BabelQueue,
  queue: string,
  { selection }: Writer,
  extent: Extent,
  refs: readonly string[] | undefined,
): AsyncIterable<string> {
  const planned = new PlannedMessages(selection, extent, refs);
  const matches = (message: ParsedMessage): boolean => planned.claim(message);
  return exportSelection(bq, queue, { ...selection, matchesAll: false, matches });
}

/** Returns the `Write` behind `apply`, which finds the planned messages again and changes them. */
export function createWrite(
  bq: BabelQueue,
  writer: Writer,
  extent: Extent,
  inPlace: boolean,
  { refs, onWholeQueue }: Look & { readonly refs?: readonly string[] | undefined },
  jobs: DroppedJobs,
): Write {
  const { fairBacklogCount, lastPosition } = extent;
  const planned = new PlannedMessages(writer.selection, extent, refs);
  const changeOnBroker: Write = async function* (source, rate, stop) {
    const decide = async (deliveries: readonly Delivery[]): Promise<Step[]> => {
      const steps: Step[] = [];
      const exportLines: string[] = [];
      for (const delivery of deliveries) {
        const message = new ParsedMessage(source.queue, delivery, bq.internals.limits);
        const isPlanned = planned.claim(message);
        const choice = isPlanned ? await writer.choose(message) : "notSelected";
        // A choice is a reason to skip (a string), a move (an object), or undefined for a drop.
        // A step without an `action` keeps its message on the queue.
        if (typeof choice === "string") {
          steps.push({ delivery });
          continue;
        }
        planned.countChosen();
        if (writer.keep) exportLines.push(exportLine(message, bq.transport.name));
        const action = choice
          ? await createMove(choice.item, choice.body, source, writer.rules!)
          : "drop";
        steps.push({ delivery, action });
      }
      if (exportLines.length > 0) await writer.keep!(exportLines);
      return steps;
    };
    const batches = passesOver(bq, source, {
      decide,
      beforeMoves: trackRedrivenJobs(bq, source.queue),
      rate,
      inPlace,
      stop,
      lastPosition,
      onWholeQueue,
      countRemaining: () => planned.remaining,
      knowsBodies: extent.bodies !== undefined,
    });
    for await (const batch of batches) {
      const { steps, done, errors, contested, unacknowledged } = batch;
      const chosenCount = steps.filter(({ action }) => action !== undefined).length;
      const failed = errors.length > 0 ? chosenCount - done.size : 0;
      // There are two signs that another operator or a worker is taking the same messages. Either a
      // moved message was already gone (`contested`), or an acknowledgement came too late, which
      // leaves the original on the queue alongside its copy.
      const mayHaveCompetitor = contested ||
        (!inPlace && unacknowledged > 0 && errors.length === 0);
      const jobErrors = await jobs.failJobs?.(
        [...done].map((delivery) => new ParsedMessage(source.queue, delivery, bq.internals.limits)),
      );
      const allErrors = [
        ...jobErrors ?? [],
        ...mayHaveCompetitor ? [competingRunError(source.queue)] : errors,
      ];
      yield { done: done.size, failed, errors: allErrors };
    }
  };
  if (writer.action !== "drop") return changeOnBroker;
  const takeIfPlanned = (message: ParsedMessage): boolean => {
    const isPlanned = planned.claim(message);
    if (isPlanned) planned.countChosen();
    return isPlanned;
  };
  const lineDrop = { takeIfPlanned, keep: writer.keep, jobs };
  // A fair queue keeps its backlog, the _line_, in the companion. Workers move messages between
  // the line and the broker in both directions, so read the line before and after the broker.
  return async function* (...args) {
    if (fairBacklogCount > 0) {
      yield* dropFromFairBacklog(bq, { ...lineDrop, max: fairBacklogCount })(...args);
    }
    if (planned.remaining > 0) yield* changeOnBroker(...args);
    // The empty `onUnread` ignores a companion outage. Messages not found are reported as missing.
    if (planned.remaining > 0) {
      yield* dropFromFairBacklog(bq, { ...lineDrop, max: planned.remaining, onUnread(): void {} })(
        ...args,
      );
    }
  };
}

function competingRunError(queue: string): BabelQueueError {
  const reason = "another operation or a worker is taking the same messages; the last batch may " +
    "have been duplicated";
  return new BabelQueueError("lease_lost", `Cannot continue with '${queue}': ${reason}`);
}
