/**
 * Measures how many messages a worker needs, and of which keys (such as tenants). `Intake` reports
 * each receive and settle here. From the result, `Feeder` decides how much of a fair queue's stored
 * backlog (its _line_) to _release_ to the broker, and `Mover` how many messages to keep buffered.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import type { Delivery, SettleEntry } from "../../../transports/kit/transport.ts";
import type { Durations } from "./durations.ts";
import { KeyRoom } from "./key_room.ts";
import { Shares } from "./shares.ts";
import type { Key } from "./turns.ts";

/** Messages are released before a fair worker asks for them, but at most this much time's work. */
export const AHEAD_MS = 200;

/** The time constant of the exponential moving average behind `pace`. */
const PACE_DECAY_MS = 500;

/**
 * During a backlog, a key at its cap (`perKey`) may have only this much work waiting in the worker,
 * because a waiting message takes its key's next free slot even if other keys are waiting by then.
 */
const KEY_BUFFER_MS = 30_000;

export class Demand {
  /** The total number of messages that pending receives have requested. */
  wanted = 0;
  /** True if the last receive got as many messages as it requested. */
  wasFilled = false;
  readonly shares: Shares;
  /** The key of each delivery that is on its way to the worker, but not yet in its `deliveries`. */
  readonly #taken: Map<Delivery, Key> = new Map();
  readonly #clock: Clock;
  readonly #worker: CompanionWorker;
  readonly #durations: Durations | undefined;
  readonly #hasBacklog: () => boolean;
  /** A count of settled messages that decays exponentially, as of `atMs`. */
  #recentSettles = { count: 0, atMs: 0 };
  #waitingSinceMs = 0;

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

  /** How long the worker has been receiving without getting a message. 0 if it is not receiving. */
  get unservedMs(): number {
    return this.wanted > 0 ? this.#clock.elapsed() - this.#waitingSinceMs : 0;
  }

  /** The number of messages that the worker settles per millisecond. Always 0 without `fair`. */
  get pace(): number {
    const { count, atMs } = this.#recentSettles;
    return count &&
      count * Math.exp((atMs - this.#clock.elapsed()) / PACE_DECAY_MS) / PACE_DECAY_MS;
  }

  /** The number of messages that should be ready for the worker in addition to `wanted`. */
  get ahead(): number {
    return Math.floor(this.pace * AHEAD_MS);
  }

  /**
   * The number of messages to keep buffered for the worker. One that awaits permits keeps none for
   * later, because the workers with the permits would start other messages before them.
   */
  get keepCount(): number {
    return this.#worker.awaitsPermits() ? this.wanted : Math.max(1, this.wanted + this.ahead);
  }

  /**
   * True if `perKey`, a key's _cap_, limits how many of its messages the worker gets. It is false
   * with `untilEmpty`, because that worker would mistake a withheld message for an empty queue.
   */
  get hasCap(): boolean {
    const { flow: { byKey }, untilEmpty } = this.#worker.options;
    return byKey?.perKey !== undefined && !untilEmpty;
  }

  /** True if releases from the line are filtered by key, because keys are capped or may be slow. */
  get filtersReleases(): boolean {
    return this.hasCap || this.shares.mayHaveSlowKeys;
  }

  /** True if messages from the broker may be withheld, because their key is capped or is slow. */
  get filtersDeliveries(): boolean {
    return this.hasCap || (this.shares.hasSlowKeys && !this.#worker.options.untilEmpty);
  }

  /** Records the start of a receive. `unservedMs` restarts only if the last receive was filled. */
  onReceiveStart(max: number): void {
    if (this.wanted === 0 && this.wasFilled) this.#waitingSinceMs = this.#clock.elapsed();
    this.wanted += max;
  }

  onReceiveEnd(max: number, count: number): void {
    this.wanted -= max;
    this.wasFilled = count >= max;
    if (count > 0) this.#waitingSinceMs = this.#clock.elapsed();
  }

  onSettle(batch: readonly SettleEntry[]): void {
    this.#recentSettles = {
      count: this.pace * PACE_DECAY_MS + batch.length,
      atMs: this.#clock.elapsed(),
    };
    for (const { delivery } of batch) this.#taken.delete(delivery);
  }

  /** Counts a delivery against its key before the worker has it. */
  recordTaken(delivery: Delivery, key: Key): void {
    this.#taken.set(delivery, key);
  }

  forgetTaken(): void {
    this.#taken.clear();
  }

  /** See {@linkcode Durations.quickestMsOf}. Returns 0 without the option `fair`. */
  quickestMsOf(keys: readonly Key[]): number {
    return this.#durations?.quickestMsOf(keys, this.#worker.deliveries(), this.#clock.elapsed()) ??
      0;
  }

  /** Returns a snapshot of each key's capacity. `inTransit` has one key per message yet to come. */
  keyRoom(inTransit: readonly Key[] = []): KeyRoom {
    const perKey = this.hasCap ? this.#worker.options.flow.byKey!.perKey! : Infinity;
    const durations = this.#hasBacklog() ? this.#durations : undefined;
    const room = new KeyRoom({
      perKey,
      lookAhead: this.#worker.lookAhead,
      startsSoon: (key) =>
        durations
          ? Math.ceil(perKey * KEY_BUFFER_MS / (durations.meanMsOf(key) ?? KEY_BUFFER_MS))
          : Infinity,
      mustYield: (key, count) => this.filtersDeliveries && this.shares.mustYield(key, count),
    });
    if (!this.filtersReleases) return room;
    for (const { delivery, placement, state, wait } of this.#worker.deliveries()) {
      this.#taken.delete(delivery);
      // A retry that waits out its delay in the worker uses no slot, so it counts only under a cap.
      const isUncounted = state === "settling" || (wait?.takes === "delay" && !this.hasCap);
      if (!isUncounted) room.add(placement.key);
    }
    for (const key of [...this.#taken.values(), ...inTransit]) room.add(key);
    return room;
  }
}
