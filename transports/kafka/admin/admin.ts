/**
 * Administers the Kafka topics of a queue: counts without joining a group, creates the work topic, the
 * tiers and the dead-letter topic, and checks their settings.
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
import { connectionError, CREATE_TOPIC_ADVICE, NotYetError, whenReady } from "../errors.ts";
import { MAX_NAME, relatedTopic, topicOf } from "../message.ts";
import {
  type KafkaOptions,
  type ResolvedOptions,
  resolveOptions,
  type TopicOptions,
  type TopicSize,
} from "../options.ts";
import { retryTopic } from "../tiers/choose_tier.ts";
import { lag } from "../groups/unread.ts";

/**
 * Counts a queue: the records behind what its group and the re-injectors' have committed.
 *
 * @param topic The work topic.
 * @param inFlight Number of its unsettled deliveries.
 * @param gaps True names what Kafka cannot tell: the deliveries of other workers, and tiers that the options lack.
 */
export async function sizeOf(
  client: KafkaClient,
  options: ResolvedOptions,
  topic: string,
  inFlight: number,
  gaps: boolean = false,
): Promise<QueueSize> {
  const { groupId, reinjectGroupId, tiersMs } = options;
  const tiers = tiersMs.map((_, index) => retryTopic(topic, index + 1));
  const nextTier = retryTopic(topic, tiers.length + 1);
  const looksFurther = gaps && nextTier.length <= MAX_NAME;
  const there = await client.partitions([topic, ...tiers, ...(looksFurther ? [nextTier] : [])]);
  const waiting = there.has(topic) ? await lag(client, groupId, topic) : 0;
  let delayed = 0;
  for (const tier of tiers) {
    if (there.has(tier)) delayed += await lag(client, reinjectGroupId, tier);
  }
  const size = { ready: Math.max(0, waiting - inFlight), delayed, inFlight };
  if (!gaps) return size;
  if (!there.has(topic)) return { ...size, missing: true };
  // A worker commits behind what it has settled, so without a lag none holds a record.
  const held = waiting > inFlight ? ["inFlight" as const] : [];
  return { ...size, unknown: there.has(nextTier) ? ["delayed", ...held] : held };
}

/** A problem with a topic. */
export interface TopicFinding {
  /** The topic. */
  readonly topic: string;
  /** The kind of problem. */
  readonly code: "missing" | "createTime" | "retention" | "compact";
  /** A description of the problem. */
  readonly message: string;
}

/** A problem with a topic, whose `message` leaves out the cure. */
export type TopicFault = TopicFinding & { readonly cure: string };

/** Waits on a tier come on top of the longest time that the re-injector may be down. */
const RETENTION_MS = 7 * 86_400_000;

/**
 * By the broker's own clock, or an old message would fall to the topic's retention as soon as it is
 * written; and never compacted, or of the messages with one key only the last would stay.
 */
const SETTINGS = { "message.timestamp.type": "LogAppendTime", "cleanup.policy": "delete" };
/** A dead-letter record stays until an operator has looked at it. */
const FOR_EVER = { "retention.ms": "-1" };

/**
 * Returns the topics that a queue needs, with their settings: the broker sets the timestamps, a
 * retry tier keeps a record for longer than its delay, and dead letters never expire.
 *
 * @param queue Name of the queue.
 * @param options Its tiers.
 * @returns The work topic, the tiers in order, and the dead-letter topic.
 * @throws {BabelQueueError} `invalid_option` when the name is not a valid topic name.
 */
// Contract: K20, G34, K45.
export function topicsFor(queue: string, options: TopicOptions = {}): NewTopic[] {
  const { retryTiersMs = [], prefix = "", partitions, replicas } = options;
  const size = {
    ...(partitions === undefined ? {} : { partitions }),
    ...(replicas === undefined ? {} : { replicas }),
  };
  const work = topicOf(prefix, queue);
  return [
    { topic: work, configs: SETTINGS, ...size },
    ...retryTiersMs.map((tierMs, index) => ({
      topic: relatedTopic(queue, retryTopic(work, index + 1)),
      configs: { ...SETTINGS, "retention.ms": `${tierMs + RETENTION_MS}` },
      ...size,
    })),
    { topic: relatedTopic(queue, `${work}.dlq`), configs: { ...SETTINGS, ...FOR_EVER }, ...size },
  ];
}

