/**
 * A member of a group that may end and be made again: the records that it received, and commits as the
 * member of that moment.
 *
 * @module
 */

import {
  Batcher,
  type Clock,
  closedError,
  ConnectionError,
  firstOf,
  Refusals,
  sleep,
  type TransportContext,
  withTimeout,
} from "@bq/core/transport";
import type {
  ConsumerEvents,
  IncomingRecord,
  KafkaConsumer,
  PartitionCommit,
  PartitionOffset,
} from "../client.ts";
import {
  connectionError,
  isMovedOn,
  isRefusedOption,
  isTlsFailure,
  textOf,
  whenReady,
} from "../errors.ts";
import { noLeaderText } from "../records/partitions.ts";
import { LogChanges } from "./log_changes.ts";
import type { ReceivedBatch } from "./partition_state.ts";
import { type CommitWindow, ReceivedRecords, type ReceivedRecordsEvents } from "./received.ts";

/** Interval between two tries of a commit, in milliseconds. */
const RETRY_INTERVAL_MS = 100;
/** Longest single wait of a late commit for the member to be one again, in milliseconds. */
const JOIN_TIMEOUT_MS = 1_000;
/** Timeout of a commit with its tries, in milliseconds. */
const TIMEOUT_MS = 15_000;
/** Timeout of one answer to a commit, in milliseconds. */
const ANSWER_TIMEOUT_MS = 30_000;
/** Wait of leaving for a start that is under way, in milliseconds. */
const START_TIMEOUT_MS = 1_000;
/** Time for which a cluster that has accepted the member may refuse it, in milliseconds. */
const REFUSAL_TIMEOUT_MS = 30_000;
/** A coordinator that moves refuses to tell offsets for a moment. After this many milliseconds it is a fault. */
const LOCATE_GRACE_MS = 3_000;

/** The parts of a membership. */
export interface MembershipSetup extends Omit<ReceivedRecordsEvents, "skippedOffsets"> {
  /** The task, for errors: `receive from 'orders'`. */
  readonly doing: string;
  /** True when a partition may be read on while one of its records is in flight. */
  readonly ahead: boolean;
  /** Set when the owner commits in the background; `skippedOffsets` then tells it that a partition has gone on. */
  readonly background?: CommitWindow & { skippedOffsets(): void };
  readonly context: Pick<TransportContext, "clock" | "emit">;
  /** Gives up every commit that is under way. */
  readonly ended: AbortSignal;
  /** As `joining` of the consumer's events. */
  joining?(): Promise<void>;
  /** Records have arrived; called before `take` returns any of them. */
  received?(records: readonly IncomingRecord[]): void;
  /** Makes a member, not yet started. */
  consumer(events: ConsumerEvents): KafkaConsumer;
  /** The member has ended by itself. */
  failed(error: Error): void;
}

interface Waiting {
  readonly received: ReceivedBatch;
  readonly offset: bigint;
  readonly untilMs: number;
  readonly committed: PromiseWithResolvers<"settled" | "expired">;
}

