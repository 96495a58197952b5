/**
 * The re-injector returns records from the retry tiers to their work topic. It runs as a program of its own,
 * or beside the subscriptions of a worker.
 *
 * @module
 */

import {
  BabelQueueError,
  backOffMs,
  callable,
  checkOptions,
  type Clock,
  firstOf,
  messageOf,
  type OptionCheck,
  refuseOption,
  sleep,
  systemClock,
  type TransportEvent,
  withTimeout,
} from "@bq/core/transport";
import type { IncomingRecord } from "../client.ts";
import { currentOptions } from "../compat.ts";
import {
  adapted,
  type BrokerConnection,
  type ConnectionContext,
  withConnection,
} from "../connection.ts";
import { connectionError, isRefusedOption, textOf } from "../errors.ts";
import {
  AssignmentCheck,
  RECHECK_INTERVAL_MS,
  unassignedText,
} from "../groups/assignment_check.ts";
import { Membership } from "../groups/membership.ts";
import type { ReceivedBatch } from "../groups/partition_state.ts";
import { forwardRecord, relatedTopic, topicOf } from "../message.ts";
import { CHECKS, type KafkaOptions, resolveBroker, type ResolvedBroker } from "../options.ts";
import { MAX_BATCH_BYTES, Publisher, sizeOf } from "../publisher.ts";
import { dueMs, retryTopic } from "./choose_tier.ts";

/**
 * Options of a {@linkcode RetryReinjector}. They include those of `kafka()`, so that you can pass
 * one object to both. `retryTiersMs` is required. `groupId` and `reinject` apply only to workers;
 * the re-injector's group is `reinjectGroupId`.
 */
