/**
 * Draws the broker's behaviour and the client's options for one history.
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

/** The behaviour of the simulated broker. */
export interface BrokerPlan {
  /** The duration of a lease; null = until the connection ends. */
  readonly leaseMs: number | null;
  /** The real duration of a lease, as a fraction of the announced one. */
  readonly leaseDrift: number;
  /** True if a lease can be extended. */
  readonly extend: boolean;
  /** Receives at a time. */
  readonly maxConcurrentReceives: number;
  /** The broker's counter: nothing, deliveries beside the body or in it, or a header on the copy. */
  readonly counting: "none" | "floor" | "body" | "replaces";
  /** True if a retry is a copy and an acknowledgement, so that one can fail without the other. */
  readonly copies: boolean;
  /** True if giving back unchanged counts all the same. */
  readonly returnCounts: boolean;
  /** True if a message that is given back goes to the end of its queue, unless it only waited and may keep its place. */
  readonly returnsToEnd: boolean;
  /** True if a delivery tells how often its message came back without a settle. */
  readonly marksCrashes: boolean;
  /** The number of deliveries after which the broker itself dead-letters a message. */
  readonly deliveryLimit: number;
  /**
   * Set if, as on a quorum queue, a return uses up that limit without being an attempt. The transport then returns a
   * message as a copy, or calls it a suspect, from these counts on.
   */
  readonly marks?: CountThresholds;
  /** True if the broker pushes, and so is told the size of the window. */
  readonly resizes: boolean;
  /** True if messages carry a native schema version. */
  readonly gate: boolean;
  /** Maximum way of a call to the broker, and of the answer back. */
  readonly latencyMs: number;
}

/** All that is drawn for one history beside its faults. */
export interface Plan {
  readonly policy: SettlementPolicy;
  readonly broker: BrokerPlan;
  readonly options: BabelQueueOptions;
  readonly handlerTimeoutMs: number;
  readonly messages: number;
  readonly horizonMs: number;
  readonly workers: number;
  /** The maximum lateness of timers on a busy event loop. */
  readonly lagMs: number;
  readonly queues: readonly string[];
  /** Set where the workers control their flow. */
  readonly flow?: FlowPlan;
}

interface Kind {
  readonly policy: () => SettlementPolicy;
  readonly leases: boolean;
  readonly counting: BrokerPlan["counting"];
  readonly copies: boolean;
}

/** Lower than a real queue's, so that a few lost connections reach them. */
const QUORUM: CountThresholds = {
  limit: 12,
  copied: 1,
  suspect: 2,
  suspectCopied: 4,
  last: Infinity,
};

const KINDS: readonly Kind[] = [
  { policy: memoryPolicy, leases: true, counting: "none", copies: false },
  kind(() => redisPolicy({ layout: "legacy" }), true, "none", true),
  kind(() => redisPolicy({ layout: "zset" }), true, "body", false),
  kind(rabbitmqPolicy, false, "none", true),
  kind(sqsPolicy, true, "floor", false),
  kind(serviceBusPolicy, true, "floor", false),
  kind(() => kafkaPolicy({ tiers: true }), false, "replaces", true),
  kind(() => kafkaPolicy({ tiers: false }), false, "replaces", true),
  kind(() => pulsarPolicy({ subscriptionType: "Shared" }), false, "replaces", true),
  kind(() => pulsarPolicy({ subscriptionType: "Exclusive" }), false, "replaces", true),
  kind(artemisPolicy, false, "floor", false),
];

/**
 * Returns the counting policy of a broker. If returns raise its count, the count does not show
 * crashes.
 */
function countOf(
  counting: BrokerPlan["counting"],
  returnCounts: boolean,
): SettlementPolicy["brokerCount"] {
  if (counting === "body") return "body";
  return counting === "floor" && !returnCounts ? "beside" : "none";
}

function kind(
  policy: () => SettlementPolicy,
  leases: boolean,
  counting: BrokerPlan["counting"],
  copies: boolean,
): Kind {
  return { policy, leases, counting, copies };
}

/** Draws a history. Most brokers are like a real one; some mix what no real one does yet. */
export function drawPlan(chance: Chance): Plan {
  const base = chance.pick(KINDS);
  const mixed = chance.hits(0.25);
  const leases = mixed ? chance.hits(0.5) : base.leases;
  // The longest is above every timeout of the worker.
  const horizonMs = chance.pick([500, 5_000, 5_000, 40_000, 40_000, 120_000]);
  const long = horizonMs > 60_000;
  const counting = mixed ? chance.pick(["none", "floor", "replaces"] as const) : base.counting;
  const returnCounts = chance.hits(0.3);
  const returnsInPlace = !returnCounts && chance.hits(0.6);
  const looksAhead = (returnsInPlace || returnCounts) && chance.hits(0.5);
  const policy = {
    ...base.policy(),
    brokerCount: countOf(counting, returnCounts),
    returnCounts,
    returnsInPlace,
    maxLookAhead: looksAhead ? chance.pick([2, 6]) : 0,
  };
  const broker: BrokerPlan = {
    leaseMs: leases ? chance.pick(long ? [2_000, 30_000] : [60, 300, 2_000, 30_000]) : null,
    leaseDrift: chance.pick([1, 1, 1, 0.9, 1.1]),
    extend: leases && chance.hits(0.8),
    maxConcurrentReceives: chance.between(1, 3),
    counting,
    // A broker that counts deliveries would restart its count with every copy.
    copies: mixed ? counting !== "floor" && chance.hits(0.5) : base.copies,
    returnCounts,
    returnsToEnd: chance.hits(0.3),
    marksCrashes: counting !== "floor" && chance.hits(0.3),
    deliveryLimit: counting === "floor" && returnCounts ? chance.pick([6, Infinity]) : Infinity,
    resizes: !leases && chance.hits(0.5),
    gate: policy.gatedOff !== undefined && chance.hits(0.7),
    latencyMs: chance.pick([0, 1, 5, 50, 300]),
  };
  const isQuorum = !leases && counting === "none" && broker.copies && !broker.marksCrashes &&
    broker.latencyMs > 1;
  return {
    policy,
    broker: isQuorum ? { ...broker, marks: QUORUM, deliveryLimit: QUORUM.limit } : broker,
    options: drawOptions(chance, long),
    handlerTimeoutMs: chance.pick([50, 500, 5_000, 60_000]),
    messages: chance.between(1, 16),
    horizonMs,
    lagMs: chance.pick([0, 0, 0, 3, 25]),
    workers: chance.hits(0.3) ? 2 : 1,
    queues: chance.hits(0.15) ? ["q1", "q2"] : ["q1"],
  };
}

function drawOptions(chance: Chance, long: boolean): BabelQueueOptions {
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
    pollTimeoutMs: chance.pick(long ? [1_000, 5_000] : [100, 1_000, 5_000]),
  };
}

function drawRetry(chance: Chance): RetryOptions {
  return {
    baseMs: chance.pick([0, 0, 10, 1_000]),
    multiplier: chance.pick([1, 2]),
    maxMs: chance.pick([0, 5_000]),
    jitter: chance.pick(["none", "full"] as const),
    maxLocalDelayMs: chance.pick([100, 2_000, 30_000]),
  };
}
