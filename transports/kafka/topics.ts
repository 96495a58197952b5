/**
 * The Kafka topics that a queue needs: its own, its tiers', its dead-letter topic; how they are made, and what is
 * wrong with them.
 *
 * @module
 */

import {
  checkOptions,
  type Clock,
  ConnectionError,
  flag,
  integer,
  refuseOption,
  systemClock,
} from "@bq/core/transport";
import type { KafkaClient, NewTopic } from "./client.ts";
import { withConnection } from "./connection.ts";
import { connectionError, NotYetError, whenReady } from "./errors.ts";
import { type KafkaOptions, resolveOptions } from "./options.ts";
import { relatedTopic, retryTopic, topicOf } from "./tiers/tiers.ts";

/** Options of {@linkcode topicsFor}. */
export interface TopicOptions extends TopicSize {
  /**
   * The retry tiers.
   *
   * @default {[]}
   */
  readonly retryTiersMs?: readonly number[];
  /**
   * Text before the name of the queue.
   *
   * @default {""}
   */
  readonly prefix?: string;
}

/** The size of new topics; without it, the defaults of the broker. */
export interface TopicSize {
  /**
   * Partitions of each topic: the most handlers of all workers together that can be at work on a queue.
   *
   * @default {undefined}
   */
  readonly partitions?: number;
  /**
   * Replicas of each topic.
   *
   * @default {undefined}
   */
  readonly replicas?: number;
}

/** A fault of a topic. */
export interface TopicFinding {
  /** The topic. */
  readonly topic: string;
  /** Kind of the fault. */
  readonly code: "missing" | "createTime" | "retention" | "compact";
  /** The same in a sentence. */
  readonly message: string;
}

const DAY_MS = 86_400_000;
/** Waits on a tier come on top of the longest time that the re-injector may be down. */
const RETENTION_DAYS = 7;

/**
 * By the broker's own clock, or an old message would fall to the topic's retention as soon as it is
 * written; and never compacted, or of the messages with one key only the last would stay.
 */
const SETTINGS = { "message.timestamp.type": "LogAppendTime", "cleanup.policy": "delete" };
/** A dead-letter record stays until an operator has looked at it. */
const FOR_EVER = { "retention.ms": "-1" };

/**
 * Names the topics that a queue needs, with their settings: times are the broker's own, a record on a
 * tier may not end before its wait, and a dead letter does not end at all. Contract: K20, G34, K45.
 *
 * @param queue Name of the queue.
 * @param options Its tiers.
 * @returns The work topic, the tiers in order, and the dead-letter topic.
 * @throws {BabelQueueError} `invalid_option` when no topic can have such a name.
 */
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
      configs: {
        ...SETTINGS,
        "retention.ms": `${tierMs + RETENTION_DAYS * DAY_MS}`,
      },
      ...size,
    })),
    { topic: relatedTopic(queue, `${work}.dlq`), configs: { ...SETTINGS, ...FOR_EVER }, ...size },
  ];
}

/**
 * Makes the topics of queues as far as they are missing, and waits until the broker knows of them. What
 * is there already is not changed; {@linkcode checkTopics} says whether it will do.
 *
 * @param options A URL, or the options of `kafka()`: brokers, login, `prefix` and `retryTiersMs` count.
 * @param queues Names of the queues.
 * @param size Partitions and replicas.
 * @throws {BabelQueueError} `invalid_option` when no topic can have such a name.
 * @throws {ConnectionError} when the broker refuses, or does not know of them after 30 s.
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
  const checked = checkOptions(size, { partitions: integer(1), replicas: integer(1) });
  await withClient(
    options,
    queues,
    (client, names) => createMissing(client, queues, { ...names, ...checked }),
  );
}

/** Checks options and names, connects, and disconnects after the work. */
function withClient<T>(
  options: string | KafkaOptions,
  queues: readonly string[],
  work: (client: KafkaClient, names: TopicOptions) => Promise<T>,
): Promise<T> {
  const broker = resolveOptions(options);
  const names = { retryTiersMs: broker.tiersMs, prefix: broker.prefix };
  if (!Array.isArray(queues)) refuseOption("queues", queues, "a list of names of queues");
  for (const queue of queues) topicsFor(queue, names);
  return withConnection(broker, async (connection) => {
    await connection.open();
    return await work(connection.client, names);
  });
}

