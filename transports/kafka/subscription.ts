/**
 * A Kafka subscription on one topic: receive, settle, and the end of a snapshot.
 *
 * @module
 */

import {
  closedError,
  type Delivery,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type TransportContext,
  unlessAborted,
  withTimeout,
} from "@bq/core/transport";
import type {
  ConsumerEvents,
  IncomingRecord,
  KafkaConsumer,
  OutgoingRecord,
  PartitionOffset,
} from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, isTooLarge, textOf } from "./errors.ts";
import { Membership } from "./groups/membership.ts";
import type { ReceivedBatch } from "./groups/received.ts";
import { deliveryOf, recordFor } from "./message.ts";
import { noLeaderText } from "./partitions.ts";
import type { Publisher } from "./publisher.ts";
import { addressed, isForAnother } from "./tiers/copy_for.ts";

/**
 * Longest time for the record that a settlement wants written first, in milliseconds. The worker waits 30 s
 * for the whole settle: a failed write has to reach it before, or the record is delivered to no handler again.
 */
const WRITE_TIMEOUT_MS = 20_000;
/** A settle that took so long has been given up by the worker. */
const SETTLE_TIMEOUT_MS = 28_000;
/** Wait before a record that the worker has given up is delivered again, in milliseconds. */
const RETRY_INTERVAL_MS = 1_000;
/** Longest time that a receive without a wait looks for what is there, in milliseconds. */
const LOOK_TIMEOUT_MS = 15_000;
/** Interval between two looks at the ends of the partitions, in milliseconds. */
const LOOK_INTERVAL_MS = 50;
/** Interval at which an idle snapshot reads the committed offsets, in milliseconds. */
const SNAPSHOT_INTERVAL_MS = 500;
/** Longest time that a snapshot delays a rebalance for its active deliveries, in milliseconds. */
const JOIN_DELAY_TIMEOUT_MS = 8_000;

/** The parts of a subscription. */
export interface SubscriptionSetup {
  /** Name of the queue. */
  readonly queue: string;
  /** Its topic. */
  readonly topic: string;
  /** Its group. */
  readonly groupId: string;
  /** The retry tiers. */
  readonly tiersMs: readonly number[];
  /** Hears that the consumer has failed. */
  readonly connection: Pick<BrokerConnection, "lost">;
  /** The writer. */
  readonly publisher: Publisher;
  /** Clock and events. */
  readonly context: TransportContext;
  /** The options of `subscribe`. */
  readonly options: SubscribeOptions;
  /** Where each partition ends for a snapshot; undefined = it does not. */
  readonly ends: ReadonlyMap<number, bigint> | undefined;
  /** The records of deliveries, for the messages that continue them. */
  readonly sources: WeakMap<Delivery, IncomingRecord>;
  /** Where each partition ends that holds something its group has not read. */
  look(): Promise<ReadonlyMap<number, bigint>>;
  /** The topic of a queue. */
  topicOf(queue: string): string;
  /** Makes a member of the group. */
  consumer(events: ConsumerEvents): KafkaConsumer;
  /** Called when the subscription has ended; closing waits for what it gives, as long as it may. */
  onClose(subscription: KafkaSubscription): Promise<void>;
}

/** Receives from and settles with one queue. */
export class KafkaSubscription implements Subscription {
  /** One receive gets whatever is there: a second one would only wait beside it. */
  readonly maxConcurrentReceives: number = 1;
  readonly #setup: SubscriptionSetup;
  readonly #membership: Membership;
  readonly #received: Map<Delivery, ReceivedBatch> = new Map();
  readonly #deliveries: Map<ReceivedBatch, Delivery> = new Map();
  readonly #waiters: Set<() => void> = new Set();
  readonly #writes: Set<Promise<unknown>> = new Set();
  /** Resolves when nothing is to be received any more. */
  readonly #over: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #receivingStops: () => void;
  /** The ends of the partitions at the first receive without a wait. */
  #ends: Promise<ReadonlyMap<number, bigint>> | undefined;
  /** True while the member of a snapshot joins its group: it delivers nothing meanwhile. */
  #joining = false;
  /** Partitions of a snapshot that another member has read to their end. */
  readonly #finished: Set<number> = new Set();
  #closing: Promise<void> | undefined;

  /** @param setup Its options and collaborators. */
  constructor(setup: SubscriptionSetup) {
    this.#setup = setup;
    const { queue, context, options } = setup;
    this.#membership = new Membership({
      doing: `receive from '${queue}'`,
      ahead: true,
      clock: context.clock,
      consumer: (events) => setup.consumer(events),
      ...(options.snapshot && { joining: () => this.#beforeJoin() }),
      available: () => this.#wake(),
      lost: (received, cause) => this.#lost(received, cause),
      restarted: (_, message) => context.emit({ type: "warning", code: "topic", message }),
      leaderless: (topic, partitions) => {
        const message = noLeaderText(topic, partitions);
        context.emit({ type: "warning", code: "noLeader", message });
      },
      undecodable: (message) =>
        context.emit({ type: "warning", code: "undecodableBatch", message }),
      failed: (error) => {
        setup.connection.lost(error);
        this.#wake();
      },
    });
    this.#receivingStops = (): void => {
      this.#over.resolve();
      this.#membership.receiving.close();
      this.#wake();
    };
    options.receiving.addEventListener("abort", this.#receivingStops, { once: true });
    if (options.receiving.aborted) this.#receivingStops();
  }

