/**
 * Implements `KafkaConsumer` on `@platformatic/kafka`. The library handles joins and heartbeats,
 * but this file runs its own fetch loop. Each round of the loop:
 *
 * 1. Checks the metadata for partition leaders, recreated topics and new partitions.
 * 2. Resolves the fetch offset of each partition that is newly assigned or may be out of range.
 * 3. Sends a fetch to each leader that has none in flight, and waits for the first response.
 *
 * @module
 */

import { sleep, withTimeout } from "@bq/core/transport";
// @ts-ignore: the client is optional, so its types may be missing
import type { ClusterMetadata as Metadata, Consumer } from "@platformatic/kafka";
import { Buffer } from "node:buffer";
import type {
  ConsumerSetup,
  KafkaConsumer,
  PartitionCommit,
  TopicPartition,
} from "../../client.ts";
import { isOutOfRange, isRebalanceError } from "../../errors.ts";
import { range } from "../../groups/assignment.ts";
import { encodeCounts, reportedCounts } from "../../groups/partition_counts.ts";
import { keyOf, LEADERLESS } from "../../records/partitions.ts";
import { BatchReader, type RawRecords, REFETCH_INTERVAL_MS } from "../../records/batches.ts";
import { loadCodecs } from "../../records/codecs.ts";
import {
  addCommitRetention,
  addJoinUserData,
  type ClientTracker,
  type Commit,
  createCommitWithMetadata,
  destroy,
  enableRawFetches,
  fetchOffsetsAnonymously,
  load,
  tolerateOtherTopics,
} from "./internals.ts";
import type { FetchResponse, HeartbeatStall } from "./responses.ts";

const RETRY_INTERVAL_MS = 200;
/** Maximum wait of a fetch while a partition is paused, because that partition may resume soon. */
const MAX_WAIT_WHILE_PAUSED_MS = 50;
const LEAVE_TIMEOUT_MS = 10_000;
/** The member gives up when more fetch rounds or joins than this fail in a row. */
const MAX_CONSECUTIVE_FAILURES = 20;
/** Maximum time that a round waits for a fetch. The library's request timeout expires sooner. */
const MAX_ROUND_WAIT_MS = 60_000;
/** A call to the library that has not finished after this long never will. */
const HUNG_CALL_TIMEOUT_MS = 2 * MAX_ROUND_WAIT_MS;
/** Wait before rejoining for new partitions. The group leader's metadata may be 5 s out of date. */
const REJOIN_DELAY_MS = 6_000;
/** Special timestamps that query a partition's first offset, and the offset of its next record. */
export const EARLIEST = -2n;
export const LATEST = -1n;

/** The fetch position of an assigned partition. */
interface Cursor extends TopicPartition {
  /** The next offset to fetch. Undefined until `#resolveOffsets` has found it. */
  offset: bigint | undefined;
  /** True while paused: the transport's buffer is full, or the next batch cannot be decoded. */
  isPaused: boolean;
}

interface JoinEvent {
  readonly memberId: string;
  readonly assignments?: readonly { readonly topic: string; readonly partitions: number[] }[];
}

/** A member of a consumer group. It cannot be restarted after it stops or fails. */
export class PlatformaticMember implements KafkaConsumer {
  readonly #sharedOptions: Record<string, unknown>;
  readonly #setup: ConsumerSetup;
  readonly #clients: ClientTracker;
  readonly #stopping: AbortController = new AbortController();
  /** The library consumer that joins the group, sends heartbeats and commits. */
  #member: Consumer | undefined;
  #commitWithMetadata: Commit | undefined;
  /** A second consumer, because a fetch that waits for records blocks commits on its connection. */
  #fetcher: Consumer | undefined;
  #batchReader: BatchReader | undefined;
  #cursors: Map<string, Cursor> = new Map();
  /** Incremented by each join or recreated topic, to discard the responses to earlier fetches. */
  #fetchGeneration = 0;
  /** Set by an out-of-range fetch, so that the next round checks the offsets of all partitions. */
  #mustCheckOffsets = false;
  /** Undefined until the first join has succeeded. */
  #fetchLoop: Promise<void> | undefined;
  /** Interrupts the fetch loop's wait for a response. */
  #wakeUp: AbortController | undefined;
  readonly #fetchesByNode: Map<number, Promise<void>> = new Map();
  /** The last known partition count of each topic. */
  readonly #partitionCounts: Map<string, number> = new Map();

  /** @param clients Tracks the library clients that this member creates, for a forced close. */
  constructor(
    sharedOptions: Record<string, unknown>,
    setup: ConsumerSetup,
    clients: ClientTracker,
  ) {
    this.#clients = clients;
    this.#sharedOptions = sharedOptions;
    this.#setup = setup;
  }

