/**
 * Decides for each entry of one claim (`picker.ts`) whether it is released now, and otherwise where
 * it waits in the line.
 *
 * @module
 */

import type { StoredTimer } from "../store/store.ts";
import type { Timer } from "../timers/timer.ts";
import type { Demand } from "./demand.ts";
import type { KeyRoom } from "./key_room.ts";
import type { Placement } from "./line.ts";
import type { Rounds } from "./rounds.ts";
import type { Shelves } from "./shelves.ts";
import type { Key } from "./turns.ts";

export interface ClaimedEntry {
  readonly entry: StoredTimer;
  readonly message: Timer["message"];
  /** Undefined unless keys are capped or may be slow. */
  readonly key: Key;
}

export interface Groups {
  readonly toRelease: ClaimedEntry[];
  /** Entries whose key may not run now, and that go behind its backlog. */
  readonly skipped: ClaimedEntry[];
  /** Entries of capped keys, each with its shelf or its round. */
  readonly placed: Placement[];
  /** Entries claimed to allow for skips that did not happen. They keep their turns. */
  readonly spare: ClaimedEntry[];
}

interface SortSetup {
  readonly demand: Demand;
  readonly rounds: Rounds;
  readonly shelves: Shelves;
  /** Each released entry is added to it. */
  readonly room: KeyRoom;
  /** The most entries to release. */
  readonly max: number;
}

type Verdict =
  | "release"
  /** The key is at its cap, with no more room to wait in the worker. */
  | "keyIsFull"
  /** The key is slow, and already has its share of the handler slots. */
  | "keyMustYield"
  /** The key has an older entry on its shelf. */
  | "behindShelf"
  /** The entry could run, but enough have been picked. */
  | "surplus";

/** Sorts the entries in order. It updates the setup's `room`, its `shelves` and `demand.shares`. */
export function sortClaim(
  entries: readonly ClaimedEntry[],
  setup: SortSetup,
): { readonly groups: Groups; readonly fullKeySkips: number } {
  const sorter = new ClaimSorter(setup, entries.every(({ key }) => key === entries[0]!.key));
  let fullKeySkips = 0;
  for (const claimed of entries) {
    const verdict = sorter.judge(claimed);
    if (verdict === "keyIsFull") fullKeySkips++;
    sorter.apply(verdict, claimed);
  }
  return { groups: sorter.groups, fullKeySkips };
}

class ClaimSorter {
  readonly groups: Groups = { toRelease: [], skipped: [], placed: [], spare: [] };
  readonly #setup: SortSetup;
  readonly #hasOneKey: boolean;
  /** How many turns each key has had in this claim. */
  readonly #turnCounts: Map<Key, number> = new Map();

  constructor(setup: SortSetup, hasOneKey: boolean) {
    this.#setup = setup;
    this.#hasOneKey = hasOneKey;
  }

  judge(claimed: ClaimedEntry): Verdict {
    const { demand, shelves, room, max } = this.#setup;
    const { key } = claimed;
    if (!room.hasRoomFor(key)) return "keyIsFull";
    if (demand.shares.mustYield(key, room.countOf(key))) return "keyMustYield";
    if (shelves.isBehindShelf(claimed)) return "behindShelf";
    return this.groups.toRelease.length === max ? "surplus" : "release";
  }

  apply(verdict: Verdict, claimed: ClaimedEntry): void {
    const { demand: { shares }, room } = this.#setup;
    const { key, entry: { data } } = claimed;
    switch (verdict) {
      case "release":
        shares.recordRelease(key);
        this.#takeTurn(key);
        room.add(key);
        this.groups.toRelease.push(claimed);
        return;
      case "surplus":
        shares.spend(data.length);
        return this.#keepTurn(claimed);
      case "keyMustYield":
        shares.recordSkip(key, data.length);
        return this.#skip(claimed);
      case "keyIsFull":
      case "behindShelf":
        return this.#skip(claimed);
    }
  }

  #skip(claimed: ClaimedEntry): void {
    const { shelves } = this.#setup;
    const { toRelease, skipped, spare, placed } = this.groups;
    // A shelf keeps an entry from hiding other keys. If the claim contains only one key, and has
    // released some of its entries, the rest hide no other key and can stay at the front.
    const hasServedOnlyKey = this.#hasOneKey && toRelease.length > 0;
    const mayStayInFront = hasServedOnlyKey && !shelves.isBehindShelf(claimed);
    if (!shelves.accepts(claimed)) skipped.push(claimed);
    else if (mayStayInFront) spare.push(claimed);
    else placed.push([claimed.entry, shelves.add(claimed)]);
  }

  #keepTurn(claimed: ClaimedEntry): void {
    const { demand, rounds } = this.#setup;
    if (this.#hasOneKey || !demand.hasCap) {
      this.groups.spare.push(claimed);
      return;
    }
    // Each entry of a capped key gets a round of its own again, starting just before the head. If
    // they shared one round, the oldest would go first, and a new key would have to wait for them
    // all.
    const roundBeforeHead = rounds.head - 1;
    this.groups.placed.push([claimed.entry, roundBeforeHead + this.#takeTurn(claimed.key)]);
  }

  /** Counts a turn of the key, and returns how many turns it has had before in this claim. */
  #takeTurn(key: Key): number {
    const count = this.#turnCounts.get(key) ?? 0;
    this.#turnCounts.set(key, count + 1);
    return count;
  }
}
