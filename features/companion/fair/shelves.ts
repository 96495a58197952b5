/**
 * Keeps a capped key's entries in order in a fair queue's _line_.
 *
 * The store cannot filter by key, so a claim also takes entries whose key may not run now. Behind
 * their key's backlog they would be out of order, and at the front they would hide other keys. So:
 *
 * 1. Such an entry goes on its key's _shelf_, a part of the line that no claim reaches.
 * 2. So does every later entry of that key, because it must not overtake the shelf.
 * 3. When the worker runs low on the key, it _restores_ the shelf's first entries: they go back into
 *    the rounds, one in each, and take their turns like any others.
 * 4. A periodic _survey_ finds the shelves that other workers have filled.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import type { StoredTimer } from "../store/store.ts";
import type { Demand } from "./demand.ts";
import type { KeyRoom } from "./key_room.ts";
import { type Line, MAX_BATCH_BYTES, MAX_BATCH_SIZE, type Placement } from "./line.ts";
import { FIRST_SHELF, isOrderedId, shelfOf } from "./shelf_format.ts";
import type { Key, Turns } from "./turns.ts";

/** A worker without a cap fills no shelf, and only has to empty those that others have left. */
const SURVEY_INTERVAL_MS = { withCap: 1_000, withoutCap: 30_000 } as const;
/** A survey takes a call for each shelf, so each shelf adds this much to the interval. */
const SURVEY_MS_PER_SHELF = 50;
/** A survey continues at the next release after this many calls, so that it delays none for long. */
const MAX_SURVEY_CALLS = 4;
/** One call can find several shelves, if they are short. */
const SURVEY_PAGE = { max: 20, maxBytes: 16_384 } as const;

/** The maximum number of shelves that one release reads. */
const MAX_SHELVES_PER_RESTORE = 20;

/** What a worker knows of one shelf. Other workers may have changed the shelf since. */
interface Shelf {
  /** Undefined in a worker without a cap, for which all keys are alike. */
  readonly key: Key;
  firstId: string;
  /** The value of `Rounds.passed` at which the restored entries have had their turns. */
  nextTurn: number;
}

export interface KeyedEntry {
  readonly entry: StoredTimer;
  readonly key: Key;
}

export interface ShelvesSetup {
  readonly line: Line;
  readonly demand: Demand;
  readonly turns: Turns;
  readonly clock: Clock;
  keyOf(entry: StoredTimer): Key;
}

/** One subscription's view of the shelves. Its async methods reject like `StoreCalls.call`. */
export class Shelves {
  readonly #line: Line;
  readonly #demand: Demand;
  readonly #turns: Turns;
  readonly #clock: Clock;
  readonly #keyOf: (entry: StoredTimer) => Key;
  /**
   * The known shelves by _position_, which is the `dueAtMs` that a shelf's entries share. The shelf
   * that was restored longest ago is first.
   */
  readonly #shelves: Map<number, Shelf> = new Map();
  /** Where the survey in progress continues, or undefined between surveys. */
  #surveyFrom: number | undefined;
  /** By `Clock.elapsed`. */
  #surveyedAtMs: number;

  constructor({ line, demand, turns, clock, keyOf }: ShelvesSetup) {
    this.#line = line;
    this.#demand = demand;
    this.#turns = turns;
    this.#clock = clock;
    this.#keyOf = keyOf;
    this.#surveyedAtMs = demand.hasCap ? -Infinity : clock.elapsed();
  }

