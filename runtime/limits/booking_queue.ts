/**
 * Merges the requests for starts into _bookings_ (`bookings.ts`), so that they share a store call.
 * Bookings run one after another. If all limits have a key, each key has its own sequence.
 *
 * @module
 */

import { RoundTrip } from "../../internal/util/round_trip.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { type SharedCounter, windowsOf } from "./charges.ts";
import type { Refuse } from "./counters.ts";

/**
 * If no limit has a cost, requests are merged only up to this fraction of a limit's `max`. When a
 * process stalls after a grant, its messages start in a later period, and the fraction bounds the
 * excess there. Calls are sequential, so a distant store needs more to keep the limit's pace.
 */
const MERGED_FRACTION = { near: 0.02, distant: 0.25 } as const;

/** One call of `Bookings.take`: a single delivery, or the members of a batch in their order. */
export interface BookingRequest {
  readonly deliveries: readonly ActiveDelivery[];
  readonly onRefused: Refuse;
  resolve(granted: readonly ActiveDelivery[]): void;
}

export class BookingQueue {
  /** The duration of the bookings that grant a start. */
  readonly roundTrip: RoundTrip = new RoundTrip();
  readonly #counters: readonly SharedCounter[];
  readonly #hasCosts: boolean;
  readonly #runBooking: (requests: readonly BookingRequest[]) => Promise<void>;
  /** Pending requests, by key if all limits have one. Each entry has a running `#serve`. */
  readonly #waiting: Map<string | undefined, BookingRequest[]> = new Map();

  /** @param runBooking Answers the requests. It must not reject. */
  constructor(
    counters: readonly SharedCounter[],
    runBooking: (requests: readonly BookingRequest[]) => Promise<void>,
  ) {
    this.#counters = counters;
    this.#hasCosts = counters.some(({ turns }) => turns);
    this.#runBooking = runBooking;
  }

  /** @param firstName The name of the first window in which the request counts. */
  add(request: BookingRequest, firstName: string): void {
    const key = this.#counters.every(({ limit }) => limit.key) ? firstName : undefined;
    if (!this.#waiting.has(key)) {
      this.#waiting.set(key, []);
      // The deliveries that fill the other free slots in this tick join the same booking.
      queueMicrotask(() => void this.#serve(key));
    }
    this.#waiting.get(key)!.push(request);
  }

  async #serve(key: string | undefined): Promise<void> {
    while (this.#waiting.get(key)!.length > 0) {
      const { now, later } = this.#split(this.#waiting.get(key)!);
      this.#waiting.set(key, later);
      await this.#runBooking(now);
    }
    this.#waiting.delete(key);
  }

  /** Separates the requests of the next booking from those that would exceed `MERGED_FRACTION`. */
  #split(requests: BookingRequest[]): { now: BookingRequest[]; later: BookingRequest[] } {
    if (this.#hasCosts) return { now: requests, later: [] };
    const now: BookingRequest[] = [];
    const later: BookingRequest[] = [];
    const countByName = new Map<string, number>();
    for (const request of requests) {
      const { deliveries } = request;
      const windows = deliveries.flatMap((active) => windowsOf(this.#counters, active));
      const fits = windows.every(({ counter, name }) => {
        const count = countByName.get(name);
        return count === undefined || count + deliveries.length <= this.#maxMerged(counter);
      });
      if (!fits) {
        later.push(request);
        continue;
      }
      now.push(request);
      for (const { name } of windows) countByName.set(name, (countByName.get(name) ?? 0) + 1);
    }
    return { now, later };
  }

  #maxMerged({ limit: { max, perMs } }: SharedCounter): number {
    // Allow twice the starts that fall due in one round trip, so that the worker can catch up.
    const needed = 2 * this.roundTrip.ms / perMs;
    return Math.min(Math.max(needed, MERGED_FRACTION.near), MERGED_FRACTION.distant) * max;
  }
}
