/**
 * Keeps its _owner_ in a Kafka consumer group. The owner is a subscription, or the re-injector that
 * moves due records from the retry topics back to their queue.
 *
 * `join` starts a consumer, whose records go into `buffer`. If the consumer fails, its records are
 * dropped, and the owner calls `join` again to start a new one. There are two ways to commit:
 * `commit` batches and retries, while `send` makes one attempt, and leaves retries to the owner.
 *
 * @module
 */

import {
  Batcher,
  type Clock,
  closedError,
  combineSignals,
  ConnectionError,
  raceAbort,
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
  isInvalidOptionError,
  isRebalanceError,
  isTlsFailure,
  textOf,
  toConnectionError,
  whenReady,
} from "../errors.ts";
import { noLeaderText } from "../records/partitions.ts";
import { LogChanges } from "./log_changes.ts";
import type { ReceivedBatch } from "./partition_state.ts";
import { type CommitWindow, ReceivedRecords, type ReceivedRecordsEvents } from "./received.ts";

const COMMIT_RETRY_INTERVAL_MS = 100;
/** How long a commit that failed because of a rebalance waits for the rejoin before each retry. */
const REJOIN_WAIT_MS = 1_000;
/** How long a failing commit is retried before it rejects. */
const COMMIT_RETRY_TIMEOUT_MS = 15_000;
/** How long a single commit request waits for its response. */
const RESPONSE_TIMEOUT_MS = 30_000;
/** How long `leave` waits for a join that is in progress. */
const PENDING_JOIN_WAIT_MS = 1_000;
/** How long access may be denied, after an earlier successful join, before that is fatal. */
const REFUSAL_TIMEOUT_MS = 30_000;
/**
 * Reading the offsets fails briefly while the group coordinator moves. The failure is reported only
 * once it has lasted this long.
 */
const OFFSET_READ_GRACE_MS = 3_000;

export interface MembershipSetup extends Omit<ReceivedRecordsEvents, "skippedOffsets"> {
  /** Describes the owner's task in error messages, as in `receive from 'orders'`. */
  readonly action: string;
  /** Whether to keep fetching from a partition while one of its records is in flight. */
  readonly readsAhead: boolean;
  /**
   * Set if the owner commits in the background. `skippedOffsets` then notifies the owner that a
   * commit is due, because a partition has moved past offsets such as those of aborted records.
   */
  readonly background?: CommitWindow & { skippedOffsets(): void };
  readonly context: Pick<TransportContext, "clock" | "emit">;
  /** Aborting this signal abandons all pending commits. */
  readonly ended: AbortSignal;
  /** Called before each join. Until it resolves, the member keeps its partitions and can commit. */
  joining?(): Promise<void>;
  /** Called with fetched records, before the buffer delivers any of them. */
  received?(records: readonly IncomingRecord[]): void;
  /** Creates a consumer, without starting it. */
  consumer(events: ConsumerEvents): KafkaConsumer;
  /** Called when the consumer has failed and left the group. */
  failed(error: Error): void;
}

interface PendingCommit {
  readonly received: ReceivedBatch;
  readonly offset: bigint;
  /** The deadline for retries, by `Clock.elapsed`. */
  readonly untilMs: number;
  readonly committed: PromiseWithResolvers<"settled" | "expired">;
}

