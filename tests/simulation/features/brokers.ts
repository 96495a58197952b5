/**
 * The brokers that the feature simulation chooses from. Each entry combines a real transport's
 * policy with a description of how its broker orders messages and counts deliveries.
 *
 * @module
 */

import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import * as real from "../../runtime/traits/brokers.ts";
import type { Traits } from "../../runtime/traits/simulated_broker.ts";

/** The behaviour of a broker, as far as a worker can observe it. */
export interface BrokerKind extends Traits {
  readonly name: string;
  /** The ordering unit: the group within which messages keep their order. Absent if unordered. */
  readonly unit?: "partition" | "key";
  /** When a consumer may hold several messages of one unit. If absent, it gets only the first. */
  readonly runsAhead?: "always" | "forBatches";
  /** True if every delivery is counted, and a retry keeps the message in its position. */
  readonly counts?: boolean;
  /** True if a subscription never has more unsettled deliveries than its window allows. */
  readonly keepsWindow?: boolean;
  /** True if the queue can be full, and then refuses copies. */
  readonly fills?: boolean;
  /** True if a stopped consumer republishes its leftover messages for other consumers. */
  readonly handsOver?: boolean;
  /** True if it only flags a message as redelivered, so the companion has to count crashes. */
  readonly flagsRedelivery?: boolean;
}

const IN_PLACE = { staysInPlace: (): boolean => true };

export const BROKERS: readonly BrokerKind[] = [
  { name: "Redis", ...real.REDIS, fills: true },
  { name: "Redis zset", ...real.REDIS_ZSET, fills: true, forCompanion: { delayStepMs: 1_000 } },
  { name: "RabbitMQ", ...real.RABBITMQ, keepsWindow: true, fills: true, flagsRedelivery: true },
  { name: "Artemis", policy: artemisPolicy(), pushes: true, keepsWindow: true, fills: true },
  { name: "SQS", ...real.SQS, counts: true, forCompanion: { delayStepMs: 1_000 } },
  { name: "SQS FIFO", ...real.SQS_FIFO, counts: true, unit: "key", forCompanion: IN_PLACE },
  { name: "Service Bus", ...real.SERVICE_BUS, counts: true },
  {
    name: "Service Bus sessions",
    ...real.SERVICE_BUS_SESSIONS,
    counts: true,
    unit: "key",
    forCompanion: IN_PLACE,
  },
  { name: "Pulsar", ...real.PULSAR, fills: true, handsOver: true },
  {
    name: "Pulsar KeyShared",
    ...real.PULSAR_KEY_SHARED,
    unit: "key",
    runsAhead: "always",
    fills: true,
  },
  {
    name: "Kafka",
    ...real.KAFKA,
    subscription: { ordered: true, lookAhead: 100 },
    unit: "partition",
    runsAhead: "forBatches",
  },
  { name: "Kafka by key", ...real.KAFKA_BY_KEY, unit: "key", runsAhead: "always" },
];

/** Kafka without retry tiers. Unless it has a companion, the worker runs the attempts in place. */
export const TIERLESS_BROKERS: readonly BrokerKind[] = BROKERS
  .filter(({ policy }) => policy.broker === "kafka")
  .map((kind) => ({
    ...kind,
    name: `${kind.name} without tiers`,
    policy: real.KAFKA_WITHOUT_TIERS.policy,
  }));

/** The brokers that support a fair queue, which are those without ordering units. */
export const FAIR_BROKERS: readonly BrokerKind[] = BROKERS.filter(({ unit }) => unit === undefined);
