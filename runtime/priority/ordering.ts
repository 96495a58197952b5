/**
 * Says which queue of `priority` is _ahead_ of which.
 *
 * - In a strict order, the higher queues are ahead.
 * - With weights, each start advances the queue's _turn_ by `1 / weight`. The lowest turn is ahead.
 *
 * @module
 */

import type { QueueDemand } from "./queue_demand.ts";

/** Turns are sums of fractions, so two that should be equal can differ by this much. */
const TURN_TOLERANCE = 1e-6;

export interface Ordering {
  readonly isStrict: boolean;
  /** Returns how many starts of `other` come before the next of `own`. There may be no bound. */
  startsBefore(own: QueueDemand, other: QueueDemand): number;
  /** Returns the part of the starts that is due to `own`, among the queues that have work. */
  shareOf(own: QueueDemand, all: readonly QueueDemand[]): number;
  /** Called when `own` starts a handler. */
  started(own: QueueDemand, all: readonly QueueDemand[]): void;
}

export const STRICT_ORDERING: Ordering = {
  isStrict: true,
  startsBefore: (own, other) => other.rank < own.rank ? Infinity : 0,
  shareOf: () => 1,
  started(): void {},
};

export class WeightedOrdering implements Ordering {
  readonly isStrict = false;
  /** By rank. */
  readonly #standings: readonly Standing[];

  constructor(weights: readonly number[]) {
    this.#standings = weights.map((weight) => ({ weight, turn: 0 }));
  }

  startsBefore(own: QueueDemand, other: QueueDemand): number {
    if (other === own) return 0;
    const { turn, weight } = this.#standingOf(other);
    const tieBreak = other.rank < own.rank ? TURN_TOLERANCE : -TURN_TOLERANCE;
    return Math.max(0, Math.ceil((this.#standingOf(own).turn - turn) * weight + tieBreak));
  }

  shareOf(own: QueueDemand, all: readonly QueueDemand[]): number {
    let total = 0;
    for (const queue of all) {
      if (queue === own || !queue.isIdle) total += this.#standingOf(queue).weight;
    }
    return this.#standingOf(own).weight / total;
  }

  started(own: QueueDemand, all: readonly QueueDemand[]): void {
    const starter = this.#standingOf(own);
    // A queue that claims no slot saves only as many turns as it keeps starts.
    for (const queue of all) {
      const other = this.#standingOf(queue);
      if (other.turn >= starter.turn || queue.claimedSlots > 0) continue;
      other.turn = Math.max(other.turn, starter.turn - queue.mostKeptStarts / other.weight);
    }
    starter.turn += 1 / starter.weight;
  }

  #standingOf({ rank }: QueueDemand): Standing {
    return this.#standings[rank]!;
  }
}

interface Standing {
  readonly weight: number;
  turn: number;
}