/** Connects, creates the missing topics of queues, and disconnects. */
export async function createTopics(
  options: KafkaOptions,
  queues: readonly string[],
  size: TopicSize = {},
): Promise<void> {
  const checked = checkOptions(size, { partitions: integer(1), replicas: integer(1) });
  await withClient(options, queues, checked, createMissing);
}

/** Checks options and names, connects, and disconnects after the work. */
function withClient<T>(
  options: KafkaOptions,
  queues: readonly string[],
  more: TopicSize & { readonly deadLetter?: boolean },
  work: (client: KafkaClient, queues: readonly string[], names: TopicOptions) => Promise<T>,
): Promise<T> {
  const broker = resolveOptions(options);
  const names = { retryTiersMs: broker.tiersMs, prefix: broker.prefix };
  if (!Array.isArray(queues)) refuseOption("queues", queues, "a list of names of queues");
  for (const queue of queues) topicsFor(queue, names);
  return withConnection(broker, async (connection) => {
    await connection.open();
    return await work(connection.client, queues, { ...names, ...more });
  });
}

/** The work of {@linkcode createTopics}, on a client that stays open. */
export async function createMissing(
  client: KafkaClient,
  queues: readonly string[],
  options: TopicOptions = {},
): Promise<void> {
  const wanted = queues.flatMap((queue) => topicsFor(queue, options));
  try {
    const names = wanted.map(({ topic }) => topic);
    const there = await whenReady(systemClock, () => client.partitions(names));
    const missing = wanted.filter(({ topic }) => !there.has(topic));
    if (missing.length === 0) return;
    await client.createTopics(missing);
    await awaitTopics(client, missing.map(({ topic }) => topic));
  } catch (error) {
    throw connectionError(`create the topics of '${queues.join("', '")}'`, error);
  }
}

/** Connects, checks the topics of queues, and disconnects. */
export async function checkTopics(
  options: KafkaOptions,
  queues: readonly string[],
  needs: { readonly deadLetter?: boolean } = {},
): Promise<TopicFinding[]> {
  const checked = checkOptions(needs, { deadLetter: flag });
  return await withClient(options, queues, checked, findFaults);
}

/** The work of {@linkcode checkTopics}, on a client that stays open. */
export async function findFaults(...args: Parameters<typeof faultsOf>): Promise<TopicFinding[]> {
  return (await faultsOf(...args)).map(({ cure, ...found }) =>
    found.code === "missing" ? found : { ...found, message: `${found.message}; ${cure}` }
  );
}

/** Finds what is wrong with the topics of queues. */
export async function faultsOf(
  client: KafkaClient,
  queues: readonly string[],
  options: TopicOptions & { readonly deadLetter?: boolean },
): Promise<TopicFault[]> {
  const { retryTiersMs = [], deadLetter = true, prefix = "" } = options;
  const wanted = queues.flatMap((queue) => topicsFor(queue, options))
    .filter(({ topic }) => deadLetter || !topic.endsWith(".dlq"))
    .map(({ topic }) => topic);
  const [there, configs] = await whenReady(systemClock, async () => {
    const there = await client.partitions(wanted);
    const existing = wanted.filter((topic) => there.has(topic));
    return [there, existing.length === 0 ? new Map() : await client.configs(existing)] as const;
  }).catch((error) => {
    throw connectionError(`check the topics of '${queues.join("', '")}'`, error);
  });
  const existing = wanted.filter((topic) => there.has(topic));
  const tiers = new Set(
    queues.flatMap((queue) => retryTiersMs.map((_, tier) => retryTopic(prefix + queue, tier + 1))),
  );
  const work = new Set(queues.map((queue) => prefix + queue));
  const largestMs = retryTiersMs.at(-1) ?? 0;
  return [
    ...wanted.filter((topic) => !there.has(topic)).map(missingTopic),
    ...existing.flatMap((topic) => {
      const settings: ReadonlyMap<string, string> = configs.get(topic) ?? new Map();
      const compacted = compactions(topic, settings);
      if (tiers.has(topic)) return [...compacted, ...findings(topic, settings, largestMs)];
      return work.has(topic) ? [...compacted, ...outdated(topic, settings)] : compacted;
    }),
  ];
}

