/**
 * Size, peek and the checks of a topic, from the broker's HTTP interface.
 *
 * @module
 */

import {
  type Clock,
  type Fault,
  Once,
  type Peeked,
  type QueueSize,
  withTimeout,
} from "@bq/core/transport";
import type { ExpiryWarnings } from "./expiry_warnings.ts";
import { get, put } from "./http.ts";
import {
  AbsentError,
  connectionError,
  isRefusal,
  isUnsupported,
  statusOf,
  TopicRefusal,
  unsupported,
} from "../errors.ts";
import { positionsIn, writeId } from "./ids.ts";
import type { PulsarReceived } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { type Cursor, cursorOf, type InternalStats, readBacklog } from "./reader.ts";
import type { Topic } from "../connecting/topics.ts";

/** Timeout of one request, in milliseconds. */
const REQUEST_TIMEOUT_MS = 10_000;
/** Messages of each partition that `size` reads to find the delayed ones. */
const MAX_INSPECTED = 1_000;
/** Unacknowledged messages among which one with a null value is looked for. Each costs a request. */
const MAX_SEARCHED = 200;

const NO_ADMIN_URL = "the option 'adminUrl' is not set";

/** What the broker knows of one consumer, over all partitions. */
export interface ConsumerStats {
  /** Number of messages that the broker has sent to it. */
  readonly sent: number;
  readonly permits: number;
  /** True at its limit of unacknowledged messages. */
  readonly blocked: boolean;
}

/** A subscription at one moment. */
export interface SubscriptionState {
  readonly properties: Readonly<Record<string, string>>;
  /** The names of its consumers. */
  readonly consumers: readonly string[];
  /** The number of its unacknowledged entries. */
  readonly backlog: number;
}

interface TopicStats {
  readonly replication?: object;
  readonly subscriptions?: Readonly<Record<string, SubscriptionStats>>;
  readonly publishers?: readonly { accessMode?: string }[];
  readonly backlogSize?: number;
  readonly oldestBacklogMessageAgeSeconds?: number;
}

interface SubscriptionStats {
  /** False for that of a reader. */
  readonly isDurable?: boolean;
  readonly msgBacklog: number;
  readonly msgDelayed: number;
  readonly msgInReplay?: number;
  readonly nonContiguousDeletedMessagesRanges?: number;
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

type BacklogQuotas = Record<string, { policy: string; limitSize: number; limitTime: number }>;

/** Asks the broker about topics. A method throws `unsupported` when the broker refuses the request. */
export class Admin {
  readonly #options: ResolvedOptions;
  readonly #clock: Clock;
  readonly #closing: AbortSignal;
  readonly #warn: (message: string) => void;
  readonly #expiryWarnings: ExpiryWarnings;
  /** The topics whose count was reported as too low. */
  readonly #undercounted: Once = new Once();

  constructor(
    options: ResolvedOptions,
    clock: Clock,
    closing: AbortSignal,
    warn: (message: string) => void,
    expiryWarnings: ExpiryWarnings,
  ) {
    this.#expiryWarnings = expiryWarnings;
    this.#warn = warn;
    this.#options = options;
    this.#clock = clock;
    this.#closing = closing;
  }

