/**
 * Chooses at random the _plan_ for the simulation of one seed: how the broker behaves, the client's
 * options and the workload. `faults.ts` chooses the faults.
 *
 * @module
 */

import type { BabelQueueOptions, RetryOptions } from "../../runtime/api/options.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { artemisPolicy } from "../../transports/artemis/policy.ts";
import { serviceBusPolicy } from "../../transports/azure-service-bus/policy.ts";
import { kafkaPolicy } from "../../transports/kafka/policy.ts";
import { memoryPolicy } from "../../transports/memory/policy.ts";
import { pulsarPolicy } from "../../transports/pulsar/policy.ts";
import type { CountThresholds } from "../../transports/rabbitmq/receiving/delivery_limit.ts";
import { rabbitmqPolicy } from "../../transports/rabbitmq/policy.ts";
import { redisPolicy } from "../../transports/redis/policy.ts";
import { sqsPolicy } from "../../transports/sqs/policy.ts";
import type { Chance } from "./chance.ts";
import type { FlowPlan } from "./flow/plan.ts";

/** How the simulated broker behaves. */
export interface BrokerPlan {
  /** The duration of a lease. Null if a message is held until the connection closes. */
  readonly leaseMs: number | null;
  /** The actual duration of a lease divided by `leaseMs`, which simulates clock drift. */
  readonly leaseDrift: number;
  /** True if a lease can be extended. */
  readonly extend: boolean;
  readonly maxConcurrentReceives: number;
  /**
   * Where the broker counts attempts: nowhere (`none`), in its delivery counter (`floor`), in the
   * body's `attempts` (`body`), or in a retry's header that overrides the body (`replaces`).
   */
  readonly counting: "none" | "floor" | "body" | "replaces";
  /** True if a retry publishes a copy and then acknowledges, so one can fail without the other. */
  readonly copies: boolean;
  /** True if a plain requeue also raises the delivery count. */
  readonly returnCounts: boolean;
  /**
   * True if a requeued message goes to the back of its queue. A message that never started still
   * keeps its position if the policy has `returnsInPlace`.
   */
  readonly returnsToEnd: boolean;
  /** True if a delivery reports how often its message came back without being settled. */
  readonly marksCrashes: boolean;
  /** The number of deliveries after which the broker itself dead-letters a message. */
  readonly deliveryLimit: number;
  /**
   * Set for a RabbitMQ quorum queue, where a requeue counts towards `deliveryLimit` but is not an
   * attempt. These are the delivery counts at which the transport starts to requeue a message as a
   * copy, and to suspect it of crashing workers.
   */
  readonly marks?: CountThresholds;
  /** True if the broker pushes messages, so the worker tells it how many to send (`resize`). */
  readonly resizes: boolean;
  /** True if the broker's metadata carries each message's schema version. */
  readonly gate: boolean;
  /** The maximum one-way network latency. */
  readonly latencyMs: number;
}

/** All the random settings of one simulation, apart from its faults. */
export interface Plan {
  readonly policy: SettlementPolicy;
  readonly broker: BrokerPlan;
  readonly options: BabelQueueOptions;
  /** The timeout of the handler for `urn:sim:patient`. The other handlers use `options`. */
  readonly handlerTimeoutMs: number;
  readonly messages: number;
  /** The length of the first phase, in which messages are published and faults are scheduled. */
  readonly horizonMs: number;
  readonly workers: number;
  /** The maximum time by which a timer fires late, as on a busy event loop. */
  readonly lagMs: number;
  readonly queues: readonly string[];
  /** Set if the workers use flow control, such as pauses, rate limits and batches. */
  readonly flow?: FlowPlan;
}

interface BrokerProfile {
  readonly policy: () => SettlementPolicy;
  readonly leases: boolean;
  readonly counting: BrokerPlan["counting"];
  readonly copies: boolean;
}

/** These thresholds are lower than a real queue's, so that a few lost connections reach them. */
const QUORUM: CountThresholds = {
  limit: 12,
  copyAt: 1,
  suspectAt: 2,
  copySuspectAt: 4,
  giveUpAt: Infinity,
};

const BROKER_PROFILES: readonly BrokerProfile[] = [
  { policy: memoryPolicy, leases: true, counting: "none", copies: false },
  // The arguments are `policy`, `leases`, `counting` and `copies`.
  profile(() => redisPolicy({ layout: "legacy" }), true, "none", true),
  profile(() => redisPolicy({ layout: "zset" }), true, "body", false),
  profile(rabbitmqPolicy, false, "none", true),
  profile(sqsPolicy, true, "floor", false),
  profile(serviceBusPolicy, true, "floor", false),
  profile(() => kafkaPolicy({ tiers: true }), false, "replaces", true),
  profile(() => kafkaPolicy({ tiers: false }), false, "replaces", true),
  profile(() => pulsarPolicy({ subscriptionType: "Shared" }), false, "replaces", true),
  profile(() => pulsarPolicy({ subscriptionType: "Exclusive" }), false, "replaces", true),
  profile(artemisPolicy, false, "floor", false),
];

