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

import type { Clock } from "../../../core/clock.ts";
import { orUndefined } from "../../../core/thrown.ts";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import { NO_HEADERS } from "../../../transports/kit/rules.ts";
import type { StoredTimer } from "../store/store.ts";
import { decodeTimer, type Timer } from "../timers/timer.ts";
import type { Demand } from "./demand.ts";
import type { KeyRoom } from "./key_room.ts";
import { type Line, MAX_BATCH_SIZE, type Placement } from "./line.ts";
import { Returns } from "./returns.ts";
import { Shelves } from "./shelves.ts";
import { type Key, Turns } from "./turns.ts";

/** A claim of this size is cheap and may find new keys, so caps never shrink a claim below it. */
const SMALL_CLAIM_SIZE = 20;

/** After a costly claim, the next waits up to this fraction of the quickest key's mean run. */
const GAP_FRACTION = 1 / 20;

interface ClaimedEntry {
  readonly entry: StoredTimer;
  readonly message: Timer["message"];
  /** Undefined unless keys are capped or may be slow. */
  readonly key: Key;
}

/** The entries of one claim, grouped by what the feeder should do with them. */
export interface Picked {
  readonly toRelease: ClaimedEntry[];
  /** Entries whose key may not run now, and that go behind its backlog. */
  readonly skipped: ClaimedEntry[];
  /** Entries of capped keys, each with its shelf or its round. */
  readonly placed: Placement[];
  /** Entries claimed to allow for skips that did not happen. They keep their turns. */
  readonly spare: ClaimedEntry[];
  readonly unreadable: StoredTimer[];
  /** True if the claim met a full key, found no new key, and no recent key was running low. */
  readonly isFutile: boolean;
}

export class Picker {
  readonly turns: Turns = new Turns();
  readonly returns: Returns = new Returns();
  readonly #shelves: Shelves;
  readonly #line: Line;
  readonly #demand: Demand;
  readonly #worker: CompanionWorker;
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

