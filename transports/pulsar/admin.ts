/**
 * Size, peek and the checks of a topic, from the broker's HTTP interface.
 *
 * @module
 */

import { type Clock, type Peeked, type QueueSize, withTimeout } from "@bq/core/transport";
import { getJson } from "./clients/http.ts";
import {
  connectionError,
  isRefusal,
  isUnsupported,
  NOT_FOUND,
  statusOf,
  unsupported,
} from "./errors.ts";
import type { ResolvedOptions } from "./options.ts";
import { type InternalStats, readBacklog } from "./reader.ts";
import type { Topic } from "./topics.ts";

/** Time-out of one request, in milliseconds. */
const REQUEST_TIMEOUT_MS = 10_000;
/** Messages of each partition that `size` reads to find the delayed ones. */
const MAX_INSPECTED = 1_000;

interface SubscriptionStats {
  readonly msgBacklog: number;
  readonly msgDelayed: number;
  readonly unackedMessages: number;
  readonly type?: string;
  readonly consumers: readonly { consumerName: string; availablePermits: number }[];
}

type BacklogQuotas = Record<string, { policy: string; limitSize: number; limitTime: number }>;

/** Asks the broker about topics. A method throws `unsupported` when the broker refuses the request. */
export class Admin {
  readonly #options: ResolvedOptions;
  readonly #clock: Clock;
  readonly #closing: AbortSignal;

  constructor(options: ResolvedOptions, clock: Clock, closing: AbortSignal) {
    this.#options = options;
    this.#clock = clock;
    this.#closing = closing;
  }

  /** The number of partitions; 0 for a topic without partitions, and for a missing topic. */
  async partitions(topic: Topic, signal?: AbortSignal): Promise<number> {
    return (await this.#get<{ partitions: number }>(topic, "partitions", signal))?.partitions ?? 0;
  }

  /** The permits that the broker has from a consumer; undefined when it does not know the consumer. */
  async permitsOf(topic: Topic, name: string, signal: AbortSignal): Promise<number | undefined> {
    const stats = await this.#subscription(topic, "stats", signal);
    return stats?.consumers.find(({ consumerName }) => consumerName === name)?.availablePermits;
  }

  /** The type of the subscription, while it has consumers. */
  async activeType(topic: Topic): Promise<string | undefined> {
    const [first] = await this.#parts(topic);
    const stats = await this.#subscription(first!, "stats");
    return stats?.consumers.length ? stats.type?.replace("_", "") : undefined;
  }

  /** Counts the backlog of the subscription; without a subscription, the entries of the topic. */
  async size(topic: Topic): Promise<QueueSize> {
    const size = { ready: 0, delayed: 0, inFlight: 0 };
    for (const part of await this.#parts(topic)) {
      const stats = await this.#subscription(part, "stats?getPreciseBacklog=true");
      const backlog = stats?.msgBacklog ??
        (await this.#get<InternalStats>(part, "internalStats"))?.numberOfEntries ?? 0;
      const inFlight = stats?.unackedMessages ?? 0;
      size.inFlight += inFlight;
      if (backlog <= inFlight) continue;
      // The broker counts a delayed message only after it has read it for a consumer.
      const states = await Array.fromAsync(this.#read([part], MAX_INSPECTED), ({ state }) => state)
        .catch((error) => isUnsupported(error) ? [] : Promise.reject(error));
      const seen = states.filter((state) => state === "delayed").length;
      const delayed = Math.min(Math.max(seen, stats?.msgDelayed ?? 0), backlog - inFlight);
      size.delayed += delayed;
      size.ready += backlog - inFlight - delayed;
    }
    return size;
  }

  /** Reads up to `max` messages of the backlog, and acknowledges none. */
  async *peek(topic: Topic, max: number): AsyncIterable<Peeked> {
    yield* this.#read(await this.#parts(topic), max);
  }

  /** Describes each policy that lets the broker drop messages. It skips policies that it cannot read. */
  async retentionWarnings(topic: Topic): Promise<readonly string[]> {
    // The applied policy is that of the topic, else of the namespace, else of the broker.
    const applied = <T>(policy: string): Promise<T | undefined> =>
      this.#get<T>(topic, `${policy}?applied=true`).catch(() => undefined);
    const [ttl = 0, quotas = {}, compaction = 0] = await Promise.all([
      applied<number>("messageTTL"),
      applied<BacklogQuotas>("backlogQuotaMap"),
      applied<number>("compactionThreshold"),
    ]);
    const evicts = Object.values(quotas).some(({ policy, limitSize, limitTime }) =>
      policy === "consumer_backlog_eviction" && Math.max(limitSize, limitTime) >= 0
    );
    return [
      ttl > 0 && `the broker drops messages of '${topic.name}' that wait for ${ttl} s (TTL)`,
      evicts && `the broker drops the oldest messages of '${topic.name}' at its backlog quota`,
      compaction > 0 &&
      `'${topic.name}' is compacted: the worker reads every message, but a retry copy replaces ` +
        "a newer message of its key in the compacted view",
    ].filter((warning) => warning !== false);
  }

  /** The partitions of a topic, or the topic itself. */
  async #parts(topic: Topic): Promise<readonly Topic[]> {
    const length = await this.partitions(topic);
    return length === 0 ? [topic] : Array.from({ length }, (_, index) => topic.partition(index));
  }

  async #subscription(
    topic: Topic,
    resource: string,
    signal?: AbortSignal,
  ): Promise<SubscriptionStats | undefined> {
    type Stats = { subscriptions?: Record<string, SubscriptionStats> };
    const { subscriptions = {} } = await this.#get<Stats>(topic, resource, signal) ?? {};
    const name = this.#options.subscription;
    return Object.hasOwn(subscriptions, name) ? subscriptions[name] : undefined;
  }

  async *#read(parts: readonly Topic[], max: number): AsyncIterable<Peeked> {
    const setup = { options: this.#options, clock: this.#clock, signal: this.#closing };
    let left = max;
    for (const topic of parts) {
      if (left <= 0) return;
      const stats = await this.#get<InternalStats>(topic, "internalStats");
      if (stats === undefined) continue;
      try {
        for await (const message of readBacklog({ ...setup, topic, stats })) {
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
    if (this.#options.adminUrl === undefined) {
      throw unsupported(`inspect '${topic.name}'`, "the option 'adminUrl' is not set");
    }
    const path = `/admin/v2/${topic.path}/${resource}`;
    try {
      return await withTimeout(
        REQUEST_TIMEOUT_MS,
        this.#clock,
        signal,
        (over) => getJson<T>(this.#options, path, over),
      );
    } catch (error) {
      if (statusOf(error) === NOT_FOUND) return undefined;
      throw inspectionError(topic, error);
    }
  }
}

function inspectionError(topic: Topic, error: unknown): Error {
  const doing = `inspect '${topic.name}'`;
  return isRefusal(error)
    ? unsupported(doing, (error as Error).message)
    : connectionError(doing, error);
}