/** Returns which count reveals crashes to the worker. A count that requeues also raise cannot. */
function brokerCountFor(
  counting: BrokerPlan["counting"],
  returnCounts: boolean,
): SettlementPolicy["brokerCount"] {
  if (counting === "body") return "body";
  return counting === "floor" && !returnCounts ? "beside" : "none";
}

function profile(
  policy: () => SettlementPolicy,
  leases: boolean,
  counting: BrokerPlan["counting"],
  copies: boolean,
): BrokerProfile {
  return { policy, leases, counting, copies };
}

/** Chooses a plan. Most mimic a real broker, but some mix traits as no real broker does yet. */
export function drawPlan(chance: Chance): Plan {
  const base = chance.pick(BROKER_PROFILES);
  const isHybrid = chance.hits(0.25);
  const hasLeases = isHybrid ? chance.hits(0.5) : base.leases;
  // The longest horizon exceeds every timeout of the worker.
  const horizonMs = chance.pick([500, 5_000, 5_000, 40_000, 40_000, 120_000]);
  const isLongRun = horizonMs > 60_000;
  const counting = isHybrid ? chance.pick(["none", "floor", "replaces"] as const) : base.counting;
  const returnCounts = chance.hits(0.3);
  const returnsInPlace = !returnCounts && chance.hits(0.6);
  const prefetches = (returnsInPlace || returnCounts) && chance.hits(0.5);
  const policy = {
    ...base.policy(),
    brokerCount: brokerCountFor(counting, returnCounts),
    returnCounts,
    returnsInPlace,
    isVolatile: false, // The simulated broker outlives every process.
    maxLookAhead: prefetches ? chance.pick([2, 6]) : 0,
  };
  const broker: BrokerPlan = {
    leaseMs: hasLeases ? chance.pick(isLongRun ? [2_000, 30_000] : [60, 300, 2_000, 30_000]) : null,
    leaseDrift: chance.pick([1, 1, 1, 0.9, 1.1]),
    extend: hasLeases && chance.hits(0.8),
    maxConcurrentReceives: chance.between(1, 3),
    counting,
    // A broker's own delivery counter would restart with every copy, so the two are never combined.
    copies: isHybrid ? counting !== "floor" && chance.hits(0.5) : base.copies,
    returnCounts,
    returnsToEnd: chance.hits(0.3),
    marksCrashes: counting !== "floor" && chance.hits(0.3),
    deliveryLimit: counting === "floor" && returnCounts ? chance.pick([6, Infinity]) : Infinity,
    resizes: !hasLeases && chance.hits(0.5),
    gate: policy.gatedOff !== undefined && chance.hits(0.7),
    latencyMs: chance.pick([0, 1, 5, 50, 300]),
  };
  const isQuorum = !hasLeases && counting === "none" && broker.copies && !broker.marksCrashes &&
    broker.latencyMs > 1;
  return {
    policy,
    broker: isQuorum ? { ...broker, marks: QUORUM, deliveryLimit: QUORUM.limit } : broker,
    options: drawOptions(chance, isLongRun),
    handlerTimeoutMs: chance.pick([50, 500, 5_000, 60_000]),
    messages: chance.between(1, 16),
    horizonMs,
    lagMs: chance.pick([0, 0, 0, 3, 25]),
    workers: chance.hits(0.3) ? 2 : 1,
    queues: chance.hits(0.15) ? ["q1", "q2"] : ["q1"],
  };
}

function drawOptions(chance: Chance, isLongRun: boolean): BabelQueueOptions {
  const onUnknownUrn = chance.pick(
    [undefined, "fail", "delete", "release", "dead_letter"] as const,
  );
  const deadLetter = chance.pick([undefined, true, true, false, "buried", { suffix: ".bad" }, {
    queue: null,
  }]);
  return {
    queue: "q1",
    ...(onUnknownUrn === undefined ? {} : { onUnknownUrn }),
    maxAttempts: chance.between(1, 4),
    ...(deadLetter === undefined ? {} : { deadLetter }),
    retry: drawRetry(chance),
    unknownUrnReleaseDelayMs: chance.pick([0, 100, 5_000]),
    shutdownTimeoutMs: chance.pick([0, 10, 500, 1_500, 5_000, 30_000]),
    concurrency: chance.between(1, 4),
    ...(chance.hits(0.5) ? { prefetch: chance.between(1, 4) } : {}),
    strict: chance.hits(0.2),
    handlerTimeoutMs: chance.pick([200, 2_000, 60_000]),
    pollTimeoutMs: chance.pick(isLongRun ? [1_000, 5_000] : [100, 1_000, 5_000]),
  };
}

function drawRetry(chance: Chance): RetryOptions {
  const baseMs = chance.pick([0, undefined, 10, 1_000]);
  const multiplier = chance.pick([1, 2]);
  return {
    ...(baseMs === undefined ? {} : { baseMs, multiplier }),
    maxMs: chance.pick([0, 5_000]),
    jitter: chance.pick(["none", "full"] as const),
    maxLocalDelayMs: chance.pick([100, 2_000, 30_000]),
  };
}
