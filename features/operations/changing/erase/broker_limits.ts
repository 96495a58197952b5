/**
 * Decides from which queues an erasure may drop messages, and names the others as gaps. An erasure
 * never republishes a work queue, because that would reorder or repeat other customers' messages.
 *
 * @module
 */

import type { BabelQueue } from "../../../../runtime/babel_queue.ts";
import { removesInPlace } from "../../../redrive/source.ts";
import type { ErasureGap } from "../../model/erasure.ts";
import { tryOptionalQuery } from "../../model/location.ts";
import { isDeadLetterQueue } from "../../reading/backlog.ts";
import type { SearchGap } from "../../reading/find.ts";
import { queueGap } from "./gaps.ts";

export const AWAIT_RETENTION: string =
  "Wait until the topic's retention has passed, or delete the " +
  "customer's encryption key.";
export const DRAIN_QUEUE = "Let the workers empty the queue, stop them, and erase again.";

/** Returns true for Kafka and Pulsar, where several groups read one log of messages. */
export function isLog(bq: BabelQueue): boolean {
  return bq.transport.forTools?.groups !== undefined;
}

export function mayDropFrom(bq: BabelQueue, queue: string): boolean {
  return !isLog(bq) && (removesInPlace(bq.transport) || isDeadLetterQueue(bq, queue));
}

/** Returns the gap of a work queue that cannot be cleaned, unless it is empty and has no workers. */
export async function workQueueGaps(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): Promise<ErasureGap[]> {
  const { transport } = bq;
  if (isLog(bq)) {
    const text = "the broker's log keeps its messages and dead letters, even once they are handled";
    return [queueGap(queue, "notRemovable", text, AWAIT_RETENTION)];
  }
  if (removesInPlace(transport)) return [];
  const isIdle = await tryOptionalQuery(bq, signal, async () => {
    // Count the workers first, because one that stops returns its messages to the queue.
    const use = await transport.forTools?.useOf?.(queue);
    const size = await transport.size?.(queue);
    return !use?.consumers && size !== undefined &&
      size.ready + size.delayed + (size.inFlight ?? 0) === 0;
  });
  if (isIdle) return [];
  const state = isIdle === undefined ? "could not be counted" : "has messages or workers";
  const text = `it ${state}, and '${transport.name}' cannot remove single messages from it`;
  return [queueGap(queue, "notRemovable", text, DRAIN_QUEUE)];
}

/** Converts the gaps of a search, except those that `workQueueGaps` covers. */
export function searchGapsOf(bq: BabelQueue, gaps: readonly SearchGap[]): ErasureGap[] {
  return gaps.flatMap(({ kind, queue, reason, text }) => {
    const isCovered = isLog(bq) || (kind === "queue" && !removesInPlace(bq.transport));
    if (isCovered && reason !== "companionDown") return [];
    const nextStep = "Erase again later.";
    return [queueGap(queue!, reason === "held" ? "held" : "hidden", text, nextStep)];
  });
}