/** The work of {@linkcode createTopics}, on a client that stays open. */
export async function createMissing(
  client: KafkaClient,
  queues: readonly string[],
  options: TopicOptions = {},
): Promise<void> {
  const wanted = queues.flatMap((queue) => topicsFor(queue, options));
  const doing = `create the topics of '${queues.join("', '")}'`;
  const missing = await whenReady(systemClock, async () => {
    const there = await client.partitions(wanted.map(({ topic }) => topic));
    return wanted.filter(({ topic }) => !there.has(topic));
  }).catch((error) => {
    throw connectionError(doing, error);
  });
  if (missing.length === 0) return;
  await client.createTopics(missing).catch((error) => {
    throw connectionError(doing, error);
  });
  await awaitTopics(client, missing.map(({ topic }) => topic));
}

/**
 * Looks for topics of queues that are missing, or whose settings would end a wait early or lose a
 * record: compaction on any of them, timestamps and retention of the work topic and the tiers.
 * Contract: K45.
 *
 * @param options A URL, or the options of `kafka()`.
 * @param queues Names of the queues.
 * @param needs `deadLetter: false` when the queues need no dead-letter topic.
 * @returns The faults; empty when there is none.
 * @throws {BabelQueueError} `invalid_option` when no topic can have such a name.
 * @throws {ConnectionError} when the broker refuses or does not answer.
 */
export async function checkTopics(
  options: string | KafkaOptions,
  queues: readonly string[],
  needs: { readonly deadLetter?: boolean } = {},
): Promise<TopicFinding[]> {
  const checked = checkOptions(needs, { deadLetter: flag });
  return await withClient(
    options,
    queues,
    (client, names) => findFaults(client, queues, { ...names, ...checked }),
  );
}

/** The work of {@linkcode checkTopics}, on a client that stays open. */
export async function findFaults(
  client: KafkaClient,
  queues: readonly string[],
  options: TopicOptions & { readonly deadLetter?: boolean },
): Promise<TopicFinding[]> {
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
    ...wanted.filter((topic) => !there.has(topic)).map((topic): TopicFinding => ({
      topic,
      code: "missing",
      message: `the topic '${topic}' does not exist`,
    })),
    ...existing.flatMap((topic) => {
      const settings: ReadonlyMap<string, string> = configs.get(topic) ?? new Map();
      const compacted = compactions(topic, settings);
      if (tiers.has(topic)) return [...compacted, ...findings(topic, settings, largestMs)];
      return work.has(topic) ? [...compacted, ...outdated(topic, settings)] : compacted;
    }),
  ];
}

function compactions(topic: string, configs: ReadonlyMap<string, string>): TopicFinding[] {
  const cleanup = configs.get("cleanup.policy") ?? "delete";
  if (!cleanup.includes("compact")) return [];
  const message =
    `the topic '${topic}' is compacted (cleanup.policy=${cleanup}): of the messages ` +
    "with one key only the last stays, and one without a key is refused; set cleanup.policy=delete";
  return [{ topic, code: "compact", message }];
}

/** A message that is published again long after it was made would be deleted as soon as it is written. */
function outdated(topic: string, configs: ReadonlyMap<string, string>): TopicFinding[] {
  const retentionMs = Number(configs.get("retention.ms") ?? -1);
  if (configs.get("message.timestamp.type") !== "CreateTime" || retentionMs < 0) return [];
  const message =
    `the topic '${topic}' keeps the time of a record as it was written, which is when its message was ` +
    `made, and records for ${retentionMs} ms: a message that is published again later than that is ` +
    "confirmed and deleted; set message.timestamp.type=LogAppendTime";
  return [{ topic, code: "createTime", message }];
}

function findings(
  topic: string,
  configs: ReadonlyMap<string, string>,
  largestMs: number,
): TopicFinding[] {
  const found: TopicFinding[] = [];
  const timestamps = configs.get("message.timestamp.type");
  if (timestamps !== undefined && timestamps !== "LogAppendTime") {
    const message =
      `the topic '${topic}' keeps the timestamps of the producer: a wait counted from an old one ` +
      "ends at once; set message.timestamp.type=LogAppendTime";
    found.push({ topic, code: "createTime", message });
  }
  const retentionMs = Number(configs.get("retention.ms") ?? -1);
  if (retentionMs >= 0 && retentionMs <= largestMs) {
    const message =
      `the topic '${topic}' keeps records for ${retentionMs} ms, which is no longer than the ` +
      `largest tier of ${largestMs} ms; raise retention.ms`;
    found.push({ topic, code: "retention", message });
  }
  return found;
}

/** Time-out for the brokers to know of topics that were made, in milliseconds. */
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
        `Cannot use the topic '${unknown}': the broker does not know of it ${CREATION_TIMEOUT_MS} ms after it was made`,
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
  throw new ConnectionError(`Cannot ${doing}: the topic '${topic}' does not exist`);
}
