/**
 * Decides what a _pass_ (one walk over a queue, see `batch.ts`) does with the messages that it has
 * received but neither moves nor drops. These messages are said to _stay_.
 *
 * Normally they are _restored_: republished to the end of the queue. On an ordered queue, the pass
 * may then have to republish all the other messages too, to keep their order. So a pass that needs
 * only the first few messages _holds_ them unacknowledged instead, and requeues them at its end.
 *
 * @module
 */

import type { Delivery } from "../../transports/kit/transport.ts";
import { MAX_BATCH_BYTES, type Source } from "./source.ts";

/** Maximum number of held messages. A queue this short is also cheap to republish in full. */
export const MAX_HELD = 1_000;
const MAX_HELD_BYTES = 8 * MAX_BATCH_BYTES;
/** Brokers take back messages that are held too long, so a pass stops holding after this time. */
const MAX_HELD_MS = 60_000;

/** Options for a pass that will probably need only the first few dead letters of its queue. */
export interface ShortPass {
  /** The number of messages after which the pass expects to end. */
  readonly expected: number;
  /** If true, the pass may end in the middle of a long queue even after restoring messages. */
  readonly mayReorder: boolean;
  /**
   * True if the caller does not care which messages it gets. On a long queue, the pass may then
   * _pass over_ messages at the broker's delivery limit: it restores them without examining them.
   */
  readonly takesAny?: boolean | undefined;
}

/** The settings of a pass that affect the messages that stay. */
export interface HoldOptions {
  /** Maximum number of messages to examine. */
  readonly max: number;
  /** The queue's length when the pass started. */
  readonly length?: number | undefined;
  /** Enables holding. Without it, every message that stays is restored. */
  readonly shortPass?: ShortPass | undefined;
  /** Called at most once, before the pass starts to republish the whole queue. */
  readonly onWholeQueue?: ((count: number, queue: string) => unknown) | undefined;
}

/**
 * The messages that one pass holds at the head of the queue. For each batch, the pass calls `recordBatch`
 * and then `holdOrRestore`. Holding stops permanently when it exceeds a limit on count, bytes or time, or
 * when a message to hold is at the broker's delivery limit. The held messages are then restored,
 * and so is every later message that stays.
 */
export class Head {
  #restoredCount = 0;
  passedOverCount = 0;
  #receivedCount = 0;
  readonly #source: Source;
  readonly #options: HoldOptions;
  readonly #startMs: number;
  readonly #held: Delivery[] = [];
  #heldBytes = 0;
  #isHolding: boolean;
  #hasAnnouncedWholeQueue = false;

  constructor(source: Source, options: HoldOptions) {
    this.#source = source;
    this.#options = options;
    this.#startMs = source.clock.elapsed();
    this.#isHolding = options.shortPass !== undefined;
  }

  /** True if the pass must also restore the rest of the queue to keep its order. */
  get mustRestoreRest(): boolean {
    return this.#restoredCount > 0 && this.#source.isOrdered && !this.#mayReorder;
  }

  /** True if the pass may change the queue's order rather than republish a long queue in full. */
  get #mayReorder(): boolean {
    const { shortPass, length = 0 } = this.#options;
    return shortPass !== undefined && length > MAX_HELD &&
      (shortPass.mayReorder || (shortPass.takesAny === true && this.#isHolding));
  }

  /** Counts a received batch, and returns the messages to pass over. */
  recordBatch(deliveries: readonly Delivery[]): Delivery[] {
    this.#receivedCount += deliveries.length;
    const mayPassOver = this.#options.shortPass?.takesAny && this.#mayReorder &&
      this.#receivedCount <= MAX_HELD;
    const passedOver = mayPassOver ? deliveries.filter(isAtDeliveryLimit) : [];
    this.passedOverCount = passedOver.length;
    return passedOver;
  }

  /** Returns true if the message is held, so that `end` will requeue it. */
  holds(delivery: Delivery): boolean {
    return this.#held.includes(delivery);
  }

  /**
   * Takes over a batch's messages that stay, and holds them if possible.
   *
   * @returns The messages to restore now, in queue order, except any that the broker took back.
   */
  async holdOrRestore(
    staying: readonly Delivery[],
    passedOver: readonly Delivery[],
  ): Promise<Delivery[]> {
    this.#held.push(...staying);
    for (const { body } of staying) this.#heldBytes += body.length;
    this.#isHolding &&= this.#held.length <= MAX_HELD && this.#heldBytes <= MAX_HELD_BYTES &&
      this.#source.clock.elapsed() - this.#startMs < MAX_HELD_MS &&
      !staying.some(isAtDeliveryLimit);
    const restoreCount = passedOver.length + (this.#isHolding ? 0 : this.#held.length);
    this.#restoredCount += restoreCount;
    if (restoreCount > 0) await this.#announceWholeQueue();
    const noLongerHeld = this.#isHolding ? [] : this.#held.splice(0);
    return [...passedOver, ...noLongerHeld].filter((delivery) => !this.#source.lost.has(delivery));
  }

  /** Requeues the held messages, and warns if the pass has changed the queue's order. */
  async end(): Promise<void> {
    const source = this.#source;
    // If this fails, closing the subscription requeues them anyway.
    await source.settle(this.#held.splice(0), "return");
    if (this.#restoredCount === 0 || !this.#mayReorder) return;
    if (this.#receivedCount >= this.#options.length!) return;
    const whoIsAffected = this.#options.shortPass?.takesAny ? "This redrive" : "The next command";
    source.warn(
      `the order of '${source.queue}' has changed: ${this.#restoredCount} of its first messages ` +
        `could not be put back in place, and are now at the end. ${whoIsAffected} may select ` +
        "different messages than you last saw; to select a specific message, give its id",
    );
  }

  /** Calls `onWholeQueue` once, as soon as the pass is likely to republish the whole queue. */
  async #announceWholeQueue(): Promise<void> {
    const { max, length, onWholeQueue } = this.#options;
    const mayReachEnd = max === Infinity && (!this.#mayReorder || this.#receivedCount > MAX_HELD);
    if (
      this.#hasAnnouncedWholeQueue || length === undefined || !(this.mustRestoreRest || mayReachEnd)
    ) {
      return;
    }
    this.#hasAnnouncedWholeQueue = true;
    await onWholeQueue?.(length, this.#source.queue);
  }
}

/** Returns true if one more requeue could reach the broker's delivery limit. */
function isAtDeliveryLimit({ deliveriesLeft }: Delivery): boolean {
  return deliveriesLeft === 0;
}
