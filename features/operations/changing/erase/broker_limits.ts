/**
 * Decides from which queues an erasure may drop messages, and names the others as gaps. An erasure
 * never republishes a work queue, because that would reorder or repeat other customers' messages.
 *
 * @module
 */

import { messageOf } from "../../../../core/thrown.ts";
import type { BabelQueue } from "../../../../runtime/babel_queue.ts";
import { removesInPlace } from "../../../redrive/source.ts";
import type { ErasureGap } from "../../model/erasure.ts";
import { tryOptionalQuery } from "../../model/location.ts";
import { isDeadLetterQueue, SUB_QUEUE_SUFFIX } from "../../reading/backlog.ts";
import type { SearchedPlace, SearchGap } from "../../reading/find.ts";
import type { Queues } from "../../reading/queues.ts";
import { queueGap } from "./gaps.ts";

export const AWAIT_RETENTION: string =
  "Wait until the topic's retention has passed, or delete the " +
  "customer's encryption key.";
export const DRAIN_QUEUE = "Let the workers empty the queue, stop them, and erase again.";

/** Matches the errors of SQS and Service Bus for a missing queue, and of Redis for other data. */
const NO_SUCH_QUEUE = /does not exist|could not be found|\bWRONGTYPE\b/;

/** Returns true for Kafka and Pulsar, where several groups read one log of messages. */
export function isLog(bq: BabelQueue): boolean {
  return bq.transport.forTools?.groups !== undefined;
}

export function mayDropFrom(bq: BabelQueue, queue: string): boolean {
  return !isLog(bq) && (removesInPlace(bq.transport) || isDeadLetterQueue(bq, queue));
}

/** Adds the sub-queues of Service Bus, which receive the dead letters by default. */
export function withSubQueues(bq: BabelQueue, queues: Queues): Queues {
  if (bq.transport.policy.broker !== "azure-service-bus") return queues;
  const subQueuePairs = queues.pairs.filter(({ queue }) => !isDeadLetterQueue(bq, queue))
    .map((pair) => ({ ...pair, deadLetterQueue: pair.queue + SUB_QUEUE_SUFFIX }));
  return { ...queues, pairs: [...queues.pairs, ...subQueuePairs] };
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

/**
 * A search skips a dead-letter queue that it cannot count, as if that queue did not exist. This
 * returns a gap for each one whose count fails for another reason, such as a missing permission.
 */
export async function skippedQueueGaps(
  bq: BabelQueue,
  searched: readonly SearchedPlace[],
): Promise<ErasureGap[]> {
  if (isLog(bq) || !bq.transport.capabilities.size) return [];
  const gaps: ErasureGap[] = [];
  for (const { kind, queue, examined } of searched) {
    if (kind !== "deadLetters" || examined > 0) continue;
    await bq.size(queue!).catch((error) => {
      if (NO_SUCH_QUEUE.test(messageOf(error))) return;
      const text = `it could not be searched (${messageOf(error)})`;
      gaps.push(queueGap(queue!, "hidden", text, "Erase again as a user who may read it."));
    });
  }
  return gaps;
}

/** Returns gaps for the messages that Redis keeps under another layout, prefix or database. */
export async function otherSettingsGaps(
  bq: BabelQueue,
  queues: readonly string[] | undefined,
  signal: AbortSignal | undefined,
): Promise<ErasureGap[]> {
  if (isLog(bq)) return [];
  const { forTools } = bq.transport;
  const hints = await tryOptionalQuery(
    bq,
    signal,
    async (signal) => await forTools?.elsewhere?.(queues ?? [], signal),
  );
  return (hints ?? []).map((hint) => ({
    place: "the broker",
    queue: null,
    reason: "hidden",
    text: "it has data that these settings do not show",
    nextStep: hint,
  }));
}
