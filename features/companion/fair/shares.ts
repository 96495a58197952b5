/**
 * Divides a fair worker's handler time evenly among keys (tenants).
 *
 * Keys take turns in the queue's _line_, its backlog in the companion's store. With equal turns, a
 * key with long jobs would soon occupy every handler slot. So while a quick key is waiting, a slow
 * key is limited to its _share_: the slots divided by the waiting keys. Beyond that it _skips_ its
 * turn: its entry goes back into the line instead of being _released_ to the broker.
 *
 * Running jobs are never interrupted. With dozens of slow keys, the shares are less exact.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { BoundedMap } from "../../../internal/util/bounded_map.ts";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import { type Durations, MIN_RUNS, type Runs, slowAmong } from "./durations.ts";
import type { KeyRoom } from "./key_room.ts";
import { type Key, MAX_KEYS, type Turns } from "./turns.ts";

/**
 * A key counts as waiting for this many rounds of turns after it was last seen. This errs on the
 * long side, because a slot that goes to a slow key by mistake stays occupied for a long time.
 */
const WAITING_ROUNDS = 8;

/** The minimum duration assumed for a turn, because releasing a message takes time too. */
const MIN_TURN_MS = 10;

/**
 * Skips are limited by a budget, because each skip rewrites an entry, and starting one quick
 * message takes one skip per slow key. The budget grows with time and with each release. When it is
 * used up, slow keys take their turns as usual.
 */
const SKIPS_PER_SECOND = 100;
const SKIPS_PER_RELEASE = 2;
const MAX_BUDGET = 1_000;
/** Skipping an entry costs one skip from the budget per this many bytes, rounded up. */
const BYTES_PER_SKIP = 16_384;

/** Decides which keys must skip their turn in one worker, as of its last claim of entries. */
export class Shares {
  readonly #clock: Clock;
  readonly #worker: CompanionWorker;
  readonly #durations: Durations | undefined;
  readonly #skipsInARow: Map<Key, number> = new BoundedMap(MAX_KEYS);
  #slowKeys: ReadonlyMap<Key, Runs> = new Map();
  #waitingKeyCount = 1;
  #quickestMeanMs: number = MIN_TURN_MS;
  #skipBudget: number = MAX_BUDGET;
  #refilledAtMs = -Infinity;

  /** @param durations Undefined without the option `fair`, in which case no key is ever slow. */
  constructor(clock: Clock, worker: CompanionWorker, durations: Durations | undefined) {
    this.#clock = clock;
    this.#worker = worker;
    this.#durations = durations;
  }

  /** True once any handler has run long enough that a key could be slow. */
  get mayHaveSlowKeys(): boolean {
    return this.#durations?.hasLongRuns === true;
  }

  get hasSlowKeys(): boolean {
    return this.#slowKeys.size > 0;
  }

  /**
   * Refills the budget, and finds the keys that are slow compared with the quickest waiting key. If
   * the worker has no room for another message of a key, that key cannot count as the quickest,
   * because it could not use the slots that slow keys give up.
   */
  findSlowKeys(turns: Turns, room: KeyRoom, shelvedKeys: readonly Key[] = []): void {
    if (!this.mayHaveSlowKeys) return;
    const nowMs = this.#clock.elapsed();
    this.#refillBudget((nowMs - this.#refilledAtMs) / 1_000 * SKIPS_PER_SECOND);
    this.#refilledAtMs = nowMs;
    const runsByKey = this.#durations!.of(
      [...new Set([...turns.keys(WAITING_ROUNDS), ...shelvedKeys])],
      this.#worker.deliveries(),
      nowMs,
    );
    let quickest: Runs | undefined;
    for (const [key, runs] of runsByKey) {
      if (runs.count === 0 || !room.hasRoomFor(key)) continue;
      if (quickest === undefined || cautiousMeanMs(runs) < cautiousMeanMs(quickest)) {
        quickest = runs;
      }
    }
    this.#slowKeys = quickest ? slowAmong(runsByKey, quickest) : new Map();
    this.#quickestMeanMs = Math.max(MIN_TURN_MS, quickest?.meanMs ?? 0);
    this.#waitingKeyCount = runsByKey.size;
  }

  /** Returns true if a key that has `count` messages in the worker must give up the next slot. */
  mustYield(key: Key, count: number): boolean {
    const runs = this.#slowKeys.get(key);
    if (runs === undefined || this.#skipBudget < 1) return false;
    // The share is in messages. `runs.slots` is below 1 if a batch of messages shares a slot.
    const share = this.#worker.options.flow.concurrency / this.#waitingKeyCount / runs.slots;
    if (count >= share) return true;
    if (count + 1 <= share) return false;
    // Require several slow runs, or one long job among short ones would make the key wait too long.
    if (count === 0 && runs.slowInARow < MIN_RUNS) return false;
    if (count === 0 && this.#hasIdledEnough(share, runs)) return false;
    // Only a fraction of a slot is left of the share. The slow key gets the slot after skipping
    // about as many turns as the quickest key needs to fill the duration of one slow job.
    return (this.#skipsInARow.get(key) ?? 0) + 1 < runs.meanMs / this.#quickestMeanMs;
  }

  /**
   * Returns true if idle time has brought the key's usage down to its share. For example, with a
   * share of a quarter of a slot, the key must be idle for three times the duration of a run.
   */
  #hasIdledEnough(share: number, { meanMs, slots, endedAtMs }: Runs): boolean {
    const runMs = meanMs / slots;
    const idleMs = this.#clock.elapsed() - endedAtMs;
    return runMs <= share * (runMs + idleMs);
  }

  /** Estimates how many entries will be skipped in the course of releasing `releases` entries. */
  skipsBefore(releases: number): number {
    const skippingCount =
      [...this.#slowKeys.keys()].filter((key) => this.#skipsInARow.has(key)).length;
    const skips = releases * skippingCount / Math.max(1, this.#waitingKeyCount - skippingCount);
    return Math.max(0, Math.floor(Math.min(skips, this.#skipBudget)));
  }

  recordSkip(key: Key, bytes: number): void {
    this.#skipsInARow.set(key, (this.#skipsInARow.get(key) ?? 0) + 1);
    this.spend(bytes);
  }

  recordRelease(key: Key): void {
    this.#skipsInARow.delete(key);
    this.#refillBudget(SKIPS_PER_RELEASE);
  }

  /** Charges for an entry that is written back to the line. The budget may become negative. */
  spend(bytes: number): void {
    this.#skipBudget = Math.max(-MAX_BUDGET, this.#skipBudget - Math.ceil(bytes / BYTES_PER_SKIP));
  }

  #refillBudget(skips: number): void {
    this.#skipBudget = Math.min(MAX_BUDGET, this.#skipBudget + skips);
  }
}

/** The mean run time, inflated if there are few runs, so the key with more runs wins a near tie. */
function cautiousMeanMs({ meanMs, count }: Runs): number {
  return Math.max(MIN_TURN_MS, meanMs) * (1 + MIN_RUNS / count);
}
