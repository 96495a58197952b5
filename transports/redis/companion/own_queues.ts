/**
 * Lets the companion of `companion: true` append messages to the transport's queues, in the script
 * that stores a job's record. Both are on one server, so a job needs no second call, and no timer in
 * case its publisher dies between the two.
 *
 * @module
 */

import type { SendingSwap, SentMessage } from "@bq/core/companion";
import type { Transport } from "@bq/core/transport";
import type { RedisArgument } from "../client.ts";
import { hasHeaders, type QueueLayout } from "../layouts/layout.ts";

/** The queues of the transport that has created a companion. */
export interface OwnQueues {
  /** Returns false if the message must go through `transport.publish`, for its checks or wrappers. */
  accepts(transport: Transport, message: SentMessage): boolean;
  layoutOf(queue: string): Pick<QueueLayout, "publishDue">;
}

/** What `put.lua` needs to push messages. */
export interface Pushes {
  readonly keys: readonly string[];
  readonly groups: readonly PushGroup[];
  readonly elements: readonly RedisArgument[];
}

/** Keys and conditions are given by their 1-based numbers. A `wakeKey` of 0 means none. */
type PushGroup = readonly [
  readyKey: number,
  wakeKey: number,
  toHead: boolean,
  conditions: number[],
];

/**
 * @param isOwnPublish Returns false if someone has wrapped or replaced the transport's `publish`.
 * @param layoutOf Throws for an invalid name.
 */
export function ownQueuesOf(
  isOwnPublish: (publish: Transport["publish"]) => boolean,
  layoutOf: OwnQueues["layoutOf"],
): OwnQueues {
  return {
    layoutOf,
    accepts({ publish, capabilities }, { queue, message }): boolean {
      // `publish` warns when it drops a key or headers, and it refuses an invalid name.
      const losesNothing = message.key == null && (capabilities.headers || !hasHeaders(message));
      try {
        layoutOf(queue);
      } catch {
        return false;
      }
      return losesNothing && isOwnPublish(publish);
    },
  };
}

/** Groups the messages of several swaps by their queue, and by the end of it that they go to. */
export function pushesOf(swaps: readonly SendingSwap[], queues: OwnQueues): Pushes {
  const sends = swaps.flatMap(({ messages }, index) =>
    messages.map(({ queue, message }) => ({ queue, message, condition: index + 1 }))
  );
  const byPlace = Map.groupBy(sends, ({ queue, message }) => `${message.timer?.toHead} ${queue}`);
  const keys: string[] = [];
  const groups: PushGroup[] = [];
  const elements: (readonly RedisArgument[])[] = [];
  for (const group of byPlace.values()) {
    const { queue, message: { timer } } = group[0]!;
    const call = queues.layoutOf(queue).publishDue(group.map(({ message }) => message));
    const [readyKey, wakeKey = 0] = call.keys.map((key) => keys.push(key));
    groups.push([readyKey!, wakeKey, timer?.toHead === true, group.map((one) => one.condition)]);
    elements.push(call.args);
  }
  return { keys, groups, elements: elements.flat() };
}