export interface ReinjectorOptions extends KafkaOptions {
  /** Names of the queues whose tiers are served. */
  readonly queues: readonly string[];
  /**
   * Receives the events of the connection, and of every record that cannot be forwarded.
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
    if (names.length === 0 || names.some((one) => typeof one !== "string" || one === "")) {
      refuseOption(name, value, "a list of names of queues, not empty");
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
 * @example A process of its own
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
  #running = false;

  /**
   * Checks the options. It does not connect yet.
   *
   * @param options Brokers, tiers and queues.
   * @throws {BabelQueueError} `invalid_option` for an invalid option.
   */
  constructor(options: ReinjectorOptions) {
    this.#options = checkOptions(currentOptions(options), REINJECTOR_CHECKS);
    REINJECTOR_CHECKS.queues("queues", this.#options.queues);
    this.#broker = resolveBroker(this.#options);
    const { client, prefix, tiersMs } = this.#broker;
    if (client !== undefined) adapted(client);
    for (const queue of this.#options.queues) {
      relatedTopic(queue, retryTopic(topicOf(prefix, queue), tiersMs.length));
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
   * @throws {ConnectionError} with `fatal: true` when trying again cannot help.
   */
  async run(options: { readonly signal: AbortSignal }): Promise<void> {
    if (this.#running) {
      throw new BabelQueueError(
        "invalid_option",
        "Cannot run the re-injector: it is already running",
      );
    }
    this.#running = true;
    try {
      await this.#run(options.signal);
    } finally {
      this.#running = false;
    }
  }

  async #run(signal: AbortSignal): Promise<void> {
    const broker = this.#broker;
    const { queues, clock = systemClock, onEvent } = this.#options;
    const emit = (event: TransportEvent): void => {
      try {
        onEvent?.(event);
      } catch {
        // A listener that throws must not end the work.
      }
    };
    await withConnection(broker, async (connection, context) => {
      const publisher = new Publisher(connection.client, clock, broker.writeOptions);
      try {
        await new Reinjection({ broker, queues, connection, publisher, context }).run(signal);
      } finally {
        await publisher.close(AbortSignal.abort());
      }
    }, { clock, emit });
  }
}

interface Running {
  users: number;
  readonly stopping: AbortController;
  readonly ended: Promise<void>;
}

/** Runs a re-injector for each queue that a transport works on, or checks that one runs elsewhere. */
export class Reinjections {
  readonly #setup: Omit<ReinjectionSetup, "queues">;
  readonly #runsHere: boolean;
  readonly #running: Map<string, Running> = new Map();

  /**
   * @param setup Options, connection and publisher.
   * @param runsHere The option `reinject`.
   */
  constructor(setup: Omit<ReinjectionSetup, "queues">, runsHere: boolean) {
    this.#setup = setup;
    this.#runsHere = runsHere;
  }

  /** A queue is worked on. */
  acquire(queue: string): void {
    const running = this.#running.get(queue);
    if (running !== undefined) return void running.users++;
    const stopping = new AbortController();
    const work = this.#runsHere
      ? new Reinjection({ ...this.#setup, queues: [queue] }).run(stopping.signal, "restart")
      : this.#check(queue, stopping.signal);
    const ended = work.catch((error) =>
      this.#setup.context.emit({ type: "warning", code: "reinject", message: messageOf(error) })
    );
    this.#running.set(queue, { users: 1, stopping, ended });
  }

  /** Warns once each time that the re-injector of a queue is missing. */
  async #check(queue: string, signal: AbortSignal): Promise<void> {
    const { broker, context } = this.#setup;
    const message = `no re-injector is seen on the retry tiers of '${queue}' in the group ` +
      `'${broker.reinjectGroupId}': retried and delayed messages wait until one runs; ` +
      "start a RetryReinjector, or leave out 'reinject: false'";
    for (let wasServed = true;;) {
      // The first wait gives a re-injector that starts with the worker time to join.
      await context.clock.sleep(broker.sessionTimeoutMs, signal);
      if (signal.aborted) return;
      const served = await firstOf(this.#isServed(queue), signal, () => undefined);
      if (wasServed && served === false) {
        context.emit({ type: "warning", code: "noReinjector", message });
      }
      wasServed = served ?? wasServed;
    }
  }

  /** Returns true when each tier has a member; undefined during a rebalance or an outage. */
  async #isServed(queue: string): Promise<boolean | undefined> {
    const { broker: { prefix, reinjectGroupId, tiersMs }, connection: { client } } = this.#setup;
    try {
      const members = await client.members?.(reinjectGroupId) ?? [];
      if (members.some((topics) => topics.length === 0)) return undefined;
      const served = new Set(members.flat());
      return tiersMs.every((_, index) => served.has(retryTopic(prefix + queue, index + 1)));
    } catch (error) {
      // A worker that may not describe the group never sees a re-injector.
      return connectionError("describe a group", error).fatal ? false : undefined;
    }
  }

  /** A subscription of the queue has ended; resolves when its re-injector, if it was the last, has too. */
  async release(queue: string): Promise<void> {
    const running = this.#running.get(queue);
    if (running === undefined || --running.users > 0) return;
    this.#running.delete(queue);
    running.stopping.abort();
    await running.ended;
  }
}

/** Most records of a partition that are forwarded in one go. */
const MAX_RUN = 200;
/** Wait before a record that could not be written is tried again, in milliseconds. Contract: K14. */
const RETRY_INTERVAL_MS = 1_000;
/** Longest time for the end of what is under way, in milliseconds. */
const DRAIN_TIMEOUT_MS = 10_000;

/** The parts of a re-injection. */
export interface ReinjectionSetup {
  /** The tiers, the group, how a member works. */
  readonly broker: ResolvedBroker;
  /** The queues. */
  readonly queues: readonly string[];
  /** The connection. */
  readonly connection: Pick<
    BrokerConnection,
    "client" | "open" | "lost" | "probeOnFailure" | "backOff"
  >;
  /** The writer. */
  readonly publisher: Publisher;
  /** Clock, jitter and events. */
  readonly context: ConnectionContext;
}

/** Serves the tiers of some queues. */
export class Reinjection {
  readonly #setup: ReinjectionSetup;
  readonly #tiers: ReadonlyMap<string, number>;
  readonly #membership: Membership;
  readonly #working: Set<Promise<void>> = new Set();
  readonly #due: WeakMap<IncomingRecord, number> = new WeakMap();
  readonly #ended: AbortController = new AbortController();
  #signal: AbortSignal = new AbortController().signal;
  #wake: () => void = () => {};
  /** The run of `#watchAssignment`, which starts after the first join. */
  #assignmentWatch: Promise<void> | undefined;

  /** @param setup Its options and collaborators. */
  constructor(setup: ReinjectionSetup) {
    this.#setup = setup;
    const { broker, queues, connection, context } = setup;
    this.#tiers = new Map(
      queues.flatMap((queue) =>
        broker.tiersMs.map((tierMs, index) =>
          [retryTopic(broker.prefix + queue, index + 1), tierMs] as const
        )
      ),
    );
    this.#membership = new Membership({
      doing: `serve the retry tiers of '${queues.join("', '")}'`,
      // Its partitions are paused while a record waits.
      ahead: false,
      context,
      ended: this.#ended.signal,
      consumer: (events) =>
        connection.client.consumer({
          ...broker,
          groupId: broker.reinjectGroupId,
          topics: [...this.#tiers.keys()],
          clock: context.clock,
          events,
        }),
      received: (records) => this.#received(records),
      available: () => this.#start(),
      lost: () => {},
      warnOfTopicChange: (message) => this.#warn(message),
      failed: (error) => {
        // A broker that refuses has answered.
        if (!connectionError("serve the retry tiers", error).fatal) connection.lost(error);
        this.#wake();
      },
    });
  }

  /**
   * Works until stopped; joins again as often as it has to.
   *
   * @param signal Ends it.
   * @param onFatal A worker restarts: its retries need the re-injector, and an operator may remove the cause.
   * @throws {BabelQueueError} `invalid_option`, or a `ConnectionError` with `fatal: true`, unless it restarts.
   */
  async run(signal: AbortSignal, onFatal: "throw" | "restart" = "throw"): Promise<void> {
    this.#signal = signal;
    const { connection, context } = this.#setup;
    try {
      for (let failures = 0, refusals = 0; !signal.aborted;) {
        try {
          await connection.open(signal);
          await connection.probeOnFailure(this.#membership.join(signal));
          failures = 0;
          this.#assignmentWatch ??= this.#watchAssignment();
          await this.#untilWoken();
          if (!signal.aborted) {
            throw this.#membership.failure ?? new Error("the consumer has ended");
          }
        } catch (error) {
          if (signal.aborted) break;
          if (isRefusedOption(error) && onFatal === "throw") throw error;
          const cause = connectionError("serve the retry tiers", error);
          if (cause.fatal && onFatal === "throw") throw cause;
          this.#warn(`${cause.message}; retried and delayed messages wait meanwhile`);
          // A refusal can follow each successful join, so a join does not reset its backoff.
          const count = cause.fatal ? ++refusals : ++failures;
          await connection.backOff(backOffMs(count, context.random()), signal);
        }
      }
    } finally {
      await this.#end();
    }
  }

  /** Drains the pending writes and leaves the group, within a timeout. */
  async #end(): Promise<void> {
    const end = async (): Promise<void> => {
      await Promise.all([...this.#working]);
      await this.#membership.leave();
    };
    this.#membership.buffer.stopDelivering();
    await sleep(this.#setup.context.clock, DRAIN_TIMEOUT_MS, end());
    this.#ended.abort();
  }

  /** Warns each time that the group's leader begins to leave these tiers unassigned. Never rejects. */
  async #watchAssignment(): Promise<void> {
    const { broker: { reinjectGroupId: groupId }, connection: { client }, context: { clock } } =
      this.#setup;
    const membership = this.#membership;
    const topics = [...this.#tiers.keys()];
    const check = new AssignmentCheck({ client, membership, groupId, topics, clock });
    let hasWarned = false;
    while (!this.#signal.aborted && !membership.ended.aborted) {
      const nextJoin = membership.buffer.joined;
      const unassigned = await check.unassignedTopics().catch(() => undefined);
      if (unassigned?.length && !hasWarned) {
        const why = unassignedText(unassigned, groupId, "reinjectGroupId");
        this.#warn(
          `Cannot serve the retry tiers: ${why}; retried and delayed messages wait meanwhile`,
        );
      }
      if (unassigned !== undefined) hasWarned = unassigned.length > 0;
      const waitMs = unassigned === undefined ? RECHECK_INTERVAL_MS : Infinity;
      await withTimeout(
        waitMs,
        clock,
        membership.ended,
        (over) => firstOf(nextJoin, over, () => {}),
      );
    }
  }

  async #untilWoken(): Promise<void> {
    if (!this.#membership.joined) return;
    const failed = new Promise<void>((resolve) => this.#wake = resolve);
    await firstOf(failed, this.#signal, () => {});
  }

  #start(): void {
    for (const received of this.#membership.buffer.take(Infinity)) {
      const work = this.#forward(received).finally(() => this.#working.delete(work));
      this.#working.add(work);
    }
  }

  /**
   * Waits, writes, commits. A write that failed is tried again from its record on, one record at a
   * time, so that nothing overtakes and nothing is written again. Contract: K44.
   */
  async #forward(received: ReceivedBatch): Promise<void> {
    const { clock } = this.#setup.context;
    const first = received.records[0]!;
    await clock.sleep((this.#due.get(first) ?? 0) - clock.now(), this.#signal);
    this.#extend(received);
    let written = 0;
    let committed = 0;
    let together = true;
    while (!this.#signal.aborted && !received.lost) {
      try {
        if (written === committed) {
          const end = together ? received.records.length : written + 1;
          await this.#write(received.records.slice(written, end));
          written = end;
        }
        await this.#membership.commit(received, written);
        committed = written;
        if (committed === received.records.length) return this.#membership.buffer.done(received);
      } catch (error) {
        // What was written and not committed is committed, and not written again.
        if (written === committed) together = false;
        const { topic, partition, offset } = received.records[committed]!;
        const place = `offset ${offset} of partition ${partition} of '${topic}'`;
        this.#warn(`${place} stays and is tried again: ${textOf(error)}`);
        await clock.sleep(RETRY_INTERVAL_MS, this.#signal);
      }
    }
  }

  /** Adds what is due and goes to the same topic, as much as one request carries. */
  #extend(received: ReceivedBatch): void {
    const { clock } = this.#setup.context;
    const [first] = received.records;
    const target = forwardRecord(first!, 0).topic;
    let bytes = sizeOf(first!);
    this.#membership.buffer.extend(received, MAX_RUN, (record) => {
      const due = this.#due.get(record) ?? 0;
      if (due > clock.now() || forwardRecord(record, 0).topic !== target) return false;
      bytes += sizeOf(record);
      return bytes <= MAX_BATCH_BYTES;
    });
  }

  async #write(records: readonly IncomingRecord[]): Promise<void> {
    const { context: { clock }, publisher } = this.#setup;
    const nowMs = clock.now();
    await publisher.writeTogether(records.map((record) => forwardRecord(record, nowMs)));
  }

  #warn(message: string): void {
    this.#setup.context.emit({ type: "warning", code: "reinject", message });
  }

  #received(records: readonly IncomingRecord[]): void {
    const nowMs = this.#setup.context.clock.now();
    for (const record of records) {
      const tierMs = this.#tiers.get(record.topic) ?? 0;
      this.#due.set(record, dueMs(record.timestampMs, tierMs, nowMs));
    }
  }
}