/** Membership of a group. */
export class Membership {
  /** The records that it received. */
  readonly buffer: ReceivedRecords;
  /** Aborted when the member leaves, or its owner waits no longer. */
  readonly ended: AbortSignal;
  readonly #setup: MembershipSetup;
  readonly #clock: Clock;
  readonly #left: AbortController = new AbortController();
  /** The last warning about partitions without a leader, by topic. */
  readonly #leaderless: Map<string, string> = new Map();
  /** The commits of one tick are one request. */
  readonly #commits: Batcher<Waiting> = new Batcher({
    maxItems: Infinity,
    maxOpen: Infinity,
    send: (batch) => this.#send(batch),
    onIdle: () => {
      this.#idle?.resolve();
      this.#idle = undefined;
    },
  });
  readonly #refusals: Refusals;
  readonly #logs: LogChanges = new LogChanges((message) =>
    this.#setup.warnOfTopicChange?.(message)
  );
  #wasMember = false;
  /** Resolves when the commits that are under way have ended. */
  #idle: PromiseWithResolvers<void> | undefined;
  #consumer: KafkaConsumer | undefined;
  #starting: Promise<void> | undefined;
  #failure: Error | undefined;
  /** The last failure to read the offsets, and the time of the first, by `Clock.elapsed`. It outlives a consumer. */
  #unlocated: { readonly error: Error; readonly sinceMs: number } | undefined;

  /** @param setup Its options and collaborators. */
  constructor(setup: MembershipSetup) {
    this.#setup = setup;
    this.#clock = setup.context.clock;
    this.ended = firstOf([setup.ended, this.#left.signal]).signal;
    this.#refusals = new Refusals(this.#clock, REFUSAL_TIMEOUT_MS);
    const skippedOffsets = (received: ReceivedBatch, offset: bigint): void => {
      if (setup.background) return setup.background.skippedOffsets();
      // What is not committed now is with the next record.
      this.#commit(received, offset).catch(() => {});
    };
    this.buffer = new ReceivedRecords({ ...setup, skippedOffsets }, setup.ahead, setup.background);
  }

  /** True when it is in the group, as far as it knows. */
  get joined(): boolean {
    return this.#consumer !== undefined && this.#starting === undefined;
  }

  /** The error that ended it last. */
  get failure(): Error | undefined {
    return this.#failure;
  }

  /**
   * Throws while the member cannot read its offsets. It has partitions then and gets no record, as on an empty topic.
   *
   * @throws {ConnectionError} with the client's error as its cause.
   */
  assertOffsetsReadable(): void {
    if (this.#unlocated === undefined) return;
    const { error, sinceMs } = this.#unlocated;
    if (this.#clock.elapsed() - sinceMs < LOCATE_GRACE_MS) return;
    const why = `the member cannot read its offsets: ${textOf(error)}`;
    throw new ConnectionError(`Cannot ${this.#setup.doing}: ${why}`, { cause: error });
  }

  /**
   * The error of a failed join or an ended consumer. Once it was a member, its settings are known to be right: a
   * certificate can be renewed, and a broker that restarts loads its users and permissions late. So a failure of
   * TLS is not fatal then, and a refusal is only when it lasts.
   */
  errorOf(failure: unknown): ConnectionError {
    const { doing } = this.#setup;
    const error = connectionError(doing, failure);
    if (!error.fatal || !this.#wasMember) return error;
    if (!isTlsFailure(error) && this.#refusals.record(doing)) return error;
    return new ConnectionError(error.message, { cause: error.cause });
  }

  /**
   * Joins, unless it has.
   *
   * @param signal Ends the attempts.
   * @throws {ConnectionError} when that cannot be done.
   * @throws {BabelQueueError} `invalid_option` for times that the client does not take.
   */
  join(signal?: AbortSignal): Promise<void> {
    if (this.#starting !== undefined) return this.#starting;
    if (this.#consumer !== undefined) return Promise.resolve();
    const starting = this.#join(signal).finally(() => this.#starting = undefined);
    return this.#starting = starting;
  }

  /**
   * Commits the offset behind settled records. Contract: K10, K61.
   *
   * @param received The settled records.
   * @param count Number of its records, from the oldest.
   * @returns `"expired"` when the partition is not this member's any more: nothing was committed.
   */
  commit(
    received: ReceivedBatch,
    count: number = received.records.length,
  ): Promise<"settled" | "expired"> {
    return this.#commit(received, this.buffer.behind(received, count));
  }

  #commit(received: ReceivedBatch, offset: bigint): Promise<"settled" | "expired"> {
    const committed = Promise.withResolvers<"settled" | "expired">();
    const untilMs = this.#clock.elapsed() + TIMEOUT_MS;
    this.#idle ??= Promise.withResolvers();
    this.#commits.add({ received, offset, untilMs, committed });
    return committed.promise;
  }

  /** Sends the commits of this tick now. */
  flushCommits(): void {
    this.#commits.flush();
  }

  /** Sends one commit, as the member of this moment. */
  async send(offsets: readonly PartitionCommit[]): Promise<void> {
    if (this.#consumer === undefined) throw this.#failure ?? new Error("there is no consumer");
    await this.#answered(this.#consumer.commit(offsets));
  }

  /** Waits until no commit is under way. */
  async drained(): Promise<void> {
    await this.#idle?.promise;
  }

  /** Leaves the group, and gives up a start that is under way. Never rejects. */
  async leave(): Promise<void> {
    this.#left.abort();
    if (this.#starting !== undefined) {
      // One that does not come to its end, with a broker that is away, stops by itself when it does.
      if (!await sleep(this.#clock, START_TIMEOUT_MS, this.#starting)) return;
    }
    const consumer = this.#consumer;
    this.#consumer = undefined;
    await consumer?.stop().catch(() => {});
  }

  /** A broker that has just come up needs a moment until it knows its groups. */
  async #join(signal: AbortSignal | undefined): Promise<void> {
    const { doing } = this.#setup;
    const { signal: over, end } = firstOf([signal, this.ended]);
    try {
      await whenReady(this.#clock, () => this.#joinOnce(), { signal: over });
      this.#wasMember = true;
    } catch (error) {
      if (over.aborted) throw closedError(doing, "it was closed meanwhile");
      throw isRefusedOption(error) ? error : this.errorOf(error);
    } finally {
      end();
    }
  }

  async #joinOnce(): Promise<void> {
    const joining = async (): Promise<void> => {
      // A consumer that was given up may still try to join.
      if (this.#consumer === mine) await this.#setup.joining?.();
    };
    const events: ConsumerEvents = {
      ...(this.#setup.joining && { joining }),
      assigned: (memberId, partitions) => this.buffer.assigned(memberId, partitions),
      outOfRange: (partition) => this.buffer.outOfRange(partition),
      outside: (place, range) => {
        const offset = this.#logs.resume(place, range);
        this.buffer.moveTo({ ...place, offset });
        return offset;
      },
      identified: (topic, id) => {
        if (!this.#logs.isNewTopic(topic, id)) return false;
        for (const { place } of this.buffer.partitions) {
          if (place.topic === topic) this.buffer.moveTo({ ...place, offset: 0n });
        }
        return true;
      },
      records: (partition, records, next) => {
        this.#refusals.forget(this.#setup.doing);
        this.#setup.received?.(records);
        return this.buffer.records(partition, records, next);
      },
      located: (error) => {
        const sinceMs = this.#unlocated?.sinceMs ?? this.#clock.elapsed();
        this.#unlocated = error && { error, sinceMs };
      },
      looked: (topic, leaderless) => this.#looked(topic, leaderless),
      undecodable: (_, message) => this.#warn("undecodableBatch", message),
      failed: (error) => {
        if (this.#consumer !== mine) return;
        this.#consumer = undefined;
        this.#failure = error;
        this.buffer.dropPartitions(`the consumer has ended: ${error.message}`);
        this.#setup.failed(error);
      },
    };
    const mine: KafkaConsumer = this.#setup.consumer(events);
    this.#consumer = mine;
    try {
      await mine.start();
    } catch (error) {
      if (this.#consumer === mine) this.#consumer = undefined;
      throw error;
    }
    if (!this.ended.aborted) return;
    await mine.stop();
    throw closedError(this.#setup.doing, "it was closed meanwhile");
  }

  /** Warns once for each change of the partitions that have no leader. */
  #looked(topic: string, leaderless: readonly number[]): void {
    const message = leaderless.length > 0 ? noLeaderText(topic, leaderless) : "";
    if (message !== "" && message !== this.#leaderless.get(topic)) this.#warn("noLeader", message);
    this.#leaderless.set(topic, message);
  }

  #warn(code: "noLeader" | "undecodableBatch", message: string): void {
    this.#setup.context.emit({ type: "warning", code, message });
  }

  async #send(all: readonly Waiting[]): Promise<void> {
    for (const { received, committed } of all) if (received.lost) committed.resolve("expired");
    const ours = all.filter(({ received }) => !received.lost);
    if (ours.length === 0) return;
    const offsets = ours.map(({ received, offset }): PartitionOffset => ({
      ...received.partition,
      offset,
    }));
    // The member may join again before the refusal arrives.
    const { joined } = this.buffer;
    try {
      await this.send(offsets);
      for (const { committed } of ours) committed.resolve("settled");
    } catch (error) {
      await this.#again(ours, error, joined);
    }
  }

  /** A client may lose a request. One that is made again meanwhile changes nothing. */
  async #answered(commit: Promise<void>): Promise<void> {
    const { ended } = this;
    const late = (): Error => {
      const why = ended.aborted ? "before the end" : `within ${ANSWER_TIMEOUT_MS} ms`;
      return new Error(`no answer to a commit ${why}`);
    };
    await withTimeout(ANSWER_TIMEOUT_MS, this.#clock, ended, () => commit, late);
  }

  /** The group may have moved on: then the next join decides who has the partition. */
  async #again(
    waiting: readonly Waiting[],
    error: unknown,
    joined: Promise<void>,
  ): Promise<void> {
    const clock = this.#clock;
    const signal = this.ended;
    if (isMovedOn(error) && !signal.aborted) {
      const join = (over: AbortSignal) => firstOf(joined, over, () => {});
      await withTimeout(JOIN_TIMEOUT_MS, clock, signal, join);
    } else {
      await clock.sleep(RETRY_INTERVAL_MS, signal);
    }
    const again: Waiting[] = [];
    for (const one of waiting) {
      if (one.received.lost) one.committed.resolve("expired");
      else if (signal.aborted || clock.elapsed() >= one.untilMs) one.committed.reject(error);
      else again.push(one);
    }
    await this.#send(again);
  }
}
