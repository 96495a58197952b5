/**
 * Adapts between the current transport interfaces and the deprecated ones in `transport_types.ts`.
 * The deprecated form has `intake` for `receiving` and `lanes` for `maxConcurrentReceives`, settles
 * one delivery per call instead of a batch, and differs in three fields of the policy.
 *
 * - `adaptConsumerApi` lets the runtime use a custom transport that has the deprecated form.
 * - `withDeprecatedCalls` lets code written for that form use this library's transports.
 *
 * @module
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { settleEach } from "../../transports/kit/settle_each.ts";
import { firstOf } from "../util/timeouts.ts";
import type {
  Delivery,
  SettleEntry,
  Settlement,
  Subscription,
  Transport,
} from "../../transports/kit/transport.ts";
import type * as old from "./transport_types.ts";

/**
 * Takes a transport of either form, and returns its `policy` and `subscribe` in the current form.
 * A transport's other members need no adapter.
 */
export function adaptConsumerApi(
  transport: old.Transport,
): Pick<Transport, "policy" | "subscribe"> {
  return {
    get policy(): SettlementPolicy {
      return toCurrentPolicy(transport.policy);
    },
    async subscribe(queue, options): Promise<Subscription> {
      const subscription = await transport.subscribe(queue, {
        ...options,
        intake: options.receiving,
      });
      return hasDeprecatedForm(subscription) ? adaptSubscription(subscription) : subscription;
    },
  };
}

/** Converts a policy to the current form. A policy that is already current is returned as is. */
export function toCurrentPolicy(policy: old.SettlementPolicy): SettlementPolicy {
  const { retryDelay, writeFailed, brokerCount } = policy;
  if (brokerCount !== undefined && retryDelay.kind !== "held" && !("holdMs" in writeFailed)) {
    return policy as SettlementPolicy;
  }
  return {
    ...policy,
    // The policy may be a class instance, whose methods the spread does not copy.
    deadLetterQueue: (queue, suffix) => policy.deadLetterQueue(queue, suffix),
    retryDelay: retryDelay.kind === "held" ? { kind: "local" } : retryDelay,
    writeFailed: "holdMs" in writeFailed
      ? { kind: writeFailed.kind, localDelayMs: writeFailed.holdMs }
      : writeFailed,
    brokerCount: brokerCount ?? "none",
  };
}

/**
 * Returns true if a subscription has the deprecated form. A user's proxy around one of this
 * library's subscriptions has the properties of both forms. In that case, check how many parameters
 * `settle` declares: the deprecated method has two.
 */
function hasDeprecatedForm(
  subscription: old.Subscription | Subscription,
): subscription is old.Subscription {
  const { lanes, maxConcurrentReceives } = Object(subscription) as Partial<Subscription>;
  return lanes !== undefined &&
    (maxConcurrentReceives === undefined || subscription.settle.length === 2);
}

function adaptSubscription(deprecated: old.Subscription): Subscription {
  return {
    get maxConcurrentReceives(): number {
      return deprecated.lanes;
    },
    receive: (max, waitMs) => deprecated.receive(max, waitMs),
    settle: (batch) =>
      settleEach(batch, (delivery, verdict) => deprecated.settle(delivery, verdict)),
    ...(deprecated.extend && { extend: (delivery: Delivery) => deprecated.extend!(delivery) }),
    close: (options) => deprecated.close(options),
  };
}

/**
 * Makes a transport also support the deprecated API, which a user's wrapper may still call:
 * `subscribe` with `intake`, and a subscription's `lanes` and `settle(delivery, verdict)`.
 *
 * @param transport The transport, which is modified in place.
 * @returns The same transport.
 * @internal Exported for the packages of this library.
 */
export function withDeprecatedCalls<T extends Transport>(transport: T): T {
  const originalSubscribe = transport.subscribe.bind(transport);
  transport.subscribe = async (queue, options) => {
    // `intake` and `receiving` are normally the same signal. A user's wrapper may replace one and
    // pass the other through unchanged, so stop receiving when either aborts.
    const { intake, receiving = intake! } = options;
    const stopSignal = (intake ?? receiving) === receiving
      ? receiving
      : firstOf([intake, receiving]).signal;
    return addDeprecatedMembers(
      await originalSubscribe(queue, { ...options, receiving: stopSignal }),
    );
  };
  return transport;
}

/** Adds `lanes` to a subscription, and lets its `settle` take a batch or a single delivery. */
function addDeprecatedMembers(subscription: Subscription): Subscription {
  const settleBatch = subscription.settle.bind(subscription);
  // The rest parameter keeps `settle.length` at 0, so `hasDeprecatedForm` sees the current form.
  const settleBatchOrOne = (...args: [readonly SettleEntry[]] | [Delivery, Settlement]): unknown =>
    Array.isArray(args[0])
      ? settleBatch(args[0])
      : settleBatch([{ delivery: args[0] as Delivery, settlement: args[1]! }])[0];
  return Object.defineProperties(subscription, {
    lanes: { get: () => subscription.maxConcurrentReceives, configurable: true },
    settle: { value: settleBatchOrOne, configurable: true, writable: true },
  });
}
