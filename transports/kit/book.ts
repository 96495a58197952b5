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
import { markCopyDeadline } from "./full_queue_checks.ts";
import { closedError, isTooLargeError } from "./rules.ts";
import { renewIfDue } from "../../internal/util/renew_map.ts";
import { raceAbort, withTimeout } from "../../internal/util/timeouts.ts";
import type { Delivery, PublishOutcome, SubscribeOptions } from "./transport.ts";

/**
 * Timeout of a _write_: the publish of a dead letter, or of a _copy_ that retries or requeues a
 * message. The worker abandons a settlement after 30 s, and the acknowledgement that follows the
 * write needs some of that time.
 */
const WRITE_TIMEOUT_MS = 20_000;

interface NumberedEntry<Handle> extends BookEntry<Handle> {
  /** Order of arrival. The map's order can differ, because a failed write reinserts its entry. */
  readonly serial: number;
}

/** Returns a book's entries in the order of their arrival, oldest first. */
export function sortByArrival<Handle>(entries: Iterable<BookEntry<Handle>>): BookEntry<Handle>[] {
  return ([...entries] as NumberedEntry<Handle>[]).sort((a, b) => a.serial - b.serial);
}

/**
 * A {@linkcode Book}, plus the members that only `defineTransport` and its subscriptions use.
 *
 * `enter` adds a delivery to `unsettled`, and the subscription removes it when its settlement
 * begins. If the settlement needs a write, the delivery is in `#pendingWrites` until the
 * broker confirms. A failed write moves it back to `unsettled`. `lose` removes it from both.
 *
 * Shutdown has two stages: `stop` stops receiving, and `end` also stops waiting for the broker.
 */
export class DeliveryBook<Handle> implements Book<Handle> {
  readonly queue: string;
  readonly options: SubscribeOptions;
  unsettled: Map<Delivery, BookEntry<Handle>> = new Map();
  /** Number of settlements that the broker has not answered yet. The subscription updates it. */
  pendingSettlementCount = 0;
  readonly #clock: Clock;
  readonly #pendingWrites: Set<BookEntry<Handle>> = new Set();
  readonly #stopController: AbortController = new AbortController();
  readonly #endController: AbortController = new AbortController();
  #nextSerial = 0;
  #pendingWorkCount = 0;
  #wakeIdleWaiter: (() => void) | undefined;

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
    return this.unsettled.size + this.pendingSettlementCount > 0;
  }

  /** True while work passed to `track` is pending, unless `end` has been called. */
  get hasPendingWork(): boolean {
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
    this.unsettled = renewIfDue(this.unsettled, this.#nextSerial);
    const entry: NumberedEntry<Handle> = { delivery, handle, serial: this.#nextSerial++ };
    this.unsettled.set(delivery, entry);
    return delivery;
  }

  handleOf(delivery: Delivery): Handle | undefined {
    return this.unsettled.get(delivery)?.handle;
  }

  handles(): Handle[] {
    return [...this.unsettled.values(), ...this.#pendingWrites].map(({ handle }) => handle);
  }

  lose(cause: Error, isLost: (handle: Handle) => boolean = () => true): void {
    const lostEntries = [...this.#pendingWrites, ...this.unsettled.values()].filter((
      { handle },
    ) => isLost(handle));
    for (const entry of lostEntries) {
      this.unsettled.delete(entry.delivery);
      this.#pendingWrites.delete(entry);
    }
    // After `end`, the subscriber is gone and no delivery is being handled.
    if (this.ended.aborted) return;
    // Report the newest first. Otherwise, losing the oldest delivery of an ordering unit (such as a
    // partition) would let the worker start the next one, which is lost too.
    for (const { delivery } of sortByArrival(lostEntries).reverse()) {
      this.options.lost(delivery, cause);
    }
  }

  track<T>(work: Promise<T>): Promise<T> {
    this.#pendingWorkCount++;
    work.then(this.#onWorkFinished, this.#onWorkFinished);
    return work;
  }

  readonly #onWorkFinished = (): void => {
    this.#pendingWorkCount--;
    if (this.#pendingWorkCount === 0) this.#wakeIdleWaiter?.();
  };

  /** Waits until `hasPendingWork` is false. Supports only one waiter, the subscription's `close`. */
  async waitUntilIdle(): Promise<void> {
    while (this.hasPendingWork) {
      const workFinished = new Promise<void>((resolve) => this.#wakeIdleWaiter = resolve);
      await raceAbort(workFinished, this.ended, () => {});
    }
  }

  async write(
    entry: BookEntry<Handle>,
    queue: string,
    publish: (signal: AbortSignal) => Promise<readonly PublishOutcome[]>,
  ): Promise<boolean> {
    this.#pendingWrites.add(entry);
    try {
      const [outcome] = await withTimeout(WRITE_TIMEOUT_MS, this.#clock, this.ended, (deadline) => {
        // A write to the same queue is a copy. If that queue is full, the copy must fail instead of
        // waiting, because its own original occupies the room until the copy is confirmed.
        if (queue === this.queue) markCopyDeadline(deadline, this.#clock);
        return publish(deadline);
      });
      if (outcome!.status !== "confirmed") throw outcome!.error;
      // Returns false if `lose` has removed the entry during the write.
      return this.#pendingWrites.delete(entry);
    } catch (cause) {
      const wasPending = this.#pendingWrites.delete(entry);
      if (wasPending) this.unsettled.set(entry.delivery, entry);
      const description = queue === this.queue ? "a copy of a message" : "a dead letter";
      throw new SettleWriteError(`Cannot write ${description} to '${queue}': ${messageOf(cause)}`, {
        cause,
        tooLarge: isTooLargeError(cause),
      });
    }
  }
}
