/**
 * Buffers the Service Bus messages that have arrived but that the worker has not taken yet.
 *
 * A receive gives the service _credit_ (permission to send) for several messages, but returns as
 * soon as the first ones arrive. Cancelling the unused credit would cost a round trip, so more
 * messages can arrive, and they stay here until the worker receives again. The worker cannot renew
 * the lock of a message that it has not seen, so the inbox does that.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { ReceivedMessage } from "../client.ts";
import { classifyError } from "../errors.ts";
import type { LockedMessage } from "./message_feed.ts";

/** How often to check for due renewals. One timer serves all messages, as most leave promptly. */
const RENEWAL_CHECK_INTERVAL_MS = 250;

/** A buffered message. Its times are on the monotonic clock, `Clock.elapsed`. */
interface Entry {
  readonly locked: LockedMessage;
  lockExpiresAtMs: number;
  /** When to renew the lock, or `Infinity` while a renewal is in flight and after a lost lock. */
  renewAtMs: number;
}

/** The buffered messages of one subscription, oldest first. */
export class Inbox {
  #entries: Entry[] = [];
  readonly #clock: Clock;
  readonly #stopSignal: AbortSignal;
  readonly #leaseDurationMs: (lockedUntil: Date | undefined) => number;
  #isRenewalLoopRunning = false;

  /**
   * @param stopSignal Stops the renewals.
   * @param leaseDurationMs Returns the duration of a lock that has just been granted.
   */
  constructor(
    clock: Clock,
    stopSignal: AbortSignal,
    leaseDurationMs: (lockedUntil: Date | undefined) => number,
  ) {
    this.#clock = clock;
    this.#stopSignal = stopSignal;
    this.#leaseDurationMs = leaseDurationMs;
  }

  get isEmpty(): boolean {
    return this.#entries.length === 0;
  }

  get messages(): LockedMessage[] {
    return this.#entries.map(({ locked }) => locked);
  }

  some(matches: (message: ReceivedMessage) => boolean): boolean {
    return this.#entries.some(({ locked }) => matches(locked.message));
  }

  add(locked: LockedMessage): void {
    const entry = { locked, lockExpiresAtMs: 0, renewAtMs: 0 };
    this.#updateLockTimes(entry, locked.lockedUntil);
    this.#entries.push(entry);
    if (!this.#isRenewalLoopRunning) void this.#runRenewalLoop();
  }

  /**
   * Removes and returns the oldest messages, each with its lock's expiry in Unix milliseconds. The
   * expiry of a lost lock is in the past, so that the worker starts no handler for the message.
   */
  take(max: number): { locked: LockedMessage; leaseUntilMs: number }[] {
    const unixOffsetMs = this.#clock.now() - this.#clock.elapsed();
    return this.#entries.splice(0, max).map(({ locked, lockExpiresAtMs: untilMs }) => ({
      locked,
      leaseUntilMs: Math.floor(untilMs + unixOffsetMs),
    }));
  }

  remove(matches: (locked: LockedMessage) => boolean): void {
    this.#entries = this.#entries.filter(({ locked }) => !matches(locked));
  }

  async #runRenewalLoop(): Promise<void> {
    this.#isRenewalLoopRunning = true;
    while (!this.isEmpty && !this.#stopSignal.aborted) {
      const nowMs = this.#clock.elapsed();
      for (const entry of this.#entries) {
        if (entry.renewAtMs <= nowMs && nowMs < entry.lockExpiresAtMs) void this.#renew(entry);
      }
      await this.#clock.sleep(RENEWAL_CHECK_INTERVAL_MS, this.#stopSignal);
    }
    this.#isRenewalLoopRunning = false;
  }

  async #renew(entry: Entry): Promise<void> {
    const { renewAtMs } = entry;
    entry.renewAtMs = Infinity;
    try {
      this.#updateLockTimes(entry, await entry.locked.renew());
    } catch (error) {
      // If the lock is lost, move its expiry into the past, where `take` reports it as expired.
      // After any other error, retry halfway to the expiry.
      if (classifyError(error) === "lockLost") entry.lockExpiresAtMs = renewAtMs;
      else entry.renewAtMs = (this.#clock.elapsed() + entry.lockExpiresAtMs) / 2;
    }
  }

  #updateLockTimes(entry: Entry, lockedUntil: Date | undefined): void {
    const [nowMs, leaseMs] = [this.#clock.elapsed(), this.#leaseDurationMs(lockedUntil)];
    entry.lockExpiresAtMs = nowMs + leaseMs;
    entry.renewAtMs = nowMs + leaseMs / 2;
  }
}
