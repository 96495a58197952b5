/**
 * Protects a released timer from a Redis failover between the publish of its message and its
 * removal. A new master may have the timer, but neither its claim nor its message. So the Redis
 * store keeps a _sent_ timer that is not claimed, and a worker sends it again.
 *
 * @module
 */

import type { Transport } from "../../../transports/kit/transport.ts";
import type { TimerVersion } from "../store/store.ts";

/**
 * Returns the timer to remove after the broker has confirmed its message. A broker that cannot host
 * the companion does not fail over with it, so keeping the timer would only repeat the message.
 */
export function asSent<Timer extends TimerVersion>(timer: Timer, broker: Transport): Timer {
  if (broker.forCompanion?.ownCompanion === undefined) return timer;
  // A user's store may return an ORM's rows, whose getters and methods a spread would not copy.
  if (Object.getPrototypeOf(timer) !== Object.prototype) return timer;
  // The member is not enumerable, because a user's store may use the whole timer as a filter.
  return Object.defineProperty({ ...timer }, "~wasSent", { value: true });
}