/** One member of a consumer group. It has at most one current consumer. */
export class Membership {
  /** The records that are fetched and not yet committed. */
  readonly buffer: ReceivedRecords;
  /** Aborts when `leave` is called, or when the owner's `ended` signal aborts. */
  readonly ended: AbortSignal;
  readonly #setup: MembershipSetup;
  readonly #clock: Clock;
  readonly #leaveController: AbortController = new AbortController();
  /** The latest warning about leaderless partitions, by topic; `""` if all have a leader. */
  readonly #leaderWarnings: Map<string, string> = new Map();
  /** Combines the commits of one tick into one request. */
  readonly #commitBatcher: Batcher<PendingCommit> = new Batcher({
    maxItems: Infinity,
    maxOpen: Infinity,
    send: (commits) => this.#sendCommits(commits),
    onIdle: () => {
      this.#commitsDrained?.resolve();
      this.#commitsDrained = undefined;
    },
  });
  /** Measures how long the cluster has been denying access. Fetched records reset it. */
  readonly #refusals: Refusals;
  readonly #logChanges: LogChanges = new LogChanges((message) =>
    this.#setup.warnOfTopicChange?.(message)
  );
  #hasEverJoined = false;
  /** Exists while commits are pending, and resolves when they have all finished. */
  #commitsDrained: PromiseWithResolvers<void> | undefined;
  /** The current consumer, from the start of its join until it fails or leaves. */
  #consumer: KafkaConsumer | undefined;
  #pendingJoin: Promise<void> | undefined;
  #failure: Error | undefined;
  /**
   * Set while the starting offsets cannot be read, even across consumers: the latest error, and the
   * time of the first one by `Clock.elapsed`.
   */
  #offsetReadFailure: { readonly error: Error; readonly sinceMs: number } | undefined;

  constructor(setup: MembershipSetup) {
    this.#setup = setup;
    this.#clock = setup.context.clock;
    this.ended = combineSignals([setup.ended, this.#leaveController.signal]).signal;
    this.#refusals = new Refusals(this.#clock, REFUSAL_TIMEOUT_MS);
    const skippedOffsets = (batch: ReceivedBatch, offset: bigint): void => {
      if (setup.background) return setup.background.skippedOffsets();
      // A failure is harmless, because the next record's commit covers this offset too.
      this.#enqueueCommit(batch, offset).catch(() => {});
    };
    this.buffer = new ReceivedRecords(
      { ...setup, skippedOffsets },
      setup.readsAhead,
      setup.background,
    );
  }

  /** True if the member is in the group, as far as it knows. */
  get joined(): boolean {
    return this.#consumer !== undefined && this.#pendingJoin === undefined;
  }

  /** The error with which a consumer last failed. A successful rejoin does not clear it. */
  get failure(): Error | undefined {
    return this.#failure;
  }

  /**
   * Throws if the member has been unable to read its starting offsets for longer than a short grace
   * period. Such a member has partitions but gets no records, so its topic would appear empty.
   *
   * @throws {ConnectionError} with the client's error as its cause.
   */
  assertOffsetsReadable(): void {
    if (this.#offsetReadFailure === undefined) return;
    const { error, sinceMs } = this.#offsetReadFailure;
    if (this.#clock.elapsed() - sinceMs < OFFSET_READ_GRACE_MS) return;
    const reason = `the consumer cannot read its starting offsets: ${textOf(error)}`;
    throw new ConnectionError(`Cannot ${this.#setup.action}: ${reason}`, { cause: error });
  }

  /**
   * Converts the failure of a join or a consumer to a `ConnectionError`, and records any _refusal_:
   * a denial of access. Once a join has succeeded, the settings are known to be right. From then on
   * a TLS failure is not fatal, because the certificate can be renewed. A refusal is fatal only if
   * it persists, because a restarting broker loads its users and permissions late.
   */
  recordFailure(failure: unknown): ConnectionError {
    const { action } = this.#setup;
    const error = toConnectionError(action, failure);
    if (!error.fatal || !this.#hasEverJoined) return error;
    // `record` returns true once the refusals have lasted for `REFUSAL_TIMEOUT_MS`.
    if (!isTlsFailure(error) && this.#refusals.record(action)) return error;
    return new ConnectionError(error.message, { cause: error.cause });
  }

  /**
   * Joins the group, unless the member is already in it. Concurrent calls share one join.
   *
   * @param signal Stops retrying the join when it aborts.
   * @throws {ConnectionError} if the member cannot join.
   * @throws {BabelQueueError} `invalid_option` if the client rejects the timing options.
   */
  join(signal?: AbortSignal): Promise<void> {
    if (this.#pendingJoin !== undefined) return this.#pendingJoin;
    if (this.#consumer !== undefined) return Promise.resolve();
    this.#pendingJoin = this.#joinWhenReady(signal).finally(() => this.#pendingJoin = undefined);
    return this.#pendingJoin;
  }

  /**
   * Commits the offset after the first `count` records of a batch, and resolves to `"settled"`. It
   * retries until a timeout, and then rejects. If the member no longer owns the partition, it
   * commits nothing and resolves to `"expired"`. Contract: K10, K61.
   */
  commit(
    batch: ReceivedBatch,
    count: number = batch.records.length,
  ): Promise<"settled" | "expired"> {
    return this.#enqueueCommit(batch, this.buffer.offsetToCommit(batch, count));
  }

  #enqueueCommit(batch: ReceivedBatch, offset: bigint): Promise<"settled" | "expired"> {
    const outcome = Promise.withResolvers<"settled" | "expired">();
    const untilMs = this.#clock.elapsed() + COMMIT_RETRY_TIMEOUT_MS;
    this.#commitsDrained ??= Promise.withResolvers();
    this.#commitBatcher.add({ received: batch, offset, untilMs, committed: outcome });
    return outcome.promise;
  }

  /** Sends the batched commits immediately, without waiting for the end of the tick. */
  flushCommits(): void {
    this.#commitBatcher.flush();
  }

  /** Sends one commit request through the current consumer, without batching or retries. */
  async send(offsets: readonly PartitionCommit[]): Promise<void> {
    if (this.#consumer === undefined) throw this.#failure ?? new Error("no consumer is running");
    await this.#awaitResponse(this.#consumer.commit(offsets));
  }

  /** Waits until no batched commit is pending. */
  async drained(): Promise<void> {
    await this.#commitsDrained?.promise;
  }

  /** Leaves the group for good, and abandons any join in progress. Never rejects. */
  async leave(): Promise<void> {
    this.#leaveController.abort();
    if (this.#pendingJoin !== undefined) {
      // A join may hang while the broker is unreachable. `sleep` then returns false, and
      // `#joinOnce` stops the consumer itself when the join finally completes.
      if (!await sleep(this.#clock, PENDING_JOIN_WAIT_MS, this.#pendingJoin)) return;
    }
    const consumer = this.#consumer;
    this.#consumer = undefined;
    await consumer?.stop().catch(() => {});
  }

  /** Retries temporary errors, because a broker that has just started must load its groups. */
  async #joinWhenReady(signal: AbortSignal | undefined): Promise<void> {
    const { action } = this.#setup;
    const { signal: stopSignal, end: stopListening } = combineSignals([signal, this.ended]);
    try {
      await whenReady(this.#clock, () => this.#joinOnce(), { signal: stopSignal });
      this.#hasEverJoined = true;
    } catch (error) {
      if (stopSignal.aborted) {
        throw closedError(action, "the consumer was closed while joining its group");
      }
      throw isInvalidOptionError(error) ? error : this.recordFailure(error);
    } finally {
      stopListening();
    }
  }

  async #joinOnce(): Promise<void> {
    const beforeJoin = async (): Promise<void> => {
      // A consumer that has been replaced may still try to join, which must not involve the owner.
      if (this.#consumer === consumer) await this.#setup.joining?.();
    };
    const events: ConsumerEvents = {
      ...(this.#setup.joining && { joining: beforeJoin }),
      assigned: (memberId, partitions) => this.buffer.assigned(memberId, partitions),
      outOfRange: (partition) => this.buffer.outOfRange(partition),
      // A fetch asked for an offset outside the log. The consumer resumes at the returned offset.
      outside: (requested, range) => {
        const offset = this.#logChanges.resume(requested, range);
        this.buffer.moveTo({ ...requested, offset });
        return offset;
      },
      // If the topic's id shows that it was recreated, all its partitions restart at offset 0.
      identified: (topic, id) => {
        if (!this.#logChanges.isNewTopic(topic, id)) return false;
        for (const { id: place } of this.buffer.partitions) {
          if (place.topic === topic) this.buffer.moveTo({ ...place, offset: 0n });
        }
        return true;
      },
      records: (partition, records, nextOffset) => {
        this.#refusals.forget(this.#setup.action);
        this.#setup.received?.(records);
        return this.buffer.addRecords(partition, records, nextOffset);
      },
      // The consumer has tried to read its starting offsets. `error` is absent if that succeeded.
      located: (error) => {
        const sinceMs = this.#offsetReadFailure?.sinceMs ?? this.#clock.elapsed();
        this.#offsetReadFailure = error && { error, sinceMs };
      },
      // The consumer has checked a topic's metadata.
      looked: (topic, leaderless) => this.#warnIfLeaderless(topic, leaderless),
      undecodable: (_, message) => this.#warn("undecodableBatch", message),
      failed: (error) => {
        if (this.#consumer !== consumer) return;
        this.#consumer = undefined;
        this.#failure = error;
        this.buffer.dropPartitions(`the consumer stopped: ${error.message}`);
        this.#setup.failed(error);
      },
    };
    const consumer: KafkaConsumer = this.#setup.consumer(events);
    this.#consumer = consumer;
    try {
      await consumer.start();
    } catch (error) {
      if (this.#consumer === consumer) this.#consumer = undefined;
      throw error;
    }
    // `leave` may have stopped waiting for this join, so stop the consumer here if it was called.
    if (!this.ended.aborted) return;
    await consumer.stop();
    throw closedError(this.#setup.action, "the consumer was closed while joining its group");
  }

  /** Warns once each time that a topic's set of leaderless partitions changes. */
  #warnIfLeaderless(topic: string, leaderless: readonly number[]): void {
    const message = leaderless.length > 0 ? noLeaderText(topic, leaderless) : "";
    if (message !== "" && message !== this.#leaderWarnings.get(topic)) {
      this.#warn("noLeader", message);
    }
    this.#leaderWarnings.set(topic, message);
  }

  #warn(code: "noLeader" | "undecodableBatch", message: string): void {
    this.#setup.context.emit({ type: "warning", code, message });
  }

  async #sendCommits(commits: readonly PendingCommit[]): Promise<void> {
    for (const { received, committed } of commits) if (received.lost) committed.resolve("expired");
    const stillOwned = commits.filter(({ received }) => !received.lost);
    if (stillOwned.length === 0) return;
    const offsets = stillOwned.map(({ received, offset }): PartitionOffset => ({
      ...received.partition,
      offset,
    }));
    // Capture the promise of the next join now, because that join may precede the commit's error.
    const { joined: nextJoin } = this.buffer;
    try {
      await this.send(offsets);
      for (const { committed } of stillOwned) committed.resolve("settled");
    } catch (error) {
      await this.#retryCommits(stillOwned, error, nextJoin);
    }
  }

  /** Times a commit out, because a client may lose a request. Repeating the commit is harmless. */
  async #awaitResponse(commit: Promise<void>): Promise<void> {
    const { ended } = this;
    const timeoutError = (): Error => {
      const when = ended.aborted
        ? "before the consumer closed"
        : `within ${RESPONSE_TIMEOUT_MS} ms`;
      return new Error(`the commit request got no response ${when}`);
    };
    await withTimeout(RESPONSE_TIMEOUT_MS, this.#clock, ended, () => commit, timeoutError);
  }

  /**
   * Retries failed commits after a pause. After a rebalance error (`isRebalanceError`), it waits up to
   * `REJOIN_WAIT_MS` for the next join, because that join decides who owns the partitions.
   */
  async #retryCommits(
    failedCommits: readonly PendingCommit[],
    error: unknown,
    nextJoin: Promise<void>,
  ): Promise<void> {
    const clock = this.#clock;
    const signal = this.ended;
    if (isRebalanceError(error) && !signal.aborted) {
      const waitForJoin = (timeout: AbortSignal) => raceAbort(nextJoin, timeout, () => {});
      await withTimeout(REJOIN_WAIT_MS, clock, signal, waitForJoin);
    } else {
      await clock.sleep(COMMIT_RETRY_INTERVAL_MS, signal);
    }
    const retries: PendingCommit[] = [];
    for (const commit of failedCommits) {
      if (commit.received.lost) commit.committed.resolve("expired");
      else if (signal.aborted || clock.elapsed() >= commit.untilMs) commit.committed.reject(error);
      else retries.push(commit);
    }
    await this.#sendCommits(retries);
  }
}
