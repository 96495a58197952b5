/**
 * Restarts a `Key_Shared` subscription on which the broker has stopped delivering.
 *
 * Pulsar 4.0 can wait for a new message at the end of a topic while older ones are still in its replay queue, for
 * example after keys have moved to a new consumer (apache/pulsar#26236). It continues at the next publish, or when a
 * consumer subscribes. Only the topic's statistics show this.
 *
 * @module
 */

import type { Book } from "@bq/core/transport";
import { isUnsupported } from "../errors.ts";
import type { Arrival } from "../message.ts";
import type { SourceSetup } from "../subscription.ts";
import type { Topic } from "../connecting/topics.ts";

/** Checks within one `keepAliveMs`. */
const CHECKS_PER_KEEP_ALIVE = 2;

/**
 * Makes the worker subscribe again when a partition is stuck at two checks, and has delivered nothing between them.
 * It ends with the subscription, and never rejects.
 */
export async function watchStuckKeys(
  { queue, stopped, options: { recall } }: Book<Arrival>,
  topic: Topic,
  { admin, warnings, connections: { context, options } }: SourceSetup,
): Promise<void> {
  if (recall === undefined) return;
  let partitioned: boolean | undefined;
  const check = async (): Promise<readonly string[]> => {
    try {
      partitioned ??= await admin.partitions(topic, stopped) > 0;
      return await admin.stuckParts(topic, partitioned, stopped);
    } catch (error) {
      if (isUnsupported(error)) warnings.stuckKeys(error);
      // A failed request proves no stall.
      return [];
    }
  };
  for (let before: readonly string[] = [];;) {
    await context.clock.sleep(options.keepAliveMs / CHECKS_PER_KEEP_ALIVE, stopped);
    const stuck = stopped.aborted ? [] : await check();
    if (stopped.aborted) return;
    if (stuck.some((part) => before.includes(part))) break;
    before = stuck;
  }
  const message = `the broker holds back messages of '${queue}' although all consumers are idle, ` +
    "which is a known fault of Key_Shared in Pulsar 4.0; the worker subscribes again to release them";
  context.emit({ type: "warning", code: "transport", message });
  recall();
}