  async start(): Promise<void> {
    const module = await load();
    this.#batchReader = new BatchReader(this.#setup, await loadCodecs());
    const { groupId, topics, offsetRetentionMs } = this.#setup;
    // Disable the library's retries, which could resend a commit under a later membership.
    const options = { ...this.#sharedOptions, groupId, retries: 0 };
    const member: Consumer = this.#clients.add(module, new module.Consumer(options as never));
    this.#member = member;
    if (offsetRetentionMs) addCommitRetention(module, member, offsetRetentionMs);
    this.#commitWithMetadata = createCommitWithMetadata(module, member);
    tolerateOtherTopics(module, member, topics);
    const getUserData = (): Buffer =>
      encodeCounts(topics, (topic) => this.#partitionCountForJoin(topic));
    addJoinUserData(module, member, topics, getUserData);
    fetchOffsetsAnonymously(module, member);
    this.#fetcher = this.#clients.add(module, new module.Consumer(options as never));
    enableRawFetches(this.#fetcher, module);
    member.on(
      "consumer:group:join" as never,
      ((event: JoinEvent) => this.#onJoined(event)) as never,
    );
    // After a client error, try to rejoin the group. The member fails only if that fails too.
    member.on("error" as never, (() => void this.#rejoin()) as never);
    // The library keeps using a coordinator that has left the cluster. Only a new member looks up
    // the next coordinator, so fail and let the transport start one.
    member.on("consumer:heartbeat:stalled", ({ stalledFor }: HeartbeatStall) => {
      this.#fail(new Error(`no heartbeat was acknowledged for ${stalledFor} ms`));
    });
    for (const topic of topics) {
      member.topics.track(topic);
      this.#fetcher.topics.track(topic);
    }
    try {
      await this.#join();
    } catch (error) {
      await this.stop().catch(() => {});
      throw error;
    }
    this.#fetchLoop = this.#runFetchLoop();
  }

  async commit(offsets: readonly PartitionCommit[]): Promise<void> {
    await this.#commitWithMetadata?.(offsets);
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    // Do not wait for a node that does not answer.
    this.#wakeUp?.abort();
    await this.#fetchLoop;
    await Promise.allSettled([this.#closeClient(this.#member), this.#closeClient(this.#fetcher)]);
  }

  /** Closes a client, which leaves its group, and destroys its connections even on a timeout. */
  async #closeClient(client: Consumer | undefined): Promise<void> {
    if (client === undefined) return;
    await sleep(this.#setup.clock, LEAVE_TIMEOUT_MS, client.close(true));
    destroy(client);
    this.#clients.delete(client);
  }

  async #join(): Promise<void> {
    const { sessionTimeoutMs, rebalanceTimeoutMs, heartbeatIntervalMs, clock } = this.#setup;
    const { joining } = this.#setup.events;
    // The library awaits this hook before each join, so the transport's `joining` can delay it.
    const protocolsMetadata = (): Promise<Buffer> => joining!().then(() => Buffer.alloc(0));
    for (let failures = 0;; failures++) {
      try {
        await this.#member!.joinGroup({
          sessionTimeout: sessionTimeoutMs,
          rebalanceTimeout: rebalanceTimeoutMs,
          heartbeatInterval: heartbeatIntervalMs,
          // The library counts from the first unanswered heartbeat, one interval into the session.
          heartbeatStallTimeout: sessionTimeoutMs - heartbeatIntervalMs,
          protocols: [{ name: "range", version: 0 }],
          partitionAssigner: assignByRange,
          ...(joining && { protocolsMetadata }),
        } as never);
        return;
      } catch (error) {
        // `isRebalanceError` means that the group is rebalancing, or has rebalanced without this member.
        const mayRetry = isRebalanceError(error) && failures < MAX_CONSECUTIVE_FAILURES;
        if (!mayRetry || this.#stopping.signal.aborted) throw error;
        await clock.sleep(RETRY_INTERVAL_MS, this.#stopping.signal);
      }
    }
  }

  /**
   * Returns the partition count to report to the group leader, or 0 if it is unknown. The first
   * count is also stored as the baseline for detecting new partitions.
   */
  #partitionCountForJoin(topic: string): number {
    const count = this.#member!.currentMetadata?.topics.get(topic)?.partitionsCount;
    if (count && !this.#partitionCounts.has(topic)) this.#partitionCounts.set(topic, count);
    return count ?? this.#partitionCounts.get(topic) ?? 0;
  }

  async #rejoin(): Promise<void> {
    if (this.#stopping.signal.aborted || this.#fetchLoop === undefined) return;
    try {
      // If this member becomes the group leader, it must assign the partitions that exist now.
      this.#member!.clearMetadata();
      await this.#join();
    } catch (error) {
      this.#fail(error);
    }
  }

  #fail(error: unknown): void {
    if (this.#stopping.signal.aborted) return;
    void this.stop();
    this.#setup.events.failed(error as Error);
  }

  #onJoined({ memberId, assignments = [] }: JoinEvent): void {
    if (this.#stopping.signal.aborted) return;
    this.#fetchGeneration++;
    const partitions = assignments.flatMap(({ topic, partitions }) =>
      partitions.map((partition): TopicPartition => ({ topic, partition }))
    );
    const resumeOffsets = new Map(
      this.#setup.events.assigned(memberId, partitions).map((
        position,
      ) => [keyOf(position), position.offset]),
    );
    // A partition with a resume offset was already owned, so it keeps its cursor and stays paused
    // if it was. Any other partition gets a new cursor.
    const previousCursors = this.#cursors;
    this.#cursors = new Map(partitions.map((topicPartition) => {
      const key = keyOf(topicPartition);
      const offset = resumeOffsets.get(key);
      const existingCursor = offset === undefined ? undefined : previousCursors.get(key);
      return [key, existingCursor ?? { ...topicPartition, offset, isPaused: false }];
    }));
  }

  async #runFetchLoop(): Promise<void> {
    const { clock, events } = this.#setup;
    const { signal } = this.#stopping;
    for (let failures = 0; !signal.aborted;) {
      let didResolveOffsets = false;
      try {
        const metadata = await this.#failIfHung(this.#checkMetadata());
        await this.#failIfHung(this.#resolveOffsets(metadata));
        didResolveOffsets = true;
        // Without an argument, `located` reports success and clears an earlier error.
        events.located?.();
        await this.#fetchOnce(metadata);
        failures = 0;
      } catch (error) {
        // Report an offset error only if the round failed before its fetch, with offsets missing.
        const needsOffsets = this.#mustCheckOffsets ||
          ![...this.#cursors.values()].every(hasOffset);
        if (!didResolveOffsets && needsOffsets && !signal.aborted) events.located?.(error as Error);
        failures++;
        if (failures > MAX_CONSECUTIVE_FAILURES) return this.#fail(error);
        if (isOutOfRange(error)) this.#mustCheckOffsets = true;
        await clock.sleep(Math.min(RETRY_INTERVAL_MS * failures, 2_000), signal);
      }
    }
  }

  /**
   * Fails the member if a library call hangs. Heartbeats would continue, so the member would keep
   * its partitions without ever reading them.
   */
  #failIfHung<T>(call: Promise<T>): Promise<T> {
    const onTimeout = (): Error => {
      const error = new Error(`a Kafka client call timed out after ${HUNG_CALL_TIMEOUT_MS} ms`);
      this.#fail(error);
      return error;
    };
    return withTimeout(
      HUNG_CALL_TIMEOUT_MS,
      this.#setup.clock,
      this.#stopping.signal,
      () => call,
      onTimeout,
    );
  }

  /** Returns the topics' metadata and reacts to changes. The library refreshes it every 5 s. */
  async #checkMetadata(): Promise<Metadata> {
    const { topics, events } = this.#setup;
    const metadata = await this.#fetcher!.metadata({ topics: [...topics] });
    for (const topic of topics) {
      const { id = "", partitions = [] } = metadata.topics.get(topic) ?? {};
      const leaderless = [...partitions.keys()].filter((n) => partitions[n]?.leader === LEADERLESS);
      // `looked` reports which of the topic's partitions have no leader.
      events.looked?.(topic, leaderless);
      if (partitions.length === 0) continue;
      // `identified` returns true if the id shows that the topic was deleted and recreated.
      if (events.identified?.(topic, id)) this.#restartTopic(topic);
      // `Infinity` prevents a rejoin when there is no earlier count to compare with.
      if (partitions.length > (this.#partitionCounts.get(topic) ?? Infinity)) {
        void this.#rejoinForNewPartitions();
      }
      this.#partitionCounts.set(topic, partitions.length);
    }
    return metadata;
  }

  /** Restarts a recreated topic at offset 0, even if its new log is longer than the old one. */
  #restartTopic(topic: string): void {
    // The fetches in flight refer to the old log.
    this.#fetchGeneration++;
    for (const cursor of this.#cursors.values()) {
      if (cursor.topic === topic) cursor.offset = 0n;
    }
  }