/** The fault of a topic that does not exist. */
export function missingTopic(topic: string): TopicFault {
  const message = `the topic '${topic}' does not exist`;
  return { topic, code: "missing", message, cure: CREATE_TOPIC_ADVICE };
}

/** Finds a policy that compacts a topic. */
export function compactions(topic: string, configs: ReadonlyMap<string, string>): TopicFault[] {
  const cleanup = configs.get("cleanup.policy") ?? "delete";
  if (!cleanup.includes("compact")) return [];
  const message =
    `the topic '${topic}' is compacted (cleanup.policy=${cleanup}): of the messages ` +
    "with one key only the last stays, and one without a key is refused";
  return [{ topic, code: "compact", message, cure: "set cleanup.policy=delete" }];
}

/** A message that is published again long after it was made would be deleted as soon as it is written. */
function outdated(topic: string, configs: ReadonlyMap<string, string>): TopicFault[] {
  const retentionMs = Number(configs.get("retention.ms") ?? -1);
  if (configs.get("message.timestamp.type") !== "CreateTime" || retentionMs < 0) return [];
  const message =
    `the topic '${topic}' uses the producer's timestamp, which is when the message was created, ` +
    `and keeps records for ${retentionMs} ms: an older message that is published again is ` +
    "confirmed and then deleted";
  return [{ topic, code: "createTime", message, cure: "set message.timestamp.type=LogAppendTime" }];
}

function findings(
  topic: string,
  configs: ReadonlyMap<string, string>,
  largestMs: number,
): TopicFault[] {
  const found: TopicFault[] = [];
  const timestamps = configs.get("message.timestamp.type");
  if (timestamps !== undefined && timestamps !== "LogAppendTime") {
    const message =
      `the topic '${topic}' keeps the timestamps of the producer: a delay that counts from an ` +
      "old timestamp ends at once";
    found.push({
      topic,
      code: "createTime",
      message,
      cure: "set message.timestamp.type=LogAppendTime",
    });
  }
  const retentionMs = Number(configs.get("retention.ms") ?? -1);
  if (retentionMs >= 0 && retentionMs <= largestMs) {
    const message =
      `the topic '${topic}' keeps records for ${retentionMs} ms, which is no longer than the ` +
      `largest tier of ${largestMs} ms`;
    found.push({ topic, code: "retention", message, cure: "raise retention.ms" });
  }
  return found;
}

/** Timeout for the brokers to know of topics that were made, in milliseconds. */
const CREATION_TIMEOUT_MS = 30_000;

/**
 * Waits until topics that were made can be used: a controller says that they are there before the
 * brokers have heard of them, and of who leads them.
 *
 * @throws {ConnectionError} when they cannot be used after 30 s.
 */
export async function awaitTopics(client: KafkaClient, topics: readonly string[]): Promise<void> {
  const usable = async (): Promise<void> => {
    const there = await client.partitions(topics);
    const unknown = topics.find((topic) => !there.has(topic));
    if (unknown !== undefined) {
      throw new NotYetError(
        `Cannot use the topic '${unknown}': the broker does not know of it ` +
          `${CREATION_TIMEOUT_MS} ms after it was created`,
      );
    }
    for (const topic of topics) await client.ranges(topic);
  };
  try {
    await whenReady(systemClock, usable, { timeoutMs: CREATION_TIMEOUT_MS });
  } catch (error) {
    throw connectionError(`use the topics '${topics.join("', '")}'`, error);
  }
}

/**
 * Makes sure that a topic is there. A group could be joined without it, and would wait in silence.
 *
 * @throws {ConnectionError} when it is not; trying again helps once it is made.
 */
export async function assertTopic(
  client: KafkaClient,
  queue: string,
  topic: string,
  clock: Clock,
): Promise<void> {
  const doing = `subscribe to '${queue}'`;
  const there = await whenReady(clock, () => client.partitions([topic])).catch((error) => {
    throw connectionError(doing, error);
  });
  if (there.has(topic)) return;
  throw new ConnectionError(
    `Cannot ${doing}: the topic '${topic}' does not exist; ${CREATE_TOPIC_ADVICE}`,
  );
}
