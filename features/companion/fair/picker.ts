/**
 * Claims entries from a fair queue's _line_ (its stored backlog), and picks those that `Feeder`
 * should _release_ to the broker. The line is ordered in _rounds_, with about one entry per key.
 *
 * An entry is _skipped_ if its key is _full_ (at its cap `perKey`, with no more room to wait in the
 * worker), or is slow and already has its share of the handler slots. The store cannot filter by
 * key, so a skipped entry must be claimed and written back. The picker therefore sizes each claim
 * to allow for skips, and tells the feeder when claiming again would be wasteful.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import type { CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import { NO_HEADERS } from "../../../transports/kit/rules.ts";
import type { StoredTimer } from "../store/store.ts";
import { decodeTimer, type Timer } from "../timers/timer.ts";
import type { Demand } from "./demand.ts";
import { KeptEntries, SMALL_CLAIM_SIZE } from "./kept_entries.ts";
import type { KeyRoom } from "./key_room.ts";
import { type Line, MAX_BATCH_SIZE } from "./line.ts";
import { Returns } from "./returns.ts";
import { type Key, Turns } from "./turns.ts";

/** After a costly claim, the next waits up to this fraction of the quickest key's mean run. */
const GAP_FRACTION = 1 / 20;

interface ClaimedEntry {
  readonly entry: StoredTimer;
  readonly message: Timer["message"];
  /** Undefined unless keys are capped or may be slow. */
  readonly key: Key;
}

/** An entry of the line, and the number of entries up to it. */
interface SearchPosition {
  readonly after: StoredTimer;
  readonly depth: number;
}

/** The entries of one claim, grouped by what the feeder should do with them. */
export interface Picked {
  /** Entries to release now. */
  readonly toRelease: ClaimedEntry[];
  /** Entries whose key is full, or is slow and has its share of the slots. */
  readonly skipped: ClaimedEntry[];
  /** Entries claimed to allow for skips that did not happen. They keep their turns. */
  readonly spare: ClaimedEntry[];
  /** Entries that go back to the front of the line, in order. See `kept_entries.ts`. */
  readonly kept: ClaimedEntry[];
  readonly unreadable: StoredTimer[];
  /** True if the claim met a full key, found no new key, and no recent key was running low. */
  readonly isFutile: boolean;
}

/** Picks entries for one subscription. */
export class Picker {
  readonly turns: Turns = new Turns();
  readonly returns: Returns = new Returns();
  readonly #line: Line;
  readonly #demand: Demand;
  readonly #worker: CompanionWorker;
  readonly #kept: KeptEntries = new KeptEntries();
  /** Where the search for hidden keys continues. */
  #search: SearchPosition | undefined;
  /** True if the last claim did not reach a key that runs low, as when others have kept entries. */
  #hasMissedKey = false;
  /** The keys of the last claim. */
  #claimedKeys: ReadonlySet<Key> = new Set();
  /** The key of each released message that may still be on its way to the worker, oldest first. */
  readonly #inTransitKeys: Key[] = [];
  /** The keys that `turns` has reported as new since an entry was last released. */
  readonly #alreadyReportedKeys: Set<Key> = new Set();
  /** The number of entries that the last claim skipped because their keys were full. */
  #fullKeySkips = 0;
  /** True if the last claim consisted mostly of full keys, and found no new key. */
  #wasCostly = false;
  /** The last claim's `isFutile`. */
  #wasFutile = false;

  constructor({ line, demand, worker }: { line: Line; demand: Demand; worker: CompanionWorker }) {
    this.#line = line;
    this.#demand = demand;
    this.#worker = worker;
  }

  /** Records that only the last `count` released messages can still arrive. */
  expectOnly(count: number): void {
    this.#inTransitKeys.splice(0, this.#inTransitKeys.length - count);
  }

  /** Cancels the wait of `gapMs`, because other consumers got messages that this worker needs. */
  cancelGap(): void {
    this.#wasCostly = false;
  }

