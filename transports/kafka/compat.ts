/**
 * The deprecated names, options and signatures of `@bq/kafka`.
 *
 * @module
 */

import { refuseOption, respellOptions, urlAndOptions, withUrlKeys } from "@bq/core/transport";
import * as admin from "./admin/admin.ts";
import type { TopicFinding } from "./admin/admin.ts";
import type { KafkaClient } from "./client.ts";
import { type KafkaOptions, type TopicOptions, type TopicSize, URL_KEYS } from "./options.ts";

export {
  /** @deprecated The transport chooses the tier itself. */
  chooseDelayTier as delayTier,
  /** @deprecated The transport chooses the tier itself. */
  chooseRetryTier as retryTier,
  /** @deprecated The transport chooses the tier itself. */
  type Tier,
  /** @deprecated The re-injector finds the work topic itself. */
  workTopicOf,
} from "./tiers/choose_tier.ts";

/**
 * Options of kafkajs.
 *
 * @deprecated Use `KafkaClientOptions`.
 */
export interface ConnectionOptions {
  /** One option. */
  readonly [option: string]: unknown;
}

/** Returns the arguments of any entry point as one object: with what the URL names, and in the current spelling. */
export function currentOptions<Options extends KafkaOptions>(
  first: string | Options,
  more?: Omit<Options, "url"> | number,
): Options {
  const given = withUrlKeys<KafkaOptions>(urlAndOptions(first, more), URL_KEYS, ["ssl"]) as Options;
  const { client, connection, url } = Object(given) as KafkaOptions;
  const current = respellOptions(given, {
    connection(name, value) {
      if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
      return client === undefined ? { clientOptions: value } : {};
    },
  });
  if (connection?.["sasl"] === undefined || typeof url !== "string") return current;
  return Object.assign(current, { url: url.replace(/(?<=^kafka:\/\/)[^@/?#]*@/, "") });
}

function isClient(given: unknown): given is KafkaClient {
  return typeof (given as Partial<KafkaClient> | null)?.partitions === "function";
}

/**
 * Creates the missing topics of queues, and waits until the broker reports them. Existing topics
 * are not changed; use {@linkcode checkTopics} to check their settings.
 *
 * @param options A URL, or the options of `kafka()`: the brokers, the login, `prefix` and
 *   `retryTiersMs` are used.
 * @param queues Names of the queues.
 * @param size Partitions and replicas.
 * @throws {BabelQueueError} `invalid_option` when a name is not a valid topic name.
 * @throws {ConnectionError} when the broker refuses, or does not report the topics after 30 s.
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
 * Creates the missing topics with a client, which stays open.
 *
 * @deprecated Use `createTopics({ client, retryTiersMs, prefix }, queues, size)`, which closes the client.
 */
export function createTopics(
  client: KafkaClient,
  queues: readonly string[],
  options?: TopicOptions,
): Promise<void>;
export async function createTopics(
  on: string | KafkaOptions | KafkaClient,
  queues: readonly string[],
  more: TopicOptions = {},
): Promise<void> {
  if (isClient(on)) await admin.createMissing(on, queues, more);
  else await admin.createTopics(currentOptions(on), queues, more);
}

/**
 * Checks the topics of queues. It reports topics that are missing, and settings that would end a
 * delay early or lose a record: compaction on any topic, and the timestamp type and retention of
 * the work topic and the retry tiers.
 *
 * @param options A URL, or the options of `kafka()`.
 * @param queues Names of the queues.
 * @param needs `deadLetter: false` when the queues need no dead-letter topic.
 * @returns The problems; empty if there are none.
 * @throws {BabelQueueError} `invalid_option` when a name is not a valid topic name.
 * @throws {ConnectionError} when the broker refuses or does not answer.
 */
// Contract: K45.
export function checkTopics(
  options: string | KafkaOptions,
  queues: readonly string[],
  needs?: { readonly deadLetter?: boolean },
): Promise<TopicFinding[]>;
/**
 * Checks the topics with a client, which stays open.
 *
 * @deprecated Use `checkTopics({ client, retryTiersMs, prefix }, queues, needs)`, which closes the client.
 */
export function checkTopics(
  client: KafkaClient,
  queues: readonly string[],
  options?: TopicOptions & { readonly deadLetter?: boolean },
): Promise<TopicFinding[]>;
export async function checkTopics(
  on: string | KafkaOptions | KafkaClient,
  queues: readonly string[],
  more: TopicOptions & { readonly deadLetter?: boolean } = {},
): Promise<TopicFinding[]> {
  if (isClient(on)) return await admin.findFaults(on, queues, more);
  return await admin.checkTopics(currentOptions(on), queues, more);
}
