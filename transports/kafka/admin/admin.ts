/**
 * Counts, creates and checks the topics of a queue, for the transport and for the public
 * `createTopics` and `checkTopics`. A queue has a _work topic_ that workers consume, a dead-letter
 * topic, and _retry tiers_: topics in which records wait for a fixed delay, until a _re-injector_
 * moves them to the work topic.
 *
 * @module
 */

import {
  checkOptions,
  type Clock,
  ConnectionError,
  flag,
  integer,
  type QueueSize,
  refuseOption,
  systemClock,
} from "@bq/core/transport";
import type { KafkaClient, NewTopic } from "../client.ts";
import { withConnection } from "../connection.ts";
import { CREATE_TOPIC_ADVICE, toConnectionError, whenReady } from "../errors.ts";
import { checkDerivedTopicName, MAX_TOPIC_NAME_LENGTH, toTopicName } from "../message.ts";
import { awaitTopics, BASE_SETTINGS, DEAD_LETTER_SETTINGS } from "../new_topics.ts";
import {
  type KafkaOptions,
  type ResolvedOptions,
  resolveOptions,
  type TopicOptions,
  type TopicSize,
  withOptionsOfUrl,
} from "../options.ts";
import { retryTopic } from "../tiers/choose_tier.ts";
import { lag } from "../groups/unread.ts";

/**
 * Counts a queue from offsets, without joining a group. Ready records are the lag of the workers'
 * group. Delayed records are the lag of the re-injectors' group, which reads the retry tiers.
 *
 * @param topic The work topic.
 * @param inFlight The number of records that this transport has received and not settled.
 * @param reportGaps Also reports a missing topic, and the counts that may be incomplete: `inFlight`
 *   if other workers may have records, and `delayed` if a tier exists that `options` does not list.
 */
export async function countQueue(
  client: KafkaClient,
  options: ResolvedOptions,
  topic: string,
  inFlight: number,
  reportGaps: boolean = false,
): Promise<QueueSize> {
  const { groupId, reinjectGroupId, tiersMs } = options;
  const tiers = tiersMs.map((_, index) => retryTopic(topic, index + 1));
  const extraTier = retryTopic(topic, tiers.length + 1);
  const shouldCheckExtraTier = reportGaps && extraTier.length <= MAX_TOPIC_NAME_LENGTH;
  const partitionCounts = await client.partitions([
    topic,
    ...tiers,
    ...(shouldCheckExtraTier ? [extraTier] : []),
  ]);
  const uncommitted = partitionCounts.has(topic) ? await lag(client, groupId, topic) : 0;
  let delayed = 0;
  for (const tier of tiers) {
    if (partitionCounts.has(tier)) delayed += await lag(client, reinjectGroupId, tier);
  }
  const size = { ready: Math.max(0, uncommitted - inFlight), delayed, inFlight };
  if (!reportGaps) return size;
  if (!partitionCounts.has(topic)) return { ...size, missing: true };
  // Workers commit only settled records, so every record in flight is uncommitted. If this
  // transport has all the uncommitted records, no other worker can have any.
  const unknownCounts = uncommitted > inFlight ? ["inFlight" as const] : [];
  return {
    ...size,
    unknown: partitionCounts.has(extraTier) ? ["delayed", ...unknownCounts] : unknownCounts,
  };
}

/** A problem with a topic. */
export interface TopicFinding {
  /** The topic's full name, including the prefix. */
  readonly topic: string;
  /**
   * The topic is `missing`, uses the producer's timestamps (`createTime`), may delete a record
   * before its delay is over (`retention`), or is compacted (`compact`).
   */
  readonly code: "missing" | "createTime" | "retention" | "compact";
  /** Describes the problem and, unless the topic is missing, how to fix it. */
  readonly message: string;
}

/** A finding whose remedy is in a separate field, `cure`, instead of at the end of `message`. */
export type TopicFault = TopicFinding & { readonly cure: string };

/** A tier's retention beyond its delay: the longest time that the re-injector may be down. */
const TIER_RETENTION_MARGIN_MS = 7 * 86_400_000;

/**
 * Returns the topics that a queue needs, with their settings: the broker sets the timestamps, a
 * retry tier keeps a record for longer than its delay, and dead letters never expire.
 *
 * @param queue Name of the queue.
 * @param options The retry tiers, the prefix, and the numbers of partitions and replicas.
 * @returns The work topic, the tiers in order, and the dead-letter topic.
 * @throws {BabelQueueError} `invalid_option` when the name is not a valid topic name.
 */
