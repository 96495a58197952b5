/**
 * Lets a trial see what a real transport delivers.
 *
 * @module
 */

import type { Transport } from "@bq/core/transport";
import { text } from "../fixtures/bytes.ts";

/** One call of `receive`. Times are by `performance.now`. */
export interface Receive {
  readonly queue: string;
  readonly fromMs: number;
  /** Infinity until the call returns. */
  untilMs: number;
  /** The message id of each delivery. */
  ids: string[];
  /** The ids of those that the broker has counted as delivered before. */
  repeatedIds: string[];
}

/** Returns a transport that adds each call of `receive` to `receives`. */
export function recordingReceives(transport: Transport, receives: Receive[]): Transport {
  return withMethod(transport, "subscribe", async (queue, options) => {
    const subscription = await transport.subscribe(queue, options);
    return withMethod(subscription, "receive", async (...args) => {
      const receive: Receive = {
        queue,
        fromMs: performance.now(),
        untilMs: Infinity,
        ids: [],
        repeatedIds: [],
      };
      receives.push(receive);
      const deliveries = await subscription.receive(...args);
      receive.untilMs = performance.now();
      receive.ids = deliveries.map(({ body }) => JSON.parse(text(body)).meta.id);
      receive.repeatedIds = receive.ids.filter((_, index) => deliveries[index]!.counting.floor);
      return deliveries;
    });
  });
}

/** Returns a view of `target` in which one method is replaced. */
export function withMethod<T extends object, K extends keyof T>(
  target: T,
  name: K,
  method: T[K],
): T {
  return new Proxy(target, {
    get(_, key): unknown {
      const value: unknown = key === name ? method : Reflect.get(target, key);
      return typeof value === "function" ? value.bind(target) : value;
    },
  });
}
