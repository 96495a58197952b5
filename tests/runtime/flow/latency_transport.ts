/**
 * Wraps the memory transport so that it behaves more like a remote broker, with latency, another
 * settlement policy, or extra fields on its deliveries. It also records the worker's calls.
 * Messages are identified by their `data.n`.
 *
 * @module
 */

import { memory } from "@bq/core";
import type { Clock, Delivery, SettlementPolicy } from "@bq/core/transport";
import type { MemoryTransport } from "@bq/core/types";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { text } from "../../fixtures/bytes.ts";

/** How the transport differs from the memory transport. */
export interface Traits {
  readonly policy?: Partial<SettlementPolicy>;
  /** How long each receive takes. */
  readonly roundTripMs?: number;
  /** Returns extra fields for the delivery of message `n`. */
  marks?(n: number): Partial<Delivery>;
  readonly ordered?: boolean;
  /** True to give subscriptions a `resize`, as on a broker that pushes messages. */
  readonly resizes?: boolean;
}

/** A record of the worker's calls to the transport. */
export interface Calls {
  /** The `max` of each receive. */
  readonly asked: number[];
  /** Each subscription's initial `window`, and the argument of each `resize`. */
  readonly sizes: number[];
  /** The `n` of each requeued message. */
  readonly returned: number[];
  /** The `n` of each message that was passed to `runsAlone`. */
  readonly alone: number[];
  /** The number of deliveries that have been received and not yet settled. */
  unsettled: number;
  /** The peak of `unsettled`. */
  mostUnsettled: number;
  subscriptions: number;
}

const numberOf = ({ body }: Delivery): number => JSON.parse(text(body)).data.n;

/** Creates the transport, and the record of its calls. */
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
    open(context, options) {
      clock = context.clock;
      return inner.open(context, options);
    },
    async subscribe(queue, options) {
      const subscription = await inner.subscribe(queue, options);
      calls.subscriptions++;
      calls.sizes.push(options.window!);
      return withOverrides(subscription, {
        ordered: traits.ordered,
        ...(traits.resizes && { resize: (size: number) => void calls.sizes.push(size) }),
        runsAlone(delivery) {
          calls.alone.push(numberOf(delivery));
          return Promise.resolve();
        },
        async receive(max, waitMs) {
          calls.asked.push(max);
          const deliveries = await subscription.receive(max, waitMs);
          calls.unsettled += deliveries.length;
          calls.mostUnsettled = Math.max(calls.mostUnsettled, calls.unsettled);
          if (traits.roundTripMs) await clock.sleep(traits.roundTripMs);
          return deliveries.map((delivery) =>
            Object.assign(delivery, traits.marks?.(numberOf(delivery)))
          );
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

/** Returns the integers from 0 to `count - 1`. */
export function numbersBelow(count: number): number[] {
  return Array.from({ length: count }, (_, n) => n);
}