// Tiers are named `<topic>.retry.<n>` and outlast their delay; dead letters go to `<topic>.dlq`.
// Contract: K20, G34, K45.
export function topicsFor(queue: string, options: TopicOptions = {}): NewTopic[] {
  const { retryTiersMs = [], prefix = "", partitions, replicas } = options;
  const sizing = {
    ...(partitions === undefined ? {} : { partitions }),
    ...(replicas === undefined ? {} : { replicas }),
  };
  const workTopic = toTopicName(prefix, queue);
  return [
    { topic: workTopic, configs: BASE_SETTINGS, ...sizing },
    ...retryTiersMs.map((tierMs, index) => ({
      topic: checkDerivedTopicName(queue, retryTopic(workTopic, index + 1)),
      configs: { ...BASE_SETTINGS, "retention.ms": `${tierMs + TIER_RETENTION_MARGIN_MS}` },
      ...sizing,
    })),
    {
      topic: checkDerivedTopicName(queue, `${workTopic}.dlq`),
      configs: DEAD_LETTER_SETTINGS,
      ...sizing,
    },
  ];
}

/**
 * Creates the missing topics of queues, and waits until the broker reports them. Existing topics
 * are not changed; use {@linkcode checkTopics} to check their settings.
 *
 * Each queue gets its own topic, its retry tiers, and `<topic>.dlq`, which has unlimited retention.
 * The topics use `LogAppendTime` and `cleanup.policy=delete`, because other values can cut a delay
 * short or lose records.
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
export async function createTopics(
  options: string | KafkaOptions,
  queues: readonly string[],
  size: TopicSize = {},
): Promise<void> {
  const validatedSize = checkOptions(size, { partitions: integer(1), replicas: integer(1) });
  await withTemporaryClient(options, queues, validatedSize, createMissing);
}

/** Validates the options and the queue names, then runs `action` on a temporary connection. */
function withTemporaryClient<T>(
  options: string | KafkaOptions,
  queues: readonly string[],
  extraOptions: TopicSize & { readonly deadLetter?: boolean },
  action: (client: KafkaClient, queues: readonly string[], options: TopicOptions) => Promise<T>,
): Promise<T> {
  const resolved = resolveOptions(withOptionsOfUrl(options));
  const topicOptions = { retryTiersMs: resolved.tiersMs, prefix: resolved.prefix };
  if (!Array.isArray(queues)) refuseOption("queues", queues, "a list of queue names");
  // Throws for an invalid name, before anything connects.
  for (const queue of queues) topicsFor(queue, topicOptions);
  return withConnection(resolved, async (connection) => {
    await connection.open();
    return await action(connection.client, queues, { ...topicOptions, ...extraOptions });
  });
}

/** Like {@linkcode createTopics}, but uses the caller's client and leaves it open. */
export async function createMissing(
  client: KafkaClient,
  queues: readonly string[],
  options: TopicOptions = {},
): Promise<void> {
  const requiredTopics = queues.flatMap((queue) => topicsFor(queue, options));
  try {
    const names = requiredTopics.map(({ topic }) => topic);
    const partitionCounts = await whenReady(systemClock, () => client.partitions(names));
    const missing = requiredTopics.filter(({ topic }) => !partitionCounts.has(topic));
    if (missing.length === 0) return;
    const replicas = options.replicas ?? await chooseReplicas(client);
    await client.createTopics(
      missing.map((topic) => replicas === undefined ? topic : { ...topic, replicas }),
    );
    await awaitTopics(client, missing.map(({ topic }) => topic));
  } catch (error) {
    throw toConnectionError(`create the topics of '${queues.join("', '")}'`, error);
  }
}

/**
 * Returns one replica for each broker, at most three, because with Kafka's default of 1 a lost disk
 * loses confirmed messages. Returns undefined to keep a higher default that an operator has chosen.
 */