  /** Rejoins after a delay, because a group assigns new partitions only in a rebalance. */
  async #rejoinForNewPartitions(): Promise<void> {
    const { clock } = this.#setup;
    await clock.sleep(REJOIN_DELAY_MS, this.#stopping.signal);
    await this.#rejoin();
  }

  /**
   * Starts each newly assigned partition at the group's committed offset, or at its first record if
   * there is no commit. After an out-of-range fetch, also rechecks the partitions that already have
   * an offset. For an offset outside the log, `events.outside` decides where to resume.
   */
  async #resolveOffsets(metadata: Metadata): Promise<void> {
    const unresolved = [...this.#cursors.values()].filter((cursor) =>
      (this.#mustCheckOffsets || !hasOffset(cursor)) && findLeader(metadata, cursor) !== undefined
    );
    if (unresolved.length === 0) return;
    const member = this.#member!;
    const topics = [...new Set(unresolved.map(({ topic }) => topic))].map((topic) => ({
      topic,
      partitions: unresolved.filter((cursor) => cursor.topic === topic).map(({ partition }) =>
        partition
      ),
    }));
    const committed = await member.listCommittedOffsets({ topics });
    const topicNames = topics.map(({ topic }) => topic);
    const partitions = Object.fromEntries(topics.map((entry) => [entry.topic, entry.partitions]));
    const lows = await member.listOffsets({ topics: topicNames, partitions, timestamp: EARLIEST });
    // Level 0 is read-uncommitted: another SDK may have committed past an open transaction.
    const latestQuery = { topics: topicNames, partitions, timestamp: LATEST, isolationLevel: 0 };
    const highs = await member.listOffsets(latestQuery);
    for (const cursor of unresolved) {
      const { topic, partition } = cursor;
      // A negative offset means that the group has no commit.
      const offset = cursor.offset ?? committed.get(topic)?.[partition] ?? -1n;
      const logRange = {
        partition,
        low: lows.get(topic)?.[partition] ?? 0n,
        high: highs.get(topic)?.[partition] ?? offset,
      };
      if (offset < 0n) cursor.offset = logRange.low;
      else if (offset >= logRange.low && offset <= logRange.high) cursor.offset = offset;
      else {
        cursor.offset = this.#setup.events.outside?.({ topic, partition, offset }, logRange) ??
          logRange.low;
      }
    }
    this.#mustCheckOffsets = false;
  }

