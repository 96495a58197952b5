/**
 * Finds a plan's messages on their queue again when the plan is applied. A _pass_ reads the queue
 * once, and `decide` chooses what to do with each message. Another consumer may be holding a
 * message or may have moved it, so a pass that misses some may be repeated.
 *
 * @module
 */

import { type BatchResult, type Pass, runPass, type Step } from "../../redrive/batch.ts";
import { removesInPlace, type Source } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { type Look, mayRequeueHead } from "../reading/look.ts";

/** Maximum number of times that a queue is read to find messages that were held or moved. */
const MAX_PASSES = 3;

export interface PassOptions
  extends
    Pick<Pass<Step>, "decide" | "decideWrites" | "beforeMoves" | "rate" | "inPlace" | "stop">,
    Pick<Look, "onWholeQueue"> {
  /** Number of ready messages on the broker, up to and including the plan's last message. */
  readonly lastPosition: number;
  /** True if the plan recognizes its messages by their bodies. Only then can a pass be repeated. */
  readonly knowsBodies: boolean;
  /** Returns the number of planned messages that `decide` has not seen yet. */
  countRemaining(): number;
}

/** Yields each batch, until all planned messages are found or a repeated pass finds no more. */
export async function* passesOver(
  bq: BabelQueue,
  source: Source,
  { lastPosition, knowsBodies, countRemaining, ...pass }: PassOptions,
): AsyncGenerator<BatchResult<Step>> {
  const { inPlace, onWholeQueue, stop } = pass;
  // A plan that does not know its bodies could match other messages too, so stop at the position of
  // its last message. That works only when peeking (`inPlace`), which sees the same order again. A
  // pass that receives is instead bounded by a snapshot of the queue.
  const max = inPlace && !knowsBodies ? lastPosition : Infinity;
  // Wait for the lock that keeps other operators off the queue, if the broker needs one.
  await source.lock();
  // A short pass leaves skipped messages unacknowledged, and requeues them without a publish.
  const shortPass = mayRequeueHead(bq, source.queue)
    ? { expected: lastPosition, mayReorder: true }
    : undefined;
  const { peek: canPeek, size: canReportSize } = bq.transport.capabilities;
  // On a broker that can peek but not remove in place, counting may cost as much as the pass.
  const mayCount = !inPlace && canReportSize && (!canPeek || removesInPlace(bq.transport));
  const length = mayCount && (shortPass || onWholeQueue) ? (await source.size()).ready : undefined;
  for (let passesLeft = knowsBodies ? MAX_PASSES : 1; passesLeft > 0; passesLeft--) {
    const remainingBefore = countRemaining();
    const batches = runPass(source, { ...pass, max, keepsOrder: true, shortPass, length });
    for await (const batch of batches) {
      yield batch;
      if (countRemaining() === 0) return;
    }
    if (stop.aborted || (countRemaining() === remainingBefore && passesLeft < MAX_PASSES)) return;
  }
}