  /** Returns true if the worker needs more messages of a key that seems to have entries waiting. */
  anyKeyRunsLow(room: KeyRoom = this.#demand.keyRoom(this.#inTransitKeys)): boolean {
    return this.turns.keys().some((key) => room.runsLow(key));
  }

  /**
   * Returns the minimum time between the last claim and the next. When many keys are full, finding
   * the key whose job has finished means claiming and writing back a whole round. Waiting lets one
   * such pass serve several keys. The time is 0 if any key's handlers may be quick.
   */
  gapMs(): number {
    if (!this.#wasCostly || this.#inTransitKeys.length > 0) return 0;
    const claimsInRound = Math.max(1, this.turns.roundSize / MAX_BATCH_SIZE);
    return this.#demand.quickestMsOf(this.turns.keys()) * GAP_FRACTION / claimsInRound;
  }

  /** Claims enough entries to release up to `max`. Returns undefined if none is waiting. */
  async claim(max: number): Promise<Picked | undefined> {
    const isStuck = this.#wasFutile && !this.#kept.isEmpty && !this.anyKeyRunsLow();
    if (this.#hasMissedKey) await this.#searchForHiddenKey(MAX_BATCH_SIZE, undefined);
    else if (isStuck) await this.#searchForHiddenKey(Math.max(max, SMALL_CLAIM_SIZE), this.#search);
    this.#hasMissedKey = false;
    const size = this.#claimSize(max);
    this.#wasCostly = false;
    this.#wasFutile = false;
    this.#fullKeySkips = 0;
    this.turns.beginClaim();
    const entries = await this.#line.claim(Math.min(size, MAX_BATCH_SIZE));
    const { filtersReleases } = this.#demand;
    const decoded: ClaimedEntry[] = [];
    const unreadable: StoredTimer[] = [];
    for (const entry of entries) {
      const message = orUndefined(() => decodeTimer(entry.data).message);
      if (message === undefined) {
        unreadable.push(entry);
      } else {
        const key = filtersReleases ? this.#keyOf(message) : undefined;
        decoded.push({ entry, message, key });
      }
    }
    const picked = filtersReleases
      ? this.#pick(decoded, max)
      : { toRelease: decoded, skipped: [], spare: [], kept: [], isFutile: false };
    return entries.length > 0 ? { ...picked, unreadable } : undefined;
  }

  #claimSize(max: number): number {
    if (!this.#kept.isEmpty) {
      const room = this.#demand.keyRoom(this.#inTransitKeys);
      return this.#kept.claimSize(this.turns.keys(), room, max);
    }
    // After meeting full keys, claim a whole round (up to `MAX_BATCH_SIZE`) to reach the other keys.
    const minSize = this.#fullKeySkips > 0 ? Math.round(this.turns.roundSize) : 0;
    const skipCount = this.#demand.shares.skipsBefore(max);
    return Math.max(Math.min(max + skipCount, this.#maxUsefulClaim()), minSize);
  }

  /**
   * Reads the next entries of the line, without claiming them. A key's first entry can lie far from
   * the front, as after a drop of its earlier ones, and no claim would get past the kept entries.
   */
  async #searchForHiddenKey(count: number, from: SearchPosition | undefined): Promise<void> {
    const { after, depth = 0 } = from ?? {};
    const entries = await this.#line.listWaiting(count, after);
    const room = this.#demand.keyRoom(this.#inTransitKeys);
    const index = entries.findIndex(({ data }) => {
      const message = orUndefined(() => decodeTimer(data).message);
      return message === undefined || room.runsLow(this.#keyOf(message));
    });
    if (index >= 0) this.#kept.reach(depth + index + 1);
    const last = index < 0 ? entries.at(-1) : undefined;
    this.#search = last && { after: last, depth: depth + entries.length };
  }

  /**
   * Limits the size of a claim, because idle slots may request far more than capped keys can take.
   * The claim stops one round after the last key would be full. If all keys are still full after a
   * backoff, the claim is a search for other keys, and has no limit.
   */
  #maxUsefulClaim(): number {
    const keys = this.#demand.hasCap ? this.turns.keys() : [];
    if (keys.length === 0) return Infinity;
    const room = this.#demand.keyRoom(this.#inTransitKeys);
    const roundsUntilFull = Math.max(...keys.map((key) => room.remainingFor(key)));
    if (roundsUntilFull === 0 && this.#wasFutile) return Infinity;
    const roundSize = Math.max(keys.length, Math.round(this.turns.roundSize));
    return Math.max(SMALL_CLAIM_SIZE, (roundsUntilFull + 1) * roundSize);
  }

  #pick(decoded: readonly ClaimedEntry[], max: number): Omit<Picked, "unreadable"> {
    const { shares } = this.#demand;
    const room = this.#demand.keyRoom(this.#inTransitKeys);
    const newKeys = this.turns.recordClaim(decoded.map(({ key }) => key), !this.#line.hasWaiting);
    shares.findSlowKeys(this.turns, room);
    const due: ClaimedEntry[] = [];
    const skipped: ClaimedEntry[] = [];
    const spare: ClaimedEntry[] = [];
    for (const candidate of decoded) {
      const { key, entry: { data } } = candidate;
      if (!room.hasRoomFor(key)) {
        this.#fullKeySkips++;
        skipped.push(candidate);
      } else if (shares.mustYield(key, room.countOf(key))) {
        shares.recordSkip(key, data.length);
        skipped.push(candidate);
      } else if (due.length === max) {
        shares.spend(data.length);
        spare.push(candidate);
      } else {
        shares.recordRelease(key);
        room.add(key);
        this.#inTransitKeys.push(key);
        due.push(candidate);
      }
    }
    // One new key suggests that more follow, so the feeder should keep claiming. But `turns`
    // reports a key with few entries as new again and again, so count each key only once.
    const hasNewKey = newKeys.some((key) => !this.#alreadyReportedKeys.has(key));
    for (const key of newKeys) this.#alreadyReportedKeys.add(key);
    if (due.length > 0) this.#alreadyReportedKeys.clear();
    this.#wasCostly = this.#fullKeySkips > Math.max(SMALL_CLAIM_SIZE, due.length) && !hasNewKey;
    this.#wasFutile = this.#fullKeySkips > 0 && !hasNewKey && !this.anyKeyRunsLow(room);
    // A slow key must give up its turns, so only the entries of full keys are worth keeping.
    const mayKeep = skipped.length === this.#fullKeySkips &&
      (skipped.length > 0 || !this.#kept.isEmpty);
    const unreleased = mayKeep ? decoded.filter((candidate) => !due.includes(candidate)) : [];
    const rest = this.#kept.tryKeep(decoded, unreleased)
      ? { skipped: [], spare: [], kept: unreleased }
      : { skipped, spare, kept: [] };
    const lastByKey = new Map(rest.kept.length > 0 ? decoded.map((one) => [one.key, one]) : []);
    for (const [key, { message }] of lastByKey) this.returns.recordClaim(key, message.body);
    const claimedKeys = new Set(decoded.map(({ key }) => key));
    this.#hasMissedKey = rest.kept.length > 0 && this.#line.hasWaiting &&
      [...this.#claimedKeys.difference(claimedKeys)].some((key) => room.runsLow(key));
    this.#claimedKeys = claimedKeys;
    return { toRelease: due, ...rest, isFutile: this.#wasFutile && !this.#hasMissedKey };
  }

  #keyOf({ body, headers = NO_HEADERS, key = null }: Timer["message"]): Key {
    return this.#worker.keyOf({ queue: this.#line.queue, body, headers, key, counting: {} })?.key;
  }
}
