/**
 * The buffer between a fair worker and the broker. `Intake` adds received messages, which are still
 * unacknowledged. Each stays until the worker takes it, the broker takes it back, or `Mover`
 * requeues it or _moves_ it to the _line_: the queue's stored backlog, in which keys (such as
 * tenants) take turns.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { Deadlines } from "../../../internal/util/deadlines.ts";
import { LeaseKeeper } from "../../../runtime/delivery/lease.ts";
import type { Delivery, Subscription } from "../../../transports/kit/transport.ts";
import type { KeyRoom } from "./key_room.ts";
import { MAX_BATCH_BYTES, MAX_BATCH_SIZE } from "./line.ts";
import type { IncomingMessage } from "./line_entry.ts";
import type { Rounds } from "./rounds.ts";

/** A sweep stops receiving while the buffer holds this many messages or bytes. */
export const MAX_HELD: number = 2 * MAX_BATCH_SIZE;
const MAX_HELD_BYTES = 4 * MAX_BATCH_BYTES;

/** A received message that is waiting in the buffer, or is being moved. */
export interface HeldMessage extends IncomingMessage {
  /** True if this worker has just released the message from the line, where it awaited its turn. */
  readonly hasHadTurn: boolean;
  /** False if a copy in the line would lose information, such as the message's crash count. */
  readonly isMovable: boolean;
  /** When the message arrived, by `Clock.elapsed`. */
  readonly sinceMs: number;
  /** True once the broker has taken the message back. */
  isLost: boolean;
}

/**
 * Keeps messages in round-robin order by key, and extends their leases. A message is either
 * _waiting_ for the worker, or off the waiting list while `Mover` moves it. `size` and `bytes` count
 * both kinds.
 */
export class HeldBuffer {
  /** The total size of the bodies. */
  bytes = 0;
  readonly #clock: Clock;
  readonly #rounds: Rounds;
  readonly #deadlines: Deadlines;
  /** A stand-in for the subscription, with only the `extend` that `LeaseKeeper` needs. */
  readonly #leaseExtender: Subscription;
  readonly #byDelivery: Map<Delivery, { message: HeldMessage; lease: LeaseKeeper | undefined }> =
    new Map();
  #waiting: readonly HeldMessage[] = [];

  constructor(source: Subscription, clock: Clock, rounds: Rounds) {
    this.#clock = clock;
    this.#rounds = rounds;
    this.#deadlines = new Deadlines(clock);
    // Write each extension into the delivery, because the worker later reads the expiry from there.
    const extend = async (delivery: Delivery): Promise<number | null> => {
      const leaseUntilMs = await source.extend!(delivery);
      if (leaseUntilMs !== null) Object.assign(delivery, { leaseUntilMs });
      return leaseUntilMs;
    };
    this.#leaseExtender = (source.extend ? { extend } : {}) as Subscription;
  }

  get isFull(): boolean {
    return this.size >= MAX_HELD || this.bytes >= MAX_HELD_BYTES;
  }

  get size(): number {
    return this.#byDelivery.size;
  }

  /** The messages that the worker may take, next first. */
  get waiting(): readonly HeldMessage[] {
    return this.#waiting;
  }

  add(messages: readonly HeldMessage[]): void {
    const timing = { clock: this.#clock, deadlines: this.#deadlines };
    for (const message of messages) {
      const { delivery, sinceMs: arrivedAtMs } = message;
      const lease = delivery.leaseUntilMs === undefined ? undefined : new LeaseKeeper(
        { delivery, subscription: this.#leaseExtender, arrivedAtMs },
        timing,
        () => this.lost(delivery),
      );
      this.#byDelivery.set(delivery, { message, lease });
      this.bytes += delivery.body.length;
    }
    this.addToWaiting(messages);
  }

  /** Removes up to `max` messages for the worker. With `room`, it filters them with `tryAdmit`. */
  take(max: number, room: KeyRoom | undefined): HeldMessage[] {
    const taken: HeldMessage[] = [];
    for (const message of this.#waiting) {
      if (taken.length === max) break;
      if (room === undefined || tryAdmit(message, room)) taken.push(message);
    }
    this.remove(taken);
    return taken;
  }

  /** Hides messages from the worker. They stay in the buffer, and their leases are still extended. */
  removeFromWaiting(messages: readonly HeldMessage[]): void {
    const hidden = new Set(messages);
    this.#waiting = this.#waiting.filter((message) => !hidden.has(message));
  }

  /**
   * Adds messages to the waiting list, and sorts it so that every key's first message precedes any
   * key's second. Unless a message has already had its turn (`hasHadTurn`), it also ranks after its
   * key's entries in the line.
   */
  addToWaiting(messages: readonly HeldMessage[]): void {
    const countByKey = new Map<string | undefined, number>();
    const added = messages.filter(({ isLost }) => !isLost);
    const ranked = [...this.#waiting, ...added].map((message) => {
      const { key, hasHadTurn } = message;
      const count = countByKey.get(key) ?? 0;
      countByKey.set(key, count + 1);
      return { message, rank: count + (hasHadTurn ? 0 : this.#rounds.roundsOccupiedBy(key)) };
    });
    this.#waiting = ranked.sort((a, b) => a.rank - b.rank).map(({ message }) => message);
  }

  remove(messages: readonly HeldMessage[]): void {
    if (messages.length > 0) this.removeFromWaiting(messages);
    for (const { delivery } of messages) {
      this.#byDelivery.get(delivery)?.lease?.stop();
      const wasHeld = this.#byDelivery.delete(delivery);
      if (wasHeld) this.bytes -= delivery.body.length;
    }
  }

  /** Forgets a delivery that the broker has taken back. Returns false if it is not buffered. */
  lost(delivery: Delivery): boolean {
    const message = this.#byDelivery.get(delivery)?.message;
    if (message === undefined) return false;
    message.isLost = true;
    this.remove([message]);
    return true;
  }

  close(): void {
    this.#deadlines.close();
  }
}

/**
 * Returns true if the message's key has room in the worker, and then counts the message in `room`.
 * A message that cannot be moved is always admitted.
 */
export function tryAdmit({ key, hasHadTurn, isMovable }: HeldMessage, room: KeyRoom): boolean {
  if (isMovable && !room.admits(key, hasHadTurn)) return false;
  room.add(key);
  return true;
}
