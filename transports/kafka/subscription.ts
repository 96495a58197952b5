/**
 * Receives and settles the records of one Kafka topic, as a member of a consumer group.
 *
 * `Membership` joins the group and buffers the fetched records. `receive` takes records from that
 * buffer and registers them in the _book_, the list of unsettled deliveries. The book refers to
 * each by a `ReceivedBatch`, which in this file always has exactly one record. To _settle_ a record
 * is to acknowledge it, put it back in the buffer, or replace it with a retry or a dead letter.
 *
 * There are two kinds of subscriber:
 *
 * - A _worker_ commits in the background. It may run ahead of its last commit by a limited number
 *   of records, the _commit window_. With `order: "key"` or a batch handler, several records of a
 *   partition can be in flight. The worker still runs the records of one _ordering unit_, a key or
 *   a partition, in order.
 * - Any other subscriber commits with each settlement. An example is a _snapshot_ subscription,
 *   with which a tool reads only the records that existed when it subscribed.
 *
 * Kafka stores only one offset per partition, and does not count crashes. So a worker writes a
 * _note_ in the metadata of its commits. The note names the worker as the partition's _holder_, and
 * lists the settled records after the committed offset. A worker removes its name before it gives
 * up a partition, so a member that finds another holder in the note assumes that it crashed.
 *
 * A record that was involved in two crashes is a _suspect_. It runs alone, so that a further crash
 * can be attributed to it. Each assigned partition has a `tenure` object that tracks this state.
 * Notes are used only if the client has the optional method `commits`, which reads them back.
 * Without it, a stopping worker with `order: "key"` still runs a waiting record if a later record
 * has finished, because the later one would otherwise be repeated. Only workers use notes.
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
  type Once,
  type PromiseException,
  raceAbort,
  type SettleResult,
  sleep,
  type Source,
  type SourceSettlement,
  systemClock,
  type TransportContext,
  Waiters,
  withOriginal,
} from "@bq/core/transport";
import { setImmediate as yieldToEventLoop } from "node:timers/promises";
import { fetchUnreadEnds } from "./groups/unread.ts";
import { CLIENT_ID, type IncomingRecord } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import type { DeadLetterTopics } from "./dead_letter_topics.ts";
import { toConnectionError } from "./errors.ts";
import { AssignmentCheck, explainUnassignedTopics } from "./groups/assignment_check.ts";
import { Committer } from "./groups/committer.ts";
import { keyUnitOf, laterOfUnit, partitionUnitOf } from "./groups/ordering_units.ts";
import { Membership } from "./groups/membership.ts";
import { NoteKeeper } from "./groups/note_keeper.ts";
import { offsetRetentionMsOf } from "./groups/offset_retention.ts";
import type { BatchWithPartitionState, ReceivedBatch } from "./groups/partition_state.ts";
import type { ReceivedRecords } from "./groups/received.ts";
import {
  buildDeadLetterRecord,
  buildRetryRecord,
  firstHeader,
  HEADER,
  originalOf,
  toTopicName,
} from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import type { Publisher } from "./publisher.ts";
import { RecordDelivery } from "./records/record_delivery.ts";
import { Snapshot } from "./groups/snapshot.ts";
import { addressed, type Addressee, copyForHeaderOf, isForAnother } from "./tiers/copy_for.ts";
import type { Reinjections } from "./tiers/reinjector.ts";

/** How long a receive that catches up may wait beyond `waitMs`, for records known to exist. */
const CATCH_UP_TIMEOUT_MS = 15_000;
/** The polling interval while waiting for fetches to catch up, or for deliveries to be settled. */
const POLL_INTERVAL_MS = 50;
/** How long an empty receive waits to learn why the member has no partitions. */
const ASSIGNMENT_CHECK_WAIT_MS = 2_000;
/** Maximum time that a snapshot delays a rebalance so that its deliveries can be settled. */
const SNAPSHOT_JOIN_DELAY_MS = 8_000;
/**
 * The group evicts a member that delays a rebalance beyond the session or the rebalance timeout. A
 * worker waits twice in `#prepareForJoin`, for its handlers and then for a commit. Each wait gets a
 * sixth of the shorter timeout, which leaves two thirds of that timeout spare.
 */
