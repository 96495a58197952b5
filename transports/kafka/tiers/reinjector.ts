/**
 * Kafka cannot delay a record. So retries and delayed messages wait on _tiers_, which are topics
 * with one fixed delay each. The _re-injector_ consumes the tiers, waits until each record is due,
 * writes it back to its queue's _work topic_, and then commits it.
 *
 * A crash between the write and the commit forwards the record twice. So does a rebalance, if the
 * write outlasts the time that a worker's handlers would get to finish.
 *
 * - `Reinjection` does this work, as one member of the re-injectors' consumer group.
 * - `RetryReinjector` is the public class that runs a `Reinjection` on a connection of its own.
 * - `Reinjections` runs one `Reinjection` per queue of a worker, unless `reinject` is false.
 *
 * @module
 */

import {
  BabelQueueError,
  backOffMs,
  callable,
  checkOptions,
  type Clock,
  messageOf,
  type OptionCheck,
  raceAbort,
  refuseOption,
  sleep,
  systemClock,
  type TransportEvent,
  withTimeout,
} from "@bq/core/transport";
import type { IncomingRecord } from "../client.ts";
import {
  adaptClient,
  type BrokerConnection,
  type ConnectionContext,
  withConnection,
} from "../connection.ts";
import { isInvalidOptionError, textOf, toConnectionError } from "../errors.ts";
import {
  AssignmentCheck,
  explainUnassignedTopics,
  RECHECK_INTERVAL_MS,
} from "../groups/assignment_check.ts";
import { Membership } from "../groups/membership.ts";
import type { ReceivedBatch } from "../groups/partition_state.ts";
import { buildForwardRecord, checkDerivedTopicName, toTopicName } from "../message.ts";
import {
  CHECKS,
  type KafkaOptions,
  resolveBroker,
  type ResolvedBroker,
  withOptionsOfUrl,
} from "../options.ts";
import { estimateRecordBytes, MAX_BATCH_BYTES, Publisher } from "../publisher.ts";
import { dueMs, retryTopic } from "./choose_tier.ts";

/**
 * Options of a {@linkcode RetryReinjector}. They include those of `kafka()`, so that you can pass
 * one object to both. `retryTiersMs` is required. `groupId` and `reinject` apply only to workers;
 * the re-injector's group is `reinjectGroupId`.
 */
export interface ReinjectorOptions extends KafkaOptions {
  /** The names of the queues whose tiers the re-injector serves. */
  readonly queues: readonly string[];
  /**
   * Receives connection events, and a warning for every record that cannot be forwarded.
   *
   * @default {undefined}
   */
  readonly onEvent?: (event: TransportEvent) => void;
  /**
   * The source of time and timers.
   *
   * @default {systemClock}
   */
  readonly clock?: Clock;
}

const REINJECTOR_CHECKS: Record<Exclude<keyof ReinjectorOptions, "connection">, OptionCheck> = {
  ...CHECKS,
  queues(name, value) {
    const names = Array.isArray(value) ? value : [];
    if (names.length === 0 || names.some((queue) => typeof queue !== "string" || queue === "")) {
      refuseOption(name, value, "a non-empty list of queue names");
    }
  },
  onEvent: callable,
  clock(name, value) {
    if (typeof value !== "object" || value === null) refuseOption(name, value, "a clock");
  },
};

/**
 * Moves records from the retry tiers (`<topic>.retry.<n>`) back to their work topic, byte for byte,
 * when their delay has passed. If no re-injector runs, retried and delayed records wait forever.
 * Re-injectors in the same group share the work, including those of the other SDKs.
 *
 * @example Run the re-injector in its own process
 * ```ts ignore
 * const reinjector = new RetryReinjector({
 *   url: "kafka://localhost:9092",
 *   queues: ["orders"],
 *   retryTiersMs: DEFAULT_RETRY_TIERS_MS,
 * });
 * const { stop } = shutdownSignal();
 * await reinjector.run({ signal: stop });
 * ```
 */
// Contract: K40–K46.
export class RetryReinjector {
  readonly #options: ReinjectorOptions;
  readonly #broker: ResolvedBroker;
  #isRunning = false;

