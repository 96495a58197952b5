/**
 * The book of deliveries: which ones are unsettled, and which work a close waits for.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { SettleWriteError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import type { Book, BookEntry } from "./driver.ts";
import { noteCopy } from "./room_checks.ts";
import { closedError, isTooLargeError } from "./rules.ts";
import { firstOf, withTimeout } from "../../internal/util/time_outs.ts";
import type { Delivery, PublishOutcome, SubscribeOptions } from "./transport.ts";

/** The worker abandons a settle after 30 s, and the acknowledgement needs some of that time. */
const WRITE_TIMEOUT_MS = 20_000;

/** An empty book gets a new Map after this many deliveries. */
const RENEWAL = 32;

/** An entry with its place in the order of arrival. A write moves it within the book, so the book's order does not tell. */
interface Entry<Handle> extends BookEntry<Handle> {
  readonly serial: number;
}

/** Sorts entries of a book, the oldest first. */
export function byArrival<Handle>(entries: Iterable<BookEntry<Handle>>): BookEntry<Handle>[] {
  return ([...entries] as Entry<Handle>[]).sort((a, b) => a.serial - b.serial);
}

/** A {@linkcode Book}, with the members that only the shell uses. */
export class DeliveryBook<Handle> implements Book<Handle> {
  readonly queue: string;
  readonly options: SubscribeOptions;
  unsettled: Map<Delivery, BookEntry<Handle>> = new Map();
  /** Number of settles without an answer. */
  settling = 0;
  readonly #clock: Clock;
  /** Deliveries whose copy or record waits for its confirmation. */
  readonly #writing: Set<BookEntry<Handle>> = new Set();
  readonly #stopping: AbortController = new AbortController();
  readonly #ending: AbortController = new AbortController();
  #entered = 0;
  #renewedAt = 0;
  #tracked = 0;
  #onIdle: (() => void) | undefined;

  constructor(queue: string, options: SubscribeOptions, clock: Clock) {
    this.queue = queue;
    this.options = options;
    this.#clock = clock;
    if (options.receiving.aborted) this.#stopping.abort();
    else options.receiving.addEventListener("abort", this.stop);
  }

  get stopped(): AbortSignal {
    return this.#stopping.signal;
  }

  get ended(): AbortSignal {
    return this.#ending.signal;
  }

  get busy(): boolean {
    return this.unsettled.size + this.settling > 0;
  }

  /** True while tracked work is open and may still be waited for. */
  get working(): boolean {
    return this.#tracked > 0 && !this.ended.aborted;
  }

  /** Ends receiving. */
  readonly stop = (): void => {
    if (this.stopped.aborted) return;
    this.options.receiving.removeEventListener("abort", this.stop);
    this.#stopping.abort();
  };

  /** Ends receiving and every wait. */
  end(): void {
    this.stop();
    this.#ending.abort(closedError(`use '${this.queue}'`, "the subscription is closed"));
  }

  enter(delivery: Delivery, handle: Handle): Delivery {
    // V8 keeps what an old Map has held until a full collection. Bench: the redrive's peak is 20 MB lower.
    if (this.unsettled.size === 0 && this.#entered - this.#renewedAt >= RENEWAL) {
      this.unsettled = new Map();
      this.#renewedAt = this.#entered;
    }
    const entry: Entry<Handle> = { delivery, handle, serial: this.#entered++ };
    this.unsettled.set(delivery, entry);
    return delivery;
  }

  handleOf(delivery: Delivery): Handle | undefined {
    return this.unsettled.get(delivery)?.handle;
  }

  handles(): Handle[] {
    return [...this.unsettled.values(), ...this.#writing].map(({ handle }) => handle);
  }

  lose(cause: Error, which: (handle: Handle) => boolean = () => true): void {
    const lost = [...this.#writing, ...this.unsettled.values()].filter(({ handle }) =>
      which(handle)
    );
    for (const entry of lost) {
      this.unsettled.delete(entry.delivery);
      this.#writing.delete(entry);
    }
    // After the end the subscriber has gone, and nobody works on a delivery.
    if (this.ended.aborted) return;
    // The newest goes first, so that none of them becomes the first of its ordering unit and starts.
    for (const { delivery } of byArrival(lost).reverse()) this.options.lost(delivery, cause);
  }

  track<T>(work: Promise<T>): Promise<T> {
    this.#tracked++;
    work.then(this.#untrack, this.#untrack);
    return work;
  }

  readonly #untrack = (): void => {
    if (--this.#tracked === 0) this.#onIdle?.();
  };

  /** Waits while the book is `working`. Only `close` calls it, so there is one waiter at most. */
  async idle(): Promise<void> {
    while (this.working) {
      const idle = new Promise<void>((resolve) => this.#onIdle = resolve);
      await firstOf(idle, this.ended, () => {});
    }
  }

  async write(
    entry: BookEntry<Handle>,
    queue: string,
    publish: (signal: AbortSignal) => Promise<readonly PublishOutcome[]>,
  ): Promise<boolean> {
    this.#writing.add(entry);
    try {
      const [outcome] = await withTimeout(WRITE_TIMEOUT_MS, this.#clock, this.ended, (over) => {
        if (queue === this.queue) noteCopy(over, this.#clock);
        return publish(over);
      });
      if (outcome!.status !== "confirmed") throw outcome!.error;
      return this.#writing.delete(entry);
    } catch (cause) {
      if (this.#writing.delete(entry)) this.unsettled.set(entry.delivery, entry);
      const what = queue === this.queue ? "the copy of a message" : "a dead letter";
      throw new SettleWriteError(`Cannot write ${what} to '${queue}': ${messageOf(cause)}`, {
        cause,
        tooLarge: isTooLargeError(cause),
      });
    }
  }
}
