/**
 * Receives and settles the records of one Kafka topic, as a member of a consumer group.
 *
 * `Membership` joins the group and buffers the fetched records. `receive` takes them from there and
 * enters them in the _book_, the list of unsettled deliveries. The book holds each as a
 * `ReceivedBatch`, which in this file always has exactly one record. To _settle_ a record is to
 * acknowledge it, to put it back in the buffer, or to replace it with a retry copy or a dead
 * letter.
 *
 * There are two kinds of subscriber:
 *
 * - A _worker_ commits in the background, and may get a _commit window_ of records ahead of its
 *   last commit. With `order: "key"` or a batch handler, it has several records of a partition in
 *   flight. It then runs those of one _ordering unit_, a key or a partition, in order.
 * - Any other subscriber commits with each settlement. One such is a _snapshot_, with which a tool
 *   reads only the records that were there when it began.
 *
 * Kafka keeps just one offset for a partition, and counts no crashes. So a worker writes a _note_
 * in the metadata of its commits: who holds the partition, and which records beyond the offset are
 * settled. A member that finds a holder there knows of a crash. A record that was in two crashes is
 * a _suspect_, and runs alone so that a further crash can be blamed on it. A `tenure` keeps this
 * state while this member holds a partition. Notes need `client.commits`, which reads them back.
 *
 * `Contract:` cites the rules in `docs/contract/`.
 *
 * @module
 */

import {
  BabelQueueError,
  type Book,
  type BookEntry,
  ConnectionError,
  type Delivery,
  firstOf,
  type Once,
  type PromiseException,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  systemClock,
  type TransportContext,
  Waiters,
  withOriginal,
} from "@bq/core/transport";
import { setImmediate as nextTurn } from "node:timers/promises";
import { unread } from "./groups/unread.ts";
import { CLIENT_ID, type IncomingRecord } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, whenReady } from "./errors.ts";
import { AssignmentCheck, unassignedText } from "./groups/assignment_check.ts";
import { Committer } from "./groups/committer.ts";
import { keyUnitOf, laterOfUnit, partitionUnitOf } from "./groups/ordering_units.ts";
import { Membership } from "./groups/membership.ts";
import { NoteKeeper } from "./groups/note_keeper.ts";
import { offsetRetentionMsOf } from "./groups/offset_retention.ts";
import type { BatchWithPartitionState, ReceivedBatch } from "./groups/partition_state.ts";
import type { ReceivedRecords } from "./groups/received.ts";
import {
  deadLetterRecord,
  firstHeader,
  HEADER,
  originalOf,
  retryRecord,
  topicOf,
} from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import type { Publisher } from "./publisher.ts";
import { RecordDelivery } from "./records/record_delivery.ts";
import { SnapshotEnds } from "./groups/snapshot_ends.ts";
import { addressed, type Addressee, copyForHeaderOf, isForAnother } from "./tiers/copy_for.ts";
import type { Reinjections } from "./tiers/reinjector.ts";

/** How long a receive with a `waitMs` of 0 may still wait for records that are known to exist. */
const CATCH_UP_TIMEOUT_MS = 15_000;
/** How often a wait checks whether the fetches have caught up, or the deliveries are settled. */
const POLL_INTERVAL_MS = 50;
/** How long an empty receive waits to learn why the member has no partitions. */
const ASSIGNMENT_CHECK_WAIT_MS = 2_000;
/** Interval at which an idle snapshot reads the committed offsets, in milliseconds. */
const SNAPSHOT_INTERVAL_MS = 500;
/** Longest time that a snapshot delays a rebalance for its active deliveries, in milliseconds. */
const JOIN_DELAY_TIMEOUT_MS = 8_000;
/**
 * The group drops a member that delays a rebalance beyond its timeouts. So each of a worker's two
 * waits in `#beforeJoin` gets the shorter timeout divided by this, which leaves two thirds spare.
 */
