/**
 * Kafka for BabelQueue: process then commit, retry tiers, the re-inject consumer.
 *
 * @example A producer
 * ```ts
 * import { BabelQueue } from "@bq/core";
 * import { kafka } from "@bq/kafka";
 *
 * const bq = new BabelQueue(kafka("kafka://localhost:9092"), { queue: "orders" });
 * // await bq.publish("urn:babel:orders:created", { order_id: 1042 }, { key: "customer-7" });
 * await bq.close();
 * ```
 *
 * @module
 */

export { kafka, type KafkaTransport } from "./transport.ts";
export type {
  BrokerOptions,
  GroupOptions,
  KafkaClientLike,
  KafkaClientOptions,
  KafkaOptions,
  SaslMechanism,
} from "./options.ts";
export { type ReinjectorOptions, RetryReinjector } from "./tiers/reinjector.ts";
export {
  checkTopics,
  createTopics,
  type TopicFinding,
  type TopicOptions,
  topicsFor,
  type TopicSize,
} from "./topics.ts";
export {
  DEFAULT_RETRY_TIERS_MS,
  delayTier,
  retryTier,
  retryTopic,
  type Tier,
  workTopicOf,
} from "./tiers/tiers.ts";
export type {
  ConsumerEvents,
  ConsumerSetup,
  IncomingRecord,
  KafkaClient,
  KafkaConsumer,
  KafkaReader,
  NewTopic,
  OutgoingRecord,
  PartitionOffset,
  PartitionRange,
  RangeOptions,
  ReadRecords,
  RecordHeaders,
  TopicPartition,
  WriteOptions,
} from "./client.ts";
export type { Compression } from "./records/codecs.ts";
export { kafkajsClient, type KafkajsLike, type KafkajsOptions } from "./clients/kafkajs/client.ts";
export type {
  KafkajsAdmin,
  KafkajsBatchPayload,
  KafkajsConsumer,
  KafkajsMessage,
  KafkajsOffsets,
  KafkajsProducer,
  KafkajsRecord,
} from "./clients/kafkajs/types.ts";
export { platformaticClient, type PlatformaticOptions } from "./clients/platformatic/client.ts";
export { kafkaPolicy, type KafkaPolicyOptions } from "./policy.ts";