  /** The number of partitions; 0 for a topic without partitions, and for a missing topic. */
  async partitions(topic: Topic, signal?: AbortSignal): Promise<number> {
    return (await this.#get<{ partitions: number }>(topic, "partitions", signal))?.partitions ?? 0;
  }

  /** The statistics of a consumer; undefined when the broker does not know it. */
  async consumer(
    topic: Topic,
    partitioned: boolean,
    name: string,
    signal: AbortSignal,
  ): Promise<ConsumerStats | undefined> {
    const found = (await this.#stats(topic, partitioned, signal))
      .flatMap((stats) => this.#own(stats)?.consumers ?? [])
      .filter(({ consumerName }) => consumerName === name);
    if (found.length === 0) return undefined;
    return {
      sent: found.reduce((sum, one) => sum + one.msgOutCounter, 0),
      permits: Math.max(...found.map((one) => one.availablePermits)),
      blocked: found.some((one) => one.blockedConsumerOnUnackedMsgs),
    };
  }

  /**
   * Finds the partitions whose replay queue has messages although every consumer is idle and asks for more.
   *
   * @returns A text for each, which changes when it delivers a message.
   */
  async stuckParts(topic: Topic, partitioned: boolean, signal: AbortSignal): Promise<string[]> {
    return (await this.#stats(topic, partitioned, signal)).flatMap((part, index) => {
      const own = this.#own(part);
      if (!own?.msgInReplay || own.msgBacklog === 0 || own.unackedMessages > 0) return [];
      const allAsk = own.consumers.every(({ availablePermits }) => availablePermits > 0);
      return allAsk && own.consumers.length > 0 ? [`${index} ${own.msgOutCounter}`] : [];
    });
  }

  /** Returns the subscriptions of a topic by name; undefined when there is no such topic. */
  async readers(
    topic: Topic,
  ): Promise<ReadonlyMap<string, { consumers: number; backlog: number }> | undefined> {
    const partitioned = await this.partitions(topic) > 0;
    const parts = await this.#stats(topic, partitioned, this.#closing);
    if (parts.length === 0 && !partitioned) return undefined;
    const readers = new Map<string, { consumers: number; backlog: number }>();
    for (const [name, one] of parts.flatMap((part) => Object.entries(part.subscriptions ?? {}))) {
      const { consumers = 0, backlog = 0 } = readers.get(name) ?? {};
      readers.set(name, {
        consumers: Math.max(consumers, one.consumers.length),
        backlog: backlog + one.msgBacklog,
      });
    }
    return readers;
  }

  /** Returns the names of the other subscriptions of a topic, without those of readers and of the broker itself. */
  async otherSubscriptions(topic: Topic, signal: AbortSignal): Promise<string[]> {
    const parts = await this.#stats(topic, await this.partitions(topic, signal) > 0, signal);
    const names = parts.flatMap(({ subscriptions = {} }) => Object.entries(subscriptions))
      .filter(([name, { isDurable }]) => isDurable !== false && name !== "__compaction")
      .map(([name]) => name);
    return [...new Set(names)].filter((name) => name !== this.#options.subscription).sort();
  }

  /** The most ranges of acknowledged messages that lie between unacknowledged ones in one partition. */
  async acknowledgedRanges(topic: Topic): Promise<number> {
    const parts = await this.#stats(topic, await this.partitions(topic) > 0, this.#closing);
    return Math.max(
      0,
      ...parts.map((part) => this.#own(part)?.nonContiguousDeletedMessagesRanges ?? 0),
    );
  }

  /** The first partition of a topic, or the topic itself. */
  async firstPartition(topic: Topic): Promise<Topic> {
    return (await this.#parts(topic))[0]!;
  }

  /** Reads the subscription of a topic without partitions, or of one partition; undefined when it does not exist. */
  async subscriptionState(part: Topic): Promise<SubscriptionState | undefined> {
    const stats = await this.#subscription(part, "stats");
    return stats && {
      properties: stats.subscriptionProperties ?? {},
      consumers: stats.consumers.map(({ consumerName }) => consumerName),
      backlog: stats.msgBacklog,
    };
  }

  /**
   * Replaces all properties of that subscription. The broker answers 500 to a write that overlaps another.
   *
   * @param mayOverlap True returns false for that answer, instead of throwing.
   */
  async setProperties(
    topic: Topic,
    properties: Readonly<Record<string, string>>,
    mayOverlap: boolean,
  ): Promise<boolean> {
    const subscription = encodeURIComponent(this.#options.subscription);
    const path = `/admin/v2/${topic.path}/subscription/${subscription}/properties`;
    const write = (over: AbortSignal): Promise<void> => put(this.#options, path, properties, over);
    return await withTimeout(REQUEST_TIMEOUT_MS, this.#clock, this.#closing, write).then(
      () => true,
      (error) => {
        if (mayOverlap && statusOf(error) === 500) return false;
        throw failure(`write the properties of the subscription of '${topic.name}'`, error);
      },
    );
  }

  /**
   * True when a consumer waits in vain, and nobody beside this subscription reads the topic.
   *
   * @param except The beginning of the name of a consumer that does not count.
   */
  async hasIdleConsumer(topic: Topic, except: string, signal: AbortSignal): Promise<boolean> {
    const parts = await this.#stats(topic, await this.partitions(topic, signal) > 0, signal);
    return parts.length > 0 && parts.every((stats) => {
      const own = this.#own(stats);
      const readers = Object.keys({ ...stats.subscriptions, ...stats.replication }).length;
      return own !== undefined && readers === 1 &&
        own.msgBacklog <= own.unackedMessages + own.msgDelayed &&
        own.consumers.some((one) =>
          one.availablePermits > 0 && !one.consumerName.startsWith(except)
        );
    });
  }

  /** The oldest unacknowledged message with a null value whose id is not in `known`. It sees none in a batch. */
  async nullValue(
    topic: Topic,
    known: ReadonlySet<unknown>,
    signal: AbortSignal,
  ): Promise<PulsarReceived | undefined> {
    const backlog = `subscription/${encodeURIComponent(this.#options.subscription)}/position`;
    for (let nth = 1; nth <= MAX_SEARCHED; nth++) {
      const { headers } = await this.#request(topic, `${backlog}/${nth}`, signal) ?? {};
      if (headers === undefined) return undefined;
      const header = (name: string): string | undefined =>
        headers.get(`x-pulsar-${name}`) ?? undefined;
      const [position] = positionsIn(header("message-id"));
      if (header("null-value") !== "true" || position === undefined) continue;
      const id = writeId(position);
      if (known.has(id) || Number(header("num-batch-message")) > 1) continue;
      const properties = JSON.parse(header("property") ?? "{}");
      const key = header("partition-key");
      return { id, payload: new Uint8Array(), properties, key, redeliveryCount: 0 };
    }
    return undefined;
  }

  /** The limit of the topic's own policy on a message, in bytes. */
  async maxMessageBytes(topic: Topic, signal: AbortSignal): Promise<number> {
    return await this.#get<number>(topic, "maxMessageSize", signal) || Infinity;
  }

  /** True when no subscription and no retention policy keeps the messages of the topic. */
  async keepsNothing(topic: Topic, signal: AbortSignal): Promise<boolean> {
    const parts = await this.#stats(topic, await this.partitions(topic, signal) > 0, signal);
    if (parts.length === 0) return false;
    if (parts.some(({ subscriptions = {} }) => Object.keys(subscriptions).length > 0)) return false;
    type Retention = { retentionTimeInMinutes: number; retentionSizeInMB: number };
    const retention = await this.#applied<Retention>(topic, "retention", signal);
    return !retention?.retentionTimeInMinutes && !retention?.retentionSizeInMB;
  }

  /**
   * Finds the state or policy for which a topic takes no producer. It skips what it cannot read.
   *
   * @param conflict True when the handshake was answered with 409.
   */
  async refusal(
    topic: Topic,
    conflict: boolean,
    signal: AbortSignal,
  ): Promise<TopicRefusal | undefined> {
    const partitioned = await this.partitions(topic, signal) > 0;
    const parts = await this.#stats(topic, partitioned, signal);
    if (conflict) {
      const max = await this.#applied<number>(topic, "maxProducers", signal) || Infinity;
      const busy = parts.some(({ publishers = [] }) =>
        publishers.length >= max || publishers.some(({ accessMode }) => accessMode !== "Shared")
      );
      if (busy) return new TopicRefusal("producers");
      const enforced = await this.#applied<boolean>(topic, "schemaValidationEnforced", signal);
      return enforced ? new TopicRefusal("schema") : undefined;
    }
    const quotas = await this.#applied<BacklogQuotas>(topic, "backlogQuotaMap", signal) ?? {};
    for (const [type, { policy, limitSize, limitTime }] of Object.entries(quotas)) {
      const exceeded = parts.some(({ backlogSize = 0, oldestBacklogMessageAgeSeconds = 0 }) =>
        type === "message_age"
          ? limitTime > 0 && oldestBacklogMessageAgeSeconds > limitTime
          : limitSize >= 0 && backlogSize > limitSize
      );
      if (!exceeded || policy === "consumer_backlog_eviction") continue;
      return new TopicRefusal(policy === "producer_exception" ? "quota" : "quotaHold");
    }
    const first = partitioned ? topic.partition(0) : topic;
    const internal = await this.#get<{ state?: string }>(first, "internalStats", signal);
    return internal?.state === "Terminated" ? new TopicRefusal("terminated") : undefined;
  }

  /** The type of the subscription, while it has consumers. */
  async activeType(topic: Topic): Promise<string | undefined> {
    const [first] = await this.#parts(topic);
    const stats = await this.#subscription(first!, "stats");
    return stats?.consumers.length ? stats.type?.replace("_", "") : undefined;
  }

  /** Counts the backlog of the subscription; without a subscription, the entries of the topic. */
  async size(topic: Topic, gaps: boolean = false): Promise<QueueSize> {
    const size = { ready: 0, delayed: 0, inFlight: 0 };
    const unknown = new Set<"delayed" | "inFlight">();
    for (const part of await this.#parts(topic)) {
      const stats = await this.#subscription(part, "stats?getPreciseBacklog=true");
      const backlog = stats?.msgBacklog ??
        (await this.#get<InternalStats>(part, "internalStats"))?.numberOfEntries;
      if (backlog === undefined) {
        if (gaps && part === topic) return { ...size, missing: true };
        continue;
      }
      const inFlight = stats?.unackedMessages ?? 0;
      size.inFlight += inFlight;
      if (backlog <= inFlight) continue;
      if (stats && hidesInFlight(stats)) unknown.add("inFlight");
      // The broker counts a delayed message only after it has read it for a consumer.
      let hasBatches = false;
      const states = await Array.fromAsync(this.#read([part], MAX_INSPECTED), ({ id, state }) => {
        hasBatches ||= cursorOf(topic.name, id!).index > 0;
        return state;
      }).catch((error) => isUnsupported(error) ? [] : Promise.reject(error));
      const sawAll = states.length > 0 && states.length < MAX_INSPECTED;
      // The broker counts a batch as one message, and so does a snapshot. A tool gets the messages that were read.
      const waiting = (gaps && hasBatches ? Math.max(backlog, states.length) : backlog) - inFlight;
      if (gaps && hasBatches && !sawAll) this.#warnOfBatches(topic);
      const seen = states.filter((state) => state === "delayed").length;
      const delayed = Math.min(Math.max(seen, stats?.msgDelayed ?? 0), waiting);
      size.delayed += delayed;
      size.ready += waiting - delayed;
      if (!sawAll && delayed < waiting) unknown.add("delayed");
    }
    return gaps ? { ...size, unknown: [...unknown] } : size;
  }

  /** Counts from the broker's statistics alone, with the same requests for any number of partitions. */
  async cheapSize(topic: Topic): Promise<QueueSize> {
    const partitioned = await this.partitions(topic) > 0;
    const parts = await this.#stats(topic, partitioned, this.#closing);
    if (parts.length === 0) return { ready: 0, delayed: 0, inFlight: 0, missing: true };
    const own = parts.flatMap((stats) => this.#own(stats) ?? []);
    const sum = (count: "msgBacklog" | "msgDelayed" | "unackedMessages"): number =>
      own.reduce((total, stats) => total + stats[count], 0);
    const backlog = own.length > 0 ? sum("msgBacklog") : await this.#entries(topic, partitioned);
    const inFlight = sum("unackedMessages");
    const waiting = Math.max(0, backlog - inFlight);
    const delayed = Math.min(sum("msgDelayed"), waiting);
    const unknown = waiting > 0 && own.some(hidesInFlight) ? ["inFlight" as const] : [];
    const limitation = "Pulsar counts a batch as one message, and a delayed message as ready " +
      "until it has read it for a consumer";
    return {
      ready: waiting - delayed,
      delayed,
      inFlight,
      unknown,
      ...(waiting > delayed && { limitation }),
    };
  }

  async #entries(topic: Topic, partitioned: boolean): Promise<number> {
    type Stats = InternalStats & { partitions?: Record<string, InternalStats> };
    const stats = await this.#get<Stats>(
      topic,
      `${partitioned ? "partitioned-" : ""}internalStats`,
    );
    return Object.values(stats?.partitions ?? [stats])
      .reduce((sum, part) => sum + (part?.numberOfEntries ?? 0), 0);
  }

  #warnOfBatches({ name }: Topic): void {
    if (!this.#undercounted.first(name)) return;
    this.#warn(
      `'${name}' may have more messages than its count, as the broker counts a batch as one`,
    );
  }

  /** Reads up to `max` messages of the backlog, and acknowledges none. */
  async *peek(topic: Topic, max: number, after?: Cursor): AsyncIterable<Peeked> {
    const onShort = (): void =>
      this.#warn(
        `browsing '${topic.name}' ends before its last entry; unless that is a marker of the ` +
          "broker, messages are missing",
      );
    yield* this.#read(await this.#parts(topic), max, after, onShort);
  }

  /** The names of the subscriptions of a topic; undefined when the topic does not exist. */
  subscriptions(topic: Topic): Promise<readonly string[] | undefined> {
    return this.#get<string[]>(topic, "subscriptions");
  }

  /** The full names of the topics of the namespace, and the time of the broker in Unix milliseconds. */
  async topics(): Promise<{ readonly names: readonly string[]; readonly dateMs: number }> {
    const { tenant, namespace } = this.#options;
    const path = `/admin/v2/persistent/${encodeURIComponent(tenant)}/${
      encodeURIComponent(namespace)
    }`;
    const doing = `list the topics of '${tenant}/${namespace}'`;
    if (this.#options.adminUrl === undefined) throw unsupported(doing, NO_ADMIN_URL);
    try {
      const [plain, partitioned] = [
        await this.#fetch(path),
        await this.#fetch(`${path}/partitioned`),
      ];
      const parents = new Set<string>(JSON.parse(partitioned.text));
      const others = (JSON.parse(plain.text) as string[])
        .filter((name) => !parents.has(name.replace(/-partition-\d+$/, "")));
      return {
        names: [...parents, ...others],
        dateMs: Date.parse(partitioned.headers.get("date") ?? ""),
      };
    } catch (error) {
      throw failure(doing, error);
    }
  }

  /** Describes each policy that lets the broker drop messages. It skips policies that it cannot read, unless `strict`. */
  async retentionFaults(topic: Topic, strict: boolean = false): Promise<readonly Fault[]> {
    const read = <T>(policy: string): Promise<T | undefined> =>
      strict ? this.policy<T>(topic, policy) : this.#applied<T>(topic, policy);
    const [ttl = 0, quotas = {}, compaction = 0] = await Promise.all([
      read<number>("messageTTL"),
      read<BacklogQuotas>("backlogQuotaMap"),
      read<number>("compactionThreshold"),
    ]);
    const evicts = Object.values(quotas).some(({ policy, limitSize, limitTime }) =>
      policy === "consumer_backlog_eviction" && Math.max(limitSize, limitTime) >= 0
    );
    const warning = (message: string, cure: string): Fault => ({ level: "warning", message, cure });
    return [
      ttl > 0 &&
      warning(
        `the broker drops messages of '${topic.name}' that wait for ${ttl} s (TTL)`,
        "set its message TTL to 0",
      ),
      evicts &&
      warning(
        `the broker drops the oldest messages of '${topic.name}' at its backlog quota`,
        "set the policy of the quota to producer_exception",
      ),
      compaction > 0 && warning(
        `'${topic.name}' is compacted: the worker reads every message, but a retry copy replaces ` +
          "a newer message of its key in the compacted view",
        "set its compaction threshold to 0",
      ),
    ].filter((fault) => fault !== false);
  }

  /** The policy of the topic, else of the namespace, else of the broker; undefined when none is set. */
  policy<T>(topic: Topic, policy: string): Promise<T | undefined> {
    return this.#get<T>(topic, `${policy}?applied=true`);
  }

  /** Gets any resource below `/admin/v2/`; undefined for an empty answer. */
  async resource<T>(doing: string, path: string): Promise<T | undefined> {
    if (this.#options.adminUrl === undefined) throw unsupported(doing, NO_ADMIN_URL);
    try {
      const { text } = await this.#fetch(`/admin/v2/${path}`);
      return text === "" ? undefined : JSON.parse(text) ?? undefined;
    } catch (error) {
      throw failure(doing, error);
    }
  }

  /** The partitions of a topic, or the topic itself. */
  async #parts(topic: Topic): Promise<readonly Topic[]> {
    const length = await this.partitions(topic);
    return length === 0 ? [topic] : Array.from({ length }, (_, index) => topic.partition(index));
  }

  /** The policy of the topic, else of the namespace, else of the broker; undefined when it cannot be read. */
  #applied<T>(topic: Topic, policy: string, signal?: AbortSignal): Promise<T | undefined> {
    return this.#get<T>(topic, `${policy}?applied=true`, signal).catch(() => undefined);
  }

  /** The statistics of each partition, or of the topic itself, in one request. */
  async #stats(
    topic: Topic,
    partitioned: boolean,
    signal: AbortSignal,
  ): Promise<readonly TopicStats[]> {
    type Stats = TopicStats & { partitions?: Record<string, TopicStats> };
    const stats = await this.#get<Stats>(
      topic,
      partitioned ? "partitioned-stats" : "stats",
      signal,
    );
    const parts = stats === undefined ? [] : Object.values(stats.partitions ?? [stats]);
    this.#reportExpired(topic, parts);
    return parts;
  }

  async #subscription(topic: Topic, resource: string): Promise<SubscriptionStats | undefined> {
    const stats = await this.#get<TopicStats>(topic, resource) ?? {};
    this.#reportExpired(topic, [stats]);
    return this.#own(stats);
  }

  #reportExpired(topic: Topic, parts: readonly TopicStats[]): void {
    const count = parts.reduce((sum, part) => sum + (this.#own(part)?.totalMsgExpired ?? 0), 0);
    this.#expiryWarnings.observe(topic, count);
  }

  #own({ subscriptions = {} }: TopicStats): SubscriptionStats | undefined {
    const name = this.#options.subscription;
    return Object.hasOwn(subscriptions, name) ? subscriptions[name] : undefined;
  }

  async *#read(
    parts: readonly Topic[],
    max: number,
    from?: Cursor,
    onShort?: () => void,
  ): AsyncIterable<Peeked> {
    const setup = { options: this.#options, clock: this.#clock, signal: this.#closing, onShort };
    let left = max;
    for (const [part, topic] of parts.entries()) {
      if (left <= 0) return;
      if (from !== undefined && part < from.part) continue;
      const after = part === from?.part ? from : undefined;
      const stats = await this.#get<InternalStats>(topic, "internalStats");
      if (stats === undefined) continue;
      try {
        for await (const message of readBacklog({ ...setup, topic, stats, part, after })) {
          yield message;
          if (--left <= 0) return;
        }
      } catch (error) {
        throw inspectionError(topic, error);
      }
    }
  }

  /** Gets a resource of a topic; undefined when the topic does not exist. */
  async #get<T>(
    topic: Topic,
    resource: string,
    signal: AbortSignal = this.#closing,
  ): Promise<T | undefined> {
    const text = (await this.#request(topic, resource, signal))?.text;
    try {
      return text ? JSON.parse(text) : undefined;
    } catch (error) {
      throw inspectionError(topic, error);
    }
  }

  async #request(
    topic: Topic,
    resource: string,
    signal: AbortSignal,
  ): Promise<Awaited<ReturnType<typeof get>> | undefined> {
    if (this.#options.adminUrl === undefined) {
      throw unsupported(`inspect '${topic.name}'`, NO_ADMIN_URL);
    }
    const path = `/admin/v2/${topic.path}/${resource}`;
    try {
      return await this.#fetch(path, signal);
    } catch (error) {
      if (error instanceof AbsentError) return undefined;
      throw inspectionError(topic, error);
    }
  }

  #fetch(path: string, signal: AbortSignal = this.#closing): ReturnType<typeof get> {
    return withTimeout(
      REQUEST_TIMEOUT_MS,
      this.#clock,
      signal,
      (over) => get(this.#options, path, over),
    );
  }
}

/** The fault of a topic for which {@linkcode Admin.keepsNothing} is true. */
export function noSubscription(topic: Topic): Fault {
  const message = `'${topic.name}' has no subscription and no retention policy, so the broker ` +
    "may discard its messages";
  return { level: "error", message, cure: "start a worker once, or create the subscription" };
}

function inspectionError(topic: Topic, error: unknown): Error {
  return failure(`inspect '${topic.name}'`, error);
}

function failure(doing: string, error: unknown): Error {
  return isRefusal(error)
    ? unsupported(doing, (error as Error).message)
    : connectionError(doing, error);
}

/** Only the shared types count unacknowledged messages. */
function hidesInFlight({ consumers, type }: SubscriptionStats): boolean {
  return consumers.length > 0 && !type?.endsWith("Shared");
}
