/**
 * A member of a consumer group on a consumer of `kafkajs`.
 *
 * @module
 */

import { firstOf, isBytes, sleep, withTimeout } from "@bq/core/transport";
import type {
  ConsumerSetup,
  IncomingRecord,
  KafkaConsumer,
  PartitionCommit,
  PartitionOffset,
  RecordHeaders,
  TopicPartition,
} from "../../client.ts";
import type {
  KafkajsBatchPayload,
  KafkajsConsumer as Consumer,
  KafkajsLike,
  KafkajsOffsets,
  KafkajsRecord,
} from "./types.ts";
import { keyOf, partitionOf } from "../../records/partitions.ts";
import {
  BatchReader,
  type FetchedRecords,
  LOOK_INTERVAL_MS,
  type RawRecords,
} from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import { kafkajsAssigners, type MemberFormats } from "./assigners.ts";
import { type KafkajsCluster, leaderlessOf, rangeOf, type TopicMetadata } from "./cluster.ts";
import { followCoordinator, type GroupCoordinator } from "./internals/coordinator.ts";
import { fetchUntil } from "./internals/mod.ts";
import type { Session } from "./session.ts";
import { loadKafkajs, registerCodecs } from "./load.ts";

/**
 * Time that a batch may keep the client from fetching before its partition is paused instead, in
 * milliseconds. The client fetches from a paused partition only after the fetch that is under way, which can take
 * `maxWaitMs`. So a large batch gets a millisecond for each record, up to that time: a fast worker never runs dry.
 */
const GRACE_MS = 20;
/** Age at which it asks again for the partitions of a topic: the member joins again when there are more. */
const METADATA_MAX_AGE_MS = 30_000;
/** Wait for a member that could not be started, in milliseconds. */
const LEAVE_TIMEOUT_MS = 10_000;

interface JoinEvent {
  readonly memberId: string;
  readonly memberAssignment: Readonly<Record<string, readonly number[]>>;
}

/** A member of a group, on `kafkajs`. */
export class KafkajsMember implements KafkaConsumer {
  readonly #setup: ConsumerSetup;
  readonly #consumer: Consumer;
  readonly #closed: AbortSignal;
  /** Which partitions wait for room, by name; this object's own, since the client forgets it or keeps it too long. */
  readonly #full: Map<string, Promise<void>> = new Map();
  #cluster: KafkajsCluster | undefined;
  #coordinator: GroupCoordinator | undefined;
  #partitions: readonly TopicPartition[] = [];
  /** How often a topic was found to be a new one. */
  #renewals = 0;
  #reader: BatchReader | undefined;
  #formats: MemberFormats | undefined;
  #commit: ((offsets: KafkajsOffsets) => Promise<void>) | undefined;
  readonly #committing: Set<Promise<void>> = new Set();
  #started: PromiseWithResolvers<void> | undefined;
  /** True while it waits for the group, which can take longer than a session and needs no heartbeat. */
  #isJoining = true;
  /** True from a join until a fetch has ended. The client reads the offsets as the first step of that fetch. */
  #isLocating = false;
  readonly #ended: AbortController = new AbortController();