const JOIN_TIMEOUT_DIVISOR = 6;
/** Most records of a partition that are delivered and not committed, unless there are more handlers. */
const COMMIT_WINDOW = 1_000;
/**
 * The largest commit window whose settled records always fit in a note, whose length is limited.
 */
const MAX_WINDOW_IN_NOTE = 3_800;
/**
 * Quick handlers run in one chain of microtasks, which starves I/O. After this many records the
 * event loop gets a turn for commits and fetches. The benchmark `worker, empty handlers` shows it.
 */
const RECORDS_PER_TURN = 400;
/** About the most bytes that wait behind busy keys while others are received. */
const MAX_LOOK_AHEAD_BYTES = 64 * 1_024 * 1_024;

/** The parts of an open transport that its sources share. */
export interface SourceSetup {
  readonly options: ResolvedOptions;
  readonly context: TransportContext;
  readonly connection: BrokerConnection;
  readonly publisher: Publisher;
  /** Moves due retries from the retry topics back to their queue. Absent without retry topics. */
  readonly reinjections: Reinjections | undefined;
  /** The sources that have started and are not closed. */
  readonly sources: Set<KafkaSource>;
  /** Names this transport in the notes of its commits. */
  readonly holder: string;
  /** The warnings of `#warnOnce` that were emitted. */
  readonly warned: Once;
}

type ReplacingSettlement = Extract<SourceSettlement, { kind: "retry" | "deadLetter" }>;

/** Receives from and settles with one queue. */
export class KafkaSource implements Source<ReceivedBatch> {
  readonly queue: string;
  /**
   * Tells a stopping worker to leave no unsettled record before a settled one, which the next
   * member would repeat. Only `order: "key"` needs that, and only if no note can list such gaps.
   */
  readonly cumulative: boolean;
  /** True when a whole partition is handled in order, and false when only each key is. */
  readonly ordered: boolean;
  /** The records that are fetched and not yet committed. */
  readonly buffer: ReceivedRecords;
  readonly #book: Book<ReceivedBatch>;
  readonly #setup: SourceSetup;
  readonly #groupAndTopic: Addressee;
  /** Names the ordering unit of a record. Absent where a partition has one record in flight. */
  readonly #unitOf: ((record: IncomingRecord) => string | undefined) | undefined;
  readonly #membership: Membership;
  readonly #assignmentCheck: AssignmentCheck;
  /** Commits in the background, after a `wake`. Only a worker has one. */
  readonly #committer: Committer | undefined;
  readonly #waiters: Waiters;
  /** Most records of a partition that are delivered and not committed. */
  readonly #commitWindow: number;
  /** Where each partition ends for a snapshot. */
  #snapshot: SnapshotEnds | undefined;
  /** The end offset of each partition at the first receive with a `waitMs` of 0. */
  #catchUpOffsets: Promise<ReadonlyMap<number, bigint>> | undefined;
  /** The run of `#beforeJoin`. It stays set until the join ends, and blocks all deliveries. */
  #joinPreparation: Promise<void> | undefined;
  #deliveredSinceYield = 0;