const JOIN_TIMEOUT_DIVISOR = 6;
/** The commit window of a partition, unless the worker's concurrency needs a larger one. */
const DEFAULT_COMMIT_WINDOW = 1_000;
/** A note's length is limited. Up to this commit window, it can always list all settled records. */
const MAX_COMMIT_WINDOW_FOR_NOTE = 3_800;
/**
 * Fast handlers run in one chain of microtasks, which starves I/O. So after this many records,
 * `receive` yields to the event loop to let commits and fetches proceed. The benchmark
 * `worker, empty handlers` shows the effect.
 */
const RECORDS_PER_YIELD = 400;
/** The approximate size limit for records that wait in the worker for a busy ordering unit. */
const MAX_LOOK_AHEAD_BYTES = 64 * 1_024 * 1_024;

/** The parts of an open transport that its sources share. */
export interface SourceSetup {
  readonly options: ResolvedOptions;
  readonly context: TransportContext;
  readonly connection: BrokerConnection;
  readonly publisher: Publisher;
  readonly deadLetterTopics: DeadLetterTopics;
  /** Moves due retries from the retry topics back to their queue. Absent without retry topics. */
  readonly reinjections: Reinjections | undefined;
  /** The sources that have started and are not closed. */
  readonly sources: Set<KafkaSource>;
  /** The id by which this transport names itself as the holder in commit notes. */
  readonly holder: string;
  /** Remembers the warnings that `#warnOnce` has already emitted. */
  readonly warned: Once;
}

type ReplacingSettlement = Extract<SourceSettlement, { kind: "retry" | "deadLetter" }>;

/** One subscription to one queue, with its own membership in the consumer group. */
export class KafkaSource implements Source<ReceivedBatch> {
  readonly queue: string;
  /**
   * If true, a stopping worker avoids leaving an unsettled record before a settled one. The commit
   * would stop at that gap, and the next member would repeat the settled record. This is needed
   * only with `order: "key"`, and only if there are no notes to list the settled records.
   */
  readonly cumulative: boolean;
  /** True when a whole partition is handled in order, and false when only each key is. */
  readonly ordered: boolean;
  /** The records that are fetched and not yet committed. */
  readonly buffer: ReceivedRecords;
  readonly #book: Book<ReceivedBatch>;
  readonly #setup: SourceSetup;
  readonly #groupAndTopic: Addressee;
  /** Returns a record's ordering unit. Absent if a partition has one record in flight at a time. */
  readonly #getUnit: ((record: IncomingRecord) => string | undefined) | undefined;
  readonly #membership: Membership;
  readonly #assignmentCheck: AssignmentCheck;
  /** Commits in the background whenever its `wake` is called. Only a worker has a committer. */
  readonly #committer: Committer | undefined;
  /** Lets `receive` and `#prepareForJoin` sleep until records arrive or the membership changes. */
  readonly #waiters: Waiters;
  /** Maximum number of records per partition that are delivered but not yet committed. */
  readonly #commitWindow: number;
  /** Decides when a snapshot subscription ends. Other subscriptions have none. */
  #snapshot: Snapshot | undefined;
  /** The end offset of each partition at the first receive that had to catch up. */
  #catchUpOffsets: Promise<ReadonlyMap<number, bigint>> | undefined;
  /** The promise of `#prepareForJoin`, kept until the join completes. It suspends delivery. */
  #joinPreparation: Promise<void> | undefined;
  #deliveredSinceYield = 0;