  /**
   * @param kafka The `Kafka`.
   * @param setup Group, topics and callbacks.
   * @param session Ends its connections.
   */
  constructor(kafka: KafkajsLike, setup: ConsumerSetup, session: Session) {
    this.#setup = setup;
    this.#closed = session.ended;
    const hooked = session.kafka(kafka, {
      read: (from, raw) => this.#read(from, raw),
      outOfRange: (place) => this.#relocate(place),
      topicIds: true,
      refreshed: (topics) => this.#looked(topics),
      skipLeaderless: true,
      offsetRetentionMs: setup.offsetRetentionMs,
      made: (cluster) => {
        this.#cluster = cluster;
        fetchUntil(cluster, this.#ended.signal);
        this.#coordinator = followCoordinator(cluster, {
          groupId: setup.groupId,
          clock: setup.clock,
          ended: this.#ended.signal,
          beforeJoin: async () => {
            this.#isJoining = true;
            await setup.events.joining?.();
          },
        });
      },
    });
    this.#consumer = hooked.consumer({
      metadataMaxAge: METADATA_MAX_AGE_MS,
      groupId: setup.groupId,
      partitionAssigners: kafkajsAssigners(() => this.#formats!),
      sessionTimeout: setup.sessionTimeoutMs,
      rebalanceTimeout: setup.rebalanceTimeoutMs,
      heartbeatInterval: setup.heartbeatIntervalMs,
      maxWaitTimeInMs: setup.maxWaitMs,
      maxBytesPerPartition: setup.maxBytesPerPartition,
      allowAutoTopicCreation: false,
      // The membership starts another consumer; a restart by the client itself is never in time.
      retry: { ...session.retry(), restartOnFailure: () => Promise.resolve(false) },
    });
    this.#consumer.on("consumer.group_join", ({ payload }) => this.#joined(payload as JoinEvent));
    this.#consumer.on("consumer.rebalancing", () => this.#isJoining = true);
    this.#consumer.on("consumer.fetch", () => {
      if (this.#isLocating && !this.#over) setup.events.located?.();
      this.#isLocating = false;
    });
    this.#consumer.on(
      "consumer.crash",
      ({ payload }) => this.#failed((payload as { error: Error }).error),
    );
  }

  get #over(): boolean {
    return this.#ended.signal.aborted;
  }

  async start(): Promise<void> {
    const started = Promise.withResolvers<void>();
    started.promise.catch(() => {});
    this.#started = started;
    void this.#watch();
    try {
      await Promise.race([started.promise, this.#run().then(() => started.promise)]);
    } catch (error) {
      this.#ended.abort();
      await sleep(this.#setup.clock, LEAVE_TIMEOUT_MS, this.#consumer.disconnect());
      void this.#disconnectAgain();
      throw error;
    }
  }

  async #run(): Promise<void> {
    this.#reader = new BatchReader(this.#setup, await loadCodecs());
    this.#formats = (await loadKafkajs()).AssignerProtocol;
    // For what the client reads by itself.
    await registerCodecs();
    await this.#consumer.connect();
    await this.#consumer.subscribe({ topics: [...this.#setup.topics], fromBeginning: true });
    await this.#consumer.run({
      autoCommit: false,
      eachBatchAutoResolve: false,
      partitionsConsumedConcurrently: 64,
      eachBatch: (payload) => this.#batch(payload),
    });
  }

  async commit(offsets: readonly PartitionCommit[]): Promise<void> {
    // The client's other way to commit tries again by itself, as whatever member it is by then.
    const committing = (this.#commit ?? this.#commitMove)({
      topics: offsets.map(({ topic, partition, offset, metadata }) => ({
        topic,
        partitions: [{ partition, offset: `${offset}`, metadata: metadata || null }],
      })),
    });
    this.#committing.add(committing);
    try {
      await committing;
    } finally {
      this.#committing.delete(committing);
    }
  }

  /** Before the first batch only the new place in a changed log is committed, and a late commit of it loses nothing. */
  readonly #commitMove = async ({ topics }: KafkajsOffsets): Promise<void> => {
    if (!this.#consumer.commitOffsets) throw new Error("nothing was received yet");
    await this.#consumer.commitOffsets(
      topics.flatMap(({ topic, partitions }) => partitions.map((one) => ({ topic, ...one }))),
    );
  };

  async stop(): Promise<void> {
    this.#ended.abort();
    await this.#consumer.disconnect();
    void this.#disconnectAgain();
  }

  /** A commit or a lookup under way connects again although the consumer was disconnected. */
  async #disconnectAgain(): Promise<void> {
    const lookup = this.#coordinator?.lookup;
    if (this.#committing.size === 0 && lookup === undefined) return;
    await Promise.allSettled([...this.#committing, lookup]);
    await this.#consumer.disconnect().catch(() => {});
  }

  /** A client that is no longer a member is given up; when it answers later, it leaves the group. */
  async #watch(): Promise<void> {
    // A start that hangs is never stopped, so only the close of the client ends these timers.
    const { signal: over, end } = firstOf([this.#ended.signal, this.#closed]);
    const fault = await faultOf({
      consumer: this.#consumer,
      setup: this.#setup,
      over,
      isJoining: () => this.#isJoining,
      isGone: (nodeId) => this.#cluster?.getNodeIds().every((id) => id !== nodeId) ?? false,
    });
    end();
    if (fault === undefined) return;
    this.#failed(new Error(fault));
    await this.#consumer.disconnect().catch(() => {});
  }

  #joined({ memberId, memberAssignment }: JoinEvent): void {
    this.#isJoining = false;
    this.#coordinator?.finishJoin();
    if (this.#over) return;
    this.#isLocating = true;
    const partitions = this.#partitions = Object.entries(memberAssignment).flatMap((
      [topic, numbers],
    ) => numbers.map((partition): TopicPartition => ({ topic, partition })));
    for (const key of this.#full.keys()) this.#consumer.resume([selection(key)]);
    const goOn = this.#setup.events.assigned(memberId, partitions);
    for (const { topic, partition, offset } of goOn) {
      this.#consumer.seek({ topic, partition, offset: `${offset}` });
    }
    const own = new Set(partitions.map(keyOf));
    for (const key of [...this.#full.keys()]) {
      if (own.has(key)) this.#consumer.pause([selection(key)]);
      else this.#full.delete(key);
    }
    this.#started?.resolve();
  }

  #looked(topics: readonly TopicMetadata[]): void {
    if (this.#over) return;
    const { events, topics: own } = this.#setup;
    for (const one of topics) {
      if (!own.includes(one.topic)) continue;
      events.looked?.(one.topic, leaderlessOf(one));
      if (!events.identified?.(one.topic, one.topicId ?? "")) continue;
      this.#renewals++;
      for (const place of this.#partitions) {
        if (place.topic === one.topic) this.#consumer.seek({ ...place, offset: "0" });
      }
    }
  }

  #failed(error: Error): void {
    if (this.#over) return;
    this.#ended.abort();
    this.#started?.reject(error);
    if (this.#isLocating) this.#setup.events.located?.(error);
    this.#setup.events.failed(error);
    void this.#disconnectAgain();
  }

  async #batch(payload: KafkajsBatchPayload): Promise<void> {
    const { batch, resolveOffset, commitOffsetsIfNecessary } = payload;
    const { topic, partition } = batch;
    this.#commit = commitOffsetsIfNecessary;
    if (this.#over) return;
    const lastOffset = batch.lastOffset();
    const records = batch.messages.flatMap((message) =>
      message.carried ?? [recordOf(topic, partition, message)]
    );
    const { events, clock, maxWaitMs } = this.#setup;
    const full = events.records({ topic, partition }, records, BigInt(lastOffset) + 1n);
    resolveOffset(lastOffset);
    if (full === undefined) return;
    const graceMs = Math.max(GRACE_MS, Math.min(records.length, maxWaitMs));
    const room = (over: AbortSignal) => firstOf(full.then(() => true), over, () => false);
    const hasRoom = await withTimeout(graceMs, clock, this.#ended.signal, room);
    if (!hasRoom && !this.#over) this.#pause({ topic, partition }, full);
  }

  #read(from: PartitionOffset, raw: RawRecords): FetchedRecords {
    const read = this.#reader!.read(from, raw);
    if (read.blocked && !this.#over && !this.#full.has(keyOf(from))) {
      this.#pause(from, this.#setup.clock.sleep(LOOK_INTERVAL_MS, this.#ended.signal));
    }
    return read;
  }

  /** Moves a partition whose offset is outside its log. Where it does nothing, the next fetch shows whether it must. */
  async #relocate(place: PartitionOffset): Promise<void> {
    const renewals = this.#renewals;
    const range = await rangeOf(this.#cluster!, place);
    // The id is read after the range, so that the range of a new topic is never taken for a truncation.
    await this.#cluster!.refreshMetadata();
    if (range === undefined || this.#over || renewals !== this.#renewals) return;
    if (place.offset >= range.low && place.offset <= range.high) return;
    const offset = this.#setup.events.outside?.(place, range) ?? range.low;
    this.#consumer.seek({ ...place, offset: `${offset}` });
  }

  /** Fetches nothing of a partition until then. */
  #pause(place: TopicPartition, until: Promise<void>): void {
    const key = keyOf(place);
    this.#full.set(key, until);
    this.#consumer.pause([selection(key)]);
    void until.then(() => {
      // Another member may have had it meanwhile.
      if (this.#full.get(key) !== until) return;
      this.#full.delete(key);
      if (!this.#over) this.#consumer.resume([selection(key)]);
    });
  }
}

function selection(key: string): { topic: string; partitions: number[] } {
  const { topic, partition } = partitionOf(key);
  return { topic, partitions: [partition] };
}

function recordOf(topic: string, partition: number, message: KafkajsRecord): IncomingRecord {
  return {
    topic,
    partition,
    offset: BigInt(message.offset),
    key: message.key,
    value: message.value,
    headers: headersOf(message.headers ?? {}),
    timestampMs: Number(message.timestamp),
  };
}

/** The client gives a repeated header as a list, and mixes in what objects inherit under such a name. */
function headersOf(headers: Readonly<Record<string, unknown>>): RecordHeaders {
  return Object.entries(headers).flatMap(([name, given]) =>
    (Array.isArray(given) ? given : [given])
      .filter((value) => value === null || isBytes(value))
      .map((value) => [name, value as Uint8Array | null] as const)
  );
}

/** Silence of the client beyond the longest wait that the group may ask of it, in milliseconds. */
const SILENCE_MS = 10_000;
/** Steps of waiting after which it hangs: a process that was asleep has missed one, however long it was. */
const STEPS = 10;
/** Answers that lead to a membership. Others say nothing: commits go on beside a consumer that hangs. */
const JOINING: ReadonlySet<unknown> = new Set(["JoinGroup", "SyncGroup"]);

/** Options of {@linkcode faultOf}. */
interface LivenessCheck {
  /** The consumer. */
  readonly consumer: Pick<Consumer, "on">;
  /** Its times. */
  readonly setup: Pick<ConsumerSetup, "sessionTimeoutMs" | "rebalanceTimeoutMs" | "clock">;
  /** True while it waits for the answer to a join. */
  isJoining(): boolean;
  /** True for a node that has left the cluster. */
  isGone(nodeId: unknown): boolean;
  /** Ends the watch. */
  readonly over: AbortSignal;
}

interface Payload {
  /** Name of the request. */
  readonly apiName: string;
  /** The broker that is fetched from. */
  readonly nodeId: unknown;
}

/**
 * Waits until a consumer has silently left its group. kafkajs hangs when a request meets the end of its
 * connection, and does not notice that its session has ended while packets are dropped.
 *
 * @returns The reason; undefined when the signal ends the wait.
 */
async function faultOf(
  { consumer, setup, over, isJoining, isGone }: LivenessCheck,
): Promise<string | undefined> {
  const { sessionTimeoutMs, rebalanceTimeoutMs, clock } = setup;
  const limitMs = Math.max(sessionTimeoutMs, rebalanceTimeoutMs) + SILENCE_MS;
  const ended = new AbortController();
  let fault: string | undefined;
  const end = (why: string): void => {
    fault ??= why;
    ended.abort();
  };
  const watching = firstOf([over, ended.signal]);

  /** Since it was a member last, or was on its way to be: in steps, and when that was. */
  let silent = 0;
  let memberAtMs = clock.elapsed();
  const member = (): void => {
    silent = 0;
    memberAtMs = clock.elapsed();
  };
  /** Time that fetches are under way, in steps, by the broker. */
  const fetching = new Map<unknown, number>();
  const signs: Readonly<Record<string, (payload: Partial<Payload>) => void>> = {
    "consumer.connect": member,
    "consumer.heartbeat": member,
    "consumer.network.request": ({ apiName }) => {
      if (JOINING.has(apiName)) member();
    },
    "consumer.group_join": () => {
      member();
      fetching.clear();
    },
    "consumer.fetch_start": ({ nodeId }) => fetching.set(nodeId, 0),
    "consumer.fetch": ({ nodeId }) => fetching.delete(nodeId),
  };
  const listening = Object.entries(signs).map(([name, sign]) =>
    consumer.on(name, ({ payload }) => sign(payload as Partial<Payload>))
  );
  const watchSession = async (): Promise<void> => {
    while (!watching.signal.aborted) {
      const leftMs = sessionTimeoutMs - (isJoining() ? 0 : clock.elapsed() - memberAtMs);
      if (leftMs > 0) await clock.sleep(leftMs, watching.signal);
      else end(`the group has confirmed no heartbeat for its session of ${sessionTimeoutMs} ms`);
    }
  };
  void watchSession();
  for (;;) {
    await clock.sleep(limitMs / STEPS, watching.signal);
    if (watching.signal.aborted) break;
    silent++;
    for (const [broker, steps] of fetching) {
      // The client reports no end of a fetch that has failed, and starts no other at a node that is gone.
      if (isGone(broker)) fetching.delete(broker);
      else fetching.set(broker, steps + 1);
    }
    if (Math.max(silent, ...fetching.values()) > STEPS) end(`the client hangs for ${limitMs} ms`);
  }
  for (const endListening of listening) endListening();
  watching.end();
  return fault;
}
