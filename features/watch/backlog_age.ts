/**
 * Estimates how long a queue's oldest ready message has waited, for `bq_backlog_age_seconds`.
 *
 * Most brokers cannot show their first message without delivering it, and after a delay, a retry or
 * a redrive, its `created_at` is far too early. So the estimate uses _readings_ of the queue's
 * depth. A queue delivers its oldest messages first, so the age counts from the later of:
 *
 * - The oldest reading that still has messages waiting. A reading of N messages has none left after
 *   N more deliveries.
 * - The latest publish time of a message whose handler has started. Older messages are gone.
 *
 * The estimate needs no extra request, but it has limits:
 *
 * - It starts at 0 in a new process, and misses one partition, key or priority that falls behind.
 * - It can be too high if the queue is never empty and this process starts no newly published
 *   messages. The alert `MessagesWaitTooLong` corrects for that with the deliveries of all workers.
 * - On Pulsar, a delayed message can count as ready while no worker has room for more messages.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/** To bound memory, readings are merged if their gap is at most this fraction of their age. */
const MAX_MERGE_GAP_RATIO = 0.01;

/** A reading of the queue's depth, some of whose messages may still be waiting. */
interface Reading {
  /** When the reading was taken, by `Clock.elapsed`. */
  readonly atMs: number;
  /** The value of `#deliveryCount` at which all the reading's messages are gone. */
  readonly goneAt: number;
}

/** Tracks one queue. The estimate can be too high if other workers take most of the messages. */
export class BacklogAge {
  readonly #clock: Clock;
  #deliveryCount = 0;
  /** The latest publish time of any message whose handler has started, by `Clock.elapsed`. */
  #newestPublishMs = -Infinity;
  /** Oldest first. */
  #readings: Reading[] = [];

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Records a delivery, whatever its outcome. */
  recordDelivery(): void {
    this.#deliveryCount++;
  }

  /** Records that a handler started on a message that was published `ageMs` ago. */
  started(ageMs: number): void {
    // A negative age means that the producer's clock is ahead, and says nothing about the wait.
    if (ageMs >= 0) {
      this.#newestPublishMs = Math.max(this.#newestPublishMs, this.#clock.elapsed() - ageMs);
    }
  }

  /** Records a reading of the queue's depth, and returns the backlog's age in milliseconds. */
  recordDepth(readyCount: number): number {
    const nowMs = this.#clock.elapsed();
    const goneAt = this.#deliveryCount + readyCount;
    const keptReadings: Reading[] = [];
    for (const reading of [...this.#readings, { atMs: nowMs, goneAt }]) {
      // An earlier reading cannot have more messages left than the queue has now.
      const cappedGoneAt = Math.min(reading.goneAt, goneAt);
      if (cappedGoneAt <= this.#deliveryCount) continue;
      const previous = keptReadings.at(-1);
      const shouldMerge = previous &&
        reading.atMs - previous.atMs <= MAX_MERGE_GAP_RATIO * (nowMs - reading.atMs);
      keptReadings.push({
        atMs: shouldMerge ? keptReadings.pop()!.atMs : reading.atMs,
        goneAt: cappedGoneAt,
      });
    }
    this.#readings = keptReadings;
    return nowMs - Math.max(keptReadings[0]?.atMs ?? nowMs, this.#newestPublishMs);
  }
}