  constructor(book: Book<ReceivedBatch>, setup: SourceSetup) {
    const { queue, ended, options: { keepsOrder, snapshot, concurrency = 0, batchSize = 1 } } =
      book;
    const { context, connection, options } = setup;
    const { clock } = context;
    const topic = toTopicName(options.prefix, queue);
    // `keepsOrder` says that the subscriber itself runs each ordering unit in order, as workers do.
    const isWorker = !!keepsOrder && !snapshot;
    const commitsEachRecord = options.commit === "each";
    const { client } = connection;
    this.queue = queue;
    this.ordered = !isWorker || options.order !== "key";
    this.cumulative = !this.ordered && client.commits === undefined;
    if (!this.ordered) this.#getUnit = keyUnitOf;
    else if (isWorker && !commitsEachRecord && batchSize > 1) this.#getUnit = partitionUnitOf;
    const allowsSeveralInFlight = this.#getUnit !== undefined;
    this.#commitWindow = commitsEachRecord
      ? 1
      : Math.max(DEFAULT_COMMIT_WINDOW, allowsSeveralInFlight ? 2 * concurrency : 0);
    const noteKeeper = client.commits && new NoteKeeper({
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
      action: `receive from '${queue}'`,
      // Keep fetching from a partition while one of its records is in flight.
      readsAhead: true,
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
        { joining: () => this.#joinPreparation ??= this.#prepareForJoin() }),
      ...(isWorker && {
        // The settings for commits in the background.
        background: {
          size: this.#commitWindow,
          maxAttempts: book.options.maxAttempts,
          notes: noteKeeper,
          parallel: allowsSeveralInFlight,
          // A partition has moved past offsets that need no handling, such as aborted records.
          skippedOffsets: () => this.#committer!.wake(),
          droppedUncommitted: (partition, count) =>
            this.#committer!.warnOfUncommitted(partition, count),
        },
      }),
      available: () => this.#waiters.wake(),
      // The buffer sets `lost` on the in-flight records that this member can no longer commit.
      // `book.lose` reports their deliveries to the subscriber.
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
    this.#committer = isWorker ? new Committer(membership, topic, context, noteKeeper) : undefined;
  }

  /**
   * How many records may wait in the worker for a busy ordering unit, estimated from their average
   * size.
   */
  get lookAhead(): number {
    return this.buffer.recordsFittingIn(MAX_LOOK_AHEAD_BYTES);
  }

  /** Joins the group and, except for a snapshot, starts forwarding the queue's due retries. */
  async start(): Promise<void> {
    const { snapshot } = this.#book.options;
    if (snapshot) {
      this.#snapshot = new Snapshot(await this.#fetchUnreadEndOffsets(), {
        book: this.#book,
        buffer: this.buffer,
        clock: this.#setup.context.clock,
        waiters: this.#waiters,
        assignmentCheck: this.#assignmentCheck,
        isJoining: () => this.#joinPreparation !== undefined,
        fetchUnreadEndOffsets: () => this.#fetchUnreadEndOffsets(),
        createUnassignedError: () => this.#createUnassignedError(),
      });
    }
    try {
      await this.#setup.connection.probeOnFailure(this.#membership.join());
    } catch (error) {
      await this.#membership.leave();
      throw error;
    }
    this.#setup.sources.add(this);
    this.#warnOfNoteLimits();
    void this.#warnOfMixedGroup();
    // A snapshot is read by a tool, which retries nothing.
    if (!snapshot) this.#setup.reinjections?.acquire(this.queue);
  }

  /** Waits until all settled records are committed. It gives up if commits stall. */
  async flushCommits(): Promise<void> {
    await this.#committer?.flush();
  }

  /**
   * Returns up to `max` deliveries, and rejoins the group first if necessary. With a `waitMs` of 0,
   * or for a worker that stops at an empty topic, it also waits for the fetches to catch up, so
   * that a non-empty topic does not appear empty.
   */
  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { clock } = this.#setup.context;
    const { stopped } = this.#book;
    const membership = this.#membership;
    // Yield only on the system clock. A simulated clock does not advance with the real event loop.
    if (this.#deliveredSinceYield >= RECORDS_PER_YIELD && clock === systemClock) {
      this.#deliveredSinceYield = 0;
      await yieldToEventLoop();
    }
    const mustCatchUp = waitMs <= 0 || this.#book.options.untilEmpty === true;
    let deadlineMs: number | undefined;
    while (!stopped.aborted) {
      if (!membership.joined) {
        await raceAbort(
          this.#setup.connection.probeOnFailure(membership.join()),
          stopped,
          () => {},
        );
        continue;
      }
      const deliveries = this.#takeDeliveries(max);
      if (deliveries.length > 0) return deliveries;
      // A snapshot that was assigned no partitions appears done, even if no other member reads its
      // records. `confirmEnd` rules that out.
      if (this.#snapshot?.appearsDone && await this.#snapshot.confirmEnd()) return [];
      deadlineMs ??= clock.elapsed() + waitMs;
      const remainingMs = deadlineMs - clock.elapsed();
      // `waitMs` is overrun while catching up, so `-remainingMs` is the time spent on that.
      const skipsCatchUp = !mustCatchUp || -remainingMs > CATCH_UP_TIMEOUT_MS;
      if (remainingMs > 0) {
        await (this.#snapshot ? this.#snapshot.wait(remainingMs) : this.#waiters.wait(remainingMs));
      } else if (skipsCatchUp || !await this.#isCatchingUp()) {
        // The subscriber may stop after an empty receive, with little time to close. So commit now.
        await this.flushCommits();
        if (this.buffer.partitions.length === 0) {
          // Check whether the topic has records that no member reads. `sleep` waits for the check,
          // up to a limit. A failure must not disturb an idle member; a later receive checks again.
          const checkDone = raceAbort(this.#assignmentCheck.checkRecords(), stopped, () => {});
          await sleep(clock, ASSIGNMENT_CHECK_WAIT_MS, checkDone);
        }
        const lateDeliveries = this.#takeDeliveries(max);
        if (lateDeliveries.length > 0) return lateDeliveries;
        // A member that cannot read its offsets, or whose topic was assigned to nobody, gets no
        // records. Throw in those cases, so that the topic is not mistaken for empty.
        membership.assertOffsetsReadable();
        if (this.#assignmentCheck.hasStrandedRecords) throw this.#createUnassignedError();
        return [];
      } else await this.#waiters.wait(POLL_INTERVAL_MS);
      const { joined, failure } = membership;
      if (!joined && failure && !stopped.aborted) throw membership.recordFailure(failure);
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
        return this.#requeue(entry.handle, !settlement.unstarted);
      case "release":
        // The caller has already taken the delivery out of the book, but it stays unsettled.
        this.#book.enter(entry.delivery, entry.handle);
        throw new BabelQueueError(
          "unsupported",
          `Cannot settle a message of '${this.queue}' with 'release': Kafka cannot requeue a ` +
            "single record",
        );
      default:
        return this.#replaceWithCopy(entry, settlement);
    }
  }

  /**
   * Called before a suspect runs alone. It commits a note that says so, so that a crash is
   * attributed to this record. If `isAlone` is false, it withdraws that note.
   */
  async runsAlone(
    { delivery, handle }: BookEntry<ReceivedBatch>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (delivery.crashes === undefined) return; // The record is not a suspect.
    const { tenure } = (handle as BatchWithPartitionState).state;
    if (isAlone) tenure?.runsAlone(handle.records[0]!.offset);
    else tenure?.endSoloRun(handle.records[0]!.offset, /* hasRun */ false);
    await this.flushCommits();
  }

  flush(): void {
    this.#membership.flushCommits();
  }

  /**
   * Puts an unsettled record back in the buffer to be redelivered, because it would otherwise block
   * its partition's commits. To keep the order, the later in-flight records of its ordering unit go
   * back too. Contract: K14.
   */
  forget(received: ReceivedBatch): void {
    const sameUnit = this.ordered ? "in the same partition" : "with the same key";
    this.#revokeDeliveries(
      laterOfUnit(received),
      `an earlier record ${sameUnit} is being redelivered`,
    );
    this.buffer.rewind(received);
  }

  /** Nothing needs requeueing on close, because the next member reads every uncommitted record. */
  giveBack(): void {}

  stop(): void {
    this.buffer.stopDelivering();
    this.#waiters.clear();
  }

  async close(): Promise<void> {
    const { sources, reinjections } = this.#setup;
    sources.delete(this);
    const reinjectorReleased = this.#snapshot ? undefined : reinjections?.release(this.queue);
    await this.#membership.drained();
    // If the final commit still named a holder, the next member would assume a crash.
    this.buffer.resignAsHolder();
    await this.flushCommits();
    if (this.#committer) this.buffer.dropPartitions("the subscription is closed");
    await this.#membership.leave();
    this.#waiters.clear();
    await reinjectorReleased;
  }

  /** Emits a warning, once per text, that a delivery guarantee (a "promise") does not hold here. */
  readonly #warnOnce = (exception: PromiseException, message: string): void => {
    const { context, warned } = this.#setup;
    if (!warned.first(message)) return;
    context.emit({ type: "warning", code: "promiseLimited", exception, message });
  };

  /**
   * Warns if the group seems to include other SDKs. They ignore commit notes, so they would repeat
   * the records that this worker settled out of order. Called after each join. Never rejects.
   */
  async #warnOfMixedGroup(): Promise<void> {
    const { connection: { client }, options: { groupId } } = this.#setup;
    const maySettleOutOfOrder = this.#getUnit !== undefined;
    if (!maySettleOutOfOrder || this.#book.stopped.aborted || !this.#membership.joined) return;
    const clientIds = await client.clientIds?.(groupId).catch(() => undefined) ?? [];
    // If no member has the default client id, the user chose the ids, and they reveal no SDK.
    if (!clientIds.includes(CLIENT_ID) || clientIds.every((id) => id === CLIENT_ID)) return;
    const outOfOrderSetting = this.ordered ? "batches" : `'order: "key"'`;
    this.#warnOnce(
      "kafkaMixedGroup",
      `the group '${groupId}' has members that may use another SDK, because their client id is ` +
        `not '${CLIENT_ID}'. This worker uses ${outOfOrderSetting}, so it can finish records out ` +
        "of order, ahead of the committed offset. If another SDK takes over a partition of " +
        `'${this.queue}', that SDK repeats those records. To avoid repeats, order by partition ` +
        "and do not use batches",
    );
  }

  /** Warns a worker of the guarantees that it loses when notes are unavailable or too short. */
  #warnOfNoteLimits(): void {
    const { client } = this.#setup.connection;
    const repeatWarning =
      `with 'order: "key"', a shutdown or a rebalance can repeat records of '${this.queue}'`;
    if (this.#committer === undefined) return;
    if (client.commits !== undefined) {
      if (this.ordered || this.#commitWindow <= MAX_COMMIT_WINDOW_FOR_NOTE) return;
      return this.#warnOnce(
        "kafkaCommitMetadata",
        `${repeatWarning}. The worker lists the records that finished out of order in Kafka's ` +
          "commit metadata, which may be too small for the whole list. To avoid repeats, keep " +
          `'concurrency' (times the batch size, if any) at ${MAX_COMMIT_WINDOW_FOR_NOTE / 2} or ` +
          "less",
      );
    }
    const reason = "the given client has no commits() method, which the worker needs to track " +
      "settled records and crashes";
    if (this.cumulative) this.#warnOnce("kafkaCommitMetadata", `${repeatWarning}: ${reason}`);
    if (this.#book.options.deadLetterQueue !== undefined) {
      this.#warnOnce(
        "kafkaCrashLoop",
        `a record of '${this.queue}' that crashes its worker will be redelivered indefinitely: ` +
          reason,
      );
    }
  }

  /** Delivers up to `max` buffered records and registers them in the book, without waiting. */
  #takeDeliveries(max: number): Delivery[] {
    const deliveries: Delivery[] = [];
    while (deliveries.length < max && !this.#joinPreparation) {
      const received = this.buffer.next();
      if (received === undefined) break;
      const record = received.records[0]!;
      // A record that is newer than the snapshot stays unsettled, which holds back its partition.
      if (this.#snapshot?.isLate(record)) continue;
      // Every group on the topic reads a retry copy, but only the group that wrote it handles it.
      if (isForAnother(record, this.#groupAndTopic)) {
        this.#skip(received);
        continue;
      }
      const unit = this.#getUnit?.(record);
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

  /** Commits past a record without delivering it. */
  #skip(received: ReceivedBatch): void {
    if (this.#committer === undefined) {
      void this.#book.track(this.#commitNow(received));
      return;
    }
    this.buffer.skip(received);
    this.#committer.wake();
  }

  #acknowledge(received: ReceivedBatch): SettleResult | Promise<SettleResult> {
    if (this.#committer === undefined) return this.#commitNow(received);
    if (received.lost) return "expired";
    const ranAlone = endSoloRun(received, /* hasRun */ true);
    this.buffer.done(received);
    this.#committer.wake();
    // A stopping worker allows more time for its last settlement than for `close`. So the last
    // settlement makes the final commit, which removes the worker's name from the notes.
    const isLastSettlement = this.#book.stopped.aborted && this.buffer.inFlight === 0;
    if (isLastSettlement) this.buffer.resignAsHolder();
    const mustAwaitCommit = isLastSettlement || ranAlone || this.#commitWindow === 1;
    return mustAwaitCommit ? this.flushCommits().then(() => "settled") : "settled";
  }

  /** Commits one record and waits for the result. Used by subscribers other than workers. */
  async #commitNow(received: ReceivedBatch): Promise<SettleResult> {
    try {
      return await this.#membership.commit(received);
    } catch (error) {
      throw toConnectionError(`acknowledge a message of '${this.queue}'`, error);
    } finally {
      // Let the partition continue even after a failure. Its next commit covers this record too.
      this.buffer.done(received);
    }
  }

  async #requeue(received: ReceivedBatch, hasRun: boolean): Promise<SettleResult> {
    // The worker may requeue later records of this ordering unit in the same tick. Wait a microtask
    // until they have left the book, or else `forget` would report them as lost.
    if (this.#getUnit) await undefined;
    const wasRunningAlone = endSoloRun(received, hasRun);
    this.forget(received);
    if (wasRunningAlone) await this.flushCommits();
    return "settled";
  }

  /** Writes the retry copy or the dead letter, and then acknowledges the original. */
  async #replaceWithCopy(
    entry: BookEntry<ReceivedBatch>,
    settlement: ReplacingSettlement,
  ): Promise<SettleResult> {
    const { context: { clock }, publisher, deadLetterTopics, options } = this.#setup;
    const { prefix, tiersMs } = options;
    const originalRecord = entry.handle.records[0]!;
    const targetQueue = settlement.kind === "retry" ? this.queue : settlement.queue;
    const copyContext = { topic: this.#groupAndTopic.topic, tiersMs, nowMs: clock.now() };
    const isStillOwned = await this.#book.write(entry, targetQueue, (signal) => {
      // Build the record inside this callback, so that an error counts as a failed write. The
      // original then stays uncommitted and is redelivered. Contract: K14.
      const record = settlement.kind === "retry"
        ? addressed(buildRetryRecord(originalRecord, settlement, copyContext), this.#groupAndTopic)
        : buildDeadLetterRecord(
          originalRecord,
          settlement,
          toTopicName(prefix, targetQueue),
          copyContext,
          copyForHeaderOf(this.#groupAndTopic),
        );
      const publish = () => publisher.publish(targetQueue, [record], signal, /* isCopy */ true);
      return settlement.kind === "retry"
        ? publish()
        : deadLetterTopics.write(record.topic, copyContext.topic, signal, publish);
    });
    return isStillOwned ? await this.#acknowledge(entry.handle) : "expired";
  }

  /** Moves delivered but unstarted records back to the buffer, and reports them as lost. */
  #revokeDeliveries(records: ReceivedBatch[], reason: string): void {
    if (records.length === 0) return;
    const revoked = new Set(records);
    // Rewind the newest first. `rewind` searches for a record's position from the front of the
    // buffer, so this order keeps each search short.
    for (const received of records.reverse()) this.buffer.rewind(received);
    const cause = new Error(`Took back a record before its handler started: ${reason}`);
    this.#book.lose(cause, (handle) => revoked.has(handle));
  }

  /**
   * Runs before each join, because the rebalance may move partitions to another member. It waits a
   * limited time for the active deliveries to be settled and committed, so that the new owner does
   * not repeat them.
   */
  async #prepareForJoin(): Promise<void> {
    const { context: { clock }, options } = this.#setup;
    const book = this.#book;
    let hasJoined = false;
    // `buffer.joined` resolves when the next join completes, or when the membership ends.
    const joinCompleted = this.buffer.joined.then(() => {
      hasJoined = true;
      this.#joinPreparation = undefined;
      this.#waiters.wake();
      if (this.#setup.sources.has(this)) void this.#warnOfMixedGroup();
    });
    const stepTimeoutMs = Math.min(options.sessionTimeoutMs, options.rebalanceTimeoutMs) /
      JOIN_TIMEOUT_DIVISOR;
    const deadlineMs = clock.elapsed() + (this.#committer ? stepTimeoutMs : SNAPSHOT_JOIN_DELAY_MS);
    while (book.busy && !book.ended.aborted && clock.elapsed() < deadlineMs) {
      // `recall` makes the worker requeue its waiting records, which might not finish in time. It
      // is repeated because a running record can start waiting again, for example on a rate limit.
      book.options.recall?.();
      await this.#waiters.wait(POLL_INTERVAL_MS);
    }
    // If the join has already completed, this worker owns its partitions again, and must neither
    // resign as their holder nor pause its commits.
    if (!hasJoined) this.buffer.resignAsHolder();
    await this.#committer?.flush(stepTimeoutMs);
    if (!hasJoined) this.#committer?.pauseUntil(joinCompleted);
  }

  /** Returns the end offset of each partition that has records which the group has not read. */
  #fetchUnreadEndOffsets(): Promise<ReadonlyMap<number, bigint>> {
    const { connection: { client }, context: { clock } } = this.#setup;
    const { groupId, topic } = this.#groupAndTopic;
    const skipLeaderless = !this.#book.options.snapshot;
    const endOffsets = fetchUnreadEnds(client, groupId, topic, this.queue, clock, {
      skipLeaderless,
    });
    return raceAbort(endOffsets, this.#book.stopped, () => new Map());
  }

  /**
   * Returns true while records are buffered, or the fetches have not reached `#catchUpOffsets`. The
   * first fetches take a moment, and a buffered record may have to wait for earlier records.
   */
  async #isCatchingUp(): Promise<boolean> {
    this.#catchUpOffsets ??= this.#fetchUnreadEndOffsets().catch((error) => {
      this.#catchUpOffsets = undefined;
      throw error;
    });
    const ends = await this.#catchUpOffsets;
    // `waiting` lists the buffered records. `position` is the next offset to fetch, and is
    // undefined until the first fetch returns.
    return this.buffer.partitions.some(({ partition, position, waiting }) => {
      const end = ends.get(partition);
      return waiting.length > 0 || (end !== undefined && (position ?? -1n) < end);
    });
  }

  #createUnassignedError(): ConnectionError {
    const { topic, groupId } = this.#groupAndTopic;
    const reason = explainUnassignedTopics([topic], groupId, "groupId");
    return new ConnectionError(`Cannot receive from '${this.queue}': ${reason}`);
  }
}

/**
 * Marks the end of a suspect's solo run, and returns true if this record was running alone. The
 * caller must then wait for a commit, or the next crash would be attributed to this record.
 */
function endSoloRun(received: ReceivedBatch, hasRun: boolean): boolean {
  const { state: { tenure }, records, delivery } = received as BatchWithPartitionState;
  return delivery?.crashes !== undefined && tenure?.endSoloRun(records[0]!.offset, hasRun) === true;
}
