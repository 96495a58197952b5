/**
 * The subscription of the shell: it joins the source of a driver with its book of deliveries.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { byArrival, type DeliveryBook } from "./book.ts";
import type { BookEntry, Source, SourceSettlement } from "./driver.ts";
import { closedError } from "./rules.ts";
import { settleEach } from "./settle_each.ts";
import { firstOf } from "../../internal/util/time_outs.ts";
import type {
  Delivery,
  SettleEntry,
  Settlement,
  SettleResult,
  SignalOptions,
  Subscription,
} from "./transport.ts";

/** Interval of the search for expired deliveries, which a worker never settles. */
const SWEEP_INTERVAL_MS = 1_000;

/** A worker abandons a settle after 30 s. One takes so long when the process was asleep. */
const ABANDONED_MS = 28_000;

/** The parts of a subscription. */
export interface SubscriptionSetup<Handle> {
  readonly source: Source<Handle>;
  readonly book: DeliveryBook<Handle>;
  readonly clock: Clock;
  /** The name of the transport in a sentence. */
  readonly title: string;
  /** Called when the subscription has closed. */
  onClose(): void;
}

/** A subscription on any broker. */
export class ShellSubscription<Handle> implements Subscription {
  declare readonly extend?: (delivery: Delivery) => Promise<number | null>;
  declare readonly resize?: (window: number) => void;
  readonly #setup: SubscriptionSetup<Handle>;
  readonly #source: Source<Handle>;
  readonly #book: DeliveryBook<Handle>;
  /** Deliveries of a snapshot that are neither made nor asked for by an open receive. */
  #left: number;
  #sweepAtMs = -Infinity;
  #closed = false;
  #closing: Promise<void> | undefined;

  constructor(setup: SubscriptionSetup<Handle>) {
    const { source, book } = this.#setup = setup;
    this.#source = source;
    this.#book = book;
    this.#left = source.maxDeliveries ?? Infinity;
    if (source.extend) this.extend = (delivery) => book.track(this.#extend(delivery));
    if (source.resize) this.resize = (window) => book.stopped.aborted || source.resize!(window);
    if (source.stop) {
      const stop = (): void => this.#beginStep(() => source.stop!());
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
    const entry = this.#entryOf(delivery);
    if (entry !== undefined) await this.#source.runsAlone?.(entry, isAlone);
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#assertOpen("receive from");
    const wanted = Math.min(max, this.#left);
    if (wanted <= 0 || this.#book.stopped.aborted) return [];
    this.#sweep();
    const reserved = this.#left < Infinity ? wanted : 0;
    this.#left -= reserved;
    try {
      const deliveries = await this.#book.track(this.#source.receive(wanted, waitMs));
      this.#left -= deliveries.length;
      // They are in the book, so the close that is under way requeues them.
      return this.#closed ? [] : deliveries;
    } finally {
      this.#left += reserved;
    }
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    const results = settleEach(batch, (delivery, settlement) => {
      const result = this.#settle(delivery, settlement);
      if (typeof result === "string") return Promise.resolve(result);
      this.#book.settling++;
      result.then(this.#answered, this.#answered);
      return this.#book.track(result);
    });
    this.#source.flush?.();
    return results;
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#closing ??= this.#close();
    // The signal of a later call also ends the wait of the first one.
    await firstOf(this.#closing, signal, () => this.#book.end());
    await this.#closing;
  }

  readonly #answered = (): void => void this.#book.settling--;

  #settle(delivery: Delivery, settlement: Settlement): SettleResult | Promise<SettleResult> {
    this.#assertOpen("settle a message of");
    const source = this.#source;
    const entry = this.#entryOf(delivery);
    if (entry === undefined) return "expired";
    if (settlement.kind === "deadLetterNatively" && !source.deadLetterNatively) {
      throw new BabelQueueError(
        "unsupported",
        `Cannot dead-letter a message of '${delivery.queue}' natively: ` +
          `the ${this.#setup.title} transport can only publish one`,
      );
    }
    this.#book.unsettled.delete(delivery);
    switch (settlement.kind) {
      case "leave":
        source.forget?.(entry.handle);
        return "settled";
      case "deadLetterNatively":
        return source.deadLetterNatively!(entry, settlement);
      case "ack":
      case "return":
        return source.settle(entry, settlement);
      default:
        return this.#replace(entry, settlement);
    }
  }

  /** A worker does not settle again what it has abandoned, so a write that fails so late returns its message. */
  #replace(
    entry: BookEntry<Handle>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult> {
    const { source, book, clock } = this.#setup;
    const abandonedAtMs = clock.elapsed() + ABANDONED_MS;
    const result = source.settle(entry, settlement);
    return typeof result === "string" ? result : result.catch(async (error) => {
      if (clock.elapsed() < abandonedAtMs || !book.unsettled.delete(entry.delivery)) throw error;
      await Promise.resolve().then(() => source.settle(entry, { kind: "return" })).catch(() => {});
      book.options.lost(entry.delivery, error);
      throw error;
    });
  }

  async #extend(delivery: Delivery): Promise<number | null> {
    this.#assertOpen("extend a lease on");
    const entry = this.#entryOf(delivery);
    if (entry === undefined) return null;
    const untilMs = await this.#source.extend!(entry.handle);
    if (untilMs === null) this.#drop(entry);
    return untilMs;
  }

  /** Returns the entry of a delivery that is neither settled, lost nor expired. */
  #entryOf(delivery: Delivery): BookEntry<Handle> | undefined {
    const entry = this.#book.unsettled.get(delivery);
    if (entry === undefined || !this.#source.isExpired?.(entry)) return entry;
    this.#drop(entry);
    return undefined;
  }

  #drop({ delivery, handle }: BookEntry<Handle>): void {
    if (this.#book.unsettled.delete(delivery)) this.#source.forget?.(handle);
  }

  #sweep(): void {
    if (!this.#source.isExpired || this.#book.unsettled.size === 0) return;
    const nowMs = this.#setup.clock.elapsed();
    if (nowMs < this.#sweepAtMs) return;
    this.#sweepAtMs = nowMs + SWEEP_INTERVAL_MS;
    for (const delivery of this.#book.unsettled.keys()) this.#entryOf(delivery);
  }

  /** It waits only for open work, so a source without I/O is closed when the call returns. */
  async #close(): Promise<void> {
    const [source, book] = [this.#source, this.#book];
    this.#closed = true;
    book.stop();
    // An open receive may still add deliveries, and a failed write makes its delivery unsettled again.
    if (book.working) await book.idle();
    for (const { delivery } of byArrival(book.unsettled.values())) {
      const entry = this.#entryOf(delivery);
      book.unsettled.delete(delivery);
      if (entry !== undefined) this.#beginStep(() => source.giveBack(entry.handle));
    }
    if (book.working) await book.idle();
    this.#beginStep(() => source.close?.());
    if (book.working) await book.idle();
    book.end();
    this.#setup.onClose();
  }

  /** Begins a step of the end. A failure loses nothing, because the broker redelivers what it does not get back. */
  #beginStep(step: () => unknown): void {
    try {
      const result = step();
      if (result !== undefined) this.#book.track(Promise.resolve(result));
    } catch {
      // The next steps must still run.
    }
  }

  #assertOpen(doing: string): void {
    if (!this.#closed) return;
    throw closedError(`${doing} '${this.#book.queue}'`, "the subscription is closed");
  }
}
