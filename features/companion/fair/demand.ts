/**
 * What a worker asks for: its open receives, its pace, and the room of its keys.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";

/** The most work that is released ahead of a fair worker, in milliseconds. */
export const AHEAD_MS = 200;

/** The time constant of the pace, in milliseconds. */
const PACE_MS = 500;

/** With `perKey`, so many messages of one key wait in the worker. That leaves most of the look-ahead to other keys. */
const KEY_BUFFER = 20;

/** The demand of one worker on its subscription. */
export class Demand {
  /** The number of messages that open receives ask for. */
  wanted = 0;
  /** True when the last receive has got all that it asked for. */
  wasFilled = false;
  readonly #clock: Clock;
  readonly #worker: CompanionWorker;
  #settled = { count: 0, atMs: 0 };
  #unservedSinceMs = 0;

  constructor(clock: Clock, worker: CompanionWorker) {
    this.#clock = clock;
    this.#worker = worker;
  }

  /** The time for which an open receive has got nothing, in milliseconds. */
  get unservedMs(): number {
    return this.wanted > 0 ? this.#clock.elapsed() - this.#unservedSinceMs : 0;
  }

  /** The number of messages that the worker ends in a millisecond. It stays 0 without the option `fair`. */
  get pace(): number {
    const { count, atMs } = this.#settled;
    return count && count * Math.exp((atMs - this.#clock.elapsed()) / PACE_MS) / PACE_MS;
  }

  /** The number of messages that should be ready beyond `wanted`. */
  get ahead(): number {
    return Math.floor(this.pace * AHEAD_MS);
  }

  /** True when a key can have too many messages in the worker. A `consume` would take a refusal for an empty queue. */
  get hasCap(): boolean {
    const { flow: { byKey }, untilEmpty } = this.#worker.options;
    return byKey?.perKey !== undefined && !untilEmpty;
  }

  asked(max: number): void {
    if (this.wanted === 0 && this.wasFilled) this.#unservedSinceMs = this.#clock.elapsed();
    this.wanted += max;
  }

  answered(max: number, count: number): void {
    this.wanted -= max;
    this.wasFilled = count >= max;
    if (count > 0) this.#unservedSinceMs = this.#clock.elapsed();
  }

  settled(count: number): void {
    this.#settled = { count: this.pace * PACE_MS + count, atMs: this.#clock.elapsed() };
  }

  /** Returns the room of the keys at this moment. */
  keyRoom(): KeyRoom {
    const counts = new Map<string | undefined, number>();
    if (!this.hasCap) return new KeyRoom(counts, Infinity, 0);
    for (const { placement: { key } } of this.#worker.deliveries()) {
      counts.set(key, (counts.get(key) ?? 0) + 1);
    }
    const { perKey, lookAhead = 4 * KEY_BUFFER } = this.#worker.options.flow.byKey!;
    return new KeyRoom(counts, perKey!, Math.min(KEY_BUFFER, Math.floor(lookAhead / 4)));
  }
}

/** Counts the messages that each key may still bring into a worker. A message without a key has no bound. */
export class KeyRoom {
  readonly #counts: Map<string | undefined, number>;
  readonly #perKey: number;
  readonly #buffer: number;

  constructor(counts: Map<string | undefined, number>, perKey: number, buffer: number) {
    this.#counts = counts;
    this.#perKey = perKey;
    this.#buffer = buffer;
  }

  /** Counts a message, and returns true if its key has had room for it. */
  take(key: string | undefined): boolean {
    if (key === undefined || this.#perKey === Infinity) return true;
    const count = this.#counts.get(key) ?? 0;
    this.#counts.set(key, count + 1);
    return count < this.#perKey + this.#buffer;
  }

  /** Returns true when a key has used up half of its buffer. */
  runsLow(key: string | undefined): boolean {
    return (this.#counts.get(key) ?? 0) <= this.#perKey + (this.#buffer >> 1);
  }
}
