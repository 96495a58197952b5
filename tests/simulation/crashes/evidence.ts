/**
 * What each broker and its transport remember of a crash.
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

/** The history of a message. */
export interface Marks {
  /** The earlier deliveries that the broker has counted. */
  count: number;
  /** Its crashes, and those of them in which it ran alone. */
  crashes: number;
  alone: number;
  /** The number that a copy carries. */
  carried?: number;
}

/** A broker, as far as crashes go. */
export interface Kind extends Traits {
  /** The time until the messages of a dead worker are delivered again, in milliseconds. */
  readonly leaseMs?: number;
  /** The number of partitions or groups, each with one message in flight. */
  readonly units?: number;
  evidence(marks: Marks): Partial<Delivery>;
  /** Counts a requeue. Returns true when the message goes to the end of the queue as a copy. */
  requeue?(marks: Marks, delivery: Delivery): boolean;
}

const marked = ({ crashes, alone }: Marks) => crashes >= 2 ? { crashes: 1 + alone } : {};

function copiedOrCounted(marks: Marks, carried: number | undefined): boolean {
  Object.assign(marks, carried === undefined ? { count: marks.count + 1 } : { count: 0, carried });
  return carried !== undefined;
}

function counting(broker: Traits, maxDeliveries: number, copies = true): Kind {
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
      copiedOrCounted(marks, copies ? markOfCopy(delivery, false, 3) : undefined),
  };
}

const QUORUM = countThresholdsOf({} as never, undefined);
const quorumCount = ({ count, carried = 0 }: Marks) => count + Math.min(carried, QUORUM.last - 1);

/** Kafka's and Pulsar's marks are more exact here than in their transports, which may need one or two more crashes. */
export const KINDS: Readonly<Record<string, Kind>> = {
  redis: { ...traits.REDIS, leaseMs: 4_000, evidence: marked },
  zset: { ...traits.REDIS_ZSET, leaseMs: 4_000, evidence: marked },
  pulsar: { ...traits.PULSAR, evidence: marked },
  kafka: { ...traits.KAFKA, units: 200, evidence: marked },
  artemis: {
    policy: artemisPolicy(),
    pushes: true,
    evidence: ({ count }) => ({
      counting: { floor: count },
      deliveriesLeft: 9 - count,
      ...(count >= 2 && { crashes: 1 }),
    }),
  },
  quorum: {
    ...traits.RABBITMQ,
    evidence(marks) {
      const count = quorumCount(marks);
      if (count >= QUORUM.last) {
        const deliveriesLeft = count === QUORUM.last ? 1 : 0;
        return { crashes: count, counting: { floor: count }, deliveriesLeft };
      }
      return {
        deliveriesLeft: QUORUM.limit - marks.count,
        ...(count >= QUORUM.suspect && { crashes: 1, deliveriesLeft: QUORUM.last - 1 - count }),
      };
    },
    requeue(marks) {
      const count = quorumCount(marks);
      const carried = count >= QUORUM.suspect ? count : 0;
      return copiedOrCounted(marks, mustReturnAsCopy(count, QUORUM) ? carried : undefined);
    },
  },
  sqs: counting(traits.SQS_BUSY, 5),
  fifo: { ...counting(traits.SQS_FIFO, 5, false), units: 200 },
  serviceBus: counting(traits.SERVICE_BUS, 10),
};