  constructor(
    { line, demand, worker }: { line: Line; demand: Demand; worker: CompanionWorker },
    clock: Clock,
  ) {
    this.#line = line;
    this.#demand = demand;
    this.#worker = worker;
    const keyOf = (entry: StoredTimer): Key => keyOfEntry(entry, worker);
    this.#shelves = new Shelves({ line, demand, turns: this.turns, clock, keyOf });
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
    return this.turns.keys().some((key) => room.runsLow(key)) || this.#shelves.hasWork(room);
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
    const { shares } = this.#demand;
    await this.#shelves.restore(() => this.#demand.keyRoom(this.#inTransitKeys), max);
    // After meeting full keys, claim a whole round (up to `MAX_BATCH_SIZE`) to reach the other keys.
    const minSize = this.#fullKeySkips > 0 ? Math.round(this.turns.roundSize) : 0;
    const sizeWithSkips = max + shares.skipsBefore(max);
    const usefulSize = Math.min(sizeWithSkips, this.#maxUsefulClaim());
    const size = Math.max(usefulSize, minSize);
    this.#wasCostly = false;
    this.#wasFutile = false;
    this.#fullKeySkips = 0;
    this.turns.beginClaim();
    const entries = await this.#line.claim(Math.min(size, MAX_BATCH_SIZE));
    if (!this.#line.hasRounds) this.#shelves.onRoundsDrained();
    const { filtersReleases } = this.#demand;
    const decoded: ClaimedEntry[] = [];
    const unreadable: StoredTimer[] = [];
    for (const entry of entries) {
      const message = orUndefined(() => decodeTimer(entry.data).message);
      if (message === undefined) {
        unreadable.push(entry);
      } else {
        const key = filtersReleases ? keyOfMessage(message, this.#worker) : undefined;
        decoded.push({ entry, message, key });
      }
    }
    const picked = filtersReleases
      ? this.#pick(decoded, max)
      : { toRelease: decoded, skipped: [], placed: [], spare: [], isFutile: false };
    // A claim does not reach the shelves, so an empty claim does not prove that the line is empty.
    const isLineEmpty = entries.length === 0 && !this.#line.hasOnlyShelved;
    return isLineEmpty ? undefined : { ...picked, unreadable };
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
    const newKeys = this.turns.recordClaim(decoded.map(({ key }) => key), !this.#line.hasRounds);
    shares.findSlowKeys(this.turns, room, this.#shelves.keys);
    const groups = this.#sortOut(decoded, max, room);
    const releaseCount = groups.toRelease.length;
    // One new key suggests that more follow, so the feeder should keep claiming. But `turns`
    // reports a key with few entries as new again and again, so count each key only once.
    const hasNewKey = newKeys.some((key) => !this.#alreadyReportedKeys.has(key));
    for (const key of newKeys) this.#alreadyReportedKeys.add(key);
    if (releaseCount > 0) this.#alreadyReportedKeys.clear();
    const wasMostlyFullKeys = this.#fullKeySkips > Math.max(SMALL_CLAIM_SIZE, releaseCount);
    this.#wasCostly = wasMostlyFullKeys && !hasNewKey;
    const hasMetFullKeys = this.#fullKeySkips > 0 || this.#line.hasOnlyShelved;
    this.#wasFutile = hasMetFullKeys && !hasNewKey && !this.anyKeyRunsLow(room);
    if (this.#demand.hasCap) {
      // A later entry replaces an earlier one, so the map ends up with each key's last message.
      const lastMessageByKey = new Map(decoded.map(({ key, message }) => [key, message]));
      for (const [key, { body }] of lastMessageByKey) this.returns.recordClaim(key, body);
    }
    return { ...groups, isFutile: this.#wasFutile };
  }

  /** Decides for each claimed entry whether it is released now, and otherwise where it waits. */
  #sortOut(
    decoded: readonly ClaimedEntry[],
    max: number,
    room: KeyRoom,
  ): Omit<Picked, "unreadable" | "isFutile"> {
    const { shares } = this.#demand;
    const toRelease: ClaimedEntry[] = [];
    const skipped: ClaimedEntry[] = [];
    const placed: Placement[] = [];
    const spare: ClaimedEntry[] = [];
    const hasOneKey = decoded.every(({ key }) => key === decoded[0]!.key);
    const turnCounts = new Map<Key, number>();
    /** Counts a turn of the key, and returns how many turns it has had before in this claim. */
    const takeTurn = (key: Key): number => {
      const count = turnCounts.get(key) ?? 0;
      turnCounts.set(key, count + 1);
      return count;
    };
    const skip = (candidate: ClaimedEntry): void => {
      // A shelf keeps an entry from hiding other keys. If the claim contains only one key, and has
      // released some of its entries, the rest hide no other key and can stay at the front.
      const hasServedOnlyKey = hasOneKey && toRelease.length > 0;
      const mayStayInFront = hasServedOnlyKey && !this.#shelves.isBehindShelf(candidate);
      if (!this.#shelves.accepts(candidate)) skipped.push(candidate);
      else if (mayStayInFront) spare.push(candidate);
      else placed.push([candidate.entry, this.#shelves.add(candidate)]);
    };
    for (const candidate of decoded) {
      const { key, entry: { data } } = candidate;
      if (!room.hasRoomFor(key)) {
        this.#fullKeySkips++;
        skip(candidate);
      } else if (shares.mustYield(key, room.countOf(key))) {
        shares.recordSkip(key, data.length);
        skip(candidate);
      } else if (this.#shelves.isBehindShelf(candidate)) {
        skip(candidate);
      } else if (toRelease.length === max) {
        // The entry could run, but enough have been picked, so it is written back.
        shares.spend(data.length);
        if (hasOneKey || !this.#demand.hasCap) {
          spare.push(candidate);
        } else {
          // Each entry of a capped key gets a round of its own again, starting just before the
          // head. If they shared one round, the oldest would go first, and a new key would have to
          // wait for them all.
          const roundBeforeHead = this.#line.rounds.head - 1;
          placed.push([candidate.entry, roundBeforeHead + takeTurn(key)]);
        }
      } else {
        shares.recordRelease(key);
        takeTurn(key);
        room.add(key);
        this.#inTransitKeys.push(key);
        toRelease.push(candidate);
      }
    }
    return { toRelease, skipped, placed, spare };
  }
}

/** Returns an entry's key, or undefined if it has none or cannot be decoded. */
export function keyOfEntry({ data }: StoredTimer, worker: CompanionWorker): Key {
  const message = orUndefined(() => decodeTimer(data).message);
  return message && keyOfMessage(message, worker);
}

function keyOfMessage(message: Timer["message"], worker: CompanionWorker): Key {
  const { body, headers = NO_HEADERS, key = null } = message;
  return worker.keyOf({ queue: worker.options.queue, body, headers, key, counting: {} })?.key;
}
