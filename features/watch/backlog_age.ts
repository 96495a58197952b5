/**
 * Estimates how long a queue's oldest ready message has waited, for `bq_backlog_age_seconds`.
 *
 * Most brokers cannot show their first message without delivering it, and after a delay, a retry or
 * a redrive, its `created_at` is far too early. So the estimate uses _readings_ of the queue's
 * depth. A queue delivers its oldest messages first, so the N messages of a reading are gone after
 * N more deliveries, or once a message published after the reading has started. The age counts from
 * the oldest reading that deliveries have not used up, or from the latest publish time of a message
 * that has started, whichever is later.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/** To bound memory, readings are merged if their gap is at most this fraction of their age. */
const PRECISION = 0.01;

/** A reading of the queue's depth, some of whose messages may still be waiting. */
interface Reading {
  /** When the reading was taken, by `Clock.elapsed`. */
  readonly atMs: number;
  /** The value of `#deliveries` at which all the reading's messages are gone. */
  readonly goneAt: number;
}

/** Tracks one queue. The estimate can be too high if other workers take most of the messages. */
export class BacklogAge {
  readonly #clock: Clock;
  #deliveries = 0;
  /** The latest publish time of any message that has started, by `Clock.elapsed`. */
  #newestPublishMs = -Infinity;
  /** Oldest first. */
  #readings: Reading[] = [];

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Records a delivery, whatever its outcome. */
  delivered(): void {
    this.#deliveries++;
  }

  /** Records that a handler started on a message that was published `ageMs` ago. */
  started(ageMs: number): void {
    // A negative age means that the producer's clock is ahead, and says nothing about the wait.
    if (ageMs >= 0) {
      this.#newestPublishMs = Math.max(this.#newestPublishMs, this.#clock.elapsed() - ageMs);
    }
  }

  /** Records a reading of `ready` messages, and returns the backlog's age in milliseconds. */
  counted(ready: number): number {
    const nowMs = this.#clock.elapsed();
    const goneAt = this.#deliveries + ready;
    const readings: Reading[] = [];
    for (const reading of [...this.#readings, { atMs: nowMs, goneAt }]) {
      // An earlier reading cannot have more messages left than the queue has now.
      const cappedGoneAt = Math.min(reading.goneAt, goneAt);
      if (cappedGoneAt <= this.#deliveries) continue;
      const previous = readings.at(-1);
      const shouldMerge = previous &&
        reading.atMs - previous.atMs <= PRECISION * (nowMs - reading.atMs);
      readings.push({
        atMs: shouldMerge ? readings.pop()!.atMs : reading.atMs,
        goneAt: cappedGoneAt,
      });
    }
    this.#readings = readings;
    return nowMs - Math.max(readings[0]?.atMs ?? nowMs, this.#newestPublishMs);
  }
}
