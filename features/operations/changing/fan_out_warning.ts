/**
 * Warns when a redrive may send dead letters to another service (`redrive/fan_out.ts`). Those of
 * other languages are skipped instead, so this concerns the rest, such as an older worker's.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { mayFanOut, workQueueOf } from "../../redrive/fan_out.ts";
import { tryOptionalQuery } from "../model/location.ts";

/** Returns a warning if a redrive from `dlq` has targets other than the owner of `dlq`. */
export async function fanOutWarnings(
  bq: BabelQueue,
  dlq: string,
  targets: readonly string[],
  signal: AbortSignal | undefined,
): Promise<string[]> {
  const { deadLetterQueueOf } = bq.internals;
  const owner = workQueueOf(dlq, deadLetterQueueOf);
  const otherTargets = targets.filter((target) => deadLetterQueueOf(target) !== dlq);
  if (owner === undefined || otherTargets.length === 0) return [];
  const foreignTargets: string[] = [];
  for (const target of otherTargets) {
    // `tryOptionalQuery` returns undefined if its query fails, so that does not fail the plan.
    const query = (): Promise<boolean> => mayFanOut(bq.transport, target, owner);
    const isForeign = await tryOptionalQuery(bq, signal, query);
    if (isForeign === undefined) break;
    if (isForeign) foreignTargets.push(target);
  }
  if (foreignTargets.length === 0) return [];
  return [
    `'${dlq}' is the dead-letter queue of '${owner}', but this plan sends messages to ` +
    `${foreignTargets.map((target) => `'${target}'`).join(", ")}. If the messages originally ` +
    `reached '${owner}' through an exchange or a topic, they may name another service's queue as ` +
    `their origin. That service would then run them again, and '${owner}' would not get them ` +
    `back. In that case, specify '${owner}' as the target.`,
  ];
}
