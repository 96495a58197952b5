/**
 * The brokers of a history of features: the policy of each real transport, and how it orders and counts.
 *
 * @module
 */

import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import * as real from "../../runtime/traits/brokers.ts";
import type { Traits } from "../../runtime/traits/simulated_broker.ts";

/** A broker, as far as a worker can tell it from the others. */
export interface BrokerKind extends Traits {
  readonly name: string;
  /** Its ordering unit. */
  readonly unit?: "partition" | "key";
  /** When several deliveries of a unit may be unsettled. Without it, only the head is delivered. */
  readonly runsAhead?: "always" | "forBatches";
  /** True when a retry keeps the message and its place, and every delivery counts. */
  readonly counts?: boolean;
  /** True when it delivers nothing beyond the window of a subscription. */
  readonly keepsWindow?: boolean;
  /** True when it can refuse a copy for lack of room. */
  readonly fills?: boolean;
  /** True when an ended consumer passes on what it has left, as copies. */
  readonly handsOver?: boolean;
  /** True when it only says that a message was delivered before, so that the companion counts crashes. */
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

/** The brokers that allow a fair queue. */
export const FAIR_BROKERS: readonly BrokerKind[] = BROKERS.filter(({ unit }) => unit === undefined);
