/**
 * Implements the transport's `KafkaConsumer`, one member of a consumer group, on kafkajs.
 *
 * kafkajs joins, sends heartbeats and fetches. The member passes assignments and records on to
 * `setup.events`, and commits only on request. It also:
 *
 * - pauses a partition whose buffer is full, or whose next batch cannot be decoded;
 * - moves a partition whose offset is outside its log, or whose topic was recreated;
 * - runs a watchdog, because kafkajs can hang or drop out of its group without an error.
 *
 * After a failure, `groups/membership.ts` starts a new member.
 *
 * @module
 */

import { combineSignals, isBytes, raceAbort, sleep, withTimeout } from "@bq/core/transport";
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
  type RawRecords,
  REFETCH_INTERVAL_MS,
} from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import { kafkajsAssigners, type MemberFormats } from "./assigners.ts";
import {
  fetchRange,
  type KafkajsCluster,
  leaderlessPartitions,
  type TopicMetadata,
} from "./cluster.ts";
import { followCoordinator, type GroupCoordinator } from "./internals/coordinator.ts";
import { fetchUntil } from "./internals/mod.ts";
import type { Session } from "./session.ts";
import { loadKafkajs, registerCodecs } from "./load.ts";

/**
 * When a partition's buffer is full, `#onBatch` waits at least this long for room before it pauses
 * the partition. The wait holds up fetches, but pausing is costly too: a resumed partition is
 * fetched only after the fetch in flight, which can take `maxWaitMs`. So that a fast worker never
 * runs out of records, a large batch waits longer: 1 ms per record, up to `maxWaitMs`.
 */
const MIN_BUFFER_WAIT_MS = 20;
/** How long metadata is cached. The member rejoins when a refresh shows new partitions. */
const METADATA_MAX_AGE_MS = 30_000;
/** Maximum wait for the disconnect of a member that failed to start. */
const LEAVE_TIMEOUT_MS = 10_000;

interface JoinEvent {
  readonly memberId: string;
  readonly memberAssignment: Readonly<Record<string, readonly number[]>>;
}

/** A member of a consumer group. It cannot be started again after it has stopped or failed. */
export class KafkajsMember implements KafkaConsumer {
  readonly #setup: ConsumerSetup;
  readonly #consumer: Consumer;
  readonly #clientClosed: AbortSignal;
  /**
   * The paused partitions by `keyOf`, each with the promise that ends its pause. kafkajs's own list
   * is unreliable: it forgets a pause, or keeps it too long.
   */
  readonly #pausedPartitions: Map<string, Promise<void>> = new Map();
  /** kafkajs's connections and cached metadata for this consumer. The `onCreated` hook sets it. */
  #cluster: KafkajsCluster | undefined;
  #coordinator: GroupCoordinator | undefined;
  #assignedPartitions: readonly TopicPartition[] = [];
  /** Lets `#onOutOfRange` notice that a topic was recreated while it awaited the broker. */
  #recreationCount = 0;
  #batchReader: BatchReader | undefined;
  #memberFormats: MemberFormats | undefined;
  /** The commit function that kafkajs passed with the latest batch; undefined before the first. */
  #commitWithoutRetries: ((offsets: KafkajsOffsets) => Promise<void>) | undefined;
  readonly #pendingCommits: Set<Promise<void>> = new Set();
  /** Resolved by the first join, or rejected by an earlier failure. */
  #firstJoin: PromiseWithResolvers<void> | undefined;
  /** True during a join, which needs no heartbeats and can outlast the session timeout. */
  #isJoining = true;
  /** True from a join until a fetch has finished. That fetch first reads the starting offsets. */
  #isReadingOffsets = false;
  /** Aborted when the member stops or fails. */
  readonly #lifetime: AbortController = new AbortController();

