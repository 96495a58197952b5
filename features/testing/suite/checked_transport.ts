/**
 * Wraps a transport under test, and checks that its _answers_ (the values that its methods return)
 * conform to the `Transport` interface. The runtime trusts these values without checking them, so
 * `Fixture` applies this wrapper to every transport in the suite.
 *
 * @module
 */

import { isBytes } from "../../../core/bytes.ts";
import { systemClock } from "../../../core/clock.ts";
import type { Delivery, Subscription, Transport } from "../../../transports/kit/transport.ts";

/** Fails the test unless the condition holds. */
export type Expect = (condition: boolean, expectation: string) => void;

/**
 * Maximum number of consecutive receives that may come back empty within a millisecond although
 * they were asked to wait. A transport that never waits would put the worker in a busy loop.
 */
const MAX_EARLY_RETURNS = 100;

export function withConformanceChecks(transport: Transport, expect: Expect): Transport {
  return withOverrides(transport, {
    async publish(queue, messages, options) {
      const outcomes = await transport.publish(queue, messages, options);
      expect(outcomes?.length === messages.length, "publish() returns one outcome per message");
      for (const outcome of outcomes) {
        expect(
          outcome?.status === "confirmed" ||
            (["failed", "uncertain"].includes(outcome?.status) && outcome.error instanceof Error),
          "each publish() outcome is 'confirmed', or is 'failed' or 'uncertain' with an Error",
        );
      }
      return outcomes;
    },
    async subscribe(queue, options) {
      const subscription = await transport.subscribe(queue, options);
      expect(
        subscription?.maxConcurrentReceives >= 1,
        "the subscription's maxConcurrentReceives is at least 1",
      );
      return withSubscriptionChecks(subscription, expect);
    },
  });
}

function withSubscriptionChecks(subscription: Subscription, expect: Expect): Subscription {
  /** Every delivery so far, to detect a transport that returns the same object twice. */
  const seenDeliveries = new WeakSet<Delivery>();
  let earlyReturnsInARow = 0;
  return withOverrides(subscription, {
    async receive(max, waitMs) {
      const startMs = systemClock.elapsed();
      const pendingReceive = subscription.receive(max, waitMs);
      expect(pendingReceive instanceof Promise, "receive() returns a promise");
      const deliveries = await pendingReceive;
      expect(Array.isArray(deliveries), "receive() resolves with an array");
      for (const delivery of deliveries) {
        expect(
          isDelivery(delivery),
          "a delivery's 'body' is a Uint8Array, its 'headers' and 'counting' are objects, " +
            "and its 'leaseUntilMs' is absent or a number other than NaN",
        );
        expect(!seenDeliveries.has(delivery), "receive() returns a new object for each delivery");
        seenDeliveries.add(delivery);
      }
      const hasReturnedEarly = deliveries.length === 0 && waitMs > 0 &&
        systemClock.elapsed() - startMs < 1;
      earlyReturnsInARow = hasReturnedEarly ? earlyReturnsInARow + 1 : 0;
      expect(earlyReturnsInARow <= MAX_EARLY_RETURNS, "receive() waits while the queue is empty");
      return deliveries;
    },
    settle(batch) {
      const promises = subscription.settle(batch);
      expect(
        promises?.length === batch.length &&
          promises.every((promise) => promise instanceof Promise),
        "settle() returns one promise per entry",
      );
      return promises.map(async (promise) => {
        const result = await promise;
        expect(
          result === "settled" || result === "expired",
          "each promise from settle() resolves with 'settled' or 'expired'",
        );
        return result;
      });
    },
    ...(subscription.extend && {
      async extend(delivery: Delivery) {
        const expiryMs = await subscription.extend!(delivery);
        expect(
          expiryMs === null || Number.isFinite(expiryMs),
          "extend() resolves with a finite timestamp or null",
        );
        return expiryMs;
      },
    }),
  });
}

function isDelivery(delivery: Delivery | undefined): boolean {
  const { body, headers, counting, leaseUntilMs = 0 } = delivery ?? {};
  return isBytes(body) &&
    [headers, counting].every((part) => typeof part === "object" && part !== null) &&
    typeof leaseUntilMs === "number" && !Number.isNaN(leaseUntilMs);
}

/** Returns a proxy for `target` in which `methods` take precedence. Calls bind to `target`. */
export function withOverrides<T extends object>(target: T, methods: Partial<T>): T {
  return new Proxy(methods as T, {
    get(_, name) {
      const member: unknown = Reflect.get(Object.hasOwn(methods, name) ? methods : target, name);
      return typeof member === "function" ? member.bind(target) : member;
    },
  });
}
