/**
 * Keeps the deprecated names, options and signatures of `@bq/kafka` working. `createTopics` and
 * `checkTopics` are declared here because each has a deprecated overload. Their implementations are
 * in `admin/admin.ts`.
 *
 * @module
 */

import { refuseOption, respellOptions, urlAndOptions, withUrlKeys } from "@bq/core/transport";
import * as admin from "./admin/admin.ts";
import type { TopicFinding } from "./admin/admin.ts";
import type { KafkaClient } from "./client.ts";
import { type KafkaOptions, type TopicOptions, type TopicSize, URL_KEYS } from "./options.ts";

export {
  /** @deprecated The transport chooses the retry topic for a delay itself. */
  chooseDelayTier as delayTier,
  /** @deprecated The transport chooses the retry topic for an attempt itself. */
  chooseRetryTier as retryTier,
  /** @deprecated The transport chooses among its retry topics itself. */
  type Tier,
  /** @deprecated The transport finds the queue that a retry topic belongs to itself. */
  workTopicOf,
} from "./tiers/choose_tier.ts";

/**
 * Options that are passed to kafkajs.
 *
 * @deprecated Use `KafkaClientOptions`.
 */
export interface ConnectionOptions {
  /** Any kafkajs option, by name. */
  readonly [option: string]: unknown;
}

/**
 * Converts the argument of `kafka()` or another entry point to an options object. Settings in the
 * URL's query become options, and the deprecated `connection` becomes `clientOptions`.
 */
export function currentOptions<Options extends KafkaOptions>(
  urlOrOptions: string | Options,
): Options {
  // `ssl` stays in the URL's query, where `resolveBroker` reads it.
  const mergedOptions = withUrlKeys<KafkaOptions>(
    urlAndOptions(urlOrOptions, undefined),
    URL_KEYS,
    ["ssl"],
  ) as Options;
  const { client, connection, url } = Object(mergedOptions) as KafkaOptions;
  const modernOptions = respellOptions(mergedOptions, {
    connection(name, value) {
      if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
      // `connection` is ignored with `client`, whereas `clientOptions` would be rejected with it.
      return client === undefined ? { clientOptions: value } : {};
    },
  });
  // The deprecated `connection.sasl` overrides a login in the URL, but its translation,
  // `clientOptions.sasl`, is rejected together with one. So remove `user:password@` from the URL.
  if (connection?.["sasl"] === undefined || typeof url !== "string") return modernOptions;
  return Object.assign(modernOptions, { url: url.replace(/(?<=^kafka:\/\/)[^@/?#]*@/, "") });
}

function isClient(value: unknown): value is KafkaClient {
  return typeof (value as Partial<KafkaClient> | null)?.partitions === "function";
}

/**
 * Creates the missing topics of queues, and waits until the broker reports them. Existing topics
 * are not changed; use {@linkcode checkTopics} to check their settings.
 *
 * @param options A URL, or the options of `kafka()`. The connection settings, `prefix` and
 *   `retryTiersMs` are used.
 * @param queues The queue names, without the prefix.
 * @param size The number of partitions and replicas of each new topic.
 * @throws {BabelQueueError} `invalid_option` if a name is not a valid topic name.
 * @throws {ConnectionError} if the broker refuses, or does not report the topics within 30 s.
 *
 * @example Before the first start
 * ```ts ignore
 * const options = { url: "kafka://localhost:9092", retryTiersMs: DEFAULT_RETRY_TIERS_MS };
 * await createTopics(options, ["orders"], { partitions: 6 });
 * const transport = kafka(options);
 * ```
 */
export function createTopics(
  options: string | KafkaOptions,
  queues: readonly string[],
  size?: TopicSize,
): Promise<void>;
/**
 * Creates the missing topics using an existing client, and leaves the client open.
 *
 * @deprecated Use `createTopics({ client, retryTiersMs, prefix }, queues, size)`, which closes the
 *   client.
 */
export function createTopics(
  client: KafkaClient,
  queues: readonly string[],
  options?: TopicOptions,
): Promise<void>;
export async function createTopics(
  optionsOrClient: string | KafkaOptions | KafkaClient,
  queues: readonly string[],
  topicOptions: TopicOptions = {},
): Promise<void> {
  if (isClient(optionsOrClient)) await admin.createMissing(optionsOrClient, queues, topicOptions);
  else await admin.createTopics(currentOptions(optionsOrClient), queues, topicOptions);
}

/**
 * Checks the topics of queues. It reports missing topics, and settings that would cut a delay short
 * or lose a record. Compaction is checked on every topic. The timestamp type and the retention are
 * checked on the queue's own topic and its retry tiers, the topics on which retries wait.
 *
 * @param options A URL, or the options of `kafka()`.
 * @param queues The queue names, without the prefix.
 * @param needs Pass `deadLetter: false` if the queues need no dead-letter topic.
 * @returns The problems found, or an empty array.
 * @throws {BabelQueueError} `invalid_option` if a name is not a valid topic name.
 * @throws {ConnectionError} if the broker refuses or does not answer.
 */
// Tier topics need `LogAppendTime`, and a retention longer than the longest tier. Contract: K45.
export function checkTopics(
  options: string | KafkaOptions,
  queues: readonly string[],
  needs?: { readonly deadLetter?: boolean },
): Promise<TopicFinding[]>;
/**
 * Checks the topics using an existing client, and leaves the client open.
 *
 * @deprecated Use `checkTopics({ client, retryTiersMs, prefix }, queues, needs)`, which closes the
 *   client.
 */
export function checkTopics(
  client: KafkaClient,
  queues: readonly string[],
  options?: TopicOptions & { readonly deadLetter?: boolean },
): Promise<TopicFinding[]>;
export async function checkTopics(
  optionsOrClient: string | KafkaOptions | KafkaClient,
  queues: readonly string[],
  topicOptions: TopicOptions & { readonly deadLetter?: boolean } = {},
): Promise<TopicFinding[]> {
  if (isClient(optionsOrClient)) {
    return await admin.checkTopicsWith(optionsOrClient, queues, topicOptions);
  }
  return await admin.checkTopics(currentOptions(optionsOrClient), queues, topicOptions);
}