  /**
   * Validates the options. It does not connect yet.
   *
   * @param options The brokers, the tiers and the queues.
   * @throws {BabelQueueError} `invalid_option` for an invalid option.
   */
  constructor(options: ReinjectorOptions) {
    this.#options = checkOptions(withOptionsOfUrl(options), REINJECTOR_CHECKS);
    // `queues` is required, so check it even if it was omitted.
    REINJECTOR_CHECKS.queues("queues", this.#options.queues);
    this.#broker = resolveBroker(this.#options);
    const { client, prefix, tiersMs } = this.#broker;
    // These calls only validate the client, and the longest tier topic name of each queue.
    if (client !== undefined) adaptClient(client);
    for (const queue of this.#options.queues) {
      checkDerivedTopicName(queue, retryTopic(toTopicName(prefix, queue), tiersMs.length));
    }
    if (this.#broker.tiersMs.length === 0) {
      refuseOption("retryTiersMs", options.retryTiersMs, "a list of at least one tier");
    }
  }

  /**
   * Serves the retry tiers until the signal aborts. It reports connection errors as events, and
   * reconnects.
   *
   * @param options `signal` stops the re-injector.
   * @throws {ConnectionError} with `fatal: true` if retrying cannot help.
   */
  async run(options: { readonly signal: AbortSignal }): Promise<void> {
    if (this.#isRunning) {
      throw new BabelQueueError(
        "invalid_option",
        "Cannot run the re-injector: it is already running",
      );
    }
    this.#isRunning = true;
    try {
      await this.#connectAndRun(options.signal);
    } finally {
      this.#isRunning = false;
    }
  }

  async #connectAndRun(signal: AbortSignal): Promise<void> {
    const broker = this.#broker;
    const { queues, clock = systemClock, onEvent } = this.#options;
    const emit = (event: TransportEvent): void => {
      try {
        const result: unknown = onEvent?.(event);
        if (result instanceof Promise) result.catch(() => {});
      } catch {
        // A listener that throws or rejects must not stop the re-injector.
      }
    };
    await withConnection(broker, async (connection, context) => {
      const publisher = new Publisher(connection.client, clock, broker.writeOptions);
      try {
        await new Reinjection({ broker, queues, connection, publisher, context }).run(signal);
      } finally {
        // The signal is already aborted, so `close` does not wait for pending writes.
        await publisher.close(AbortSignal.abort());
      }
    }, { clock, emit });
  }
}

/** A queue's re-injector, or the check that one runs elsewhere. */
interface QueueTask {
  /** The number of subscriptions to the queue. */
  users: number;
  readonly stopping: AbortController;
  readonly ended: Promise<void>;
}

/** Runs a re-injector for each subscribed queue, or checks that one runs elsewhere. */
export class Reinjections {
  readonly #setup: Omit<ReinjectionSetup, "queues">;
  readonly #reinjectsInProcess: boolean;
  readonly #tasksByQueue: Map<string, QueueTask> = new Map();

  /** @param reinjectsInProcess The `reinject` option. If false, it only warns when none runs. */
  constructor(setup: Omit<ReinjectionSetup, "queues">, reinjectsInProcess: boolean) {
    this.#setup = setup;
    this.#reinjectsInProcess = reinjectsInProcess;
  }

