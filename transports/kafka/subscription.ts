/**
 * The source of a Kafka subscription on one topic: receive, settle, and the end of a snapshot.
 *
 * @module
 */

import {
  BabelQueueError,
  type Book,
  type BookEntry,
  type Delivery,
  firstOf,
  type Once,
  type PromiseException,
  type SettleResult,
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
import { connectionError } from "./errors.ts";
import { Committer } from "./groups/committer.ts";
import { keyUnitOf, laterOfUnit, partitionUnitOf } from "./groups/ordering_units.ts";
import { Membership } from "./groups/membership.ts";
import { NoteKeeper } from "./groups/note_keeper.ts";
import type { ReceivedBatch, ReceivedBatchState } from "./groups/partition_state.ts";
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
import { addressed, type Addressee, isForAnother, markOf } from "./tiers/copy_for.ts";
import type { Reinjections } from "./tiers/reinjector.ts";

/** Longest time that a receive without a wait looks for what is there, in milliseconds. */
const LOOK_TIMEOUT_MS = 15_000;
/** Interval between two looks at the ends of the partitions, in milliseconds. */
const LOOK_INTERVAL_MS = 50;
/** Interval at which an idle snapshot reads the committed offsets, in milliseconds. */
const SNAPSHOT_INTERVAL_MS = 500;
/** Longest time that a snapshot delays a rebalance for its active deliveries, in milliseconds. */
const JOIN_DELAY_TIMEOUT_MS = 8_000;
/** Most records of a partition that are delivered and not committed, unless there are more handlers. */
const COMMIT_WINDOW = 1_000;
/** Most records of a commit window for which a note has room, however settled ones and others alternate. */
const NOTED_WINDOW = 3_800;
/**
 * Quick handlers run in one chain of promise jobs. After this many records the event loop gets a turn, so that
 * commits and fetches travel meanwhile. Bench line: `worker, empty handlers`.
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
  /** Absent without retry tiers. */
  readonly reinjections: Reinjections | undefined;
  /** The sources that have started and are not closed. */
  readonly sources: Set<KafkaSource>;
  /** Names this transport in the notes of its commits. */
  readonly holder: string;
  /** The warnings `promiseLimited` that were emitted. */
  readonly warned: Once;
}

type Writing = Extract<SourceSettlement, { kind: "retry" | "deadLetter" }>;

/** Receives from and settles with one queue. */
export class KafkaSource implements Source<ReceivedBatch> {
  readonly queue: string;
  /** True with `order: "key"` where commits have no notes. A record that a stop leaves out brings all later ones back. */
  readonly cumulative: boolean;
  readonly ordered: boolean;
  /** The records of its partitions. */
  readonly receiving: ReceivedRecords;
  readonly #book: Book<ReceivedBatch>;
  readonly #setup: SourceSetup;
  readonly #reader: Addressee;
  /** Names the ordering unit of a record. Absent where a partition has one record in flight. */
  readonly #unitOf: ((record: IncomingRecord) => string | undefined) | undefined;
  readonly #membership: Membership;
  /** Absent for any other subscriber than a worker: each of its settles sends its own commit. */
  readonly #committer: Committer | undefined;
  readonly #waits: Waiters;
  /** Most records of a partition that are delivered and not committed. */
  readonly #windowSize: number;
  /** Where each partition ends for a snapshot. */
  #snapshot: SnapshotEnds | undefined;
  /** The ends of the partitions at the first receive without a wait. */
  #ends: Promise<ReadonlyMap<number, bigint>> | undefined;
  /** Set while the member joins its group. It delivers nothing meanwhile. */
  #joining: Promise<void> | undefined;
  /** The number of deliveries since the last turn of the event loop that a receive has made. */
  #takenInTurn = 0;