  /** Name of the queue. */
  get queue(): string {
    return this.#setup.queue;
  }

  /** Number of records that the worker has and has not settled. */
  get inFlight(): number {
    return this.#membership.receiving.inFlight;
  }

  /** Returns true when the worker has a record and has not settled it. */
  works(record: PartitionOffset): boolean {
    return this.#membership.receiving.works(record);
  }

  /** Joins the group. */
  async start(): Promise<void> {
    await this.#membership.join();
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#assertOpen("receive");
    const { context: { clock }, options, ends } = this.#setup;
    const endMs = clock.elapsed() + waitMs;
    for (;;) {
      if (this.#closing !== undefined || options.receiving.aborted) return [];
      if (!this.#membership.joined) {
        await Promise.race([this.#membership.join(), this.#over.promise]);
        if (!this.#membership.joined) continue;
      }
      const deliveries = this.#take(max);
      if (deliveries.length > 0 || this.#ended) return deliveries;
      const leftMs = endMs - clock.elapsed();
      if (leftMs > 0) await (ends ? this.#waitInSnapshot(ends, leftMs) : this.#wait(leftMs));
      else if (waitMs > 0 || leftMs < -LOOK_TIMEOUT_MS || !await this.#isBehind()) return [];
      else await this.#wait(LOOK_INTERVAL_MS);
      const { failure } = this.#membership;
      if (!this.#membership.joined && failure !== undefined && this.#closing === undefined) {
        throw this.#membership.errorOf(failure);
      }
    }
  }

  /**
   * Returns true while records are outstanding that existed at the first receive without a wait.
   * The first fetches take a moment, and a partition delivers one record at a time.
   */
  async #isBehind(): Promise<boolean> {
    this.#ends ??= this.#setup.look().catch(() => new Map());
    const ends = await this.#ends;
    const { receiving } = this.#membership;
    return receiving.hasWaiting || receiving.positions.some(({ partition, position }) => {
      const end = ends.get(partition);
      return end !== undefined && (position === undefined || position < end);
    });
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    return this.#membership.inOneCommit(() =>
      settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement))
    );
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    this.#assertOpen("settle");
    const received = this.#received.get(delivery);
    if (received === undefined) return "expired";
    const { receiving } = this.#membership;
    const { clock } = this.#setup.context;
    const startMs = clock.elapsed();
    const write = recordFor(received.records[0]!, settlement, this.#setup);
    // Contract: K14.
    if (write === null) {
      this.#forget(delivery, received);
      receiving.rewind(received);
      return "settled";
    }
    this.#received.delete(delivery);
    try {
      if (write !== undefined) {
        await this.#write(settlement.kind === "retry" ? addressed(write, this.#setup) : write);
      }
    } catch (error) {
      // Nothing was settled, so that the worker can settle it in another way, while it waits for that.
      const givenUp = clock.elapsed() - startMs >= SETTLE_TIMEOUT_MS;
      if (givenUp) this.#rewindLater(delivery, received);
      else if (!received.lost) this.#received.set(delivery, received);
      throw error;
    }
    try {
      return await this.#track(this.#membership.commit(received));
    } catch (error) {
      throw connectionError(`acknowledge a message of '${this.#setup.queue}'`, error);
    } finally {
      // A later commit of the partition covers one that failed.
      this.#forget(delivery, received);
      receiving.done(received);
    }
  }

  /** Otherwise its partition would stand still. Contract: K14. */
  #rewindLater(delivery: Delivery, received: ReceivedBatch): void {
    this.#forget(delivery, received);
    const { clock } = this.#setup.context;
    void clock.sleep(RETRY_INTERVAL_MS).then(() => this.#membership.receiving.rewind(received));
  }

  close(options: SignalOptions = {}): Promise<void> {
    return this.#closing ??= this.#close(options.signal);
  }

  async #close(signal: AbortSignal | undefined): Promise<void> {
    const { options, onClose } = this.#setup;
    const abort = (): void => this.#membership.end();
    options.receiving.removeEventListener("abort", this.#receivingStops);
    this.#receivingStops();
    signal?.addEventListener("abort", abort, { once: true });
    if (signal?.aborted) abort();
    try {
      await unlessAborted(this.#end(), signal, () => {});
    } finally {
      this.#received.clear();
      await unlessAborted(onClose(this), signal, () => {});
      signal?.removeEventListener("abort", abort);
    }
  }

  async #end(): Promise<void> {
    await Promise.all([...this.#writes]);
    await this.#membership.drained();
    await this.#membership.leave().catch(() => {});
  }

  /** Commits the active deliveries before their partitions can move, so that a second redrive repeats none. */
  async #beforeJoin(): Promise<void> {
    const { clock } = this.#setup.context;
    this.#joining = true;
    void this.#membership.receiving.joined.then(() => {
      this.#joining = false;
      this.#wake();
    });
    const endMs = clock.elapsed() + JOIN_DELAY_TIMEOUT_MS;
    while (this.#deliveries.size > 0 && this.#closing === undefined && clock.elapsed() < endMs) {
      await this.#wait(LOOK_INTERVAL_MS);
    }
  }

  /** Waits for a record of a snapshot. A finished partition sends none, so it also reads the committed offsets. */
  async #waitInSnapshot(ends: ReadonlyMap<number, bigint>, ms: number): Promise<void> {
    await this.#wait(Math.min(ms, SNAPSHOT_INTERVAL_MS));
    if (this.#membership.receiving.hasAvailable || this.#closing !== undefined) return;
    const unread = await this.#setup.look();
    for (const partition of ends.keys()) if (!unread.has(partition)) this.#finished.add(partition);
  }

  #take(max: number): Delivery[] {
    const { queue, sources } = this.#setup;
    const deliveries: Delivery[] = [];
    while (deliveries.length < max && !this.#joining) {
      const [received] = this.#membership.receiving.take(1);
      if (received === undefined) break;
      const record = received.records[0]!;
      // What came after the snapshot stays, and its partition is not asked again.
      if (this.#isLate(record)) continue;
      if (isForAnother(record, this.#setup)) {
        void this.#skip(received);
        continue;
      }
      const delivery = deliveryOf(queue, record);
      sources.set(delivery, record);
      this.#received.set(delivery, received);
      this.#deliveries.set(received, delivery);
      deliveries.push(delivery);
    }
    return deliveries;
  }

  /** Commits a record without a delivery. A later commit of the partition covers one that fails. */
  async #skip(received: ReceivedBatch): Promise<void> {
    await this.#track(this.#membership.commit(received)).catch(() => {});
    this.#membership.receiving.done(received);
  }

  #isLate({ partition, offset }: IncomingRecord): boolean {
    const { ends } = this.#setup;
    return ends !== undefined && offset >= (ends.get(partition) ?? 0n);
  }

  /** True when a snapshot has nothing left to come. */
  get #ended(): boolean {
    const { ends } = this.#setup;
    if (ends === undefined || this.#joining) return false;
    const { receiving } = this.#membership;
    return this.#received.size === 0 && !receiving.hasAvailable &&
      receiving.positions.every(({ partition, position }) => {
        const end = ends.get(partition);
        return end === undefined || this.#finished.has(partition) ||
          (position !== undefined && position >= end);
      });
  }

  async #write(record: OutgoingRecord): Promise<void> {
    const { publisher, context: { clock } } = this.#setup;
    const write = (over: AbortSignal) =>
      this.#track(Promise.all(publisher.write([record], over, true)));
    try {
      await withTimeout(WRITE_TIMEOUT_MS, clock, undefined, write);
    } catch (error) {
      throw new SettleWriteError(`Cannot write a record to '${record.topic}': ${textOf(error)}`, {
        cause: error,
        tooLarge: isTooLarge(error),
      });
    }
  }

  /** Closing waits for it. */
  async #track<T>(work: Promise<T>): Promise<T> {
    const quiet = work.catch(() => {});
    this.#writes.add(quiet);
    try {
      return await work;
    } finally {
      this.#writes.delete(quiet);
    }
  }

  #lost(received: ReceivedBatch, cause: Error): void {
    const delivery = this.#deliveries.get(received);
    if (delivery === undefined) return;
    // One that is being settled finds out by its commit.
    const unsettled = this.#received.has(delivery);
    this.#forget(delivery, received);
    if (unsettled) this.#setup.options.lost(delivery, cause);
  }

  #forget(delivery: Delivery, received: ReceivedBatch): void {
    this.#received.delete(delivery);
    this.#deliveries.delete(received);
  }

  #wake(): void {
    for (const wake of [...this.#waiters]) wake();
  }

  async #wait(ms: number): Promise<void> {
    const woken = new AbortController();
    const wake = (): void => woken.abort();
    this.#waiters.add(wake);
    await this.#setup.context.clock.sleep(ms, woken.signal);
    this.#waiters.delete(wake);
  }

  #assertOpen(verb: string): void {
    if (this.#closing === undefined) return;
    throw closedError(`${verb} on '${this.#setup.queue}'`, "the subscription is closed");
  }
}
