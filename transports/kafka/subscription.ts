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
import type { ConsumerEvents, KafkaConsumer, OutgoingRecord, PartitionOffset } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, isTooLarge, textOf } from "./errors.ts";
import { Committer } from "./groups/committer.ts";
import { Deliveries, type Held, unitOf } from "./groups/deliveries.ts";
import { Membership } from "./groups/membership.ts";
import type { ReceivedBatch } from "./groups/partition_state.ts";
import { Waits } from "./groups/waits.ts";
import { recordFor } from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import { noLeaderText } from "./partitions.ts";
import type { Publisher } from "./publisher.ts";
import { RecordDelivery } from "./record_delivery.ts";
import type { SnapshotEnds } from "./snapshot_ends.ts";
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
/** Most records of a partition that are delivered and not committed, unless there are more handlers. */
const COMMIT_WINDOW = 1_000;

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
  /** How a worker commits and keeps the order, and the times of its group. */
  readonly settings: Pick<
    ResolvedOptions,
    "commit" | "order" | "sessionTimeoutMs" | "rebalanceTimeoutMs"
  >;
  /** Hears that the consumer has failed. */
  readonly connection: Pick<BrokerConnection, "lost">;
  /** The writer. */
  readonly publisher: Publisher;
  /** Clock and events. */
  readonly context: TransportContext;
  /** The options of `subscribe`. */
  readonly options: SubscribeOptions;
  /** Where each partition ends for a snapshot; undefined = it does not. */
  readonly ends: SnapshotEnds | undefined;
  /** The transport, which alone may read the records of its deliveries. */
  readonly owner: object;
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
  /** With `order: "key"`, a record that a stop leaves out would keep the commit behind all later ones. */
  readonly cumulative: boolean;
  readonly #setup: SubscriptionSetup;
  readonly #membership: Membership;
  /** Absent when each settle waits for its own commit. */
  readonly #committer: Committer | undefined;
  readonly #byKey: boolean;
  readonly #deliveries: Deliveries;
  readonly #waits: Waits;
  readonly #writes: Set<Promise<unknown>> = new Set();
  /** Resolves when nothing is to be received any more. */
  readonly #over: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #receivingStops: () => void;
  /** The ends of the partitions at the first receive without a wait. */
  #ends: Promise<ReadonlyMap<number, bigint>> | undefined;
  /** Set while the member joins its group: it delivers nothing meanwhile. */
  #joining: Promise<void> | undefined;
  #closing: Promise<void> | undefined;

  /** @param setup Its options and collaborators. */
  constructor(setup: SubscriptionSetup) {
    this.#setup = setup;
    const { queue, topic, context, options, settings } = setup;
    const { clock } = context;
    // Any other subscriber than a worker learns of its commit from the answer to its settle.
    const background = !!options.keepsOrder && !options.snapshot && settings.commit !== "each";
    this.cumulative = this.#byKey = background && settings.order === "key";
    this.#waits = new Waits(clock);
    this.#membership = new Membership({
      doing: `receive from '${queue}'`,
      ahead: true,
      clock,
      consumer: (events) => setup.consumer(events),
      ...((options.snapshot || background) &&
        { joining: () => this.#joining ??= this.#beforeJoin() }),
      ...(background && {
        background: {
          size: Math.max(COMMIT_WINDOW, this.#byKey ? 2 * (options.concurrency ?? 0) : 0),
          parallel: this.#byKey,
          passed: () => this.#committer!.wake(),
          repeated: (place, count) => this.#committer!.gaveUp(place, count),
        },
      }),
      available: () => this.#waits.wake(),
      lost: (received, cause) => this.#deliveries.lost(received, cause),
      restarted: (_, message) => context.emit({ type: "warning", code: "topic", message }),
      leaderless: (topic, partitions) => {
        const message = noLeaderText(topic, partitions);
        context.emit({ type: "warning", code: "noLeader", message });
      },
      undecodable: (message) =>
        context.emit({ type: "warning", code: "undecodableBatch", message }),
      failed: (error) => {
        setup.connection.lost(error);
        this.#waits.wake();
      },
    });
    const { receiving } = this.#membership;
    this.#deliveries = new Deliveries(
      receiving,
      (delivery, cause) => options.lost(delivery, cause),
    );
    const send = (offsets: readonly PartitionOffset[]) => this.#membership.send(offsets);
    this.#committer = background ? new Committer({ topic, context, receiving, send }) : undefined;
    this.#receivingStops = (): void => {
      this.#over.resolve();
      receiving.close();
      this.#waits.clear();
    };
    options.receiving.addEventListener("abort", this.#receivingStops, { once: true });
    if (options.receiving.aborted) this.#receivingStops();
  }

  /** The commit window bounds the number of records that wait for their key, and this bounds their bytes. */
  get lookAhead(): number {
    return this.#deliveries.fitting;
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

  /** Waits until what is settled is committed, unless commits stall. */
  async flush(): Promise<void> {
    await this.#committer?.flush();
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
      if (leftMs > 0) await (ends ? this.#waitInSnapshot(ends, leftMs) : this.#waits.wait(leftMs));
      else if (waitMs > 0 || leftMs < -LOOK_TIMEOUT_MS || !await this.#isBehind()) {
        // `consume()` ends at an empty receive, and has little time to close.
        await this.#committer?.flush();
        return this.#take(max);
      } else await this.#waits.wait(LOOK_INTERVAL_MS);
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
    const each = () =>
      settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
    return this.#committer ? each() : this.#membership.inOneCommit(each);
  }

  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    this.#assertOpen("settle");
    const held = this.#deliveries.unsettled(delivery);
    if (held === undefined) {
      const returned = settlement.kind === "return" && this.#deliveries.wasTakenBack(delivery);
      return returned ? "settled" : "expired";
    }
    const { received } = held;
    const write = recordFor(received.records[0]!, settlement, this.#setup);
    // Contract: K14.
    if (write === null) {
      this.#deliveries.rewind(held);
      return "settled";
    }
    held.settling = true;
    if (write !== undefined) {
      await this.#writeFor(
        held,
        settlement.kind === "retry" ? addressed(write, this.#setup) : write,
      );
    }
    if (this.#committer === undefined) return await this.#commit(held);
    if (received.lost) return "expired";
    this.#deliveries.remove(held);
    this.#membership.receiving.done(received);
    this.#committer.wake();
    // A worker that stops waits for its last settle, and has little time to close.
    if (this.#deliveries.size === 0 && this.#setup.options.receiving.aborted) await this.flush();
    return "settled";
  }

  async #commit(held: Held): Promise<SettleResult> {
    try {
      return await this.#track(this.#membership.commit(held.received));
    } catch (error) {
      throw connectionError(`acknowledge a message of '${this.#setup.queue}'`, error);
    } finally {
      // A later commit of the partition covers one that failed.
      this.#deliveries.remove(held);
      this.#membership.receiving.done(held.received);
    }
  }

  /** After a failure nothing is settled, so that the worker can settle the delivery in another way. */
  async #writeFor(held: Held, record: OutgoingRecord): Promise<void> {
    const { publisher, context: { clock } } = this.#setup;
    const startMs = clock.elapsed();
    const write = (over: AbortSignal) =>
      this.#track(Promise.all(publisher.write([record], over, true)));
    try {
      await withTimeout(WRITE_TIMEOUT_MS, clock, undefined, write);
    } catch (error) {
      if (clock.elapsed() - startMs >= SETTLE_TIMEOUT_MS) this.#rewindGivenUp(held);
      else held.settling = false;
      throw new SettleWriteError(`Cannot write a record to '${record.topic}': ${textOf(error)}`, {
        cause: error,
        tooLarge: isTooLarge(error),
      });
    }
  }

  /** Otherwise its partition would stand still. Contract: K14. */
  #rewindGivenUp(held: Held): void {
    // The worker would start the next record of its key meanwhile.
    if (this.#byKey) return this.#deliveries.rewind(held);
    this.#deliveries.remove(held);
    const { clock } = this.#setup.context;
    void clock.sleep(RETRY_INTERVAL_MS).then(() =>
      this.#membership.receiving.rewind(held.received)
    );
  }

  close(options: SignalOptions = {}): Promise<void> {
    return this.#closing ??= this.#close(options.signal);
  }

  async #close(signal: AbortSignal | undefined): Promise<void> {
    const { options, onClose } = this.#setup;
    const abort = (): void => {
      this.#committer?.end();
      this.#membership.end();
    };
    options.receiving.removeEventListener("abort", this.#receivingStops);
    this.#receivingStops();
    signal?.addEventListener("abort", abort, { once: true });
    if (signal?.aborted) abort();
    try {
      await unlessAborted(this.#end(), signal, () => {});
    } finally {
      this.#waits.clear();
      await unlessAborted(onClose(this), signal, () => {});
      signal?.removeEventListener("abort", abort);
    }
  }

  async #end(): Promise<void> {
    await Promise.all([...this.#writes]);
    await this.#membership.drained();
    await this.flush();
    this.#committer?.end();
    if (this.#committer) this.#membership.receiving.end("the subscription is closed");
    await this.#membership.leave().catch(() => {});
  }

  /** Finishes and commits the active deliveries before their partitions can move, so that none is repeated. */
  async #beforeJoin(): Promise<void> {
    const { context: { clock }, options, settings } = this.#setup;
    let joined = false;
    const joining = this.#membership.receiving.joined.then(() => {
      joined = true;
      this.#joining = undefined;
      this.#waits.wake();
    });
    // The group waits for this member no longer than its time-outs.
    const shareMs = Math.min(settings.sessionTimeoutMs, settings.rebalanceTimeoutMs) / 6;
    const endMs = clock.elapsed() + (this.#committer ? shareMs : JOIN_DELAY_TIMEOUT_MS);
    if (!options.receiving.aborted) this.#deliveries.takeBackTail();
    while (this.#deliveries.size > 0 && this.#closing === undefined && clock.elapsed() < endMs) {
      await this.#waits.wait(LOOK_INTERVAL_MS);
    }
    await this.#committer?.flush(shareMs);
    if (!joined) this.#committer?.pauseUntil(joining);
  }

  /** Waits for a record of a snapshot. A finished partition sends none, so it also reads the committed offsets. */
  async #waitInSnapshot(ends: SnapshotEnds, ms: number): Promise<void> {
    await this.#waits.wait(Math.min(ms, SNAPSHOT_INTERVAL_MS));
    if (this.#membership.receiving.hasAvailable || this.#closing !== undefined) return;
    ends.noteUnread(await this.#setup.look());
  }

  #take(max: number): Delivery[] {
    const { queue, owner } = this.#setup;
    const deliveries: Delivery[] = [];
    while (deliveries.length < max && !this.#joining) {
      const received = this.#membership.receiving.next();
      if (received === undefined) break;
      const record = received.records[0]!;
      // What came after the snapshot stays, and its partition is not asked again.
      if (this.#setup.ends?.isLate(record)) continue;
      if (isForAnother(record, this.#setup)) {
        void this.#skip(received);
        continue;
      }
      const delivery = new RecordDelivery(
        owner,
        queue,
        record,
        this.#byKey ? unitOf(record) : undefined,
      );
      this.#deliveries.add(delivery, received);
      deliveries.push(delivery);
    }
    return deliveries;
  }

  /** Commits a record without a delivery. A later commit of the partition covers one that fails. */
  async #skip(received: ReceivedBatch): Promise<void> {
    if (this.#committer) {
      this.#membership.receiving.skip(received);
      return this.#committer.wake();
    }
    await this.#track(this.#membership.commit(received)).catch(() => {});
    this.#membership.receiving.done(received);
  }

  /** True when a snapshot has nothing left to come. */
  get #ended(): boolean {
    const { ends } = this.#setup;
    if (ends === undefined || this.#joining) return false;
    const { receiving } = this.#membership;
    return !this.#deliveries.hasUnsettled && !receiving.hasAvailable &&
      receiving.positions.every(({ partition, position }) => ends.isReached(partition, position));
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

  #assertOpen(verb: string): void {
    if (this.#closing === undefined) return;
    throw closedError(`${verb} on '${this.#setup.queue}'`, "the subscription is closed");
  }
}
