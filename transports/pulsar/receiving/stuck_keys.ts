/**
 * Restarts a `Key_Shared` subscription on which the broker has stopped delivering.
 *
 * Pulsar 4.0 can wait for a new message at the end of a topic while older messages are still in its
 * replay queue, for example after keys have moved to a new consumer (apache/pulsar#26236). Delivery
 * resumes at the next publish, or when a consumer subscribes. Only the topic's statistics reveal
 * this state.
 *
 * @module
 */

import type { Book } from "@bq/core/transport";
import { isUnsupported } from "../errors.ts";
import type { Arrival } from "../message.ts";
import type { SourceSetup } from "../subscription.ts";
import type { Topic } from "../connecting/topics.ts";

const CHECKS_PER_KEEP_ALIVE = 2;

/**
 * Polls the statistics, and makes the worker resubscribe if a partition is stuck in two consecutive
 * checks and delivered nothing in between. Returns when the subscription stops. Never rejects.
 */
export async function watchStuckKeys(
  { queue, stopped, options: { recall } }: Book<Arrival>,
  topic: Topic,
  { admin, warnings, connections: { context, options } }: SourceSetup,
): Promise<void> {
  // `recall` makes the worker resubscribe. Without it, nothing could release the stuck messages.
  if (recall === undefined) return;
  let isPartitioned: boolean | undefined;
  // Returns a fingerprint of each stuck partition, which changes when it delivers a message.
  const findStuckPartitions = async (): Promise<readonly string[]> => {
    try {
      isPartitioned ??= await admin.partitions(topic, stopped) > 0;
      return await admin.stuckPartitions(topic, isPartitioned, stopped);
    } catch (error) {
      if (isUnsupported(error)) warnings.stuckKeys(error);
      // A failed request does not prove that anything is stuck.
      return [];
    }
  };
  for (let previousFingerprints: readonly string[] = [];;) {
    await context.clock.sleep(options.keepAliveMs / CHECKS_PER_KEEP_ALIVE, stopped);
    const fingerprints = stopped.aborted ? [] : await findStuckPartitions();
    if (stopped.aborted) return;
    if (fingerprints.some((fingerprint) => previousFingerprints.includes(fingerprint))) break;
    previousFingerprints = fingerprints;
  }
  const message =
    `the broker has stopped delivering messages from '${queue}' although all consumers are idle, ` +
    "which is a known Key_Shared bug in Pulsar 4.0; the worker is resubscribing to resume " +
    "delivery";
  context.emit({ type: "warning", code: "transport", message });
  recall();
}