  constructor(book: Book<ReceivedBatch>, setup: SourceSetup) {
    const { queue, ended, options: { keepsOrder, snapshot, concurrency = 0, batchSize = 1 } } =
      book;
    const { context, connection, options } = setup;
    const { clock } = context;
    const topic = topicOf(options.prefix, queue);
    // Any other subscriber than a worker learns of its commit from the answer to its settle.
    const isWorker = !!keepsOrder && !snapshot;
    const each = options.commit === "each";
    const { client } = connection;
    this.queue = queue;
    this.ordered = !isWorker || options.order !== "key";
    this.cumulative = !this.ordered && client.commits === undefined;
    if (!this.ordered) this.#unitOf = keyUnitOf;
    else if (isWorker && !each && batchSize > 1) this.#unitOf = partitionUnitOf;
    const parallel = this.#unitOf !== undefined;
    this.#windowSize = each ? 1 : Math.max(COMMIT_WINDOW, parallel ? 2 * concurrency : 0);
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
    this.#reader = { topic, groupId: options.groupId };
    this.#waits = new Waiters(clock);
    const membership = this.#membership = new Membership({
      doing: `receive from '${queue}'`,
      ahead: true,
      context,
      ended,
      consumer: (events) =>
        connection.client.consumer({ ...options, topics: [topic], clock, events }),
      ...((snapshot || isWorker) && { joining: () => this.#joining ??= this.#beforeJoin() }),
      ...(isWorker && {
        background: {
          size: this.#windowSize,
          maxAttempts: book.options.maxAttempts,
          notes,
          parallel,
          passed: () => this.#committer!.wake(),
          repeated: (place, count) => this.#committer!.gaveUp(place, count),
        },
      }),
      available: () => this.#waits.wake(),
      lost: (cause) => book.lose(cause, ({ lost }) => lost),
      logChanged: (message) => context.emit({ type: "warning", code: "topic", message }),
      failed: (error) => {
        connection.lost(error);
        this.#waits.wake();
      },
    });
    this.receiving = membership.receiving;
    this.#committer = isWorker ? new Committer(membership, topic, context, notes) : undefined;
  }

  /** The commit window bounds the number of records that wait for their unit, and this bounds their bytes. */
  get lookAhead(): number {
    return this.receiving.fittingIn(MAX_LOOK_AHEAD_BYTES);
  }

