/**
 * Counts the permits of one shared cap that a worker uses and wants. The demand that it _announces_
 * rises immediately, but falls only after a _lull_ of `LINGER_MS`. Times are by `Clock.elapsed`.
 *
 * @module
 */

/** A permit stays this long after its handler, in which the worker can receive its next message. */
const LINGER_MS = 100;

export class CapDemand {
  #inUse = 0;
  #announced = 0;
  /** Set while the demand is below `#announced`: its peak since then, and when the lull ends. */
  #lull: { peak: number; readonly untilMs: number } | undefined;

  get inUse(): number {
    return this.#inUse;
  }

  get announced(): number {
    return this.#announced;
  }

  /** The `wanted` count of the worker's entry, which includes the permits in use. */
  get needed(): number {
    return Math.max(this.#announced, this.#inUse);
  }

  get lullEndsAtMs(): number | undefined {
    return this.#lull?.untilMs;
  }

  take(): void {
    this.#inUse++;
  }

  giveBack(): void {
    this.#inUse--;
  }

  /** Sets the number of messages that wait for a permit. */
  want(waiting: number, nowMs: number): void {
    const demand = this.#inUse + waiting;
    if (demand >= this.#announced) return this.#announce(demand);
    this.#lull ??= { peak: demand, untilMs: nowMs + LINGER_MS };
    this.#lull.peak = Math.max(this.#lull.peak, demand);
  }

  /** Lowers the announced demand to its peak during the lull. */
  endLull(): void {
    if (this.#lull) this.#announce(Math.max(this.#lull.peak, this.#inUse));
  }

  /** Announces only the permits in use, without a lull. */
  withdraw(): void {
    this.#announce(this.#inUse);
  }

  #announce(count: number): void {
    this.#announced = count;
    this.#lull = undefined;
  }
}
