/**
 * The client for Pulsar's admin API (HTTP). The transport uses it to read statistics and
 * policies, and to detect problems that producers and consumers cannot see themselves.
 *
 * - _The subscription_ is the one named by the transport's `subscription` option.
 * - An _entry_ is the broker's unit of storage and counting: one message, or one batch of them.
 * - The _backlog_ is the entries that the subscription has not acknowledged.
 * - A _permit_ is a consumer's request for one more message.
 * - An unpartitioned topic is treated as its own single partition.
 *
 * @module
 */

import { type Clock, type Fault, withTimeout } from "@bq/core/transport";
import type { ExpiryWarnings } from "./expiry_warnings.ts";
import { get, put } from "./http.ts";
import {
  AbsentError,
  connectionError,
  isRefusal,
  statusOf,
  TopicRefusal,
  unsupported,
} from "../errors.ts";
import { parsePositions, writeId } from "./ids.ts";
import type { PulsarReceived } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { InternalStats } from "./reader.ts";
import type { Topic } from "../connecting/topics.ts";

const REQUEST_TIMEOUT_MS = 10_000;
/** Maximum number of backlog entries that `nullValue` examines. Each costs one request. */
const NULL_VALUE_SEARCH_LIMIT = 200;

const EARLIEST_MESSAGE_ID = { ledgerId: -1, entryId: -1, partitionIndex: -1 };

const NO_ADMIN_URL_REASON = "the option 'adminUrl' is not set";

/** The broker's statistics for one consumer, combined over all partitions. */
export interface ConsumerStats {
  /** Number of messages that the broker has sent to the consumer. */
  readonly sent: number;
  /** The most unused permits that the consumer has on any partition. */
  readonly permits: number;
  /** True if the consumer has reached its limit of unacknowledged messages. */
  readonly blocked: boolean;
}

export interface SubscriptionState {
  readonly properties: Readonly<Record<string, string>>;
  /** The names of its consumers. */
  readonly consumers: readonly string[];
  /** The number of its unacknowledged entries. */
  readonly backlog: number;
}

/** The fields used from the broker's `stats` of one partition. */
export interface TopicStats {
  /** Keyed by the other clusters to which the topic is replicated. */
  readonly replication?: object;
  readonly subscriptions?: Readonly<Record<string, SubscriptionStats>>;
  readonly publishers?: readonly { accessMode?: string }[];
  readonly backlogSize?: number;
  readonly oldestBacklogMessageAgeSeconds?: number;
}

/** The fields used from one subscription's statistics on one partition. */
export interface SubscriptionStats {
  /** False for the temporary subscription of a Pulsar reader. */
  readonly isDurable?: boolean;
  readonly msgBacklog: number;
  readonly msgDelayed: number;
  /** Number of messages that wait for redelivery. */
  readonly msgInReplay?: number;
  /** Number of acknowledged ranges between unacknowledged messages. */
  readonly nonContiguousDeletedMessagesRanges?: number;
  /** Number of messages sent to consumers so far. */
  readonly msgOutCounter: number;
  readonly totalMsgExpired?: number;
  readonly unackedMessages: number;
  readonly type?: string;
  readonly subscriptionProperties?: Readonly<Record<string, string>>;
  readonly consumers: readonly {
    readonly consumerName: string;
    readonly availablePermits: number;
    readonly msgOutCounter: number;
    readonly blockedConsumerOnUnackedMsgs?: boolean;
  }[];
}

/**
 * Keyed by quota type: `message_age` limits the backlog's age, and the other type its size. At the
 * limit, `policy` evicts the oldest messages, rejects publishes, or makes them wait.
 */
export type BacklogQuotas = Record<
  string,
  { policy: string; limitSize: number; limitTime: number }
>;

/** Queries the admin API. Methods throw `unsupported` if the broker refuses the request. */
export class Admin {
  readonly #options: ResolvedOptions;
  readonly #clock: Clock;
  /** Aborted when the transport closes. */
  readonly #closed: AbortSignal;
  readonly #expiryWarnings: ExpiryWarnings;

