/**
 * What a worker asks for: its open receives, its pace, and the room of its keys.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import type { Delivery, SettleEntry } from "../../../transports/kit/transport.ts";
import type { Durations } from "./durations.ts";
import { KeyRoom } from "./key_room.ts";
import { Shares } from "./shares.ts";
import type { Key } from "./turns.ts";

/** The most work that is released ahead of a fair worker, in milliseconds. */
export const AHEAD_MS = 200;

/** The time constant of the pace, in milliseconds. */
const PACE_MS = 500;

/**
 * A message that waits for its key takes the next slot of that key, whoever else waits by then. So in a backlog, a
 * key buffers only the work of so many milliseconds.
 */
const BUFFER_MS = 30_000;

/** The demand of one worker on its subscription. */
export class Demand {
  /** The number of messages that open receives ask for. */
  wanted = 0;
  /** True when the last receive has got all that it asked for. */
  wasFilled = false;
  readonly shares: Shares;
  /** The keys of what a receive has just taken. A concurrent receive does not find these in the worker yet. */
  readonly taken: Map<Delivery, Key> = new Map();
  readonly #clock: Clock;
  readonly #worker: CompanionWorker;
  readonly #durations: Durations | undefined;
  readonly #hasBacklog: () => boolean;
  #settled = { count: 0, atMs: 0 };
  #unservedSinceMs = 0;

  constructor(
    clock: Clock,
    worker: CompanionWorker,
    durations: Durations | undefined,
    hasBacklog: () => boolean,
  ) {
    this.shares = new Shares(clock, worker, durations);
    this.#clock = clock;
    this.#worker = worker;
    this.#durations = durations;
    this.#hasBacklog = hasBacklog;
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

  /** True when the key of an entry decides whether it is released. */
  get countsKeys(): boolean {
    return this.hasCap || this.shares.mayDiffer;
  }

  /** True when the key of a message from the broker decides whether the worker gets it. */
  get refusesKeys(): boolean {
    return this.hasCap || (this.shares.hasSlowKeys && !this.#worker.options.untilEmpty);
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

  settled(batch: readonly SettleEntry[]): void {
    this.#settled = { count: this.pace * PACE_MS + batch.length, atMs: this.#clock.elapsed() };
    for (const { delivery } of batch) this.taken.delete(delivery);
  }

  /** As {@linkcode Durations.quickestMsOf}. It is 0 without the option `fair`. */
  quickestMsOf(keys: readonly Key[]): number {
    return this.#durations?.quickestMsOf(keys, this.#worker.deliveries(), this.#clock.elapsed()) ??
      0;
  }

  /** Returns the room of the keys at this moment, if messages with the keys `coming` arrive too. */
  keyRoom(coming: readonly Key[] = []): KeyRoom {
    const perKey = this.hasCap ? this.#worker.options.flow.byKey!.perKey! : Infinity;
    const durations = this.#hasBacklog() ? this.#durations : undefined;
    const room = new KeyRoom({
      perKey,
      lookAhead: this.#worker.lookAhead,
      startsSoon: (key) =>
        durations
          ? Math.ceil(perKey * BUFFER_MS / (durations.meanMsOf(key) ?? BUFFER_MS))
          : Infinity,
      mustYield: (key, count) => this.refusesKeys && this.shares.mustYield(key, count),
    });
    if (!this.countsKeys) return room;
    for (const { delivery, placement, state, wait } of this.#worker.deliveries()) {
      this.taken.delete(delivery);
      // A retry that waits in the worker has no slot, but keeps its place under a cap.
      const isOver = state === "settling" || (wait?.takes === "delay" && !this.hasCap);
      if (!isOver) room.add(placement.key);
    }
    for (const key of [...this.taken.values(), ...coming]) room.add(key);
    return room;
  }
}