  /** Registers a subscription. A queue's first subscription starts its re-injector or the check. */
  acquire(queue: string): void {
    const task = this.#tasksByQueue.get(queue);
    if (task !== undefined) {
      task.users++;
      return;
    }
    const stopController = new AbortController();
    const running = this.#reinjectsInProcess
      ? new Reinjection({ ...this.#setup, queues: [queue] }).run(stopController.signal, "restart")
      : this.#watchForReinjector(queue, stopController.signal);
    const ended = running.catch((error) =>
      this.#setup.context.emit({ type: "warning", code: "reinject", message: messageOf(error) })
    );
    this.#tasksByQueue.set(queue, { users: 1, stopping: stopController, ended });
  }

  /** Polls the re-injectors' group, and warns once each time that the queue becomes unserved. */
  async #watchForReinjector(queue: string, signal: AbortSignal): Promise<void> {
    const { broker, context } = this.#setup;
    const message =
      `retried and delayed messages of '${queue}' wait in retry topics until a re-injector ` +
      "moves them back to the queue, but no re-injector was found in the group " +
      `'${broker.reinjectGroupId}'. Start a RetryReinjector, or remove 'reinject: false' so that ` +
      "this worker runs its own re-injector";
    for (let wasServed = true;;) {
      // The first wait gives a re-injector that starts together with the worker time to join.
      await context.clock.sleep(broker.sessionTimeoutMs, signal);
      if (signal.aborted) return;
      const isServed = await raceAbort(this.#isServed(queue), signal, () => undefined);
      if (wasServed && isServed === false) {
        context.emit({ type: "warning", code: "noReinjector", message });
      }
      wasServed = isServed ?? wasServed;
    }
  }

  /** Returns whether every tier has a subscriber, or undefined during a rebalance or an outage. */
  async #isServed(queue: string): Promise<boolean | undefined> {
    const { broker: { prefix, reinjectGroupId, tiersMs }, connection: { client } } = this.#setup;
    try {
      const topicsPerMember = await client.members?.(reinjectGroupId) ?? [];
      // During a rebalance, a member's list of topics is empty.
      if (topicsPerMember.some((topics) => topics.length === 0)) return undefined;
      const subscribed = new Set(topicsPerMember.flat());
      return tiersMs.every((_, index) => subscribed.has(retryTopic(prefix + queue, index + 1)));
    } catch (error) {
      // A worker without permission to describe the group can never see a re-injector.
      return toConnectionError("describe a group", error).fatal ? false : undefined;
    }
  }

  /** Unregisters a subscription. The queue's last one stops the re-injector and waits for that. */
  async release(queue: string): Promise<void> {
    const task = this.#tasksByQueue.get(queue);
    if (task === undefined) return;
    task.users--;
    if (task.users > 0) return;
    this.#tasksByQueue.delete(queue);
    task.stopping.abort();
    await task.ended;
  }
}

/** Maximum number of records from one partition that are forwarded in a single write. */
const MAX_RECORDS_PER_WRITE = 200;
/** The pause before a failed write or commit is retried. Contract: K14. */
const RETRY_INTERVAL_MS = 1_000;
/** How long a shutdown waits for the pending writes to finish and the member to leave. */
const DRAIN_TIMEOUT_MS = 10_000;
/** Divides the group's shorter timeout, to give the time that a join waits for pending writes. */
const JOIN_TIMEOUT_DIVISOR = 6;

export interface ReinjectionSetup {
  /** The resolved options, including the tiers, the group and the consumer's settings. */
  readonly broker: ResolvedBroker;
  readonly queues: readonly string[];
  readonly connection: Pick<
    BrokerConnection,
    "client" | "open" | "lost" | "probeOnFailure" | "backOff"
  >;
  readonly publisher: Publisher;
  readonly context: ConnectionContext;
}

/** Forwards the due records on the tiers of the given queues. Each instance runs only once. */
export class Reinjection {
  readonly #setup: ReinjectionSetup;
  readonly #delayMsByTopic: ReadonlyMap<string, number>;
  readonly #membership: Membership;
  /** The pending `#forward` calls, each of which handles one batch of a partition. */
  readonly #pendingForwards: Set<Promise<void>> = new Set();
  /** The writes that have begun. Each resolves once it is committed or has failed. */
  readonly #uncommittedWrites: Set<Promise<void>> = new Set();
  /** Set during a join, and resolves when the join ends. No write begins meanwhile. */
  #pendingJoin: Promise<void> | undefined;
  /** When each fetched record is due, by `Clock.now`. */
  readonly #dueAtMs: WeakMap<IncomingRecord, number> = new WeakMap();
  /** The records that the broker confirmed in a write that failed for other records. */
  readonly #confirmedRecords: WeakSet<IncomingRecord> = new WeakSet();
  /** Aborts after the shutdown has drained or timed out, to abandon the remaining commits. */
  readonly #abandonController: AbortController = new AbortController();
  /** The signal that was passed to `run`. Until then it is a placeholder that never aborts. */
  #stopSignal: AbortSignal = new AbortController().signal;
  #onConsumerFailed: () => void = () => {};
  /** The pending `#watchAssignment` call, which starts after the first join. */
  #assignmentWatch: Promise<void> | undefined;