  constructor(book: Book<ReceivedBatch>, setup: SourceSetup) {
    const { queue, ended, options: { keepsOrder, snapshot, concurrency = 0, batchSize = 1 } } =
      book;
    const { context, connection, options } = setup;
    const { clock } = context;
    const topic = topicOf(options.prefix, queue);
    // `keepsOrder` says that the subscriber itself runs each ordering unit in order, as workers do.
    const isWorker = !!keepsOrder && !snapshot;
    const commitsEachRecord = options.commit === "each";
    const { client } = connection;
    this.queue = queue;
    this.ordered = !isWorker || options.order !== "key";
    this.cumulative = !this.ordered && client.commits === undefined;
    if (!this.ordered) this.#unitOf = keyUnitOf;
    else if (isWorker && !commitsEachRecord && batchSize > 1) this.#unitOf = partitionUnitOf;
    const parallel = this.#unitOf !== undefined;
    this.#commitWindow = commitsEachRecord
      ? 1
      : Math.max(COMMIT_WINDOW, parallel ? 2 * concurrency : 0);
    const notes = client.commits && new NoteKeeper({
      holder: setup.holder,
      topic,
      context,
      membership: () => this.#membership,
      read: () => client.commits!(options.groupId, topic),
      commit: (timeoutMs) => this.#committer!.flush(timeoutMs),
    });
    this.#book = book;
    this.#setup = setup;
    this.#groupAndTopic = { topic, groupId: options.groupId };
    this.#waiters = new Waiters(clock);
    const offsetRetentionMs = offsetRetentionMsOf(queue, book.options);
    const membership = new Membership({
      doing: `receive from '${queue}'`,
      // Keep fetching from a partition while one of its records is in flight.
      ahead: true,
      context,
      ended,
      consumer: (events) =>
        connection.client.consumer({
          ...options,
          topics: [topic],
          offsetRetentionMs,
          clock,
          events,
        }),
      ...((snapshot || isWorker) &&
        { joining: () => this.#joinPreparation ??= this.#beforeJoin() }),
      ...(isWorker && {
        // The settings for commits in the background.
        background: {
          size: this.#commitWindow,
          maxAttempts: book.options.maxAttempts,
          notes,
          parallel,
          // A partition has moved past offsets that need no handling, such as aborted records.
          skippedOffsets: () => this.#committer!.wake(),
          droppedUncommitted: (partition, count) =>
            this.#committer!.warnOfUncommitted(partition, count),
        },
      }),
      available: () => this.#waiters.wake(),
      lost: (cause) => book.lose(cause, ({ lost }) => lost),
      warnOfTopicChange: (message) => context.emit({ type: "warning", code: "topic", message }),
      failed: (error) => {
        connection.lost(error);
        this.#waiters.wake();
      },
    });
    this.#membership = membership;
    this.#assignmentCheck = new AssignmentCheck({
      client,
      membership,
      groupId: options.groupId,
      topics: [topic],
      clock,
    });
    this.buffer = membership.buffer;
    this.#committer = isWorker ? new Committer(membership, topic, context, notes) : undefined;
  }

  /** How many records may wait behind busy units, estimated from their average size. */
  get lookAhead(): number {
    return this.buffer.recordsFittingIn(MAX_LOOK_AHEAD_BYTES);
  }

  /** Joins the group. */
  async start(): Promise<void> {
    const { snapshot } = this.#book.options;
    if (snapshot) this.#snapshot = new SnapshotEnds(await this.#fetchUnreadEnds());
    try {
      await this.#setup.connection.probeOnFailure(this.#membership.join());
    } catch (error) {
      await this.#membership.leave();
      throw error;
    }
    this.#setup.sources.add(this);
    this.#warnOfLimits();
    void this.#warnOfMixedGroup();
    // A snapshot is read by a tool, which retries nothing.
    if (!snapshot) this.#setup.reinjections?.acquire(this.queue);
  }

