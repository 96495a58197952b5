/**
 * Models the evidence that each broker and its transport keep when a worker crashes. `Fleet` adds
 * it to each delivery. From it the worker identifies _suspects_: messages that may have caused a
 * crash, and so must run alone.
 *
 * @module
 */

import { type Delivery, markOfCopy, readMark } from "@bq/core/transport";
import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import {
  countThresholdsOf,
  mustReturnAsCopy,
} from "../../../transports/rabbitmq/receiving/delivery_limit.ts";
import * as traits from "../../runtime/traits/brokers.ts";
import type { Traits } from "../../runtime/traits/simulated_broker.ts";

/** The counters of one message, from which a broker model derives its evidence. */
export interface CrashCounters {
  /** The number of earlier deliveries that the broker has counted. */
  count: number;
  /** The number of workers that died while they held the message. */
  crashes: number;
  /** The number of those crashes in which the message was running alone. */
  alone: number;
  /** For a republished copy: the count that its header carries over from the original. */
  carried?: number;
}

/** The model of a broker, limited to what matters for crashes. */
export interface BrokerModel extends Traits {
  /** The time until a dead worker's messages are redelivered. Defaults to 1 ms. */
  readonly leaseMs?: number;
  /** The number of partitions or groups. Each has at most one message in flight. */
  readonly units?: number;
  /** Returns the fields that the transport adds to a delivery of this message. */
  evidence(marks: CrashCounters): Partial<Delivery>;
  /** Updates `marks` for a requeue. Returns true if a copy goes to the end of the queue instead. */
  requeue?(marks: CrashCounters, delivery: Delivery): boolean;
}

/**
 * Returns the evidence of a transport that tracks crashes itself. It reports a suspect from the
 * second crash on. All crashes alongside other messages count as 1, and each crash alone adds 1.
 */
const crashEvidence = ({ crashes, alone }: CrashCounters) =>
  crashes >= 2 ? { crashes: 1 + alone } : {};

/** Counts a requeue. If `carried` is given, the requeue is a copy, whose count restarts at 0. */
function recordRequeue(marks: CrashCounters, carried: number | undefined): boolean {
  Object.assign(marks, carried === undefined ? { count: marks.count + 1 } : { count: 0, carried });
  return carried !== undefined;
}

/** Models a broker that counts every delivery, and dead-letters at `maxDeliveries` itself. */
function modelCountingBroker(broker: Traits, maxDeliveries: number, canCopy = true): BrokerModel {
  return {
    ...broker,
    maxDeliveries,
    leaseMs: 4_000,
    evidence: ({ count, carried }) => ({
      counting: { floor: count },
      deliveriesLeft: maxDeliveries - 1 - count,
      ...readMark(carried),
    }),
    requeue: (marks, delivery) =>
      // The message was not deferred by its handler (`false`), and `maxAttempts` is 3.
      recordRequeue(marks, canCopy ? markOfCopy(delivery, false, 3) : undefined),
  };
}

// The RabbitMQ transport's default thresholds on a quorum queue. From the delivery count `suspectAt`
// a message runs alone, and from `giveUpAt` the worker dead-letters it. `limit` is the broker's own.
const QUORUM = countThresholdsOf({} as never, undefined);
const quorumCount = ({ count, carried = 0 }: CrashCounters) =>
  count + Math.min(carried, QUORUM.giveUpAt - 1);

/**
 * The broker models. Those of Kafka and Pulsar have more exact evidence than the real transports,
 * which may need one or two more crashes.
 */
export const BROKER_MODELS: Readonly<Record<string, BrokerModel>> = {
  redis: { ...traits.REDIS, leaseMs: 4_000, evidence: crashEvidence },
  zset: { ...traits.REDIS_ZSET, leaseMs: 4_000, evidence: crashEvidence },
  pulsar: { ...traits.PULSAR, evidence: crashEvidence },
  kafka: { ...traits.KAFKA, units: 200, evidence: crashEvidence },
  artemis: {
    policy: artemisPolicy(),
    pushes: true,
    evidence: ({ count }) => ({
      counting: { floor: count },
      deliveriesLeft: 9 - count, // The broker allows 10 deliveries, including this one.
      ...(count >= 2 && { crashes: 1 }),
    }),
  },
  quorum: {
    ...traits.RABBITMQ,
    evidence(marks) {
      const count = quorumCount(marks);
      if (count >= QUORUM.giveUpAt) {
        const deliveriesLeft = count === QUORUM.giveUpAt ? 1 : 0;
        return { crashes: count, counting: { floor: count }, deliveriesLeft };
      }
      return {
        deliveriesLeft: QUORUM.limit - marks.count,
        ...(count >= QUORUM.suspectAt &&
          { crashes: 1, deliveriesLeft: QUORUM.giveUpAt - 1 - count }),
      };
    },
    requeue(marks) {
      const count = quorumCount(marks);
      const carried = count >= QUORUM.suspectAt ? count : 0;
      return recordRequeue(marks, mustReturnAsCopy(count, QUORUM) ? carried : undefined);
    },
  },
  sqs: modelCountingBroker(traits.SQS_BUSY, 5),
  fifo: { ...modelCountingBroker(traits.SQS_FIFO, 5, false), units: 200 },
  serviceBus: modelCountingBroker(traits.SERVICE_BUS, 10),
};