  constructor(setup: ReinjectionSetup) {
    this.#setup = setup;
    const { broker, queues, connection, context } = setup;
    this.#delayMsByTopic = new Map(
      queues.flatMap((queue) =>
        broker.tiersMs.map((tierMs, index) =>
          [retryTopic(broker.prefix + queue, index + 1), tierMs] as const
        )
      ),
    );
    this.#membership = new Membership({
      action: `serve the retry tiers of '${queues.join("', '")}'`,
      // Pause a partition's fetches while its first record waits to become due.
      readsAhead: false,
      context,
      ended: this.#abandonController.signal,
      consumer: (events) =>
        connection.client.consumer({
          ...broker,
          groupId: broker.reinjectGroupId,
          topics: [...this.#delayMsByTopic.keys()],
          clock: context.clock,
          events,
        }),
      joining: () => this.#prepareForJoin(),
      received: (records) => this.#storeDueTimes(records),
      available: () => this.#forwardAvailable(),
      // Nothing to do when a partition is lost, because `#forward` checks its batch's `lost` flag.
      lost: () => {},
      warnOfTopicChange: (message) => this.#warn(message),
      failed: (error) => {
        // A fatal error, such as a refusal by the broker, is not treated as a lost connection.
        if (!toConnectionError("serve the retry tiers", error).fatal) connection.lost(error);
        this.#onConsumerFailed();
      },
    });
  }

  /**
   * Forwards records until `signal` aborts, and rejoins the group after each failure.
   *
   * @param onFatal What to do after a fatal error. A worker passes `"restart"`, because its retries
   *   depend on the re-injector, and an operator may remove the cause.
   * @throws {BabelQueueError} `invalid_option` or a fatal `ConnectionError`, only with `"throw"`.
   */
  async run(signal: AbortSignal, onFatal: "throw" | "restart" = "throw"): Promise<void> {
    this.#stopSignal = signal;
    const { connection, context } = this.#setup;
    try {
      for (let transientFailures = 0, fatalFailures = 0; !signal.aborted;) {
        try {
          await connection.open(signal);
          await connection.probeOnFailure(this.#membership.join(signal));
          transientFailures = 0;
          this.#assignmentWatch ??= this.#watchAssignment();
          await this.#waitForFailureOrStop();
          if (!signal.aborted) {
            throw this.#membership.failure ?? new Error("the consumer stopped");
          }
        } catch (error) {
          if (signal.aborted) break;
          if (isInvalidOptionError(error) && onFatal === "throw") throw error;
          const cause = toConnectionError("serve the retry tiers", error);
          if (cause.fatal && onFatal === "throw") throw cause;
          this.#warn(`${cause.message}; retried and delayed messages are on hold`);
          // Fatal errors have their own count, which a join does not reset. Otherwise the backoff
          // would never grow if a fatal error followed every successful join.
          if (cause.fatal) fatalFailures++;
          else transientFailures++;
          const failureCount = cause.fatal ? fatalFailures : transientFailures;
          await connection.backOff(backOffMs(failureCount, context.random()), signal);
        }
      }
    } finally {
      await this.#shutDown();
    }
  }

  /**
   * Suspends writing, and waits for the writes that have begun. A write during the join could not
   * be committed, so the partition's next owner would repeat it.
   */
  async #prepareForJoin(): Promise<void> {
    if (this.#pendingJoin !== undefined) return;
    this.#pendingJoin = this.#membership.buffer.joined.then(() => {
      this.#pendingJoin = undefined;
    });
    if (this.#uncommittedWrites.size === 0) return;
    const { broker: { sessionTimeoutMs, rebalanceTimeoutMs }, context: { clock } } = this.#setup;
    const timeoutMs = Math.min(sessionTimeoutMs, rebalanceTimeoutMs) / JOIN_TIMEOUT_DIVISOR;
    await sleep(clock, timeoutMs, Promise.all(this.#uncommittedWrites));
  }

  /** Drains the pending writes and leaves the group, within a timeout. */
  async #shutDown(): Promise<void> {
    const drainAndLeave = async (): Promise<void> => {
      await Promise.all([...this.#pendingForwards]);
      await this.#membership.leave();
    };
    this.#membership.buffer.stopDelivering();
    await sleep(this.#setup.context.clock, DRAIN_TIMEOUT_MS, drainAndLeave());
    this.#abandonController.abort();
  }

  /**
   * Warns when the group's leader assigns these tiers to no member, once per such episode.
   * It checks after every join, and sooner if a check was inconclusive. Never rejects.
   */
  async #watchAssignment(): Promise<void> {
    const { broker: { reinjectGroupId: groupId }, connection: { client }, context: { clock } } =
      this.#setup;
    const membership = this.#membership;
    const topics = [...this.#delayMsByTopic.keys()];
    const assignmentCheck = new AssignmentCheck({ client, membership, groupId, topics, clock });
    let hasWarned = false;
    while (!this.#stopSignal.aborted && !membership.ended.aborted) {
      const nextJoin = membership.buffer.joined;
      const unassignedTopics = await assignmentCheck.unassignedTopics().catch(() => undefined);
      if (unassignedTopics?.length && !hasWarned) {
        const reason = explainUnassignedTopics(unassignedTopics, groupId, "reinjectGroupId");
        this.#warn(
          `Cannot serve the retry tiers: ${reason}; retried and delayed messages are on hold`,
        );
      }
      if (unassignedTopics !== undefined) hasWarned = unassignedTopics.length > 0;
      const waitMs = unassignedTopics === undefined ? RECHECK_INTERVAL_MS : Infinity;
      await withTimeout(
        waitMs,
        clock,
        membership.ended,
        (timeout) => raceAbort(nextJoin, timeout, () => {}),
      );
    }
  }

  async #waitForFailureOrStop(): Promise<void> {
    if (!this.#membership.joined) return;
    const failed = new Promise<void>((resolve) => this.#onConsumerFailed = resolve);
    await raceAbort(failed, this.#stopSignal, () => {});
  }

  #forwardAvailable(): void {
    for (const batch of this.#membership.buffer.take(Infinity)) {
      const forward = this.#forward(batch).finally(() => this.#pendingForwards.delete(forward));
      this.#pendingForwards.add(forward);
    }
  }

  /**
   * Waits until the batch's first record is due, adds further due records, writes and commits.
   * After a failed write it continues from the first unwritten record, one at a time, so that no
   * record overtakes another and no confirmed write is repeated. Contract: K44.
   */
  async #forward(batch: ReceivedBatch): Promise<void> {
    const { clock } = this.#setup.context;
    const firstRecord = batch.records[0]!;
    await clock.sleep((this.#dueAtMs.get(firstRecord) ?? 0) - clock.now(), this.#stopSignal);
    this.#addDueRecords(batch);
    let writtenCount = 0;
    let committedCount = 0;
    let writesWholeBatch = true;
    while (!this.#stopSignal.aborted && !batch.lost) {
      if (this.#pendingJoin !== undefined && writtenCount === committedCount) {
        await raceAbort(this.#pendingJoin, this.#stopSignal, () => {});
        continue;
      }
      const finished = Promise.withResolvers<void>();
      this.#uncommittedWrites.add(finished.promise);
      try {
        if (writtenCount === committedCount) {
          const end = writesWholeBatch ? batch.records.length : writtenCount + 1;
          await this.#write(batch.records.slice(writtenCount, end));
          writtenCount = end;
        }
        await this.#membership.commit(batch, writtenCount);
        committedCount = writtenCount;
        if (committedCount === batch.records.length) return this.#membership.buffer.done(batch);
      } catch (error) {
        // Equal counts mean that the write failed. Otherwise only the commit failed, and the next
        // iteration retries it without writing again.
        if (writtenCount === committedCount) writesWholeBatch = false;
        const { topic, partition, offset } = batch.records[committedCount]!;
        const location = `offset ${offset} of partition ${partition} of '${topic}'`;
        this.#warn(
          `Cannot finish re-injecting the record at ${location}: ${textOf(error)}; ` +
            "the re-injector will retry",
        );
        await clock.sleep(RETRY_INTERVAL_MS, this.#stopSignal);
      } finally {
        this.#uncommittedWrites.delete(finished.promise);
        finished.resolve();
      }
    }
  }

  /** Adds the next records while they are due, go to the same topic, and fit in one request. */
  #addDueRecords(batch: ReceivedBatch): void {
    const { clock } = this.#setup.context;
    const [firstRecord] = batch.records;
    // Only the topic is needed here, so the timestamp of 0 is a placeholder.
    const workTopic = buildForwardRecord(firstRecord!, 0).topic;
    let totalBytes = estimateRecordBytes(firstRecord!);
    this.#membership.buffer.extend(batch, MAX_RECORDS_PER_WRITE, (record) => {
      const dueAtMs = this.#dueAtMs.get(record) ?? 0;
      if (dueAtMs > clock.now() || buildForwardRecord(record, 0).topic !== workTopic) return false;
      totalBytes += estimateRecordBytes(record);
      return totalBytes <= MAX_BATCH_BYTES;
    });
  }

  /** Writes records to their work topic, except those that an earlier attempt has stored. */
  async #write(records: readonly IncomingRecord[]): Promise<void> {
    const { context: { clock }, publisher } = this.#setup;
    const unconfirmed = records.filter((record) => !this.#confirmedRecords.has(record));
    if (unconfirmed.length === 0) return;
    const nowMs = clock.now();
    await publisher.writeTogether(
      unconfirmed.map((record) => buildForwardRecord(record, nowMs)),
      (index) => this.#confirmedRecords.add(unconfirmed[index]!),
    );
  }

  #warn(message: string): void {
    this.#setup.context.emit({ type: "warning", code: "reinject", message });
  }

  #storeDueTimes(records: readonly IncomingRecord[]): void {
    const nowMs = this.#setup.context.clock.now();
    for (const record of records) {
      const tierMs = this.#delayMsByTopic.get(record.topic) ?? 0;
      this.#dueAtMs.set(record, dueMs(record.timestampMs, tierMs, nowMs));
    }
  }
}