  constructor(
    options: ResolvedOptions,
    clock: Clock,
    closed: AbortSignal,
    expiryWarnings: ExpiryWarnings,
  ) {
    this.#expiryWarnings = expiryWarnings;
    this.#options = options;
    this.#clock = clock;
    this.#closed = closed;
  }

  /** Returns the number of partitions, or 0 if the topic is unpartitioned or does not exist. */
  async partitions(topic: Topic, signal?: AbortSignal): Promise<number> {
    return (await this.#getTopicJson<{ partitions: number }>(topic, "partitions", signal))
      ?.partitions ?? 0;
  }

  /** Returns a consumer's statistics, or undefined if the broker does not list the consumer. */
  async consumer(
    topic: Topic,
    partitioned: boolean,
    name: string,
    signal: AbortSignal,
  ): Promise<ConsumerStats | undefined> {
    const matches = (await this.getStats(topic, partitioned, signal))
      .flatMap((stats) => this.findSubscription(stats)?.consumers ?? [])
      .filter(({ consumerName }) => consumerName === name);
    if (matches.length === 0) return undefined;
    return {
      sent: matches.reduce((sum, consumer) => sum + consumer.msgOutCounter, 0),
      permits: Math.max(...matches.map((consumer) => consumer.availablePermits)),
      blocked: matches.some((consumer) => consumer.blockedConsumerOnUnackedMsgs),
    };
  }

  /**
   * Finds the partitions that have messages waiting for redelivery, although every consumer is idle
   * and has permits.
   *
   * @returns A fingerprint of each such partition, which changes when it delivers a message.
   */
  async stuckPartitions(
    topic: Topic,
    partitioned: boolean,
    signal: AbortSignal,
  ): Promise<string[]> {
    return (await this.getStats(topic, partitioned, signal)).flatMap((partition, index) => {
      const stats = this.findSubscription(partition);
      if (!stats?.msgInReplay || stats.msgBacklog === 0 || stats.unackedMessages > 0) return [];
      const havePermits = stats.consumers.every(({ availablePermits }) => availablePermits > 0);
      return havePermits && stats.consumers.length > 0 ? [`${index} ${stats.msgOutCounter}`] : [];
    });
  }

  /** Counts each subscription's consumers and backlog. Undefined if the topic does not exist. */
  async subscriptionCounts(
    topic: Topic,
  ): Promise<ReadonlyMap<string, { consumers: number; backlog: number }> | undefined> {
    const partitioned = await this.partitions(topic) > 0;
    const partitions = await this.getStats(topic, partitioned, this.#closed);
    if (partitions.length === 0 && !partitioned) return undefined;
    const countsByName = new Map<string, { consumers: number; backlog: number }>();
    for (
      const [name, stats] of partitions.flatMap((each) => Object.entries(each.subscriptions ?? {}))
    ) {
      const { consumers = 0, backlog = 0 } = countsByName.get(name) ?? {};
      countsByName.set(name, {
        consumers: Math.max(consumers, stats.consumers.length),
        backlog: backlog + stats.msgBacklog,
      });
    }
    return countsByName;
  }

  /** Lists the topic's other subscriptions, except those of Pulsar readers and of compaction. */
  async otherSubscriptions(topic: Topic, signal: AbortSignal): Promise<string[]> {
    const partitions = await this.getStats(
      topic,
      await this.partitions(topic, signal) > 0,
      signal,
    );
    const names = partitions.flatMap(({ subscriptions = {} }) => Object.entries(subscriptions))
      .filter(([name, { isDurable }]) => isDurable !== false && name !== "__compaction")
      .map(([name]) => name);
    return [...new Set(names)].filter((name) => name !== this.#options.subscription).sort();
  }

  /** Counts the acknowledged ranges between unacknowledged messages. Maximum over partitions. */
  async acknowledgedRanges(topic: Topic): Promise<number> {
    const partitions = await this.getStats(topic, await this.partitions(topic) > 0, this.#closed);
    return Math.max(
      0,
      ...partitions.map((partition) =>
        this.findSubscription(partition)?.nonContiguousDeletedMessagesRanges ?? 0
      ),
    );
  }

  /** Returns the first partition, or the topic itself if it is unpartitioned. */
  async firstPartition(topic: Topic): Promise<Topic> {
    return (await this.listPartitions(topic))[0]!;
  }

  /** Reads the subscription's state on one partition. Returns undefined if it does not exist. */
  async subscriptionState(partition: Topic): Promise<SubscriptionState | undefined> {
    const stats = await this.getSubscriptionStats(partition, "stats");
    return stats && {
      properties: stats.subscriptionProperties ?? {},
      consumers: stats.consumers.map(({ consumerName }) => consumerName),
      backlog: stats.msgBacklog,
    };
  }

  /**
   * Replaces all of the subscription's properties, and returns whether the write succeeded.
   *
   * @param toleratesConflict The broker answers 500 to a write that overlaps another write. If this
   *   is true, the method then returns false instead of throwing.
   */
  async setProperties(
    topic: Topic,
    properties: Readonly<Record<string, string>>,
    toleratesConflict: boolean,
  ): Promise<boolean> {
    const subscription = encodeURIComponent(this.#options.subscription);
    const path = `/admin/v2/${topic.path}/subscription/${subscription}/properties`;
    const write = (signal: AbortSignal): Promise<void> =>
      put(this.#options, path, properties, signal);
    return await withTimeout(REQUEST_TIMEOUT_MS, this.#clock, this.#closed, write).then(
      () => true,
      (error) => {
        if (toleratesConflict && statusOf(error) === 500) return false;
        throw toAdminError(`update the subscription properties of '${topic.name}'`, error);
      },
    );
  }

  /**
   * True if, on every partition, no message is ready, some consumer is waiting for one, and no
   * other subscription or replication reads the topic. Consumers whose names start with
   * `ignoredPrefix` do not count.
   */
  async hasIdleConsumer(
    topic: Topic,
    ignoredPrefix: string,
    signal: AbortSignal,
  ): Promise<boolean> {
    const partitions = await this.getStats(
      topic,
      await this.partitions(topic, signal) > 0,
      signal,
    );
    return partitions.length > 0 && partitions.every((stats) => {
      const subscription = this.findSubscription(stats);
      const destinationCount = Object.keys({ ...stats.subscriptions, ...stats.replication }).length;
      return subscription !== undefined && destinationCount === 1 &&
        subscription.msgBacklog <= subscription.unackedMessages + subscription.msgDelayed &&
        subscription.consumers.some((consumer) =>
          consumer.availablePermits > 0 && !consumer.consumerName.startsWith(ignoredPrefix)
        );
    });
  }

  /**
   * Finds the oldest unacknowledged message with a null value, which the WebSocket service cannot
   * deliver. Skips `knownIds`, and cannot see inside batches.
   */
  async nullValue(
    topic: Topic,
    knownIds: ReadonlySet<unknown>,
    signal: AbortSignal,
  ): Promise<PulsarReceived | undefined> {
    const backlogPath = `subscription/${encodeURIComponent(this.#options.subscription)}/position`;
    for (let entry = 1; entry <= NULL_VALUE_SEARCH_LIMIT; entry++) {
      const { headers } = await this.#requestTopic(topic, `${backlogPath}/${entry}`, signal) ?? {};
      if (headers === undefined) return undefined;
      const header = (name: string): string | undefined =>
        headers.get(`x-pulsar-${name}`) ?? undefined;
      const [position] = parsePositions(header("message-id"));
      if (header("null-value") !== "true" || position === undefined) continue;
      const id = writeId(position);
      if (knownIds.has(id) || Number(header("num-batch-message")) > 1) continue;
      const properties = JSON.parse(header("property") ?? "{}");
      const key = header("partition-key");
      return { id, payload: new Uint8Array(), properties, key, redeliveryCount: 0 };
    }
    return undefined;
  }

  /** Returns the message size limit of the topic's own policy, or `Infinity` if it has none. */
  async maxMessageBytes(topic: Topic, signal: AbortSignal): Promise<number> {
    return await this.#getTopicJson<number>(topic, "maxMessageSize", signal) || Infinity;
  }

  /** True if the topic exists but has no subscription, replication or retention policy. */
  async discardsMessages(topic: Topic, signal: AbortSignal): Promise<boolean> {
    const partitions = await this.getStats(
      topic,
      await this.partitions(topic, signal) > 0,
      signal,
    );
    if (partitions.length === 0) return false;
    // A Pulsar reader's temporary subscription keeps nothing.
    const hasDestination = partitions.some(({ subscriptions = {}, replication = {} }) =>
      Object.values(subscriptions).some(({ isDurable }) => isDurable !== false) ||
      Object.keys(replication).length > 0
    );
    if (hasDestination) return false;
    type Retention = { retentionTimeInMinutes: number; retentionSizeInMB: number };
    const retention = await this.#tryPolicy<Retention>(topic, "retention", signal);
    return !retention?.retentionTimeInMinutes && !retention?.retentionSizeInMB;
  }

  /**
   * Finds the state or policy that makes a topic refuse producers. Skips unreadable policies.
   *
   * @param isConflict True if the handshake failed with 409, which points to the other producers or
   *   to a schema. Otherwise the candidates are a backlog quota and a terminated topic.
   */
  async findProducerRefusal(
    topic: Topic,
    isConflict: boolean,
    signal: AbortSignal,
  ): Promise<TopicRefusal | undefined> {
    const partitioned = await this.partitions(topic, signal) > 0;
    const partitions = await this.getStats(topic, partitioned, signal);
    if (isConflict) {
      const maxProducers = await this.#tryPolicy<number>(topic, "maxProducers", signal) || Infinity;
      const isFullOrExclusive = partitions.some(({ publishers = [] }) =>
        publishers.length >= maxProducers ||
        publishers.some(({ accessMode }) => accessMode !== "Shared")
      );
      if (isFullOrExclusive) return new TopicRefusal("producers");
      const needsSchema = await this.#tryPolicy<boolean>(topic, "schemaValidationEnforced", signal);
      return needsSchema ? new TopicRefusal("schema") : undefined;
    }
    const quotas = await this.#tryPolicy<BacklogQuotas>(topic, "backlogQuotaMap", signal) ?? {};
    for (const [type, { policy, limitSize, limitTime }] of Object.entries(quotas)) {
      // The age dates from the broker's last quota check, so an empty backlog can still have one.
      const isExceeded = partitions.some((
        { backlogSize = 0, oldestBacklogMessageAgeSeconds = 0 },
      ) =>
        type === "message_age"
          ? limitTime > 0 && backlogSize > 0 && oldestBacklogMessageAgeSeconds > limitTime
          : limitSize >= 0 && backlogSize > limitSize
      );
      if (!isExceeded || policy === "consumer_backlog_eviction") continue;
      return new TopicRefusal(policy === "producer_exception" ? "quota" : "quotaHold");
    }
    const partition = partitioned ? topic.partition(0) : topic;
    const stats = await this.#getTopicJson<{ state?: string }>(partition, "internalStats", signal);
    return stats?.state === "Terminated" ? new TopicRefusal("terminated") : undefined;
  }

  /** Returns the subscription's type, spelled as in the options, if it has any consumers. */
  async activeType(topic: Topic): Promise<string | undefined> {
    const [firstPartition] = await this.listPartitions(topic);
    const stats = await this.getSubscriptionStats(firstPartition!, "stats");
    return stats?.consumers.length ? stats.type?.replace("_", "") : undefined;
  }

  /** Fetches a partition's storage statistics. Undefined if the partition is missing. */
  internalStats(partition: Topic): Promise<InternalStats | undefined> {
    return this.#getTopicJson<InternalStats>(partition, "internalStats");
  }

  /** Counts all stored entries of the topic, whether acknowledged or not. */
  async countEntries(topic: Topic, partitioned: boolean): Promise<number> {
    type Stats = InternalStats & { partitions?: Record<string, InternalStats> };
    const stats = await this.#getTopicJson<Stats>(
      topic,
      `${partitioned ? "partitioned-" : ""}internalStats`,
    );
    return Object.values(stats?.partitions ?? [stats])
      .reduce((sum, partition) => sum + (partition?.numberOfEntries ?? 0), 0);
  }

  /** Lists the names of a topic's subscriptions. Returns undefined if the topic does not exist. */
  subscriptions(topic: Topic, signal?: AbortSignal): Promise<readonly string[] | undefined> {
    return this.#getTopicJson<string[]>(topic, "subscriptions", signal);
  }

  /**
   * Creates a subscription at the topic's earliest message.
   *
   * @throws {StatusError} if the broker refuses, with 409 if the subscription exists.
   */
  createSubscription(topic: Topic, name: string, signal: AbortSignal): Promise<void> {
    const path = `/admin/v2/${topic.path}/subscription/${encodeURIComponent(name)}`;
    return withTimeout(
      REQUEST_TIMEOUT_MS,
      this.#clock,
      signal,
      (deadline) => put(this.#options, path, EARLIEST_MESSAGE_ID, deadline),
    );
  }

  /** Returns the broker's major version, or `NaN` if the response is not a version. */
  async majorVersion(signal: AbortSignal): Promise<number> {
    const { text } = await this.#getWithTimeout("/admin/v2/brokers/version", signal);
    return Number(/^"?(\d+)\./.exec(text)?.[1]);
  }

  /** Lists the full names of the namespace's topics. `dateMs` is the broker's Unix time. */
  async topics(): Promise<{ readonly names: readonly string[]; readonly dateMs: number }> {
    const { tenant, namespace } = this.#options;
    const path = `/admin/v2/persistent/${encodeURIComponent(tenant)}/${
      encodeURIComponent(namespace)
    }`;
    const action = `list the topics of '${tenant}/${namespace}'`;
    if (this.#options.adminUrl === undefined) throw unsupported(action, NO_ADMIN_URL_REASON);
    try {
      const plainResponse = await this.#getWithTimeout(path);
      const partitionedResponse = await this.#getWithTimeout(`${path}/partitioned`);
      const partitionedNames = new Set<string>(JSON.parse(partitionedResponse.text));
      // The plain list also has each partition as a topic of its own.
      const unpartitionedNames = (JSON.parse(plainResponse.text) as string[])
        .filter((name) => !partitionedNames.has(name.replace(/-partition-\d+$/, "")));
      return {
        names: [...partitionedNames, ...unpartitionedNames],
        dateMs: Date.parse(partitionedResponse.headers.get("date") ?? ""),
      };
    } catch (error) {
      throw toAdminError(action, error);
    }
  }

  /** Returns the effective policy: the topic's, else the namespace's, else the broker's, if any. */
  policy<T>(topic: Topic, policy: string): Promise<T | undefined> {
    return this.#getTopicJson<T>(topic, `${policy}?applied=true`);
  }

  /**
   * Fetches a resource below `/admin/v2/`. Returns undefined for an empty response.
   *
   * @param action Completes "Cannot …" in error messages.
   */
  async resource<T>(action: string, path: string): Promise<T | undefined> {
    if (this.#options.adminUrl === undefined) throw unsupported(action, NO_ADMIN_URL_REASON);
    try {
      const { text } = await this.#getWithTimeout(`/admin/v2/${path}`);
      return text === "" ? undefined : JSON.parse(text) ?? undefined;
    } catch (error) {
      throw toAdminError(action, error);
    }
  }

  /** Lists the partitions, or the topic itself if it is unpartitioned. */
  async listPartitions(topic: Topic): Promise<readonly Topic[]> {
    const length = await this.partitions(topic);
    return length === 0 ? [topic] : Array.from({ length }, (_, index) => topic.partition(index));
  }

  /** Like `policy`, but returns undefined if the policy cannot be read. */
  #tryPolicy<T>(topic: Topic, policy: string, signal?: AbortSignal): Promise<T | undefined> {
    return this.#getTopicJson<T>(topic, `${policy}?applied=true`, signal).catch(() => undefined);
  }

  /** Fetches the statistics of every partition in one request. Empty if the topic is missing. */
  async getStats(
    topic: Topic,
    partitioned: boolean,
    signal: AbortSignal = this.#closed,
  ): Promise<readonly TopicStats[]> {
    type Stats = TopicStats & { partitions?: Record<string, TopicStats> };
    const stats = await this.#getTopicJson<Stats>(
      topic,
      partitioned ? "partitioned-stats" : "stats",
      signal,
    );
    const partitions = stats === undefined ? [] : Object.values(stats.partitions ?? [stats]);
    this.#reportExpired(topic, partitions);
    return partitions;
  }

  /** Fetches the subscription's statistics on one partition. Undefined if either is missing. */
  async getSubscriptionStats(
    topic: Topic,
    resource: "stats" | "stats?getPreciseBacklog=true",
  ): Promise<SubscriptionStats | undefined> {
    const stats = await this.#getTopicJson<TopicStats>(topic, resource) ?? {};
    this.#reportExpired(topic, [stats]);
    return this.findSubscription(stats);
  }

  #reportExpired(topic: Topic, partitions: readonly TopicStats[]): void {
    const count = partitions.reduce(
      (sum, partition) => sum + (this.findSubscription(partition)?.totalMsgExpired ?? 0),
      0,
    );
    this.#expiryWarnings.observe(topic, count);
  }

  findSubscription({ subscriptions = {} }: TopicStats): SubscriptionStats | undefined {
    const name = this.#options.subscription;
    return Object.hasOwn(subscriptions, name) ? subscriptions[name] : undefined;
  }

  /** Fetches a topic's JSON resource. Returns undefined if it is missing or empty. */
  async #getTopicJson<T>(
    topic: Topic,
    resource: string,
    signal: AbortSignal = this.#closed,
  ): Promise<T | undefined> {
    const text = (await this.#requestTopic(topic, resource, signal))?.text;
    try {
      return text ? JSON.parse(text) : undefined;
    } catch (error) {
      throw inspectionError(topic, error);
    }
  }

  async #requestTopic(
    topic: Topic,
    resource: string,
    signal: AbortSignal,
  ): Promise<Awaited<ReturnType<typeof get>> | undefined> {
    if (this.#options.adminUrl === undefined) {
      throw unsupported(`inspect '${topic.name}'`, NO_ADMIN_URL_REASON);
    }
    const path = `/admin/v2/${topic.path}/${resource}`;
    try {
      return await this.#getWithTimeout(path, signal);
    } catch (error) {
      if (error instanceof AbsentError) return undefined;
      throw inspectionError(topic, error);
    }
  }

  #getWithTimeout(path: string, signal: AbortSignal = this.#closed): ReturnType<typeof get> {
    return withTimeout(
      REQUEST_TIMEOUT_MS,
      this.#clock,
      signal,
      (deadline) => get(this.#options, path, deadline),
    );
  }
}

/** Returns the fault to report when {@linkcode Admin.discardsMessages} is true. */
export function noSubscriptionFault(topic: Topic): Fault {
  const message = `'${topic.name}' has no subscription and no retention policy, so the broker ` +
    "may discard its messages";
  const cure = "create the subscription, for example by starting a worker once";
  return { level: "error", message, cure };
}

/** Wraps the error of a failed request about a topic. */
export function inspectionError(topic: Topic, error: unknown): Error {
  return toAdminError(`inspect '${topic.name}'`, error);
}

function toAdminError(action: string, error: unknown): Error {
  return isRefusal(error)
    ? unsupported(action, (error as Error).message)
    : connectionError(action, error);
}
