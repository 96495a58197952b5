/**
 * Keeps the messages that have arrived and wait for a receive.
 *
 * A receive ends with its first messages, and leaves the rest of its credit open, because a drain would cost a round
 * trip. So more can arrive, and wait here for as long as the worker is busy or held back. The worker cannot renew a
 * lock that it has not seen, so the inbox does.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { ReceivedMessage } from "../client.ts";
import { kindOf } from "../errors.ts";
import type { LockedMessage } from "./message_feed.ts";

/** Interval of the search for locks to renew. One timer serves all messages, most of which leave at once. */
const CHECK_INTERVAL_MS = 250;

/** A message that waits. Times are those of `Clock.elapsed`. */
interface Waiting {
  readonly locked: LockedMessage;
  untilMs: number;
  renewAtMs: number;
}

/** The messages of one subscription that the worker has not taken yet, oldest first. */
export class Inbox {
  #waiting: Waiting[] = [];
  readonly #clock: Clock;
  readonly #ended: AbortSignal;
  readonly #leaseMs: (lockedUntil: Date | undefined) => number;
  #isRenewing = false;

  /** @param leaseMs Returns the length of a lock that has just been granted. */
  constructor(
    clock: Clock,
    ended: AbortSignal,
    leaseMs: (lockedUntil: Date | undefined) => number,
  ) {
    this.#clock = clock;
    this.#ended = ended;
    this.#leaseMs = leaseMs;
  }

  get isEmpty(): boolean {
    return this.#waiting.length === 0;
  }

  get messages(): LockedMessage[] {
    return this.#waiting.map(({ locked }) => locked);
  }

  some(matches: (message: ReceivedMessage) => boolean): boolean {
    return this.#waiting.some(({ locked }) => matches(locked.message));
  }

  add(locked: LockedMessage): void {
    const waiting = { locked, untilMs: 0, renewAtMs: 0 };
    this.#granted(waiting, locked.lockedUntil);
    this.#waiting.push(waiting);
    if (!this.#isRenewing) void this.#keepLocks();
  }

  /** Removes the oldest messages. The lease of a lost lock ends in the past, so that no handler starts. */
  take(max: number): { locked: LockedMessage; leaseUntilMs: number }[] {
    const offsetMs = this.#clock.now() - this.#clock.elapsed();
    return this.#waiting.splice(0, max).map(({ locked, untilMs }) => ({
      locked,
      leaseUntilMs: Math.floor(untilMs + offsetMs),
    }));
  }

  remove(matches: (locked: LockedMessage) => boolean): void {
    this.#waiting = this.#waiting.filter(({ locked }) => !matches(locked));
  }

  async #keepLocks(): Promise<void> {
    this.#isRenewing = true;
    while (!this.isEmpty && !this.#ended.aborted) {
      const nowMs = this.#clock.elapsed();
      for (const waiting of this.#waiting) {
        if (waiting.renewAtMs <= nowMs && nowMs < waiting.untilMs) void this.#renew(waiting);
      }
      await this.#clock.sleep(CHECK_INTERVAL_MS, this.#ended);
    }
    this.#isRenewing = false;
  }

  async #renew(waiting: Waiting): Promise<void> {
    const { renewAtMs } = waiting;
    waiting.renewAtMs = Infinity;
    try {
      this.#granted(waiting, await waiting.locked.renew());
    } catch (error) {
      if (kindOf(error) === "lockLost") waiting.untilMs = renewAtMs;
      else waiting.renewAtMs = (this.#clock.elapsed() + waiting.untilMs) / 2;
    }
  }

  #granted(waiting: Waiting, lockedUntil: Date | undefined): void {
    const [nowMs, leaseMs] = [this.#clock.elapsed(), this.#leaseMs(lockedUntil)];
    waiting.untilMs = nowMs + leaseMs;
    waiting.renewAtMs = nowMs + leaseMs / 2;
  }
}
