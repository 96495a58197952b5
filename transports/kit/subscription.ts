/**
 * The `Subscription` of every transport that `defineTransport` creates. It joins two parts:
 *
 * - The _source_ is the broker-specific code that receives and settles messages.
 * - The _book_ records which deliveries are unsettled, and tracks the calls that are in flight.
 *
 * On top of them it enforces the rules that all brokers share. Only unsettled deliveries reach the
 * source, and closing requeues whatever is still unsettled. A _snapshot_ subscription, which reads
 * only the messages that were queued when it began, stops after the source's `maxDeliveries`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { type DeliveryBook, sortByArrival } from "./book.ts";
import type { BookEntry, Source, SourceSettlement } from "./driver.ts";
import { closedError } from "./rules.ts";
import { settleEach } from "./settle_each.ts";
import { raceAbort } from "../../internal/util/timeouts.ts";
import type {
  Delivery,
  SettleEntry,
  Settlement,
  SettleResult,
  SignalOptions,
  Subscription,
} from "./transport.ts";

/** Minimum time between two sweeps for expired deliveries, which a worker never settles. */
const SWEEP_INTERVAL_MS = 1_000;

/**
 * A settle that has taken this long is treated as abandoned, because the worker stops waiting for
 * it after 30 s. This can happen if the process was suspended.
 */
const SETTLE_ABANDONED_AFTER_MS = 28_000;

export interface SubscriptionSetup<Handle> {
  readonly source: Source<Handle>;
  readonly book: DeliveryBook<Handle>;
  readonly clock: Clock;
  /** The transport's name as it appears in error messages, such as `Service Bus`. */
  readonly title: string;
  onClose(): void;
}

/** Adapts a broker's {@linkcode Source} to the {@linkcode Subscription} interface. */
export class SourceSubscription<Handle> implements Subscription {
  // These two exist only if the source has them. `declare` avoids creating undefined properties.
  declare readonly extend?: (delivery: Delivery) => Promise<number | null>;
  declare readonly resize?: (window: number) => void;
  readonly #setup: SubscriptionSetup<Handle>;
  readonly #source: Source<Handle>;
  readonly #book: DeliveryBook<Handle>;
  /**
   * How many more deliveries may be requested from a snapshot, not counting those that pending
   * receives have already asked for. `Infinity` if the source has no `maxDeliveries`.
   */
  #snapshotRemaining: number;
  #nextSweepAtMs = -Infinity;
  /** True from the moment that closing begins. */
  #isClosed = false;
  /** The work that the first call of `close` started. Later calls wait for the same promise. */
  #closePromise: Promise<void> | undefined;

