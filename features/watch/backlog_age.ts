/**
 * Tells how long ready messages have waited, from the counts of a queue and from what the worker takes.
 *
 * Most brokers cannot show their first message without delivering it, and its `created_at` is far
 * too early after a delay, a retry or a redrive. But a queue gives out its oldest messages first:
 * those of one count are gone when as many have been taken, or when a later one has started.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/** Counts that are closer than this share of the age become one, which bounds the memory. */
const PRECISION = 0.01;

/** A count of which some messages may still wait. */
interface Count {
  /** By `Clock.elapsed`. */
  readonly atMs: number;
  /** The number of deliveries at which all its messages are gone. */
  readonly goneAt: number;
}

/** The age of one queue's backlog. Other workers are not seen, so it can be too high where they take most. */
export class BacklogAge {
  readonly #clock: Clock;
  #deliveries = 0;
  /** The latest publish of a message that has started, by `Clock.elapsed`. */
  #newestMs = -Infinity;
  #counts: Count[] = [];

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Notes a delivery, whatever its outcome. */
  delivered(): void {
    this.#deliveries++;
  }

  /** Notes the start of a message that was published `ageMs` ago. */
  started(ageMs: number): void {
    // A producer whose clock is ahead says nothing about the wait.
    if (ageMs >= 0) this.#newestMs = Math.max(this.#newestMs, this.#clock.elapsed() - ageMs);
  }

  /** Notes a count of the ready messages, and returns how long the oldest has waited, in milliseconds. */
  counted(ready: number): number {
    const nowMs = this.#clock.elapsed();
    const goneAt = this.#deliveries + ready;
    const counts: Count[] = [];
    for (const count of [...this.#counts, { atMs: nowMs, goneAt }]) {
      // No more messages of an earlier count can wait than wait now.
      const left = Math.min(count.goneAt, goneAt);
      if (left <= this.#deliveries) continue;
      const last = counts.at(-1);
      const isClose = last && count.atMs - last.atMs <= PRECISION * (nowMs - count.atMs);
      counts.push({ atMs: isClose ? counts.pop()!.atMs : count.atMs, goneAt: left });
    }
    this.#counts = counts;
    return nowMs - Math.max(counts[0]?.atMs ?? nowMs, this.#newestMs);
  }
}
