/**
 * Memory with the traits of a real broker: a distance, a policy, and marks on its deliveries.
 *
 * @module
 */

import { memory } from "@bq/core";
import type { Clock, Delivery, SettlementPolicy } from "@bq/core/transport";
import type { MemoryTransport } from "@bq/core/types";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { text } from "../../fixtures/bytes.ts";

/** What differs from memory. */
export interface Traits {
  readonly policy?: Partial<SettlementPolicy>;
  /** The time that a receive takes, in milliseconds. */
  readonly roundTripMs?: number;
  /** Returns members that the delivery of the message `n` gets. */
  marks?(n: number): Partial<Delivery>;
  readonly ordered?: boolean;
  /** True for a broker that pushes. */
  readonly resizes?: boolean;
}

/** What the worker has done to the broker. */
export interface Calls {
  /** The `max` of each receive. */
  readonly asked: number[];
  /** The first window of each subscription, and each later size. */
  readonly sizes: number[];
  /** The `n` of the messages that were returned, and of those that were announced to run alone. */
  readonly returned: number[];
  readonly alone: number[];
  /** Deliveries that are not settled, now and at most. */
  unsettled: number;
  mostUnsettled: number;
  subscriptions: number;
}

const numberOf = ({ body }: Delivery): number => JSON.parse(text(body)).data.n;

/** Makes the transport, and the record of its calls. */
export function transportWithLatency(
  traits: Traits = {},
): { transport: MemoryTransport; calls: Calls } {
  const inner = memory({ leaseMs: 100 * 3_600_000 });
  const calls: Calls = {
    asked: [],
    sizes: [],
    returned: [],
    alone: [],
    unsettled: 0,
    mostUnsettled: 0,
    subscriptions: 0,
  };
  let clock: Clock;
  const transport = withOverrides(inner, {
    policy: { ...inner.policy, ...traits.policy },
    open: (context, options) => inner.open(context, (clock = context.clock, options)),
    async subscribe(queue, options) {
      const subscription = await inner.subscribe(queue, options);
      calls.subscriptions++;
      calls.sizes.push(options.window!);
      return withOverrides(subscription, {
        ordered: traits.ordered,
        ...(traits.resizes && { resize: (size: number) => void calls.sizes.push(size) }),
        runsAlone: (delivery) => Promise.resolve(void calls.alone.push(numberOf(delivery))),
        async receive(max, waitMs) {
          calls.asked.push(max);
          const deliveries = await subscription.receive(max, waitMs);
          calls.mostUnsettled = Math.max(calls.mostUnsettled, calls.unsettled += deliveries.length);
          if (traits.roundTripMs) await clock.sleep(traits.roundTripMs);
          return deliveries.map((one) => Object.assign(one, traits.marks?.(numberOf(one))));
        },
        settle(batch) {
          calls.unsettled -= batch.length;
          for (const { delivery, settlement } of batch) {
            if (settlement.kind === "return") calls.returned.push(numberOf(delivery));
          }
          return subscription.settle(batch);
        },
      });
    },
  });
  return { transport, calls };
}

/** Returns 0, 1, … below `count`. */
export function numbersBelow(count: number): number[] {
  return Array.from({ length: count }, (_, n) => n);
}