  /** Joins the group. */
  async start(): Promise<void> {
    const { snapshot } = this.#book.options;
    if (snapshot) this.#snapshot = new SnapshotEnds(await this.#look());
    try {
      await this.#setup.connection.probing(this.#membership.join());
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
    // Any other clock does not follow the event loop.
    if (this.#takenInTurn >= RECORDS_PER_TURN && clock === systemClock) {
      this.#takenInTurn = 0;
      await nextTurn();
    }
    let endMs: number | undefined;
    while (!stopped.aborted) {
      if (!membership.joined) {
        await firstOf(this.#setup.connection.probing(membership.join()), stopped, () => {});
        continue;
      }
      const deliveries = this.#take(max);
      if (deliveries.length > 0 || this.#isAtEnd) return deliveries;
      const leftMs = (endMs ??= clock.elapsed() + waitMs) - clock.elapsed();
      if (leftMs > 0) {
        await (this.#snapshot ? this.#waitInSnapshot(leftMs) : this.#waits.wait(leftMs));
      } else if (waitMs > 0 || leftMs < -LOOK_TIMEOUT_MS || !await this.#isBehind()) {
        // `consume()` ends at an empty receive, and has little time to close.
        await this.committed();
        const late = this.#take(max);
        if (late.length === 0) membership.assertLocated();
        return late;
      } else await this.#waits.wait(LOOK_INTERVAL_MS);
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

  /** Notes in a commit which record it is, so that a crash counts for this one alone. */
  async runsAlone(
    { delivery, handle }: BookEntry<ReceivedBatch>,
    isAlone: boolean = true,
  ): Promise<void> {
    if (delivery.crashes === undefined) return;
    const { tenure } = (handle as ReceivedBatchState).state;
    if (isAlone) tenure?.runsAlone(handle.records[0]!.offset);
    else tenure?.survived(handle.records[0]!.offset, false);
    await this.committed();
  }

  flush(): void {
    this.#membership.flush();
  }

  /** Puts a record back in its place, and with it the later ones of its unit. Contract: K14. */
  forget(received: ReceivedBatch): void {
    const unit = this.ordered ? "partition" : "key";
    this.#takeBack(laterOfUnit(received), `an earlier record of its ${unit} is delivered again`);
    this.receiving.rewind(received);
  }

  /** The next member reads what is not committed. */
  giveBack(): void {}

  stop(): void {
    this.receiving.close();
    this.#waits.clear();
  }

  async close(): Promise<void> {
    const { sources, reinjections } = this.#setup;
    sources.delete(this);
    const released = this.#snapshot ? undefined : reinjections?.release(this.queue);
    await this.#membership.drained();
    this.receiving.release();
    await this.committed();
    if (this.#committer) this.receiving.end("the subscription is closed");
    await this.#membership.leave();
    this.#waits.clear();
    await released;
  }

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

  /** Warns once where the notes of commits cannot keep a promise. */
  #warnOfLimits(): void {
    const { client } = this.#setup.connection;
    const warn = this.#warnOnce;
    const repeats =
      `with 'order: "key"' a stop or a rebalance can repeat records of '${this.queue}'`;
    if (this.#committer === undefined) return;
    if (client.commits !== undefined) {
      if (this.ordered || this.#windowSize <= NOTED_WINDOW) return;
      return warn(
        "kafkaCommitMetadata",
        `${repeats}: the commit metadata can list the settled ones only while the handlers take ` +
          `at most ${NOTED_WINDOW / 2} at a time`,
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
    while (deliveries.length < max && !this.#joining) {
      const received = this.receiving.next();
      if (received === undefined) break;
      const record = received.records[0]!;
      // What came after the snapshot stays, and its partition is not asked again.
      if (this.#snapshot?.isLate(record)) continue;
      if (isForAnother(record, this.#reader)) {
        this.#skip(received);
        continue;
      }
      const unit = this.#unitOf?.(record);
      const crashes = (received as ReceivedBatchState).state.tenure?.crashesOf(record.offset);
      received.delivery = new RecordDelivery(this.#setup, this.queue, record, unit, crashes);
      if (this.#snapshot) {
        const copyFor = firstHeader(record.headers, HEADER.copyFor);
        Object.assign(withOriginal(received.delivery, originalOf(record)), copyFor && { copyFor });
      }
      deliveries.push(this.#book.enter(received.delivery, received));
    }
    this.#takenInTurn += deliveries.length;
    return deliveries;
  }

  /** Commits a record without a delivery. */
  #skip(received: ReceivedBatch): void {
    if (this.#committer === undefined) return void this.#book.track(this.#commit(received));
    this.receiving.skip(received);
    this.#committer.wake();
  }

  #acknowledge(received: ReceivedBatch): SettleResult | Promise<SettleResult> {
    if (this.#committer === undefined) return this.#commit(received);
    if (received.lost) return "expired";
    const wasAlone = survived(received, true);
    this.receiving.done(received);
    this.#committer.wake();
    // A worker that stops waits for its last settle, and has little time to close.
    const isLast = this.#book.stopped.aborted && this.receiving.inFlight === 0;
    if (isLast) this.receiving.release();
    const waits = isLast || wasAlone || this.#windowSize === 1;
    return waits ? this.committed().then(() => "settled") : "settled";
  }

  async #commit(received: ReceivedBatch): Promise<SettleResult> {
    try {
      return await this.#membership.commit(received);
    } catch (error) {
      throw connectionError(`acknowledge a message of '${this.queue}'`, error);
    } finally {
      // A later commit of the partition covers one that failed.
      this.receiving.done(received);
    }
  }

  async #return(received: ReceivedBatch, hasRun: boolean): Promise<SettleResult> {
    // The same batch may return later records of the unit. They are settled first, or they would count as lost.
    if (this.#unitOf) await undefined;
    const wasAlone = survived(received, hasRun);
    this.forget(received);
    if (wasAlone) await this.committed();
    return "settled";
  }

  /** Writes the copy or the dead-letter record, and then acknowledges the original. */
  async #replace(entry: BookEntry<ReceivedBatch>, settlement: Writing): Promise<SettleResult> {
    const { context: { clock }, publisher, options: { prefix, tiersMs } } = this.#setup;
    const source = entry.handle.records[0]!;
    const queue = settlement.kind === "retry" ? this.queue : settlement.queue;
    const place = { topic: this.#reader.topic, tiersMs, nowMs: clock.now() };
    const isOurs = await this.#book.write(entry, queue, (signal) => {
      // A record that cannot be made counts as a write that failed. Contract: K14.
      const record = settlement.kind === "retry"
        ? addressed(retryRecord(source, settlement, place), this.#reader)
        : deadLetterRecord(source, settlement, topicOf(prefix, queue), place, markOf(this.#reader));
      return publisher.publish(queue, [record], signal, true);
    });
    return isOurs ? await this.#acknowledge(entry.handle) : "expired";
  }

  /** Puts records that wait in the worker back in their places. */
  #takeBack(all: ReceivedBatch[], why: string): void {
    if (all.length === 0) return;
    const taken = new Set(all);
    // The newest goes first, because a rewind searches its place from the front.
    for (const received of all.reverse()) this.receiving.rewind(received);
    const cause = new Error(`Lost a record that no handler had started: ${why}`);
    this.#book.lose(cause, (handle) => taken.has(handle));
  }

  /** Finishes and commits the active deliveries before their partitions can move, so that none is repeated. */
  async #beforeJoin(): Promise<void> {
    const { context: { clock }, options } = this.#setup;
    const book = this.#book;
    let joined = false;
    const joining = this.receiving.joined.then(() => {
      joined = true;
      this.#joining = undefined;
      this.#waits.wake();
      if (this.#setup.sources.has(this)) void this.#warnOfMixedGroup();
    });
    // The group waits for this member no longer than its time-outs.
    const shareMs = Math.min(options.sessionTimeoutMs, options.rebalanceTimeoutMs) / 6;
    const endMs = clock.elapsed() + (this.#committer ? shareMs : JOIN_DELAY_TIMEOUT_MS);
    while (book.busy && !book.ended.aborted && clock.elapsed() < endMs) {
      // A record that starts late would be cut off. One that meets a 429 waits again.
      book.options.recall?.();
      await this.#waits.wait(LOOK_INTERVAL_MS);
    }
    if (!joined) this.receiving.release();
    await this.#committer?.flush(shareMs);
    if (!joined) this.#committer?.pauseUntil(joining);
  }

  /** Returns the end of each partition that holds records which the group has not read. */
  #look(): Promise<ReadonlyMap<number, bigint>> {
    const { connection: { client }, context: { clock } } = this.#setup;
    const { groupId, topic } = this.#reader;
    const skipLeaderless = !this.#book.options.snapshot;
    const asking = unread(client, groupId, topic, this.queue, clock, { skipLeaderless });
    return firstOf(asking, this.#book.stopped, () => new Map());
  }

  /**
   * Returns true while records are outstanding that existed at the first receive without a wait.
   * The first fetches take a moment, and a partition delivers one record at a time.
   */
  async #isBehind(): Promise<boolean> {
    const ends = await (this.#ends ??= this.#look().catch((error) => {
      this.#ends = undefined;
      throw error;
    }));
    return this.receiving.partitions.some(({ partition, position, waiting }) => {
      const end = ends.get(partition);
      return waiting.length > 0 || (end !== undefined && (position ?? -1n) < end);
    });
  }

  /** Waits for a record of a snapshot. A finished partition sends none, so it also reads the committed offsets. */
  async #waitInSnapshot(ms: number): Promise<void> {
    await this.#waits.wait(Math.min(ms, SNAPSHOT_INTERVAL_MS));
    if (this.receiving.hasAvailable || this.#book.stopped.aborted) return;
    this.#snapshot!.noteUnread(await this.#look());
  }

  /** True when a snapshot has nothing left to come. */
  get #isAtEnd(): boolean {
    const ends = this.#snapshot;
    if (ends === undefined || this.#joining || this.receiving.hasAvailable) return false;
    return this.#book.handles().length === 0 &&
      this.receiving.partitions.every(({ partition, position }) =>
        ends.isReached(partition, position)
      );
  }
}

/** Ends the turn of a suspect. Its settle waits for that commit, or the next crash would count for it. */
function survived(received: ReceivedBatch, hasRun: boolean): boolean {
  const { state: { tenure }, records, delivery } = received as ReceivedBatchState;
  return delivery?.crashes !== undefined && tenure?.survived(records[0]!.offset, hasRun) === true;
}