  /** @param session The client's session, which closes the member's connections when it ends. */
  constructor(kafka: KafkajsLike, setup: ConsumerSetup, session: Session) {
    this.#setup = setup;
    this.#clientClosed = session.ended;
    const hookedKafka = session.withHooks(kafka, {
      read: (from, raw) => this.#decode(from, raw),
      outOfRange: (position) => this.#onOutOfRange(position),
      topicIds: true,
      onMetadataRefreshed: (topics) => this.#onMetadata(topics),
      skipLeaderless: true,
      offsetRetentionMs: setup.offsetRetentionMs,
      onCreated: (cluster) => {
        this.#cluster = cluster;
        // kafkajs can start new fetch loops even after the member has stopped. This prevents that.
        fetchUntil(cluster, this.#lifetime.signal);
        this.#coordinator = followCoordinator(cluster, {
          groupId: setup.groupId,
          clock: setup.clock,
          ended: this.#lifetime.signal,
          beforeJoin: async () => {
            this.#isJoining = true;
            await setup.events.joining?.();
          },
        });
      },
    });
    this.#consumer = hookedKafka.consumer({
      metadataMaxAge: METADATA_MAX_AGE_MS,
      groupId: setup.groupId,
      partitionAssigners: kafkajsAssigners(() => this.#memberFormats!),
      sessionTimeout: setup.sessionTimeoutMs,
      rebalanceTimeout: setup.rebalanceTimeoutMs,
      heartbeatInterval: setup.heartbeatIntervalMs,
      maxWaitTimeInMs: setup.maxWaitMs,
      maxBytesPerPartition: setup.maxBytesPerPartition,
      allowAutoTopicCreation: false,
      // kafkajs would restart the consumer too late, so `membership.ts` starts a new one instead.
      retry: { ...session.retry(), restartOnFailure: () => Promise.resolve(false) },
    });
    this.#consumer.on("consumer.group_join", ({ payload }) => this.#onJoin(payload as JoinEvent));
    this.#consumer.on("consumer.rebalancing", () => this.#isJoining = true);
    this.#consumer.on("consumer.fetch", () => {
      // Without an argument, `located` reports that the starting offsets have been read.
      if (this.#isReadingOffsets && !this.#hasEnded) setup.events.located?.();
      this.#isReadingOffsets = false;
    });
    this.#consumer.on(
      "consumer.crash",
      ({ payload }) => this.#fail((payload as { error: Error }).error),
    );
  }

  get #hasEnded(): boolean {
    return this.#lifetime.signal.aborted;
  }

  async start(): Promise<void> {
    const firstJoin = Promise.withResolvers<void>();
    firstJoin.promise.catch(() => {});
    this.#firstJoin = firstJoin;
    void this.#runWatchdog();
    try {
      // Wait for the setup and the first join, but reject as soon as the member fails.
      await Promise.race([firstJoin.promise, this.#connectAndRun().then(() => firstJoin.promise)]);
    } catch (error) {
      this.#lifetime.abort();
      await sleep(this.#setup.clock, LEAVE_TIMEOUT_MS, this.#consumer.disconnect());
      void this.#disconnectAfterPendingCalls();
      throw error;
    }
  }

  async #connectAndRun(): Promise<void> {
    this.#batchReader = new BatchReader(this.#setup, await loadCodecs());
    this.#memberFormats = (await loadKafkajs()).AssignerProtocol;
    // kafkajs needs the codecs for the records that it decodes without `BatchReader`.
    await registerCodecs();
    await this.#consumer.connect();
    await this.#consumer.subscribe({ topics: [...this.#setup.topics], fromBeginning: true });
    await this.#consumer.run({
      autoCommit: false,
      eachBatchAutoResolve: false,
      partitionsConsumedConcurrently: 64,
      eachBatch: (payload) => this.#onBatch(payload),
    });
  }

  async commit(offsets: readonly PartitionCommit[]): Promise<void> {
    // Prefer the batch's commit function. `consumer.commitOffsets` retries by itself, and would do
    // so with whatever member id and generation the consumer has by then.
    const committing = (this.#commitWithoutRetries ?? this.#commitWithRetries)({
      topics: offsets.map(({ topic, partition, offset, metadata }) => ({
        topic,
        partitions: [{ partition, offset: `${offset}`, metadata: metadata || null }],
      })),
    });
    this.#pendingCommits.add(committing);
    try {
      await committing;
    } finally {
      this.#pendingCommits.delete(committing);
    }
  }

  /**
   * Commits before any batch has arrived. The only commit at that stage is the new position in a
   * log that has changed (such as by truncation), and nothing is lost if kafkajs retries it late.
   */
  readonly #commitWithRetries = async ({ topics }: KafkajsOffsets): Promise<void> => {
    if (!this.#consumer.commitOffsets) {
      throw new Error("the consumer has not received any records yet");
    }
    await this.#consumer.commitOffsets(
      topics.flatMap(({ topic, partitions }) => partitions.map((commit) => ({ topic, ...commit }))),
    );
  };

  async stop(): Promise<void> {
    this.#lifetime.abort();
    await this.#consumer.disconnect();
    void this.#disconnectAfterPendingCalls();
  }

  /** A pending commit or coordinator lookup can reconnect, so disconnect again after it settles. */
  async #disconnectAfterPendingCalls(): Promise<void> {
    const lookup = this.#coordinator?.lookup;
    if (this.#pendingCommits.size === 0 && lookup === undefined) return;
    await Promise.allSettled([...this.#pendingCommits, lookup]);
    await this.#consumer.disconnect().catch(() => {});
  }

  /**
   * Fails the member if kafkajs hangs or its group session has expired. It then disconnects the
   * consumer, so that a consumer that recovers later leaves the group.
   */
  async #runWatchdog(): Promise<void> {
    // Nobody calls `stop` while `start` hangs, so closing the client must also stop the watchdog.
    const { signal: stopSignal, end: stopListening } = combineSignals([
      this.#lifetime.signal,
      this.#clientClosed,
    ]);
    const fault = await watchLiveness({
      consumer: this.#consumer,
      setup: this.#setup,
      stopSignal,
      isJoining: () => this.#isJoining,
      hasNodeLeft: (nodeId) => this.#cluster?.getNodeIds().every((id) => id !== nodeId) ?? false,
    });
    stopListening();
    if (fault === undefined) return;
    this.#fail(new Error(fault));
    await this.#consumer.disconnect().catch(() => {});
  }

  #onJoin({ memberId, memberAssignment }: JoinEvent): void {
    this.#isJoining = false;
    this.#coordinator?.finishJoin();
    if (this.#hasEnded) return;
    this.#isReadingOffsets = true;
    const partitions = Object.entries(memberAssignment).flatMap(([topic, partitionIds]) =>
      partitionIds.map((partition): TopicPartition => ({ topic, partition }))
    );
    this.#assignedPartitions = partitions;
    // Lift every pause in kafkajs, and restore it below if the partition is still assigned.
    for (const key of this.#pausedPartitions.keys()) this.#consumer.resume([toSelector(key)]);
    const resumeOffsets = this.#setup.events.assigned(memberId, partitions);
    for (const { topic, partition, offset } of resumeOffsets) {
      this.#consumer.seek({ topic, partition, offset: `${offset}` });
    }
    const assignedKeys = new Set(partitions.map(keyOf));
    for (const key of [...this.#pausedPartitions.keys()]) {
      if (assignedKeys.has(key)) this.#consumer.pause([toSelector(key)]);
      else this.#pausedPartitions.delete(key);
    }
    this.#firstJoin?.resolve();
  }

  /** Reports refreshed metadata, and restarts the partitions of a recreated topic at offset 0. */
  #onMetadata(topics: readonly TopicMetadata[]): void {
    if (this.#hasEnded) return;
    const { events, topics: subscribedTopics } = this.#setup;
    for (const metadata of topics) {
      if (!subscribedTopics.includes(metadata.topic)) continue;
      // `looked` reports which partitions have no leader.
      events.looked?.(metadata.topic, leaderlessPartitions(metadata));
      // `identified` returns true if the id shows that the topic was deleted and created again.
      if (!events.identified?.(metadata.topic, metadata.topicId ?? "")) continue;
      this.#recreationCount++;
      for (const assigned of this.#assignedPartitions) {
        if (assigned.topic === metadata.topic) this.#consumer.seek({ ...assigned, offset: "0" });
      }
    }
  }

  #fail(error: Error): void {
    if (this.#hasEnded) return;
    this.#lifetime.abort();
    this.#firstJoin?.reject(error);
    // `located` with an error reports that the starting offsets could not be read.
    if (this.#isReadingOffsets) this.#setup.events.located?.(error);
    this.#setup.events.failed(error);
    void this.#disconnectAfterPendingCalls();
  }

  async #onBatch(payload: KafkajsBatchPayload): Promise<void> {
    const { batch, resolveOffset, commitOffsetsIfNecessary } = payload;
    const { topic, partition } = batch;
    this.#commitWithoutRetries = commitOffsetsIfNecessary;
    if (this.#hasEnded) return;
    const lastOffset = batch.lastOffset();
    // If `#decode` ran, kafkajs has only a placeholder message, which carries the decoded records.
    const records = batch.messages.flatMap((message) =>
      message.carried ?? [toRecord(topic, partition, message)]
    );
    const { events, clock, maxWaitMs } = this.#setup;
    // A promise means that the partition's buffer is full. It resolves when there is room again.
    const roomAvailable = events.records({ topic, partition }, records, BigInt(lastOffset) + 1n);
    resolveOffset(lastOffset);
    if (roomAvailable === undefined) return;
    const bufferWaitMs = Math.max(MIN_BUFFER_WAIT_MS, Math.min(records.length, maxWaitMs));
    const waitForRoom = (timeout: AbortSignal) =>
      raceAbort(roomAvailable.then(() => true), timeout, () => false);
    const hasRoom = await withTimeout(bufferWaitMs, clock, this.#lifetime.signal, waitForRoom);
    if (!hasRoom && !this.#hasEnded) this.#pause({ topic, partition }, roomAvailable);
  }

  /** Decodes fetched records. An unreadable first batch pauses the partition for a while. */
  #decode(from: PartitionOffset, raw: RawRecords): FetchedRecords {
    const decoded = this.#batchReader!.read(from, raw);
    if (decoded.blocked && !this.#hasEnded && !this.#pausedPartitions.has(keyOf(from))) {
      this.#pause(from, this.#setup.clock.sleep(REFETCH_INTERVAL_MS, this.#lifetime.signal));
    }
    return decoded;
  }

  /**
   * Moves a partition whose offset is outside its log to the offset that `events.outside` chooses.
   * Returning early is safe, because the next fetch fails again if the move is still needed.
   */
  async #onOutOfRange(position: PartitionOffset): Promise<void> {
    const recreationsBefore = this.#recreationCount;
    const range = await fetchRange(this.#cluster!, position);
    // The refresh checks the topic's id in `#onMetadata`. It comes after the range is read, so that
    // the range of a recreated topic is never mistaken for a truncated log.
    await this.#cluster!.refreshMetadata();
    if (range === undefined || this.#hasEnded || recreationsBefore !== this.#recreationCount) {
      return;
    }
    if (position.offset >= range.low && position.offset <= range.high) return;
    const offset = this.#setup.events.outside?.(position, range) ?? range.low;
    this.#consumer.seek({ ...position, offset: `${offset}` });
  }

  #pause(partition: TopicPartition, pauseEnded: Promise<void>): void {
    const key = keyOf(partition);
    this.#pausedPartitions.set(key, pauseEnded);
    this.#consumer.pause([toSelector(key)]);
    void pauseEnded.then(() => {
      // A rebalance may have taken the partition away since, and it may have a newer pause by now.
      if (this.#pausedPartitions.get(key) !== pauseEnded) return;
      this.#pausedPartitions.delete(key);
      if (!this.#hasEnded) this.#consumer.resume([toSelector(key)]);
    });
  }
}

/** Converts a key from `keyOf` to the form that kafkajs's `pause` and `resume` take. */
function toSelector(key: string): { topic: string; partitions: number[] } {
  const { topic, partition } = partitionOf(key);
  return { topic, partitions: [partition] };
}

function toRecord(topic: string, partition: number, message: KafkajsRecord): IncomingRecord {
  return {
    topic,
    partition,
    offset: BigInt(message.offset),
    key: message.key,
    value: message.value,
    headers: toRecordHeaders(message.headers ?? {}),
    timestampMs: Number(message.timestamp),
  };
}

/**
 * kafkajs returns a repeated header as an array. For a name such as `constructor` it also mixes in
 * the value inherited from `Object.prototype`, so only bytes and null are kept.
 */
function toRecordHeaders(headers: Readonly<Record<string, unknown>>): RecordHeaders {
  return Object.entries(headers).flatMap(([name, values]) =>
    (Array.isArray(values) ? values : [values])
      .filter((value) => value === null || isBytes(value))
      .map((value) => [name, value as Uint8Array | null] as const)
  );
}

/**
 * A consumer counts as hung after the session timeout or the rebalance timeout, whichever is
 * longer, plus this margin.
 */
const HANG_MARGIN_MS = 10_000;
/** The hang timeout is counted in timer steps, so that a suspended process adds only one step. */
const HANG_STEPS = 10;
/** The requests that show progress in a join. Others, such as commits, continue during a hang. */
const JOIN_REQUESTS: ReadonlySet<unknown> = new Set(["JoinGroup", "SyncGroup"]);

interface LivenessOptions {
  readonly consumer: Pick<Consumer, "on">;
  readonly setup: Pick<ConsumerSetup, "sessionTimeoutMs" | "rebalanceTimeoutMs" | "clock">;
  isJoining(): boolean;
  hasNodeLeft(nodeId: unknown): boolean;
  readonly stopSignal: AbortSignal;
}

/** The fields of kafkajs's instrumentation events that the watchdog reads. */
interface EventPayload {
  /** In a network request event: the Kafka API, such as `JoinGroup`. */
  readonly apiName: string;
  /** In a fetch event: the broker that is fetched from. */
  readonly nodeId: unknown;
}

/**
 * Detects the failures that kafkajs does not report:
 *
 * - While packets are dropped, kafkajs does not notice that its group session has expired.
 *   `watchSession` reports that after a session timeout without a confirmed heartbeat.
 * - kafkajs hangs if a connection closes during a request. The main loop reports a consumer that
 *   shows no sign of membership, or whose fetch does not return, for `hangTimeoutMs`.
 *
 * @returns A description of the failure, or undefined if the watchdog is stopped first.
 */
async function watchLiveness(
  { consumer, setup, stopSignal, isJoining, hasNodeLeft }: LivenessOptions,
): Promise<string | undefined> {
  const { sessionTimeoutMs, rebalanceTimeoutMs, clock } = setup;
  const hangTimeoutMs = Math.max(sessionTimeoutMs, rebalanceTimeoutMs) + HANG_MARGIN_MS;
  const faultFound = new AbortController();
  let fault: string | undefined;
  const reportFault = (reason: string): void => {
    fault ??= reason;
    faultFound.abort();
  };
  const watchEnded = combineSignals([stopSignal, faultFound.signal]);

  // These two track the last sign that the consumer is in the group or is joining it.
  let silentSteps = 0;
  let lastAliveAtMs = clock.elapsed();
  const markAlive = (): void => {
    silentSteps = 0;
    lastAliveAtMs = clock.elapsed();
  };
  /** The age in steps of each fetch in flight, by node id. */
  const fetchAges = new Map<unknown, number>();
  const listeners: Readonly<Record<string, (payload: Partial<EventPayload>) => void>> = {
    "consumer.connect": markAlive,
    "consumer.heartbeat": markAlive,
    "consumer.network.request": ({ apiName }) => {
      if (JOIN_REQUESTS.has(apiName)) markAlive();
    },
    "consumer.group_join": () => {
      markAlive();
      fetchAges.clear();
    },
    "consumer.fetch_start": ({ nodeId }) => fetchAges.set(nodeId, 0),
    "consumer.fetch": ({ nodeId }) => fetchAges.delete(nodeId),
  };
  const unsubscribes = Object.entries(listeners).map(([name, listener]) =>
    consumer.on(name, ({ payload }) => listener(payload as Partial<EventPayload>))
  );
  const watchSession = async (): Promise<void> => {
    while (!watchEnded.signal.aborted) {
      const remainingMs = sessionTimeoutMs - (isJoining() ? 0 : clock.elapsed() - lastAliveAtMs);
      if (remainingMs > 0) {
        await clock.sleep(remainingMs, watchEnded.signal);
      } else {
        reportFault(
          `no heartbeat was acknowledged within the session timeout of ${sessionTimeoutMs} ms`,
        );
      }
    }
  };
  void watchSession();
  for (;;) {
    await clock.sleep(hangTimeoutMs / HANG_STEPS, watchEnded.signal);
    if (watchEnded.signal.aborted) break;
    silentSteps++;
    for (const [nodeId, steps] of fetchAges) {
      // kafkajs emits no event for a failed fetch, and starts no new fetch on a node that has left.
      // Such an entry would age forever and look like a hang.
      if (hasNodeLeft(nodeId)) fetchAges.delete(nodeId);
      else fetchAges.set(nodeId, steps + 1);
    }
    if (Math.max(silentSteps, ...fetchAges.values()) > HANG_STEPS) {
      reportFault(`the Kafka client has been unresponsive for ${hangTimeoutMs} ms`);
    }
  }
  for (const unsubscribe of unsubscribes) unsubscribe();
  watchEnded.end();
  return fault;
}