async function chooseReplicas(client: KafkaClient): Promise<number | undefined> {
  const brokerIds = await client.brokerIds?.() ?? [];
  if (brokerIds.length < 2) return undefined;
  // A hosted cluster may hide its settings.
  const configured = await client.brokerSetting?.(brokerIds[0]!, "default.replication.factor")
    .catch(() => undefined);
  return Number(configured) > 1 ? undefined : Math.min(brokerIds.length, 3);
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
export async function checkTopics(
  options: string | KafkaOptions,
  queues: readonly string[],
  needs: { readonly deadLetter?: boolean } = {},
): Promise<TopicFinding[]> {
  const validatedNeeds = checkOptions(needs, { deadLetter: flag });
  return await withTemporaryClient(options, queues, validatedNeeds, checkTopicsWith);
}

/** Like {@linkcode checkTopics}, but uses the caller's client and leaves it open. */
export async function checkTopicsWith(
  ...args: Parameters<typeof findTopicFaults>
): Promise<TopicFinding[]> {
  return (await findTopicFaults(...args)).map(({ cure, ...finding }) =>
    finding.code === "missing" ? finding : { ...finding, message: `${finding.message}; ${cure}` }
  );
}

/** Finds the missing topics of queues, and the settings that lose records or cut delays short. */
export async function findTopicFaults(
  client: KafkaClient,
  queues: readonly string[],
  options: TopicOptions & { readonly deadLetter?: boolean },
): Promise<TopicFault[]> {
  const { retryTiersMs = [], deadLetter = true, prefix = "" } = options;
  // A queue's dead-letter topic is its last. The work topic's name may end in `.dlq` too.
  const requiredTopics = queues
    .flatMap((queue) => topicsFor(queue, options).slice(0, deadLetter ? undefined : -1))
    .map(({ topic }) => topic);
  const [partitionCounts, configs] = await whenReady(systemClock, async () => {
    const counts = await client.partitions(requiredTopics);
    const existing = requiredTopics.filter((topic) => counts.has(topic));
    return [counts, existing.length === 0 ? new Map() : await client.configs(existing)] as const;
  }).catch((error) => {
    throw toConnectionError(`check the topics of '${queues.join("', '")}'`, error);
  });
  const existingTopics = requiredTopics.filter((topic) => partitionCounts.has(topic));
  const tierTopics = new Set(
    queues.flatMap((queue) => retryTiersMs.map((_, i) => retryTopic(prefix + queue, i + 1))),
  );
  const workTopics = new Set(queues.map((queue) => prefix + queue));
  const longestDelayMs = retryTiersMs.at(-1) ?? 0;
  return [
    ...requiredTopics.filter((topic) => !partitionCounts.has(topic)).map(missingTopic),
    ...existingTopics.flatMap((topic) => {
      const settings: ReadonlyMap<string, string> = configs.get(topic) ?? new Map();
      const compactionProblems = compactionFaults(topic, settings);
      if (tierTopics.has(topic)) {
        return [...compactionProblems, ...tierFaults(topic, settings, longestDelayMs)];
      }
      return workTopics.has(topic)
        ? [...compactionProblems, ...workTopicFaults(topic, settings)]
        : compactionProblems;
    }),
  ];
}

function missingTopic(topic: string): TopicFault {
  const message = `the topic '${topic}' does not exist`;
  return { topic, code: "missing", message, cure: CREATE_TOPIC_ADVICE };
}

/** Returns a fault if the topic is compacted, because compaction can delete unread messages. */
export function compactionFaults(
  topic: string,
  configs: ReadonlyMap<string, string>,
): TopicFault[] {
  const cleanupPolicy = configs.get("cleanup.policy") ?? "delete";
  if (!cleanupPolicy.includes("compact")) return [];
  const message =
    `the topic '${topic}' is compacted (cleanup.policy=${cleanupPolicy}): Kafka keeps only the ` +
    "last message for each key, and rejects messages without a key";
  return [{ topic, code: "compact", message, cure: "set cleanup.policy=delete" }];
}

/**
 * Returns a fault if a work topic expires records by the producer's timestamp. A message that is
 * republished long after its creation would then be deleted as soon as it is written.
 */
function workTopicFaults(topic: string, configs: ReadonlyMap<string, string>): TopicFault[] {
  const retentionMs = Number(configs.get("retention.ms") ?? -1);
  if (configs.get("message.timestamp.type") !== "CreateTime" || retentionMs < 0) return [];
  const message =
    `the topic '${topic}' counts its retention (${retentionMs} ms) from a message's creation ` +
    "time, which is the producer's timestamp, instead of from the time of the write. If a " +
    "message older than the retention is republished, Kafka confirms the write and then " +
    "deletes the message";
  return [{ topic, code: "createTime", message, cure: "set message.timestamp.type=LogAppendTime" }];
}

/** Finds the settings of a retry tier that end a delay early, or delete a waiting record. */
function tierFaults(
  topic: string,
  configs: ReadonlyMap<string, string>,
  longestDelayMs: number,
): TopicFault[] {
  const faults: TopicFault[] = [];
  const timestampType = configs.get("message.timestamp.type");
  if (timestampType !== undefined && timestampType !== "LogAppendTime") {
    const message =
      `the topic '${topic}' uses the producer's timestamps instead of the broker's. A delay is ` +
      "measured from the record's timestamp, so a message with an old timestamp can skip its " +
      "delay";
    faults.push({
      topic,
      code: "createTime",
      message,
      cure: "set message.timestamp.type=LogAppendTime",
    });
  }
  const retentionMs = Number(configs.get("retention.ms") ?? -1);
  if (retentionMs >= 0 && retentionMs <= longestDelayMs) {
    const message =
      `the topic '${topic}' keeps records for only ${retentionMs} ms, but its retention must ` +
      `exceed the longest retry delay (${longestDelayMs} ms)`;
    faults.push({ topic, code: "retention", message, cure: "raise retention.ms" });
  }
  return faults;
}

/**
 * Checks that a topic exists, because a consumer of a missing topic could still join its group and
 * would then wait silently.
 *
 * @throws {ConnectionError} when the topic is missing. A retry succeeds once it has been created.
 */
export async function assertTopic(
  client: KafkaClient,
  queue: string,
  topic: string,
  clock: Clock,
): Promise<void> {
  const action = `subscribe to '${queue}'`;
  const counts = await whenReady(clock, () => client.partitions([topic])).catch((error) => {
    throw toConnectionError(action, error);
  });
  if (counts.has(topic)) return;
  throw new ConnectionError(
    `Cannot ${action}: the topic '${topic}' does not exist; ${CREATE_TOPIC_ADVICE}`,
  );
}
