/**
 * Lets keys share the time of the handler slots. With equal turns, long jobs would soon hold every slot, so a slow
 * key skips turns while a quick one waits.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { BoundedMap } from "../../../internal/util/bounded_map.ts";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import { type Durations, MIN_RUNS, type Runs, slowAmong } from "./durations.ts";
import type { KeyRoom } from "./key_room.ts";
import { type Key, MAX_KEYS, type Turns } from "./turns.ts";

/** A slot that goes to a slow key by mistake is gone for long. So a key counts as waiting for so many rounds. */
const WAITING_ROUNDS = 8;

/** A turn counts as at least so many milliseconds, because its release takes time too. */
const MIN_TURN_MS = 10;

/**
 * Each skip writes an entry again, and each quick start needs one for every slow key. So skips have a budget, which
 * grows with time and with each release. Without it, slow keys take their turns.
 */
const SKIPS_PER_SECOND = 100;
const SKIPS_PER_RELEASE = 2;
const MAX_SAVED_SKIPS = 1_000;
/** A large entry counts as one skip for so many bytes. */
const SKIP_BYTES = 16_384;

/** The shares of one worker's slots, as of its last claim. */
export class Shares {
  readonly #clock: Clock;
  readonly #worker: CompanionWorker;
  readonly #durations: Durations | undefined;
  /** The number of turns that each key has skipped in a row. */
  readonly #skipped: Map<Key, number> = new BoundedMap(MAX_KEYS);
  #slow: ReadonlyMap<Key, Runs> = new Map();
  #waitingKeys = 1;
  #quickMs: number = MIN_TURN_MS;
  #budget: number = MAX_SAVED_SKIPS;
  #judgedAtMs = -Infinity;

  /** @param durations Absent without the option `fair`. No key is slow then. */
  constructor(clock: Clock, worker: CompanionWorker, durations: Durations | undefined) {
    this.#clock = clock;
    this.#worker = worker;
    this.#durations = durations;
  }

  /** True once a key could be slow. */
  get mayDiffer(): boolean {
    return this.#durations?.hasLongRuns === true;
  }

  get hasSlowKeys(): boolean {
    return this.#slow.size > 0;
  }

  /** Finds the slow keys. A key at its cap could not use their slots, so nobody is slow beside it. */
  judge(turns: Turns, room: KeyRoom): void {
    if (!this.mayDiffer) return;
    const nowMs = this.#clock.elapsed();
    this.#earn((nowMs - this.#judgedAtMs) / 1_000 * SKIPS_PER_SECOND);
    this.#judgedAtMs = nowMs;
    const all = this.#durations!.of(turns.keys(WAITING_ROUNDS), this.#worker.deliveries(), nowMs);
    let quick: Runs | undefined;
    for (const [key, runs] of all) {
      if (runs.count === 0 || !room.has(key)) continue;
      if (quick === undefined || cautiousMsOf(runs) < cautiousMsOf(quick)) quick = runs;
    }
    this.#slow = quick ? slowAmong(all, quick) : new Map();
    this.#quickMs = Math.max(MIN_TURN_MS, quick?.meanMs ?? 0);
    this.#waitingKeys = all.size;
  }

  /** Returns true when a key with so many messages in the worker must leave the next slot to others. */
  mustYield(key: Key, count: number): boolean {
    const runs = this.#slow.get(key);
    if (runs === undefined || this.#budget < 1) return false;
    const share = this.#worker.options.flow.concurrency / this.#waitingKeys / runs.slots;
    if (count >= share) return true;
    if (count + 1 <= share) return false;
    // A key with one long job and many short ones would wait as if all were long.
    if (count === 0 && runs.slowInARow < MIN_RUNS) return false;
    if (count === 0 && this.#hasBeenIdleFor(share, runs)) return false;
    // A fraction of a slot is left. The key gets the slot when the quick key has run as long as one of its jobs.
    return (this.#skipped.get(key) ?? 0) + 1 < runs.meanMs / this.#quickMs;
  }

  /** With a share of a quarter of a slot, a key is due again when it has been idle for three of its runs. */
  #hasBeenIdleFor(share: number, { meanMs, slots, endedAtMs }: Runs): boolean {
    const runMs = meanMs / slots;
    const idleMs = this.#clock.elapsed() - endedAtMs;
    return runMs <= share * (runMs + idleMs);
  }

  /** Returns the number of entries that will probably be skipped before so many are released. */
  skipsBefore(releases: number): number {
    const skipping = [...this.#slow.keys()].filter((key) => this.#skipped.has(key)).length;
    const skips = releases * skipping / Math.max(1, this.#waitingKeys - skipping);
    return Math.max(0, Math.floor(Math.min(skips, this.#budget)));
  }

  skipped(key: Key, bytes: number): void {
    this.#skipped.set(key, (this.#skipped.get(key) ?? 0) + 1);
    this.spend(bytes);
  }

  released(key: Key): void {
    this.#skipped.delete(key);
    this.#earn(SKIPS_PER_RELEASE);
  }

  /** Pays for an entry that goes back into the line. */
  spend(bytes: number): void {
    this.#budget = Math.max(-MAX_SAVED_SKIPS, this.#budget - Math.ceil(bytes / SKIP_BYTES));
  }

  #earn(skips: number): void {
    this.#budget = Math.min(MAX_SAVED_SKIPS, this.#budget + skips);
  }
}

/** Of two keys that are about as quick, the one with more runs is the better evidence. */
function cautiousMsOf({ meanMs, count }: Runs): number {
  return Math.max(MIN_TURN_MS, meanMs) * (1 + MIN_RUNS / count);
}
