/**
 * Implements the _book_: the record of one subscription's unsettled deliveries, and of the work
 * that its `close` must wait for. `defineTransport` creates a book for each subscription. The
 * broker's driver uses it through the `Book` interface, which documents most of the members.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { SettleWriteError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import type { Book, BookEntry } from "./driver.ts";
import { markCopyDeadline } from "./room_checks.ts";
import { closedError, isTooLargeError } from "./rules.ts";
import { firstOf, withTimeout } from "../../internal/util/time_outs.ts";
import type { Delivery, PublishOutcome, SubscribeOptions } from "./transport.ts";

/**
 * Time limit for publishing a copy or a dead letter. The worker abandons a settlement after 30 s,
 * and the acknowledgement that follows the publish needs some of that time.
 */
const WRITE_TIMEOUT_MS = 20_000;

/** An empty `unsettled` map is replaced once it has held this many deliveries. See `enter`. */
const MIN_DELIVERIES_PER_MAP = 32;

interface Entry<Handle> extends BookEntry<Handle> {
  /** Order of arrival. The map's order can differ, because a failed write reinserts its entry. */
  readonly serial: number;
}

/** Returns a book's entries in the order of their arrival, oldest first. */
export function byArrival<Handle>(entries: Iterable<BookEntry<Handle>>): BookEntry<Handle>[] {
  return ([...entries] as Entry<Handle>[]).sort((a, b) => a.serial - b.serial);
}

/**
 * A {@linkcode Book}, plus the members that only `defineTransport` and its subscriptions use.
 *
 * `enter` adds a delivery to `unsettled`, and the subscription removes it when its settlement
 * begins. If the settlement publishes a copy or a dead letter, the delivery is in `#writing` until
 * the broker confirms. A failed write moves it back to `unsettled`. `lose` removes it from both.
 */
export class DeliveryBook<Handle> implements Book<Handle> {
  readonly queue: string;
  readonly options: SubscribeOptions;
  unsettled: Map<Delivery, BookEntry<Handle>> = new Map();
  /** Number of settlements that the broker has not answered yet. */
  settling = 0;
  readonly #clock: Clock;
  /** Deliveries whose copy or dead letter is waiting for the broker's confirmation. */
  readonly #writing: Set<BookEntry<Handle>> = new Set();
  readonly #stopController: AbortController = new AbortController();
  readonly #endController: AbortController = new AbortController();
  #nextSerial = 0;
  #firstSerialOfMap = 0;
  #pendingWorkCount = 0;
  #onIdle: (() => void) | undefined;

  constructor(queue: string, options: SubscribeOptions, clock: Clock) {
    this.queue = queue;
    this.options = options;
    this.#clock = clock;
    if (options.receiving.aborted) this.#stopController.abort();
    else options.receiving.addEventListener("abort", this.stop);
  }

  get stopped(): AbortSignal {
    return this.#stopController.signal;
  }

  get ended(): AbortSignal {
    return this.#endController.signal;
  }

  get busy(): boolean {
    return this.unsettled.size + this.settling > 0;
  }

  /** True while work passed to `track` is pending, unless `end` has been called. */
  get working(): boolean {
    return this.#pendingWorkCount > 0 && !this.ended.aborted;
  }

  /** Stops receiving, by aborting `stopped`. */
  readonly stop = (): void => {
    if (this.stopped.aborted) return;
    this.options.receiving.removeEventListener("abort", this.stop);
    this.#stopController.abort();
  };

  /** Stops receiving, and aborts `ended` so that nothing waits for the broker any longer. */
  end(): void {
    this.stop();
    this.#endController.abort(closedError(`use '${this.queue}'`, "the subscription is closed"));
  }

  enter(delivery: Delivery, handle: Handle): Delivery {
    // V8 retains the former entries of a long-lived Map until a full garbage collection. Replacing
    // the map lowers the peak memory of the redrive benchmark by 20 MB.
    if (
      this.unsettled.size === 0 &&
      this.#nextSerial - this.#firstSerialOfMap >= MIN_DELIVERIES_PER_MAP
    ) {
      this.unsettled = new Map();
      this.#firstSerialOfMap = this.#nextSerial;
    }
    const entry: Entry<Handle> = { delivery, handle, serial: this.#nextSerial++ };
    this.unsettled.set(delivery, entry);
    return delivery;
  }

  handleOf(delivery: Delivery): Handle | undefined {
    return this.unsettled.get(delivery)?.handle;
  }

  handles(): Handle[] {
    return [...this.unsettled.values(), ...this.#writing].map(({ handle }) => handle);
  }

  lose(cause: Error, isLost: (handle: Handle) => boolean = () => true): void {
    const lost = [...this.#writing, ...this.unsettled.values()].filter(({ handle }) =>
      isLost(handle)
    );
    for (const entry of lost) {
      this.unsettled.delete(entry.delivery);
      this.#writing.delete(entry);
    }
    // After `end`, the subscriber is gone and no delivery is being handled.
    if (this.ended.aborted) return;
    // Report the newest first. Otherwise, losing the oldest delivery of an ordering unit (such as a
    // partition) would let the worker start the next one, which is lost too.
    for (const { delivery } of byArrival(lost).reverse()) this.options.lost(delivery, cause);
  }

  track<T>(work: Promise<T>): Promise<T> {
    this.#pendingWorkCount++;
    work.then(this.#onWorkFinished, this.#onWorkFinished);
    return work;
  }

  readonly #onWorkFinished = (): void => {
    if (--this.#pendingWorkCount === 0) this.#onIdle?.();
  };

  /** Waits until `working` is false. Supports only one waiter, the subscription's `close`. */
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
      const [outcome] = await withTimeout(WRITE_TIMEOUT_MS, this.#clock, this.ended, (deadline) => {
        // A write to the same queue is a copy, which must not wait for room if that queue is full.
        if (queue === this.queue) markCopyDeadline(deadline, this.#clock);
        return publish(deadline);
      });
      if (outcome!.status !== "confirmed") throw outcome!.error;
      // False if `lose` has removed the entry in the meantime.
      return this.#writing.delete(entry);
    } catch (cause) {
      if (this.#writing.delete(entry)) this.unsettled.set(entry.delivery, entry);
      const description = queue === this.queue ? "the copy of a message" : "a dead letter";
      throw new SettleWriteError(`Cannot write ${description} to '${queue}': ${messageOf(cause)}`, {
        cause,
        tooLarge: isTooLargeError(cause),
      });
    }
  }
}
