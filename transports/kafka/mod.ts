/**
 * The Apache Kafka transport for BabelQueue. A worker commits a record's offset only after its
 * handler has finished. Retries and delayed messages wait on _retry tiers_, which are topics with a
 * fixed delay each, until a _re-injector_ moves them back to the queue's topic.
 *
 * @example A producer
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { kafka } from "@bq/kafka";
 *
 * const bq = new BabelQueue(kafka("kafka://localhost:9092"), { queue: "orders" });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 }, { key: "customer-7" });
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
  KafkaOptions,
  SaslMechanism,
  TopicSize,
} from "./options.ts";
export { type ReinjectorOptions, RetryReinjector } from "./tiers/reinjector.ts";
export { checkTopics, createTopics, type TopicFinding } from "./admin/admin.ts";
export { DEFAULT_RETRY_TIERS_MS } from "./tiers/choose_tier.ts";
export type {
  ConsumerEvents,
  ConsumerSetup,
  IncomingRecord,
  KafkaClient,
  KafkaClientOptions,
  KafkaConsumer,
  KafkaReader,
  NewTopic,
  OutgoingRecord,
  PartitionCommit,
  PartitionOffset,
  PartitionRange,
  RangeOptions,
  ReadRecords,
  RecordHeaders,
  TopicPartition,
  WriteOptions,
} from "./client.ts";
export type {
  KafkajsAdmin,
  KafkajsBatchPayload,
  KafkajsConsumer,
  KafkajsLike,
  KafkajsMessage,
  KafkajsOffsets,
  KafkajsProducer,
  KafkajsRecord,
} from "./clients/kafkajs/types.ts";
export type { Compression } from "./records/codecs.ts";
export { kafkajsClient, type KafkajsOptions } from "./clients/kafkajs/user_client.ts";
export { platformaticClient, type PlatformaticOptions } from "./clients/platformatic/client.ts";