  /**
   * Sends a fetch to each leader that has none in flight. Waits only for the first response, so
   * that a silent node does not block the others.
   */
  async #fetchOnce(metadata: Metadata): Promise<void> {
    const { clock, maxWaitMs } = this.#setup;
    const cursorsByNode = new Map<number, Cursor[]>();
    for (const cursor of this.#cursors.values()) {
      const leader = cursor.isPaused || !hasOffset(cursor)
        ? undefined
        : findLeader(metadata, cursor);
      if (leader === undefined || this.#fetchesByNode.has(leader)) continue;
      cursorsByNode.set(leader, [...cursorsByNode.get(leader) ?? [], cursor]);
    }
    for (const [node, cursors] of cursorsByNode) this.#startFetch(node, cursors, metadata);
    if (this.#stopping.signal.aborted) return;
    // A paused partition may resume before any node responds, which must interrupt the wait.
    const wakeUp = new AbortController();
    this.#wakeUp = wakeUp;
    // If no fetch was started, begin the next round soon, in case a partition becomes fetchable.
    const waitMs = cursorsByNode.size > 0 ? MAX_ROUND_WAIT_MS : maxWaitMs;
    try {
      await Promise.race([...this.#fetchesByNode.values(), clock.sleep(waitMs, wakeUp.signal)]);
    } finally {
      wakeUp.abort();
    }
  }

  #startFetch(node: number, cursors: readonly Cursor[], metadata: Metadata): void {
    const generation = this.#fetchGeneration;
    const fetchAndDeliver = async (): Promise<void> => {
      try {
        const deliveries = await this.#failIfHung(this.#fetchFrom(node, cursors, metadata));
        // Discard a stale response: after a rejoin, another member may own these partitions.
        if (generation !== this.#fetchGeneration || this.#stopping.signal.aborted) return;
        for (const deliver of deliveries) deliver();
      } catch (error) {
        // The node may no longer lead these partitions.
        this.#fetcher!.clearMetadata();
        throw error;
      } finally {
        this.#fetchesByNode.delete(node);
      }
    };
    const fetching = fetchAndDeliver();
    // `#fetchOnce` handles a failure, but may have stopped waiting for this fetch by then.
    fetching.catch(() => {});
    this.#fetchesByNode.set(node, fetching);
  }

  /** Returns a delivery callback per partition, so that the caller can discard a stale response. */
  async #fetchFrom(
    node: number,
    cursors: readonly Cursor[],
    metadata: Metadata,
  ): Promise<(() => void)[]> {
    const { maxWaitMs, maxBytesPerPartition } = this.#setup;
    const isAnyPaused = [...this.#cursors.values()].some(({ isPaused: full }) => full);
    const topics = [...new Set(cursors.map(({ topic }) => topic))];
    const topicsById = new Map(
      topics.map((topic) => [metadata.topics.get(topic)?.id ?? "", topic]),
    );
    const response: FetchResponse = await this.#fetcher!.fetch({
      node,
      maxWaitTime: isAnyPaused ? Math.min(maxWaitMs, MAX_WAIT_WHILE_PAUSED_MS) : maxWaitMs,
      minBytes: 1,
      topics: [...topicsById].map(([topicId, topic]) => ({
        topicId,
        partitions: cursors.filter((cursor) => cursor.topic === topic).map((cursor) => ({
          partition: cursor.partition,
          // -1 means that the epoch is unknown, so the broker does not check it.
          currentLeaderEpoch: -1,
          fetchOffset: cursor.offset!,
          lastFetchedEpoch: -1,
          partitionMaxBytes: maxBytesPerPartition,
        })),
      })),
    });
    return response.responses.flatMap(({ topicId, partitions }) =>
      partitions.map(({ partitionIndex, records }) => (): void => {
        const cursor = this.#cursors.get(
          keyOf({ topic: topicsById.get(topicId) ?? "", partition: partitionIndex }),
        );
        // The fetcher is patched to return each partition's undecoded bytes as its only "batch".
        const [raw] = (records ?? []) as unknown as RawRecords[];
        if (cursor !== undefined && raw !== undefined) this.#deliver(cursor, raw);
      })
    );
  }

