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
import { type ClaimedEntry, type Groups, sortClaim } from "./claim_sorter.ts";
import type { Demand } from "./demand.ts";
import type { KeyRoom } from "./key_room.ts";
import { type Line, MAX_BATCH_SIZE } from "./line.ts";
import { Returns } from "./returns.ts";
import { Shelves } from "./shelves.ts";
import { type Key, Turns } from "./turns.ts";

/** A claim of this size is cheap and may find new keys, so caps never shrink a claim below it. */
const SMALL_CLAIM_SIZE = 20;

/** After a costly claim, the next waits up to this fraction of the quickest key's mean run. */
const GAP_FRACTION = 1 / 20;

/** The entries of one claim, grouped by what the feeder should do with them. */
export interface Picked extends Groups {
  readonly unreadable: StoredTimer[];
  /** True if the claim met a full key, found no new key, and no recent key was running low. */
  readonly isFutile: boolean;
}

/** What one claim has shown about the line. It sizes and paces the next claim. */
interface ClaimSummary {
  /** True if it skipped an entry because its key was full. */
  readonly hasSkippedFullKey: boolean;
  /** True if it consisted mostly of full keys, and found no new key. */
  readonly isCostly: boolean;
  /** See `Picked.isFutile`. */
  readonly isFutile: boolean;
}

/** The summary of a claim that filtered nothing, has failed, or has not finished. */
const UNREMARKABLE: ClaimSummary = { hasSkippedFullKey: false, isCostly: false, isFutile: false };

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
  #lastClaim: ClaimSummary = UNREMARKABLE;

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
    if (this.#lastClaim.isCostly) this.#lastClaim = { ...this.#lastClaim, isCostly: false };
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
    if (!this.#lastClaim.isCostly || this.#inTransitKeys.length > 0) return 0;
    const claimsInRound = Math.max(1, this.turns.roundSize / MAX_BATCH_SIZE);
    return this.#demand.quickestMsOf(this.turns.keys()) * GAP_FRACTION / claimsInRound;
  }

  /** Claims enough entries to release up to `max`. Returns undefined if none is waiting. */
  async claim(max: number): Promise<Picked | undefined> {
    await this.#shelves.restore(() => this.#demand.keyRoom(this.#inTransitKeys), max);
    const size = this.#claimSize(max);
    this.#lastClaim = UNREMARKABLE;
    this.turns.beginClaim();
    const entries = await this.#line.claim(size);
    if (!this.#line.hasRounds) this.#shelves.onRoundsDrained();
    const { filtersReleases } = this.#demand;
    const { decoded, unreadable } = this.#decode(entries, filtersReleases);
    const { groups, summary } = filtersReleases ? this.#pick(decoded, max) : pickAll(decoded);
    this.#lastClaim = summary;
    // A claim does not reach the shelves, so an empty claim does not prove that the line is empty.
    const isLineEmpty = entries.length === 0 && !this.#line.hasOnlyShelved;
    return isLineEmpty ? undefined : { ...groups, isFutile: summary.isFutile, unreadable };
  }

  /** Returns how many entries to claim in order to release `max`. */
  #claimSize(max: number): number {
    // After meeting full keys, claim a whole round (up to `MAX_BATCH_SIZE`) to reach the other keys.
    const minSize = this.#lastClaim.hasSkippedFullKey ? Math.round(this.turns.roundSize) : 0;
    const sizeWithSkips = max + this.#demand.shares.skipsBefore(max);
    const usefulSize = Math.min(sizeWithSkips, this.#maxUsefulClaim());
    return Math.min(Math.max(usefulSize, minSize), MAX_BATCH_SIZE);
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
    if (roundsUntilFull === 0 && this.#lastClaim.isFutile) return Infinity;
    const roundSize = Math.max(keys.length, Math.round(this.turns.roundSize));
    return Math.max(SMALL_CLAIM_SIZE, (roundsUntilFull + 1) * roundSize);
  }

  #decode(
    entries: readonly StoredTimer[],
    needsKeys: boolean,
  ): { decoded: ClaimedEntry[]; unreadable: StoredTimer[] } {
    const decoded: ClaimedEntry[] = [];
    const unreadable: StoredTimer[] = [];
    for (const entry of entries) {
      const message = orUndefined(() => decodeTimer(entry.data).message);
      if (message === undefined) {
        unreadable.push(entry);
      } else {
        const key = needsKeys ? keyOfMessage(message, this.#worker) : undefined;
        decoded.push({ entry, message, key });
      }
    }
    return { decoded, unreadable };
  }

  #pick(decoded: readonly ClaimedEntry[], max: number): Outcome {
    const demand = this.#demand;
    const line = this.#line;
    const room = demand.keyRoom(this.#inTransitKeys);
    const newKeys = this.turns.recordClaim(decoded.map(({ key }) => key), !line.hasRounds);
    demand.shares.findSlowKeys(this.turns, room, this.#shelves.keys);
    const setup = { demand, rounds: line.rounds, shelves: this.#shelves, room, max };
    const { groups, fullKeySkips } = sortClaim(decoded, setup);
    for (const { key } of groups.toRelease) this.#inTransitKeys.push(key);
    const releaseCount = groups.toRelease.length;
    // One new key suggests that more follow, so the feeder should keep claiming. But `turns`
    // reports a key with few entries as new again and again, so count each key only once.
    const hasNewKey = newKeys.some((key) => !this.#alreadyReportedKeys.has(key));
    for (const key of newKeys) this.#alreadyReportedKeys.add(key);
    if (releaseCount > 0) this.#alreadyReportedKeys.clear();
    const hasMetFullKeys = fullKeySkips > 0 || line.hasOnlyShelved;
    const summary = {
      hasSkippedFullKey: fullKeySkips > 0,
      isCostly: fullKeySkips > Math.max(SMALL_CLAIM_SIZE, releaseCount) && !hasNewKey,
      isFutile: hasMetFullKeys && !hasNewKey && !this.anyKeyRunsLow(room),
    };
    if (demand.hasCap) {
      // A later entry replaces an earlier one, so the map ends up with each key's last message.
      const lastMessageByKey = new Map(decoded.map(({ key, message }) => [key, message]));
      for (const [key, { body }] of lastMessageByKey) this.returns.recordClaim(key, body);
    }
    return { groups, summary };
  }
}

interface Outcome {
  readonly groups: Groups;
  readonly summary: ClaimSummary;
}

function pickAll(toRelease: ClaimedEntry[]): Outcome {
  return { groups: { toRelease, skipped: [], placed: [], spare: [] }, summary: UNREMARKABLE };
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