  constructor(setup: SubscriptionSetup<Handle>) {
    const { source, book } = setup;
    this.#setup = setup;
    this.#source = source;
    this.#book = book;
    this.#snapshotRemaining = source.maxDeliveries ?? Infinity;
    if (source.extend) this.extend = (delivery) => book.track(this.#extendLease(delivery));
    if (source.resize) this.resize = (window) => book.stopped.aborted || source.resize!(window);
    if (source.stop) {
      const stop = (): void => this.#startCleanup(() => source.stop!());
      if (book.stopped.aborted) stop();
      else book.stopped.addEventListener("abort", stop, { once: true });
    }
  }

  get maxConcurrentReceives(): number {
    return this.#source.maxConcurrentReceives ?? 1;
  }

  get receiveBatchSize(): number | undefined {
    return this.#source.receiveBatchSize;
  }

  get lookAhead(): number | undefined {
    return this.#source.lookAhead;
  }

  get cumulative(): boolean | undefined {
    return this.#source.cumulative;
  }

  get ordered(): boolean | undefined {
    return this.#source.ordered;
  }

  get fixedWindow(): boolean | undefined {
    return this.#source.fixedWindow;
  }

  handlerTimeoutOf(timeoutMs: number): number {
    return this.#source.handlerTimeoutOf?.(timeoutMs) ?? timeoutMs;
  }

  async runsAlone(delivery: Delivery, isAlone: boolean = true): Promise<void> {
    const entry = this.#findLiveEntry(delivery);
    if (entry !== undefined) await this.#source.runsAlone?.(entry, isAlone);
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#assertOpen("receive from");
    const batchLimit = Math.min(max, this.#snapshotRemaining);
    if (batchLimit <= 0 || this.#book.stopped.aborted) return [];
    this.#sweepExpired();
    // Subtract the whole request now, so that concurrent receives cannot exceed the snapshot.
    // `finally` adds it back, which leaves only the messages that did arrive subtracted.
    const reservedCount = this.#snapshotRemaining < Infinity ? batchLimit : 0;
    this.#snapshotRemaining -= reservedCount;
    try {
      const deliveries = await this.#book.track(this.#source.receive(batchLimit, waitMs));
      this.#snapshotRemaining -= deliveries.length;
      // If closing began meanwhile, `#close` finds these deliveries in the book and requeues them.
      return this.#isClosed ? [] : deliveries;
    } finally {
      this.#snapshotRemaining += reservedCount;
    }
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    const results = settleEach(batch, (delivery, settlement) => {
      const result = this.#settleDelivery(delivery, settlement);
      // A string is a `SettleResult` that needed no I/O, so there is nothing to track.
      if (typeof result === "string") return Promise.resolve(result);
      this.#book.pendingSettlementCount++;
      result.then(this.#onSettleFinished, this.#onSettleFinished);
      return this.#book.track(result);
    });
    this.#source.flush?.();
    return results;
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#closePromise ??= this.#close();
    // If the signal aborts, `end` makes the shared close stop waiting for the broker.
    await raceAbort(this.#closePromise, signal, () => this.#book.end());
    await this.#closePromise;
  }

  readonly #onSettleFinished = (): void => void this.#book.pendingSettlementCount--;

  #settleDelivery(
    delivery: Delivery,
    settlement: Settlement,
  ): SettleResult | Promise<SettleResult> {
    this.#assertOpen("settle a message from");
    const source = this.#source;
    const entry = this.#findLiveEntry(delivery);
    if (entry === undefined) return "expired";
    if (settlement.kind === "deadLetterNatively" && !source.deadLetterNatively) {
      throw new BabelQueueError(
        "unsupported",
        `Cannot dead-letter a message from '${delivery.queue}' natively: ` +
          `the ${this.#setup.title} transport does not support the broker's own dead-lettering, ` +
          "and can only publish dead letters to an ordinary queue",
      );
    }
    this.#book.unsettled.delete(delivery);
    switch (settlement.kind) {
      // Make no call to the broker, which decides what happens to the message.
      case "leave":
        source.forget?.(entry.handle);
        return "settled";
      case "deadLetterNatively":
        return source.deadLetterNatively!(entry, settlement);
      case "ack":
      case "return":
        return source.settle(entry, settlement);
      default:
        return this.#settleWithWrite(entry, settlement);
    }
  }

  /**
   * Applies a retry, release or dead-letter settlement, which may publish a new message in place of
   * the original. If that write fails, the delivery is put back in `book.unsettled` for the worker
   * to settle again. But a worker that has abandoned the settle will not try again, so in that case
   * this method requeues the message and reports the delivery as lost.
   */
  #settleWithWrite(
    entry: BookEntry<Handle>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { source, book, clock } = this.#setup;
    const abandonedAtMs = clock.elapsed() + SETTLE_ABANDONED_AFTER_MS;
    const result = source.settle(entry, settlement);
    return typeof result === "string" ? result : result.catch(async (error) => {
      if (clock.elapsed() < abandonedAtMs) throw error;
      const wasUnsettled = book.unsettled.delete(entry.delivery);
      if (!wasUnsettled) throw error;
      await Promise.resolve().then(() => source.settle(entry, { kind: "return" })).catch(() => {});
      book.options.lost(entry.delivery, error);
      throw error;
    });
  }

  async #extendLease(delivery: Delivery): Promise<number | null> {
    this.#assertOpen("extend a lease on");
    const entry = this.#findLiveEntry(delivery);
    if (entry === undefined) return null;
    const leaseUntilMs = await this.#source.extend!(entry.handle);
    if (leaseUntilMs === null) this.#forget(entry);
    return leaseUntilMs;
  }

  /**
   * Returns a delivery's entry, or undefined if the delivery is settled, lost or expired. As a side
   * effect, an expired delivery is removed from the book.
   */
  #findLiveEntry(delivery: Delivery): BookEntry<Handle> | undefined {
    const entry = this.#book.unsettled.get(delivery);
    if (entry === undefined || !this.#source.isExpired?.(entry)) return entry;
    this.#forget(entry);
    return undefined;
  }

  #forget({ delivery, handle }: BookEntry<Handle>): void {
    const wasUnsettled = this.#book.unsettled.delete(delivery);
    if (wasUnsettled) this.#source.forget?.(handle);
  }

  #sweepExpired(): void {
    if (!this.#source.isExpired || this.#book.unsettled.size === 0) return;
    const nowMs = this.#setup.clock.elapsed();
    if (nowMs < this.#nextSweepAtMs) return;
    this.#nextSweepAtMs = nowMs + SWEEP_INTERVAL_MS;
    // The lookup removes each delivery that has expired.
    for (const delivery of this.#book.unsettled.keys()) this.#findLiveEntry(delivery);
  }

  /**
   * Stops receiving, requeues the unsettled deliveries oldest first, and closes the source. It
   * awaits only when work is in flight, so that a source without I/O closes synchronously.
   */
  async #close(): Promise<void> {
    const source = this.#source;
    const book = this.#book;
    this.#isClosed = true;
    book.stop();
    // A pending receive may still add deliveries, and a failed write leaves its delivery unsettled.
    if (book.hasPendingWork) await book.waitUntilIdle();
    for (const { delivery } of sortByArrival(book.unsettled.values())) {
      const entry = this.#findLiveEntry(delivery);
      book.unsettled.delete(delivery);
      if (entry !== undefined) this.#startCleanup(() => source.giveBack(entry.handle));
    }
    if (book.hasPendingWork) await book.waitUntilIdle();
    this.#startCleanup(() => source.close?.());
    if (book.hasPendingWork) await book.waitUntilIdle();
    book.end();
    this.#setup.onClose();
  }

  /**
   * Starts a cleanup step, and makes `close` wait for it. Errors are ignored: no message is lost,
   * because the broker redelivers any message that was not requeued.
   */
  #startCleanup(step: () => unknown): void {
    try {
      const result = step();
      if (result !== undefined) this.#book.track(Promise.resolve(result));
    } catch {
      // The remaining steps must still run.
    }
  }

  #assertOpen(action: string): void {
    if (!this.#isClosed) return;
    throw closedError(`${action} '${this.#book.queue}'`, "the subscription is closed");
  }
}
