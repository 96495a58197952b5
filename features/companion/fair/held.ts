/**
 * The messages that a fair worker's subscription has received, and has neither passed on nor moved yet.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { Deadlines } from "../../../internal/util/deadlines.ts";
import { LeaseKeeper } from "../../../runtime/delivery/lease.ts";
import type { Delivery, Subscription } from "../../../transports/kit/transport.ts";
import type { KeyRoom } from "./key_room.ts";
import type { Joining } from "./line.ts";
import type { Rounds } from "./rounds.ts";

/** A message that is held. */
export interface HeldMessage extends Joining {
  /** False where a copy would lose something, such as the count of its crashes. */
  readonly isMovable: boolean;
  /** Its arrival, by `Clock.elapsed`. */
  readonly sinceMs: number;
  /** True once the broker has taken it back. */
  isLost: boolean;
}

/** Keeps messages in the order of their turns, and extends their leases. */
export class Held {
  /** The size of their bodies. */
  bytes = 0;
  readonly #clock: Clock;
  readonly #rounds: Rounds;
  readonly #deadlines: Deadlines;
  readonly #leasing: Subscription;
  /** All of them, those that are being moved included. */
  readonly #all: Map<Delivery, { message: HeldMessage; lease: LeaseKeeper | undefined }> =
    new Map();
  #waiting: readonly HeldMessage[] = [];

  constructor(source: Subscription, clock: Clock, rounds: Rounds) {
    this.#clock = clock;
    this.#rounds = rounds;
    this.#deadlines = new Deadlines(clock);
    // The worker reads the end of a lease from its delivery.
    const extend = async (delivery: Delivery): Promise<number | null> => {
      const leaseUntilMs = await source.extend!(delivery);
      if (leaseUntilMs !== null) Object.assign(delivery, { leaseUntilMs });
      return leaseUntilMs;
    };
    this.#leasing = (source.extend ? { extend } : {}) as Subscription;
  }

  /** Their number, with those that are being moved. */
  get size(): number {
    return this.#all.size;
  }

  /** Those that can be passed on, the next one first. */
  get waiting(): readonly HeldMessage[] {
    return this.#waiting;
  }

  /** Adds messages that have arrived. */
  add(messages: readonly HeldMessage[]): void {
    const timing = { clock: this.#clock, deadlines: this.#deadlines };
    for (const message of messages) {
      const { delivery, sinceMs: arrivedAtMs } = message;
      const lease = delivery.leaseUntilMs === undefined ? undefined : new LeaseKeeper(
        { delivery, subscription: this.#leasing, arrivedAtMs },
        timing,
        () => this.lost(delivery),
      );
      this.#all.set(delivery, { message, lease });
      this.bytes += delivery.body.length;
    }
    this.unreserve(messages);
  }

  /** Takes out up to `max` messages for the worker. Without `room`, a key may bring any number. */
  take(max: number, room: KeyRoom | undefined): HeldMessage[] {
    const taken: HeldMessage[] = [];
    for (const message of this.#waiting) {
      if (taken.length === max) break;
      if (room === undefined || fits(message, room)) taken.push(message);
    }
    this.remove(taken);
    return taken;
  }

  /** Keeps messages from the worker, while they are being moved. */
  reserve(messages: readonly HeldMessage[]): void {
    const reserved = new Set(messages);
    this.#waiting = this.#waiting.filter((one) => !reserved.has(one));
  }

  /** Lets messages wait. Each key's first comes before any second, and a key in the line behind its entries there. */
  unreserve(messages: readonly HeldMessage[]): void {
    const counts = new Map<string | undefined, number>();
    const ranked = [...this.#waiting, ...messages.filter(({ isLost }) => !isLost)].map((one) => {
      const count = counts.get(one.key) ?? 0;
      counts.set(one.key, count + 1);
      return { one, rank: count + (one.isDue ? 0 : this.#rounds.takenBy(one.key)) };
    });
    this.#waiting = ranked.sort((a, b) => a.rank - b.rank).map(({ one }) => one);
  }

  remove(messages: readonly HeldMessage[]): void {
    if (messages.length > 0) this.reserve(messages);
    for (const { delivery } of messages) {
      this.#all.get(delivery)?.lease?.stop();
      if (this.#all.delete(delivery)) this.bytes -= delivery.body.length;
    }
  }

  /** Forgets a delivery that the broker has taken back. Returns false when it is not held. */
  lost(delivery: Delivery): boolean {
    const message = this.#all.get(delivery)?.message;
    if (message === undefined) return false;
    message.isLost = true;
    this.remove([message]);
    return true;
  }

  close(): void {
    this.#deadlines.close();
  }
}

/** Returns true when a message may go to the worker, as far as its key is concerned, and counts it then. */
export function fits({ key, isDue, isMovable }: HeldMessage, room: KeyRoom): boolean {
  if (isMovable && !room.admits(key, isDue)) return false;
  room.add(key);
  return true;
}
