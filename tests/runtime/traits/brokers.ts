/**
 * The _traits_ that make a `SimulatedBroker` behave like each real broker: the policy of the real
 * transport, and the fields of its subscriptions.
 *
 * @module
 */

import { serviceBusPolicy } from "../../../transports/azure-service-bus/policy.ts";
import { kafkaPolicy } from "../../../transports/kafka/policy.ts";
import { pulsarPolicy } from "../../../transports/pulsar/policy.ts";
import { rabbitmqPolicy } from "../../../transports/rabbitmq/policy.ts";
import { redisPolicy } from "../../../transports/redis/policy.ts";
import { sqsCapabilities, sqsPolicy } from "../../../transports/sqs/policy.ts";
import type { Traits } from "./simulated_broker.ts";

/** Redis with lists, which cannot delay a message. */
export const REDIS: Traits = { policy: redisPolicy({ layout: "legacy" }) };

/** Redis with sorted sets, which counts deliveries in the body. */
export const REDIS_ZSET: Traits = { policy: redisPolicy({ layout: "zset" }) };

/** RabbitMQ with a consumer. */
export const RABBITMQ: Traits = { policy: rabbitmqPolicy(), pushes: true };

/** RabbitMQ with `receive: "get"`. */
export const RABBITMQ_POLLED: Traits = { policy: rabbitmqPolicy() };

/** A standard queue with a `maxReceiveCount` of 10. */
export const SQS: Traits = {
  policy: sqsPolicy(),
  capabilities: sqsCapabilities({ fifo: false }),
  subscription: { receiveBatchSize: 10 },
  maxDeliveries: 10,
};

/** A standard queue under load, when the transport allows several concurrent long polls. */
export const SQS_BUSY: Traits = {
  ...SQS,
  subscription: { ...SQS.subscription, maxConcurrentReceives: 4 },
};

/** A FIFO queue. */
export const SQS_FIFO: Traits = {
  ...SQS,
  capabilities: sqsCapabilities({ fifo: true }),
  subscription: { receiveBatchSize: 1, ordered: true },
};

/** A queue with a `MaxDeliveryCount` of 10. */
export const SERVICE_BUS: Traits = { policy: serviceBusPolicy(), maxDeliveries: 10 };

/** A queue with sessions. */
export const SERVICE_BUS_SESSIONS: Traits = {
  ...SERVICE_BUS,
  policy: serviceBusPolicy({ sessions: true }),
  subscription: { ordered: true },
};

/** A Shared subscription. */
export const PULSAR: Traits = {
  policy: pulsarPolicy({ subscriptionType: "Shared" }),
  subscription: { maxConcurrentReceives: 2 },
  pushes: true,
};

/** A Key_Shared subscription. Its deliveries name their key as `orderingUnit`. */
export const PULSAR_KEY_SHARED: Traits = {
  policy: pulsarPolicy({ subscriptionType: "KeyShared" }),
  subscription: { maxConcurrentReceives: 2, ordered: true, lookAhead: 100 },
  pushes: true,
};

/** Kafka ordered by partition, with one retry tier of 5 s. */
export const KAFKA: Traits = {
  policy: kafkaPolicy({ tiers: true, tiersMs: [5_000] }),
  subscription: { ordered: true },
};

/** Kafka with `order: "key"`. Its deliveries name their key as `orderingUnit`. */
export const KAFKA_BY_KEY: Traits = { ...KAFKA, subscription: { lookAhead: 100 } };

/** Kafka without retry tiers. */
export const KAFKA_WITHOUT_TIERS: Traits = { ...KAFKA, policy: kafkaPolicy({ tiers: false }) };
