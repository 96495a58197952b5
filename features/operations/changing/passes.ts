/**
 * The passes over a queue in which a plan finds its messages again.
 *
 * @module
 */

import { batchesOf, type BatchResult, type Pass, type Step } from "../../redrive/batch.ts";
import { removesInPlace, type Source } from "../../redrive/source.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { type Look, mayHold } from "../reading/look.ts";

/** A queue is read so often at most, to find the messages that others have held or moved. */
const MAX_PASSES = 3;

/** What a plan looks for. */
export interface Search
  extends
    Pick<Pass<Step>, "decide" | "decideWrites" | "rate" | "inPlace" | "stop">,
    Pick<Look, "onWholeQueue"> {
  /** Number of ready messages on the broker, up to the last one of the plan. */
  readonly waiting: number;
  /** False when another pass could not tell the rest of the plan from other messages. */
  readonly knowsBodies: boolean;
  /** Returns the number of messages that `decide` has yet to meet. */
  left(): number;
}

/** Yields each batch, until the plan has met its messages or a further pass finds none. */
export async function* passesOver(
  bq: BabelQueue,
  source: Source,
  { waiting, knowsBodies, left, ...given }: Search,
): AsyncGenerator<BatchResult<Step>> {
  const { inPlace, onWholeQueue, stop } = given;
  // Only a peek meets the messages in the same order again. A snapshot bounds a pass that receives.
  const max = inPlace && !knowsBodies ? waiting : Infinity;
  await source.takeTurn();
  const few = mayHold(bq, source.queue) ? { expected: waiting, mayReorder: true } : undefined;
  const { peek, size } = bq.transport.capabilities;
  // Where the broker has a peek, a count can cost as much as the pass.
  const counts = !inPlace && size && (!peek || removesInPlace(bq.transport));
  const length = counts && (few || onWholeQueue) ? (await source.size()).ready : undefined;
  for (let passes = knowsBodies ? MAX_PASSES : 1; passes > 0; passes--) {
    const before = left();
    for await (const batch of batchesOf(source, { ...given, max, keepsOrder: true, few, length })) {
      yield batch;
      if (left() === 0) return;
    }
    if (stop.aborted || (left() === before && passes < MAX_PASSES)) return;
  }
}
