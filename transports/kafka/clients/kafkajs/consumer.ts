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
 * A member runs once. After a failure, `groups/membership.ts` starts a new one.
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
import { fetchRange, type KafkajsCluster, leaderlessOf, type TopicMetadata } from "./cluster.ts";
import { followCoordinator, type GroupCoordinator } from "./internals/coordinator.ts";
import { fetchUntil } from "./internals/mod.ts";
import type { Session } from "./session.ts";
import { loadKafkajs, registerCodecs } from "./load.ts";

/**
 * Minimum time to wait for room in a full buffer, holding up fetches, before pausing the partition.
 * Pausing is costly: a resumed partition is fetched only after the fetch in flight, which can take
 * `maxWaitMs`. So that a fast worker never runs dry, a large batch waits longer: 1 ms per record,
 * up to `maxWaitMs`.
 */
const MIN_GRACE_MS = 20;
/** How long metadata is cached. The member rejoins when a refresh shows new partitions. */
const METADATA_MAX_AGE_MS = 30_000;
/** Maximum wait for the disconnect of a member that failed to start. */
const LEAVE_TIMEOUT_MS = 10_000;

interface JoinEvent {
  readonly memberId: string;
  readonly memberAssignment: Readonly<Record<string, readonly number[]>>;
}

/** A member of a consumer group, on kafkajs. */
export class KafkajsMember implements KafkaConsumer {
  readonly #setup: ConsumerSetup;
  readonly #consumer: Consumer;
  readonly #clientClosed: AbortSignal;
  /**
   * The paused partitions by `keyOf`, each with the promise that ends its pause. kafkajs's own list
   * is unreliable: it forgets a pause, or keeps it too long.
   */
  readonly #paused: Map<string, Promise<void>> = new Map();
  #cluster: KafkajsCluster | undefined;
  #coordinator: GroupCoordinator | undefined;
  #assigned: readonly TopicPartition[] = [];
  /** Counts the times that a topic was found to be recreated. */
  #recreations = 0;
  #reader: BatchReader | undefined;
  #formats: MemberFormats | undefined;
  /** The commit function of the latest batch. Undefined until a batch has arrived. */
  #commitOnce: ((offsets: KafkajsOffsets) => Promise<void>) | undefined;
  readonly #pendingCommits: Set<Promise<void>> = new Set();
  /** Resolved by the first join, or rejected by an earlier failure. */
  #started: PromiseWithResolvers<void> | undefined;
  /** True during a join, which needs no heartbeats and can outlast the session timeout. */
  #isJoining = true;
  /** True from a join until a fetch has finished. That fetch first reads the starting offsets. */
  #isReadingOffsets = false;
  /** Aborted when the member stops or fails. */
  readonly #ended: AbortController = new AbortController();

