/**
 * Claims entries of a line, and picks those that are released. The others go back.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import { NO_HEADERS } from "../../../transports/kit/rules.ts";
import type { StoredTimer } from "../store/store.ts";
import { decodeTimer, type Timer } from "../timers/timer.ts";
import type { Demand } from "./demand.ts";
import type { KeyRoom } from "./key_room.ts";
import { BATCH, type Line } from "./line.ts";
import { type Key, Turns } from "./turns.ts";

/** A claim of so many entries is cheap and may find new keys, so caps do not cut it further. */
const SMALL_CLAIM = 20;

/** After a costly claim, a key may wait for this part of one of its runs. */
const GAP_SHARE = 1 / 20;

interface Claimed {
  readonly entry: StoredTimer;
  readonly message: Timer["message"];
  /** Only read where keys are capped or may be slow. */
  readonly key: Key;
}

/** What becomes of the entries of one claim. */
export interface Picked {
  readonly due: Claimed[];
  /** Their keys are at their caps, or hold their shares. */
  readonly skipped: Claimed[];
  /** They were claimed in place of skips that did not happen, and keep their turns. */
  readonly spare: Claimed[];
  readonly unreadable: StoredTimer[];
}

/** Picks for one subscription. */
export class Picker {
  readonly turns: Turns = new Turns();
  /** True when the last claim has met a full key, and no key of the last rounds has run low. */
  isFutile = false;
  readonly #line: Line;
  readonly #demand: Demand;
  readonly #worker: CompanionWorker;
  /** The keys of the released messages that may still be on their way, the newest last. */
  readonly #coming: Key[] = [];
  /** The keys that have seemed new since the last release. */
  readonly #discovered: Set<Key> = new Set();
  /** The number of entries of the last claim whose keys were full. */
  #fullSkips = 0;
  /** True when the last claim has mostly met full keys, and no new one. */
  #wasCostly = false;

  constructor({ line, demand, worker }: { line: Line; demand: Demand; worker: CompanionWorker }) {
    this.#line = line;
    this.#demand = demand;
    this.#worker = worker;
  }

  /** Notes that only the last `count` released messages can still come. */
  expectOnly(count: number): void {
    this.#coming.splice(0, this.#coming.length - count);
  }

  /** Notes that other consumers have got what was released. Its keys still lack messages here, so no gap follows. */
  missed(): void {
    this.#wasCostly = false;
  }

  /** Returns true when the worker needs more messages of a key that seems to wait in the line. */
  anyKeyRunsLow(room: KeyRoom = this.#demand.keyRoom(this.#coming)): boolean {
    return this.turns.keys().some((key) => room.runsLow(key));
  }

  /**
   * Returns the least time from the last claim to the next. Among many full keys, it takes a round of rewrites to find
   * the one whose job has ended. After a gap, one round serves several keys. A quick key allows no gap.
   */
  gapMs(): number {
    if (!this.#wasCostly || this.#coming.length > 0) return 0;
    const claimsInRound = Math.max(1, this.turns.roundSize / BATCH);
    return this.#demand.quickestMsOf(this.turns.keys()) * GAP_SHARE / claimsInRound;
  }

  /** Claims enough to release up to `max` entries. Returns undefined when none waits. */
  async claim(max: number): Promise<Picked | undefined> {
    const { shares } = this.#demand;
    const round = this.#fullSkips > 0 ? Math.round(this.turns.roundSize) : 0;
    const size = Math.max(Math.min(max + shares.skipsBefore(max), this.#usable()), round);
    this.isFutile = this.#wasCostly = false;
    this.#fullSkips = 0;
    this.turns.beginClaim();
    const entries = await this.#line.claim(Math.min(size, BATCH));
    const { countsKeys } = this.#demand;
    const [read, unreadable]: [Claimed[], StoredTimer[]] = [[], []];
    for (const entry of entries) {
      const message = orUndefined(() => decodeTimer(entry.data).message);
      if (message === undefined) unreadable.push(entry);
      else read.push({ entry, message, key: countsKeys ? this.#keyOf(message) : undefined });
    }
    const picked = countsKeys ? this.#pick(read, max) : { due: read, skipped: [], spare: [] };
    return entries.length > 0 ? { ...picked, unreadable } : undefined;
  }

  /**
   * Idle slots may ask for far more than capped keys can take. So a claim ends one round after the last key is full.
   * If all are still full after a rest, the claim is a search for other keys, and has no such bound.
   */
  #usable(): number {
    const keys = this.#demand.hasCap ? this.turns.keys() : [];
    if (keys.length === 0) return Infinity;
    const room = this.#demand.keyRoom(this.#coming);
    const rounds = Math.max(...keys.map((key) => room.leftFor(key)));
    if (rounds === 0 && this.isFutile) return Infinity;
    const roundSize = Math.max(keys.length, Math.round(this.turns.roundSize));
    return Math.max(SMALL_CLAIM, (rounds + 1) * roundSize);
  }

  #pick(read: readonly Claimed[], max: number): Omit<Picked, "unreadable"> {
    const { shares } = this.#demand;
    const room = this.#demand.keyRoom(this.#coming);
    const newKeys = this.turns.claimed(read.map(({ key }) => key), !this.#line.hasWaiting);
    shares.judge(this.turns, room);
    const [due, skipped, spare]: [Claimed[], Claimed[], Claimed[]] = [[], [], []];
    for (const one of read) {
      const { key, entry: { data } } = one;
      if (!room.has(key)) {
        this.#fullSkips++;
        skipped.push(one);
      } else if (shares.mustYield(key, room.countOf(key))) {
        shares.skipped(key, data.length);
        skipped.push(one);
      } else if (due.length === max) {
        shares.spend(data.length);
        spare.push(one);
      } else {
        shares.released(key);
        room.add(key);
        this.#coming.push(key);
        due.push(one);
      }
    }
    // Behind a new key there may be more. A key with few entries seems new again and again, and counts only once.
    const hasNewKey = newKeys.some((key) => !this.#discovered.has(key));
    for (const key of newKeys) this.#discovered.add(key);
    if (due.length > 0) this.#discovered.clear();
    this.#wasCostly = this.#fullSkips > Math.max(SMALL_CLAIM, due.length) && !hasNewKey;
    this.isFutile = this.#fullSkips > 0 && !hasNewKey && !this.anyKeyRunsLow(room);
    return { due, skipped, spare };
  }

  #keyOf({ body, headers = NO_HEADERS, key = null }: Timer["message"]): Key {
    return this.#worker.keyOf({ queue: this.#line.queue, body, headers, key, counting: {} })?.key;
  }
}