  get keys(): Key[] {
    return [...this.#shelves.values()].map(({ key }) => key);
  }

  /** Returns true if a claimed entry that is not released goes on its key's shelf. */
  accepts({ entry, key }: KeyedEntry): boolean {
    return this.#demand.hasCap && key !== undefined && isOrderedId(entry.id);
  }

  /** Returns true if the key has an older entry on its shelf. */
  isBehindShelf(claimed: KeyedEntry): boolean {
    if (this.#shelves.size === 0 || !this.accepts(claimed)) return false;
    const shelf = this.#shelves.get(shelfOf(claimed.key!));
    return shelf !== undefined && claimed.entry.id > shelf.firstId;
  }

  /** Notes that a claimed entry is about to be shelved, and returns the shelf's `dueAtMs`. */
  add({ entry: { id }, key }: KeyedEntry): number {
    const position = shelfOf(key!);
    const shelf = this.#shelves.get(position);
    if (shelf === undefined || id < shelf.firstId) {
      this.#shelves.set(position, { key, firstId: id, nextTurn: this.#line.rounds.passed });
    }
    return position;
  }

  /** Returns true if the next release would find a shelf, or restore entries from one. */
  hasWork(room: KeyRoom): boolean {
    return this.#surveyFrom !== undefined || this.#mayHaveUnknownShelf ||
      this.#shelves.values().some((shelf) => this.#isWanted(shelf, room));
  }

  /**
   * Restores as many entries as each key has room for.
   *
   * @param max The number of entries to restore if keys have no cap.
   */
  async restore(keyRoom: () => KeyRoom, max: number): Promise<void> {
    await this.#surveyIfDue();
    if (this.#shelves.size === 0) return;
    const room = keyRoom();
    const countByPosition = new Map<number, number>();
    const countWithoutCap = Math.ceil(max / Math.min(this.#shelves.size, MAX_SHELVES_PER_RESTORE));
    let totalCount = 0;
    for (const [position, shelf] of this.#shelves) {
      if (countByPosition.size === MAX_SHELVES_PER_RESTORE || totalCount >= MAX_BATCH_SIZE) break;
      this.#skipTurnsOfSlowKey(shelf, room);
      if (!this.#isWanted(shelf, room)) continue;
      const count = shelf.key === undefined ? countWithoutCap : this.#takeRoom(shelf.key, room);
      countByPosition.set(position, count);
      totalCount += count;
    }
    const maxBytes = Math.ceil(MAX_BATCH_BYTES / countByPosition.size);
    const batches = await Promise.all(
      [...countByPosition].map(([position, count]) =>
        this.#takeFirstEntries(position, count, maxBytes)
      ),
    );
    const { head, passed } = this.#line.rounds;
    const restored = batches.filter((batch) => batch !== undefined);
    const keys = restored.map(({ shelf }) => shelf.key);
    // A key that is alone has nobody to take turns with, so one round serves all its entries. Each
    // further round would only bring one of its later entries to the shelf.
    const isAlone = new Set([...keys, ...this.#turns.keys()]).size === 1;
    // Among other keys, it begins in the next round, because it may have had its turn in this one.
    const roundsAhead = (index: number): number => isAlone ? 0 : index + 1;
    const placements: Placement[] = [];
    for (const { shelf, entries } of restored) {
      const lastEntryTurn = passed + roundsAhead(entries.length - 1);
      shelf.nextTurn = lastEntryTurn + 1;
      placements.push(...entries.map((entry, i) => [entry, head + roundsAhead(i)] as const));
    }
    // The new version stops a slower worker from restoring an entry that is already claimed.
    await this.#line.putBack(placements, true);
    if (this.#demand.hasCap) this.#turns.recordAdded(keys);
  }

  /** Called when a claim has left the rounds empty, so that no restored entry awaits its turn. */
  onRoundsDrained(): void {
    const { hasWaiting, rounds: { passed } } = this.#line;
    if (!hasWaiting) this.#shelves.clear();
    for (const shelf of this.#shelves.values()) shelf.nextTurn = Math.min(shelf.nextTurn, passed);
  }

  #isWanted({ key, nextTurn }: Shelf, room: KeyRoom): boolean {
    return nextTurn <= this.#line.rounds.passed && room.runsLow(key) &&
      !this.#demand.shares.mustYield(key, room.countOf(key));
  }

  /** A slow key earns a slot by the turns that it skips, and on a shelf it skips one each round. */
  #skipTurnsOfSlowKey(shelf: Shelf, room: KeyRoom): void {
    const { shares } = this.#demand;
    if (!shares.mustYield(shelf.key, room.countOf(shelf.key))) return;
    for (; shelf.nextTurn < this.#line.rounds.passed; shelf.nextTurn++) {
      shares.recordSkip(shelf.key, 0);
    }
  }

  /** Returns how many more messages the worker would accept of a key, and counts them in `room`. */
  #takeRoom(key: Key, room: KeyRoom): number {
    const { shares } = this.#demand;
    let count = 0;
    while (room.hasRoomFor(key) && !shares.mustYield(key, room.countOf(key))) {
      room.add(key);
      if (++count === MAX_BATCH_SIZE) break;
    }
    return count;
  }

  /** Reads a shelf's first entries, and updates what is known of the rest. */
  async #takeFirstEntries(
    position: number,
    count: number,
    maxBytes: number,
  ): Promise<{ shelf: Shelf; entries: StoredTimer[] } | undefined> {
    const shelf = this.#shelves.get(position)!;
    // One extra entry shows whether any remain on the shelf, and which of them is first.
    const page = await this.#line.listShelved(position, { max: count + 1, maxBytes });
    // The page may continue into the following shelves.
    const entries = page.filter(({ dueAtMs }) => dueAtMs === position);
    // If entries remain, the shelf is added again below, which moves it to the end of the map.
    this.#shelves.delete(position);
    if (entries.length === 0) return undefined;
    const isCutShort = page.reduce((sum, { data }) => sum + data.length, 0) >= maxBytes;
    shelf.firstId = entries.at(-1)!.id;
    const mayHaveMore = entries.length > count || isCutShort;
    if (mayHaveMore) this.#shelves.set(position, shelf);
    return { shelf, entries: entries.slice(0, count) };
  }

  get #mayHaveUnknownShelf(): boolean {
    return this.#line.hasOnlyShelved && this.#shelves.size === 0;
  }

  async #surveyIfDue(): Promise<void> {
    const intervalMs = SURVEY_INTERVAL_MS[this.#demand.hasCap ? "withCap" : "withoutCap"] +
      SURVEY_MS_PER_SHELF * this.#shelves.size;
    const isDue = this.#clock.elapsed() >= this.#surveyedAtMs + intervalMs;
    if (isDue || this.#mayHaveUnknownShelf) this.#surveyFrom ??= FIRST_SHELF;
    for (let calls = 0; calls < MAX_SURVEY_CALLS && this.#surveyFrom !== undefined; calls++) {
      const page = await this.#line.listShelved(this.#surveyFrom, SURVEY_PAGE);
      for (const [position, [first]] of Map.groupBy(page, ({ dueAtMs }) => dueAtMs)) {
        const key = this.#demand.hasCap ? this.#keyOf(first!) : undefined;
        const nextTurn = this.#shelves.get(position)?.nextTurn ?? this.#line.rounds.passed;
        this.#shelves.set(position, { key, firstId: first!.id, nextTurn });
      }
      this.#surveyFrom = page.length > 0 ? page.at(-1)!.dueAtMs + 1 : undefined;
      this.#surveyedAtMs = this.#clock.elapsed();
    }
  }
}
