/**
 * Draws the flow-control settings of one _history_, a simulated run determined by a seed: keys,
 * ordering units, rate limits, a circuit breaker and batches.
 *
 * @module
 */

import type {
  CircuitBreakerOptions,
  ConcurrencyOptions,
} from "../../../runtime/api/flow_options.ts";
import type { Chance } from "../chance.ts";
import { KNOWN_URNS } from "../message.ts";
import type { Plan } from "../plan.ts";

/** A rate limit. Its name is the same on all queues. */
export interface LimitPlan {
  readonly max: number;
  readonly perMs: number;
  readonly byKey: boolean;
  readonly shared: boolean;
  readonly name: string;
}

/** The flow-control settings that all workers of a history use. */
export interface FlowPlan {
  /** The number of keys, and of the broker's ordering units, such as partitions (0 for none). */
  readonly keys: number;
  readonly units: number;
  /** True if the broker keeps one offset, so that a requeue also redelivers all later messages. */
  readonly cumulative: boolean;
  /** The value of `Subscription.lookAhead`. */
  readonly lookAhead: number;
  /** The per-key options of `concurrency`, or undefined if keys have no concurrency limit. */
  readonly byKey: Pick<ConcurrencyOptions, "perKey" | "lookAhead"> | undefined;
  /** True if a `key` function reads the key from the payload, false if the broker carries it. */
  readonly takesKey: boolean;
  readonly limits: readonly LimitPlan[];
  /** The maximum one-way latency of the rate-limit store. */
  readonly storeLatencyMs: number;
  readonly breaker: Required<Omit<CircuitBreakerOptions, "when">> | undefined;
  /** The URNs that have a batch handler. */
  readonly batches: Readonly<Record<string, { maxSize: number; maxWaitMs: number }>>;
  /** A `serial` plugin lets one message through at a time, as a pool with one connection does. */
  readonly plugin: "prompt" | "slow" | "serial";
  /** The period in which the dependency of all handlers is down. Set only with a breaker. */
  readonly outage: { readonly fromMs: number; readonly untilMs: number } | undefined;
  /** True if the client's flow options are passed again to each `run` and `consume`. */
  readonly repeatsOptions: boolean;
}

/** Adds flow control to a plan, and adapts the plan's policy, broker and message count to it. */
export function withFlow(plan: Plan, chance: Chance): Plan {
  const { broker, horizonMs } = plan;
  const concurrency = plan.options.concurrency as number;
  const units = chance.hits(0.3) ? chance.between(1, 4) : 0;
  const staysWhenPaused = plan.policy.staysWhenPaused === true ||
    chance.hits(units > 0 ? 0.6 : 0.1);
  const breaker = chance.hits(0.4) ? drawBreaker(chance) : undefined;
  const fromMs = chance.next() * horizonMs * 0.5;
  // A message would never be handled if it waited for its batch longer than its lease can last.
  const longestWaitMs = broker.extend ? Infinity : (broker.leaseMs ?? Infinity) / 4;
  const batchedUrns = chance.hits(0.5) ? KNOWN_URNS.filter(() => chance.hits(0.7)) : [];
  const flow: FlowPlan = {
    keys: chance.between(1, 4),
    units,
    cumulative: units > 0 && staysWhenPaused && chance.hits(0.7),
    lookAhead: units > 0 ? chance.pick([0, 2, 20]) : 0,
    byKey: chance.hits(0.4)
      ? {
        perKey: chance.hits(0.6) ? 1 : chance.between(1, concurrency),
        ...(chance.hits(0.5) && { lookAhead: chance.pick([0, 1, 5]) }),
      }
      : undefined,
    takesKey: chance.hits(0.5),
    limits: Array.from({ length: chance.pick([0, 0, 0, 1, 1, 2, 3]) }, (_, index) => ({
      max: chance.pick([1, 2, 3, 8, 200]),
      perMs: chance.pick([20, 300, 3_000]),
      byKey: chance.hits(0.4),
      shared: chance.hits(0.4),
      name: `limit${index}`,
    })),
    storeLatencyMs: chance.pick([0, 0, 2, 40]),
    breaker,
    batches: Object.fromEntries(batchedUrns.map((urn) => [urn, {
      maxSize: chance.pick([1, 2, 3, 8]),
      maxWaitMs: Math.min(longestWaitMs, chance.pick([0, 20, 500])),
    }])),
    plugin: chance.pick(["prompt", "prompt", "slow", "serial"] as const),
    outage: breaker && { fromMs, untilMs: fromMs + chance.next() * horizonMs },
    repeatsOptions: chance.hits(0.3),
  };
  const policy = {
    ...plan.policy,
    staysWhenPaused,
    ...(staysWhenPaused && { shutdown: "return" as const }),
    ...(chance.hits(0.15) && { maxHoldMs: chance.pick([2_000, 10_000]) }),
  };
  // Rate limits cause long waits, during which extensions of short leases would flood the history.
  const leaseMs = broker.leaseMs && Math.max(broker.leaseMs, flow.limits.length > 0 ? 300 : 0);
  return {
    ...plan,
    policy,
    broker: { ...broker, leaseMs, returnsToEnd: broker.returnsToEnd && units === 0 },
    flow,
    messages: chance.between(2, 10),
  };
}

function drawBreaker(chance: Chance): FlowPlan["breaker"] {
  const openMs = chance.pick([10, 200, 2_000]);
  return {
    window: chance.between(1, 4),
    failureRate: chance.pick([0.3, 0.5, 1]),
    openMs,
    maxOpenMs: Math.max(1_000, openMs * chance.pick([1, 4])),
  };
}

/** Returns the key of the message with this serial number. Every seventh message has none. */
export function keyOf({ keys }: FlowPlan, serial: number): string | undefined {
  return serial % 7 === 6 ? undefined : `key${serial % keys}`;
}

/** Returns a message's ordering unit. Every 11th has none. The shift decouples units from keys. */
export function unitOf({ units }: FlowPlan, serial: number): string | undefined {
  return units === 0 || serial % 11 === 10 ? undefined : `unit${(serial >> 1) % units}`;
}