  /** @param session The client's session, which closes the member's connections when it ends. */
  constructor(kafka: KafkajsLike, setup: ConsumerSetup, session: Session) {
    this.#setup = setup;
    this.#clientClosed = session.ended;
    const hookedKafka = session.kafka(kafka, {
      read: (from, raw) => this.#decode(from, raw),
      outOfRange: (position) => this.#onOutOfRange(position),
      topicIds: true,
      refreshed: (topics) => this.#onMetadata(topics),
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
    this.#consumer = hookedKafka.consumer({
      metadataMaxAge: METADATA_MAX_AGE_MS,
      groupId: setup.groupId,
      partitionAssigners: kafkajsAssigners(() => this.#formats!),
      sessionTimeout: setup.sessionTimeoutMs,
      rebalanceTimeout: setup.rebalanceTimeoutMs,
      heartbeatInterval: setup.heartbeatIntervalMs,
      maxWaitTimeInMs: setup.maxWaitMs,
      maxBytesPerPartition: setup.maxBytesPerPartition,
      allowAutoTopicCreation: false,
      // kafkajs would restart the consumer too late. The membership starts a new one instead.
      retry: { ...session.retry(), restartOnFailure: () => Promise.resolve(false) },
    });
    this.#consumer.on("consumer.group_join", ({ payload }) => this.#onJoin(payload as JoinEvent));
    this.#consumer.on("consumer.rebalancing", () => this.#isJoining = true);
    this.#consumer.on("consumer.fetch", () => {
      // `located` without an error reports that the starting offsets have been read.
      if (this.#isReadingOffsets && !this.#hasEnded) setup.events.located?.();
      this.#isReadingOffsets = false;
    });
    this.#consumer.on(
      "consumer.crash",
      ({ payload }) => this.#fail((payload as { error: Error }).error),
    );
  }

  get #hasEnded(): boolean {
    return this.#ended.signal.aborted;
  }

  async start(): Promise<void> {
    const started = Promise.withResolvers<void>();
    started.promise.catch(() => {});
    this.#started = started;
    void this.#runWatchdog();
    try {
      // Wait for the setup and the first join, but reject as soon as the member fails.
      await Promise.race([started.promise, this.#connectAndRun().then(() => started.promise)]);
    } catch (error) {
      this.#ended.abort();
      await sleep(this.#setup.clock, LEAVE_TIMEOUT_MS, this.#consumer.disconnect());
      void this.#disconnectAgain();
      throw error;
    }
  }

  async #connectAndRun(): Promise<void> {
    this.#reader = new BatchReader(this.#setup, await loadCodecs());
    this.#formats = (await loadKafkajs()).AssignerProtocol;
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
    const committing = (this.#commitOnce ?? this.#commitWithRetries)({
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
   * The fallback until a batch has arrived. The only commit at that stage is the new position in a
   * log that has changed, and nothing is lost if kafkajs retries it late.
   */
  readonly #commitWithRetries = async ({ topics }: KafkajsOffsets): Promise<void> => {
    if (!this.#consumer.commitOffsets) throw new Error("nothing was received yet");
    await this.#consumer.commitOffsets(
      topics.flatMap(({ topic, partitions }) => partitions.map((commit) => ({ topic, ...commit }))),
    );
  };

  async stop(): Promise<void> {
    this.#ended.abort();
    await this.#consumer.disconnect();
    void this.#disconnectAgain();
  }

  /** A pending commit or coordinator lookup can reconnect, so disconnect again after it settles. */
  async #disconnectAgain(): Promise<void> {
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
    const { signal: stopSignal, end: stopListening } = firstOf([
      this.#ended.signal,
      this.#clientClosed,
    ]);
    const fault = await watchLiveness({
      consumer: this.#consumer,
      setup: this.#setup,
      over: stopSignal,
      isJoining: () => this.#isJoining,
      isGone: (nodeId) => this.#cluster?.getNodeIds().every((id) => id !== nodeId) ?? false,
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
    const partitions = this.#assigned = Object.entries(memberAssignment).flatMap((
      [topic, ids],
    ) => ids.map((partition): TopicPartition => ({ topic, partition })));
    // Lift every pause in kafkajs, and restore it below if the partition is still assigned.
    for (const key of this.#paused.keys()) this.#consumer.resume([toSelector(key)]);
    const resumeOffsets = this.#setup.events.assigned(memberId, partitions);
    for (const { topic, partition, offset } of resumeOffsets) {
      this.#consumer.seek({ topic, partition, offset: `${offset}` });
    }
    const assignedKeys = new Set(partitions.map(keyOf));
    for (const key of [...this.#paused.keys()]) {
      if (assignedKeys.has(key)) this.#consumer.pause([toSelector(key)]);
      else this.#paused.delete(key);
    }
    this.#started?.resolve();
  }

  /** Reports refreshed metadata, and restarts the partitions of a recreated topic at offset 0. */
  #onMetadata(topics: readonly TopicMetadata[]): void {
    if (this.#hasEnded) return;
    const { events, topics: subscribed } = this.#setup;
    for (const metadata of topics) {
      if (!subscribed.includes(metadata.topic)) continue;
      events.looked?.(metadata.topic, leaderlessOf(metadata));
      // `identified` returns true if the id shows that the topic was deleted and created again.
      if (!events.identified?.(metadata.topic, metadata.topicId ?? "")) continue;
      this.#recreations++;
      for (const assigned of this.#assigned) {
        if (assigned.topic === metadata.topic) this.#consumer.seek({ ...assigned, offset: "0" });
      }
    }
  }

  #fail(error: Error): void {
    if (this.#hasEnded) return;
    this.#ended.abort();
    this.#started?.reject(error);
    // `located` with an error reports that the starting offsets could not be read.
    if (this.#isReadingOffsets) this.#setup.events.located?.(error);
    this.#setup.events.failed(error);
    void this.#disconnectAgain();
  }

  async #onBatch(payload: KafkajsBatchPayload): Promise<void> {
    const { batch, resolveOffset, commitOffsetsIfNecessary } = payload;
    const { topic, partition } = batch;
    this.#commitOnce = commitOffsetsIfNecessary;
    if (this.#hasEnded) return;
    const lastOffset = batch.lastOffset();
    // If `#decode` ran, kafkajs has only a placeholder message, which carries the decoded records.
    const records = batch.messages.flatMap((message) =>
      message.carried ?? [recordOf(topic, partition, message)]
    );
    const { events, clock, maxWaitMs } = this.#setup;
    // A promise means that the partition's buffer is full. It resolves when there is room again.
    const roomAvailable = events.records({ topic, partition }, records, BigInt(lastOffset) + 1n);
    resolveOffset(lastOffset);
    if (roomAvailable === undefined) return;
    const graceMs = Math.max(MIN_GRACE_MS, Math.min(records.length, maxWaitMs));
    const waitForRoom = (timeout: AbortSignal) =>
      firstOf(roomAvailable.then(() => true), timeout, () => false);
    const hasRoom = await withTimeout(graceMs, clock, this.#ended.signal, waitForRoom);
    if (!hasRoom && !this.#hasEnded) this.#pause({ topic, partition }, roomAvailable);
  }

  /** Decodes fetched records. An unreadable first batch pauses the partition for a while. */
  #decode(from: PartitionOffset, raw: RawRecords): FetchedRecords {
    const decoded = this.#reader!.read(from, raw);
    if (decoded.blocked && !this.#hasEnded && !this.#paused.has(keyOf(from))) {
      this.#pause(from, this.#setup.clock.sleep(LOOK_INTERVAL_MS, this.#ended.signal));
    }
    return decoded;
  }

  /**
   * Moves a partition whose offset is outside its log to the offset that `events.outside` chooses.
   * Returning early is safe, because the next fetch fails again if the move is still needed.
   */
  async #onOutOfRange(position: PartitionOffset): Promise<void> {
    const recreationsBefore = this.#recreations;
    const range = await fetchRange(this.#cluster!, position);
    // The refresh checks the topic's id in `#onMetadata`. It comes after the range is read, so that
    // the range of a recreated topic is never mistaken for a truncated log.
    await this.#cluster!.refreshMetadata();
    if (range === undefined || this.#hasEnded || recreationsBefore !== this.#recreations) return;
    if (position.offset >= range.low && position.offset <= range.high) return;
    const offset = this.#setup.events.outside?.(position, range) ?? range.low;
    this.#consumer.seek({ ...position, offset: `${offset}` });
  }

  /** Stops fetching from a partition until the promise resolves. */
  #pause(partition: TopicPartition, until: Promise<void>): void {
    const key = keyOf(partition);
    this.#paused.set(key, until);
    this.#consumer.pause([toSelector(key)]);
    void until.then(() => {
      // A rebalance may have taken the partition away since, and it may have a newer pause by now.
      if (this.#paused.get(key) !== until) return;
      this.#paused.delete(key);
      if (!this.#hasEnded) this.#consumer.resume([toSelector(key)]);
    });
  }
}

function toSelector(key: string): { topic: string; partitions: number[] } {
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

/**
 * kafkajs returns a repeated header as an array. For a name such as `constructor` it also mixes in
 * the value inherited from `Object.prototype`, so only bytes and null are kept.
 */
function headersOf(headers: Readonly<Record<string, unknown>>): RecordHeaders {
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
/** The hang limit is counted in steps, so that a process suspension adds only one step. */
const HANG_STEPS = 10;
/** The requests that show progress in a join. Others, such as commits, continue during a hang. */
const JOIN_REQUESTS: ReadonlySet<unknown> = new Set(["JoinGroup", "SyncGroup"]);

/** Options of {@linkcode watchLiveness}. */
interface LivenessCheck {
  readonly consumer: Pick<Consumer, "on">;
  readonly setup: Pick<ConsumerSetup, "sessionTimeoutMs" | "rebalanceTimeoutMs" | "clock">;
  /** True while the member is joining the group. */
  isJoining(): boolean;
  /** True for a node that has left the cluster. */
  isGone(nodeId: unknown): boolean;
  /** Stops the watchdog. */
  readonly over: AbortSignal;
}

interface EventPayload {
  /** The name of the request. */
  readonly apiName: string;
  /** The broker that is fetched from. */
  readonly nodeId: unknown;
}

/**
 * Detects the failures that kafkajs does not report:
 *
 * - While packets are dropped, it does not notice that its session has expired. `watchSession`
 *   reports that after a session timeout without a confirmed heartbeat.
 * - It hangs if a connection closes during a request. The main loop reports a consumer that shows
 *   no sign of membership, or whose fetch does not return, for `limitMs`.
 *
 * @returns A description of the failure, or undefined if `over` aborts first.
 */
async function watchLiveness(
  { consumer, setup, over, isJoining, isGone }: LivenessCheck,
): Promise<string | undefined> {
  const { sessionTimeoutMs, rebalanceTimeoutMs, clock } = setup;
  const limitMs = Math.max(sessionTimeoutMs, rebalanceTimeoutMs) + HANG_MARGIN_MS;
  const faultFound = new AbortController();
  let fault: string | undefined;
  const reportFault = (reason: string): void => {
    fault ??= reason;
    faultFound.abort();
  };
  const watching = firstOf([over, faultFound.signal]);

  // These two track the last sign that the consumer is in the group or is joining it.
  let silentSteps = 0;
  let aliveAtMs = clock.elapsed();
  const markAlive = (): void => {
    silentSteps = 0;
    aliveAtMs = clock.elapsed();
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
    while (!watching.signal.aborted) {
      const remainingMs = sessionTimeoutMs - (isJoining() ? 0 : clock.elapsed() - aliveAtMs);
      if (remainingMs > 0) {
        await clock.sleep(remainingMs, watching.signal);
      } else {
        reportFault(
          `the group has confirmed no heartbeat for its session of ${sessionTimeoutMs} ms`,
        );
      }
    }
  };
  void watchSession();
  for (;;) {
    await clock.sleep(limitMs / HANG_STEPS, watching.signal);
    if (watching.signal.aborted) break;
    silentSteps++;
    for (const [nodeId, steps] of fetchAges) {
      // kafkajs emits no event for a failed fetch, and starts no new fetch on a node that has left.
      // Such an entry would age forever and look like a hang.
      if (isGone(nodeId)) fetchAges.delete(nodeId);
      else fetchAges.set(nodeId, steps + 1);
    }
    if (Math.max(silentSteps, ...fetchAges.values()) > HANG_STEPS) {
      reportFault(`the client hangs for ${limitMs} ms`);
    }
  }
  for (const unsubscribe of unsubscribes) unsubscribe();
  watching.end();
  return fault;
}