  #deliver(cursor: Cursor, raw: RawRecords): void {
    if (raw.bytes.length === 0 && !raw.corrupt) return;
    const { topic, partition } = cursor;
    const offset = cursor.offset!;
    const { records, next, blocked } = this.#batchReader!.read({ topic, partition, offset }, raw);
    if (blocked) {
      // The next batch cannot be decoded. Try this partition again later.
      return this.#pause(
        cursor,
        this.#setup.clock.sleep(REFETCH_INTERVAL_MS, this.#stopping.signal),
      );
    }
    if (next === offset) return;
    cursor.offset = next;
    const bufferHasRoom = this.#setup.events.records({ topic, partition }, records, next);
    if (bufferHasRoom !== undefined) this.#pause(cursor, bufferHasRoom);
  }

  #pause(cursor: Cursor, until: Promise<void>): void {
    cursor.isPaused = true;
    void until.then(() => {
      cursor.isPaused = false;
      this.#wakeUp?.abort();
    });
  }
}

function hasOffset({ offset }: Cursor): boolean {
  return offset !== undefined;
}

/** Returns the id of the node that leads a partition, or undefined if it has no leader. */
function findLeader(metadata: Metadata, { topic, partition }: TopicPartition): number | undefined {
  const leader = metadata.topics.get(topic)?.partitions[partition]?.leader;
  return leader === LEADERLESS ? undefined : leader;
}

/** The subscriptions by member id. `metadata` is the library's name for Kafka's `userData`. */
type MemberSubscriptions = ReadonlyMap<
  string,
  { readonly topics?: readonly string[]; readonly metadata?: Uint8Array | null }
>;

/**
 * Runs Kafka's standard `range` assignor over the topics of all members. A topic's partition count
 * is the highest that any member reports or that this member's metadata shows.
 */
function assignByRange(
  _ownMemberId: string,
  members: MemberSubscriptions,
  _topics: unknown,
  metadata: Metadata,
): unknown {
  const subscriptions = [...members].map(([memberId, { topics = [], metadata: userData }]) => ({
    memberId,
    topics,
    userData,
  }));
  const counts = reportedCounts(subscriptions);
  for (const [topic, { partitionsCount }] of metadata.topics) {
    counts.set(topic, Math.max(counts.get(topic) ?? 0, partitionsCount));
  }
  return [...range(subscriptions, counts)].map(([memberId, assignment]) => ({
    memberId,
    assignments: new Map(
      Object.entries(assignment).map(([topic, partitions]) => [
        topic,
        { topic, partitions: [...partitions] },
      ]),
    ),
  }));
}
