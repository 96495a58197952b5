/**
 * Lengthens a queue's leases after a blocked event loop has outlasted one.
 *
 * A worker cannot renew a lease (the visibility timeout) while a handler blocks the event loop. It
 * must not delete the message late either, because SQS would delete it even if another worker is
 * now running it. So without a longer lease, such a message would succeed again and again until the
 * RedrivePolicy moves it.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { Receipt } from "./receipts.ts";

/** A worker renews a lease halfway through, so a lease must be over twice as long as a block. */
const GAPS_PER_LEASE = 3;
/** A lease is also how long a crash hides a message, so it never grows beyond this. */
const MAX_LEASE_SECONDS = 900;

/** The lengthened leases of one transport. They outlast a subscription, which a pause closes. */
export class LeaseLengths {
  readonly #clock: Clock;
  readonly #secondsByQueue: Map<string, number> = new Map();
  readonly #expiredReceipts: WeakSet<Receipt> = new WeakSet();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Returns the length that a queue's leases need, in seconds, or 0 if none was outlasted. */
  secondsFor(queue: string): number {
    return this.#secondsByQueue.get(queue) ?? 0;
  }

  /** Lengthens the queue's leases if this one has expired, unless SQS failed to renew it. */
  observe(queue: string, receipt: Receipt): void {
    const nowMs = this.#clock.elapsed();
    if (nowMs < receipt.hiddenUntilMs || this.#expiredReceipts.has(receipt)) return;
    this.#expiredReceipts.add(receipt);
    // Renewals also stop within a second of the 12 hours that SQS allows.
    const hasReachedCap = receipt.maxHiddenUntilMs - nowMs < 1_000;
    if (receipt.hasUnconfirmedRequest || hasReachedCap) return;
    const seconds = Math.ceil(GAPS_PER_LEASE * (nowMs - receipt.renewedAtMs) / 1_000);
    const longest = Math.max(seconds, this.secondsFor(queue));
    this.#secondsByQueue.set(queue, Math.min(longest, MAX_LEASE_SECONDS));
  }
}