  /** Waits until what is settled is committed, unless commits stall. */
  async committed(): Promise<void> {
    await this.#committer?.flush();
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { clock } = this.#setup.context;
    const { stopped } = this.#book;
    const membership = this.#membership;
    // An injected clock, as in a simulation, does not advance with the real event loop.
    if (this.#deliveredSinceYield >= RECORDS_PER_TURN && clock === systemClock) {
      this.#deliveredSinceYield = 0;
      await nextTurn();
    }
    let endMs: number | undefined;
    while (!stopped.aborted) {
      if (!membership.joined) {
        await firstOf(this.#setup.connection.probeOnFailure(membership.join()), stopped, () => {});
        continue;
      }
      const deliveries = this.#take(max);
      if (deliveries.length > 0) return deliveries;
      // A snapshot without partitions looks done, even if no member reads its records.
      if (this.#isSnapshotDone && await this.#confirmSnapshotEnd()) return [];
      const leftMs = (endMs ??= clock.elapsed() + waitMs) - clock.elapsed();
      // A receive without a wait still polls for a while, until the fetches have caught up.
      const skipsCatchUp = waitMs > 0 || -leftMs > CATCH_UP_TIMEOUT_MS;
      if (leftMs > 0) {
        await (this.#snapshot ? this.#waitInSnapshot(leftMs) : this.#waiters.wait(leftMs));
      } else if (skipsCatchUp || !await this.#isBehind()) {
        // The subscriber may stop after an empty receive, with little time to close. So commit now.
        await this.committed();
        if (this.buffer.partitions.length === 0) {
          // A failed check is repeated by a later receive, and must not disturb an idle member.
          const checked = firstOf(this.#assignmentCheck.checkRecords(), stopped, () => {});
          await sleep(clock, ASSIGNMENT_CHECK_WAIT_MS, checked);
        }
        const late = this.#take(max);
        if (late.length > 0) return late;
        // A member without offsets or partitions gets no records, but its topic may not be empty.
        membership.assertOffsetsReadable();
        if (this.#assignmentCheck.hasStrandedRecords) throw this.#unassignedError();
        return [];
      } else await this.#waiters.wait(POLL_INTERVAL_MS);
      const { joined, failure } = membership;
      if (!joined && failure && !stopped.aborted) throw membership.errorOf(failure);
    }
    return [];
  }

  settle(
    entry: BookEntry<ReceivedBatch>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    switch (settlement.kind) {
      case "ack":
        return this.#acknowledge(entry.handle);
      case "return":
        return this.#return(entry.handle, !settlement.unstarted);
      case "release":
        // The caller has already taken the delivery out of the book, but it stays unsettled.
        this.#book.enter(entry.delivery, entry.handle);
        throw new BabelQueueError(
          "unsupported",
          `Cannot settle a message of '${this.queue}' with 'release': Kafka cannot requeue a ` +
            "single record",
        );
      default:
        return this.#replace(entry, settlement);
    }
  }

  /** Commits a note that this suspect is about to run alone. `isAlone` false takes that back. */
  async runsAlone(
    { delivery, handle }: BookEntry<ReceivedBatch>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (delivery.crashes === undefined) return;
    const { tenure } = (handle as BatchWithPartitionState).state;
    if (isAlone) tenure?.runsAlone(handle.records[0]!.offset);
    else tenure?.endSoloRun(handle.records[0]!.offset, /* hasRun */ false);
    await this.committed();
  }

  flush(): void {
    this.#membership.flushCommits();
  }

  /**
   * The subscriber leaves this record unsettled, which would block its partition's commits. So it
   * goes back in the buffer, with the later ones of its unit. Contract: K14.
   */
  forget(received: ReceivedBatch): void {
    const unit = this.ordered ? "partition" : "key";
    this.#revoke(laterOfUnit(received), `an earlier record of its ${unit} is delivered again`);
    this.buffer.rewind(received);
  }

  /** A close need not requeue anything, because the next member reads all that is not committed. */
  giveBack(): void {}

  stop(): void {
    this.buffer.stopDelivering();
    this.#waiters.clear();
  }

  async close(): Promise<void> {
    const { sources, reinjections } = this.#setup;
    sources.delete(this);
    const released = this.#snapshot ? undefined : reinjections?.release(this.queue);
    await this.#membership.drained();
    // A holder that the last commit leaves in the notes would look like a crash.
    this.buffer.resignAsHolder();
    await this.committed();
    if (this.#committer) this.buffer.dropPartitions("the subscription is closed");
    await this.#membership.leave();
    this.#waiters.clear();
    await released;
  }

  /** Warns that one of the library's delivery guarantees (its "promises") does not hold here. */
  readonly #warnOnce = (exception: PromiseException, message: string): void => {
    const { context, warned } = this.#setup;
    if (!warned.first(message)) return;
    context.emit({ type: "warning", code: "promiseLimited", exception, message });
  };

  /** Looks for other SDKs after a join, because they ignore the notes of commits. It never rejects. */
  async #warnOfMixedGroup(): Promise<void> {
    const { connection: { client }, options: { groupId } } = this.#setup;
    const leavesGaps = this.#unitOf !== undefined;
    if (!leavesGaps || this.#book.stopped.aborted || !this.#membership.joined) return;
    const ids = await client.clientIds?.(groupId).catch(() => undefined) ?? [];
    // Where the user names the clients, a name says nothing of the SDK.
    if (!ids.includes(CLIENT_ID) || ids.every((id) => id === CLIENT_ID)) return;
    const setting = this.ordered ? "batches" : `'order: "key"'`;
    this.#warnOnce(
      "kafkaMixedGroup",
      `the group '${groupId}' has members with another client id than '${CLIENT_ID}'; with ` +
        `${setting}, another SDK that takes over a partition of '${this.queue}' repeats settled ` +
        "records: keep the order by partition, without batches, in a mixed group",
    );
  }

  /** Warns a worker of the guarantees that it loses when notes are unavailable or too short. */
  #warnOfLimits(): void {
    const { client } = this.#setup.connection;
    const warn = this.#warnOnce;
    const repeats =
      `with 'order: "key"' a stop or a rebalance can repeat records of '${this.queue}'`;
    if (this.#committer === undefined) return;
    if (client.commits !== undefined) {
      if (this.ordered || this.#commitWindow <= MAX_WINDOW_IN_NOTE) return;
      return warn(
        "kafkaCommitMetadata",
        `${repeats}: the commit metadata can list the settled ones only while the handlers take ` +
          `at most ${MAX_WINDOW_IN_NOTE / 2} at a time`,
      );
    }
    const why = "the given client has no method 'commits'";
    if (this.cumulative) warn("kafkaCommitMetadata", `${repeats}: ${why}`);
    if (this.#book.options.deadLetterQueue !== undefined) {
      warn(
        "kafkaCrashLoop",
        `a record of '${this.queue}' that crashes its worker is redelivered without a ` +
          `limit: ${why}`,
      );
    }
  }

  #take(max: number): Delivery[] {
    const deliveries: Delivery[] = [];
    while (deliveries.length < max && !this.#joinPreparation) {
      const received = this.buffer.next();
      if (received === undefined) break;
      const record = received.records[0]!;
      // A record that is newer than the snapshot stays unsettled, which holds back its partition.
      if (this.#snapshot?.isLate(record)) continue;
      // Every group on the topic reads a retry copy, but only the one that wrote it may handle it.
      if (isForAnother(record, this.#groupAndTopic)) {
        this.#skip(received);
        continue;
      }
      const unit = this.#unitOf?.(record);
      const crashes = (received as BatchWithPartitionState).state.tenure?.crashesOf(record.offset);
      received.delivery = new RecordDelivery(this.#setup, this.queue, record, unit, crashes);
      if (this.#snapshot) {
        // A tool that moves the record needs its Kafka metadata, and the group that a copy is for.
        const copyFor = firstHeader(record.headers, HEADER.copyFor);
        Object.assign(withOriginal(received.delivery, originalOf(record)), copyFor && { copyFor });
      }
      deliveries.push(this.#book.enter(received.delivery, received));
    }
    this.#deliveredSinceYield += deliveries.length;
    return deliveries;
  }

  /** Commits a record without a delivery. */
  #skip(received: ReceivedBatch): void {
    if (this.#committer === undefined) return void this.#book.track(this.#commit(received));
    this.buffer.skip(received);
    this.#committer.wake();
  }

  #acknowledge(received: ReceivedBatch): SettleResult | Promise<SettleResult> {
    if (this.#committer === undefined) return this.#commit(received);
    if (received.lost) return "expired";
    const wasAlone = endSoloRun(received, true);
    this.buffer.done(received);
    this.#committer.wake();
    // A stopping worker allows more time for its last settlement than for `close`, so commit here.
    const isLast = this.#book.stopped.aborted && this.buffer.inFlight === 0;
    if (isLast) this.buffer.resignAsHolder();
    const mustAwaitCommit = isLast || wasAlone || this.#commitWindow === 1;
    return mustAwaitCommit ? this.committed().then(() => "settled") : "settled";
  }

  async #commit(received: ReceivedBatch): Promise<SettleResult> {
    try {
      return await this.#membership.commit(received);
    } catch (error) {
      throw connectionError(`acknowledge a message of '${this.queue}'`, error);
    } finally {
      // A later commit of the partition covers one that failed.
      this.buffer.done(received);
    }
  }

  async #return(received: ReceivedBatch, hasRun: boolean): Promise<SettleResult> {
    // The worker may return later records of this unit in the same tick. Yield until they have left
    // the book, or `forget` would report them as lost.
    if (this.#unitOf) await undefined;
    const wasAlone = endSoloRun(received, hasRun);
    this.forget(received);
    if (wasAlone) await this.committed();
    return "settled";
  }

  /** Writes the copy or the dead-letter record, and then acknowledges the original. */
  async #replace(
    entry: BookEntry<ReceivedBatch>,
    settlement: ReplacingSettlement,
  ): Promise<SettleResult> {
    const { context: { clock }, publisher, options: { prefix, tiersMs } } = this.#setup;
    const source = entry.handle.records[0]!;
    const queue = settlement.kind === "retry" ? this.queue : settlement.queue;
    // `tiersMs` lists the delays of the retry topics.
    const copyContext = { topic: this.#groupAndTopic.topic, tiersMs, nowMs: clock.now() };
    const isStillOurs = await this.#book.write(entry, queue, (signal) => {
      // A record that cannot be made counts as a write that failed. Contract: K14.
      const record = settlement.kind === "retry"
        ? addressed(retryRecord(source, settlement, copyContext), this.#groupAndTopic)
        : deadLetterRecord(
          source,
          settlement,
          topicOf(prefix, queue),
          copyContext,
          copyForHeaderOf(this.#groupAndTopic),
        );
      return publisher.publish(queue, [record], signal, true);
    });
    return isStillOurs ? await this.#acknowledge(entry.handle) : "expired";
  }

  /** Puts records that wait in the worker back in their places. */
  #revoke(all: ReceivedBatch[], why: string): void {
    if (all.length === 0) return;
    const taken = new Set(all);
    // The newest goes first, because a rewind searches its place from the front.
    for (const received of all.reverse()) this.buffer.rewind(received);
    const cause = new Error(`Lost a record that no handler had started: ${why}`);
    this.#book.lose(cause, (handle) => taken.has(handle));
  }

  /** Finishes and commits the active deliveries before their partitions can move, so that none is repeated. */
  async #beforeJoin(): Promise<void> {
    const { context: { clock }, options } = this.#setup;
    const book = this.#book;
    let hasJoined = false;
    const untilJoined = this.buffer.joined.then(() => {
      hasJoined = true;
      this.#joinPreparation = undefined;
      this.#waiters.wake();
      if (this.#setup.sources.has(this)) void this.#warnOfMixedGroup();
    });
    const stepTimeoutMs = Math.min(options.sessionTimeoutMs, options.rebalanceTimeoutMs) /
      JOIN_TIMEOUT_DIVISOR;
    const endMs = clock.elapsed() + (this.#committer ? stepTimeoutMs : JOIN_DELAY_TIMEOUT_MS);
    while (book.busy && !book.ended.aborted && clock.elapsed() < endMs) {
      // `recall` makes the worker return its waiting records, which might not finish in time. It is
      // repeated because a running one can begin to wait again, as when its handler is
      // rate-limited.
      book.options.recall?.();
      await this.#waiters.wait(POLL_INTERVAL_MS);
    }
    if (!hasJoined) this.buffer.resignAsHolder();
    await this.#committer?.flush(stepTimeoutMs);
    if (!hasJoined) this.#committer?.pauseUntil(untilJoined);
  }

  /** Returns the end of each partition that holds records which the group has not read. */
  #fetchUnreadEnds(): Promise<ReadonlyMap<number, bigint>> {
    const { connection: { client }, context: { clock } } = this.#setup;
    const { groupId, topic } = this.#groupAndTopic;
    const skipLeaderless = !this.#book.options.snapshot;
    const unreadEnds = unread(client, groupId, topic, this.queue, clock, { skipLeaderless });
    return firstOf(unreadEnds, this.#book.stopped, () => new Map());
  }

  /**
   * Returns true while records are still to come that existed at the first receive with no wait.
   * The first fetches take a moment, and a fetched record may have to wait for earlier ones.
   */
  async #isBehind(): Promise<boolean> {
    const ends = await (this.#catchUpOffsets ??= this.#fetchUnreadEnds().catch((error) => {
      this.#catchUpOffsets = undefined;
      throw error;
    }));
    return this.buffer.partitions.some(({ partition, position, waiting }) => {
      const end = ends.get(partition);
      return waiting.length > 0 || (end !== undefined && (position ?? -1n) < end);
    });
  }

  /** Waits for a record of a snapshot. A finished partition sends none, so it also reads the committed offsets. */
  async #waitInSnapshot(ms: number): Promise<void> {
    await this.#waiters.wait(Math.min(ms, SNAPSHOT_INTERVAL_MS));
    if (this.buffer.hasAvailable || this.#book.stopped.aborted) return;
    this.#snapshot!.noteUnread(await this.#fetchUnreadEnds());
  }

  /**
   * Returns false while a rebalance hides whether another member reads the snapshot's records.
   *
   * @throws {ConnectionError} when no member reads them.
   */
  async #confirmSnapshotEnd(): Promise<boolean> {
    if (this.#snapshot!.isEmpty) return true;
    const check = whenReady(
      this.#setup.context.clock,
      () => this.#assignmentCheck.unassignedTopics(),
    );
    const unassigned = await firstOf(check, this.#book.stopped, () => []).catch((error) => {
      throw connectionError(`receive from '${this.queue}'`, error);
    });
    if (unassigned?.length) throw this.#unassignedError();
    // The member may have been given partitions during the check.
    return unassigned !== undefined && this.#isSnapshotDone;
  }

  #unassignedError(): ConnectionError {
    const { topic, groupId } = this.#groupAndTopic;
    const why = unassignedText([topic], groupId, "groupId");
    return new ConnectionError(`Cannot receive from '${this.queue}': ${why}`);
  }

  /** True when a snapshot has nothing left to come. */
  get #isSnapshotDone(): boolean {
    const ends = this.#snapshot;
    if (ends === undefined || this.#joinPreparation || this.buffer.hasAvailable) return false;
    return this.#book.handles().length === 0 &&
      this.buffer.partitions.every(({ partition, position }) =>
        ends.isReached(partition, position)
      );
  }
}

/**
 * Records that a suspect no longer runs alone, and returns false if this record did not. After
 * true, the caller must wait for a commit, or the next crash would be blamed on this record.
 */
function endSoloRun(received: ReceivedBatch, hasRun: boolean): boolean {
  const { state: { tenure }, records, delivery } = received as BatchWithPartitionState;
  return delivery?.crashes !== undefined && tenure?.endSoloRun(records[0]!.offset, hasRun) === true;
}
