/**
 * Reads and writes the _line_ of a fair queue: its backlog in the companion's store, ordered so
 * that keys (such as tenants) take turns. `Mover` _moves_ messages from the broker into the line,
 * and `Feeder` _releases_ them to the broker again.
 *
 * An entry waits in a _round_ or on a _shelf_, or is _claimed_ by a worker: see `line_position.ts`.
 * The worker then removes the entry or puts it back. If the worker dies, `recover` puts the entry
 * back after its lease has expired.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Names } from "../store/names.ts";
import type { Releaser } from "../timers/releaser.ts";
import type { CompanionStore, StoredTimer } from "../store/store.ts";
import { isUncertain, type StoreCalls } from "../store/store_calls.ts";
import type { TimerWriter } from "../timers/timer_writer.ts";
import { createEntries, hasNewId, type IncomingMessage } from "./line_entry.ts";
import {
  type Area,
  areaOf,
  CLAIMED_OFFSET,
  claimedUntil,
  hasLeaseExpired,
  LAST_ROUND,
  LAST_SHELF,
} from "./line_position.ts";
import { Rounds } from "./rounds.ts";
import { FIRST_SHELF } from "./shelf_format.ts";
import { MAX_LINE_BYTES, MAX_LINE_MESSAGES, Totals } from "./totals.ts";

/** The maximum messages and bytes of one move or release. A crash can duplicate a whole batch. */
export const MAX_BATCH_SIZE = 250;
export const MAX_BATCH_BYTES = 4_194_304;

/** The most that `listHead` reads. */
const HEAD_RANGE = { max: 500, maxBytes: 262_144 } as const;

/** How long a claim reserves its entries. */
export const LEASE_MS = 15_000;

export interface LineParts {
  readonly host: CompanionHost;
  readonly names: Names;
  readonly calls: StoreCalls;
  readonly writer: Pick<TimerWriter, "timerOf" | "nextId">;
  readonly releaser: Pick<Releaser, "withdraw" | "stored" | "unremoved" | "refusals">;
}

/** An entry, and the round or shelf that it goes to. */
export type Placement = readonly [entry: StoredTimer, dueAtMs: number];

export interface AddResult {
  /** The entry for each message, or undefined if the message was not stored. */
  readonly entries: readonly (StoredTimer | undefined)[];
  /** True if the store did not answer, so it has either all of these entries or none. */
  readonly isUncertain: boolean;
}

/** One client's access to a queue's line. Methods reject like {@linkcode StoreCalls.call}. */
export class Line {
  readonly queue: string;
  /** The queue name under which the store keeps the entries. */
  readonly name: string;
  readonly rounds: Rounds = new Rounds();
  readonly totals: Totals;
  readonly #parts: LineParts;
  /** Where the line's first entry is believed to be. */
  #front: Area | "empty" = "empty";
  #hasExpiredClaim = false;
  /** Entries that must not be released again, but that the store has not removed yet. */
  #pendingRemovals: readonly StoredTimer[] = [];
  /** The `dueAtMs` of the entries left stranded by the last claim whose reply was lost. */
  #lostClaimDueAtMs: number | undefined;
  #hasWarnedFull = false;

  constructor(parts: LineParts, queue: string) {
    this.#parts = parts;
    this.queue = queue;
    this.name = parts.names.lineOf(queue);
    this.totals = new Totals(parts.calls, parts.host.clock, this.name);
  }

  /** True while the line may have entries, including claimed entries. */
  get isActive(): boolean {
    return this.#front !== "empty";
  }

  /** True while the line may have unclaimed entries. */
  get hasWaiting(): boolean {
    return this.hasRounds || this.hasOnlyShelved;
  }

  /** True while the rounds may have entries for a claim. */
  get hasRounds(): boolean {
    return this.#front === "rounds";
  }

  /** True if the line was last seen with entries on shelves, but none in its rounds. */
  get hasOnlyShelved(): boolean {
    return this.#front === "shelves";
  }

  /** True if the line was last seen with only claimed entries, and a lease had expired. */
  get hasExpiredClaim(): boolean {
    return this.#hasExpiredClaim;
  }

  /** Assumes that the line has unclaimed entries, until the next `observe`. */
  assumeWaiting(): void {
    if (!this.hasWaiting) this.#front = "rounds";
  }

  /** Refreshes the head and the size. If the line is full, warns once and returns false. */
  async hasRoom(): Promise<boolean> {
    const { calls, host } = this.#parts;
    const { nextDueAtMs } = await calls.call(
      "read a fair queue",
      (store, signal) => store.count(this.name, signal, 1),
    );
    this.observe(nextDueAtMs);
    await this.totals.exchange(!this.isActive);
    if (!this.totals.isFull) return true;
    if (this.#hasWarnedFull) return false;
    this.#hasWarnedFull = true;
    const message = `the fair queue '${this.queue}' has reached its limit in the companion ` +
      `(${MAX_LINE_MESSAGES} messages or ${MAX_LINE_BYTES / 2 ** 20} MiB); ` +
      "until there is room, further messages run in the broker's order, without fair scheduling";
    host.emit({ level: "warn", type: "warning", code: "fairQueueFull", message });
    return false;
  }

  /** Makes a write that changes nothing, and returns true if the store's replicas confirm it. */
  areReplicasUp(): Promise<boolean> {
    const swap = { expected: { id: this.name, queue: this.name, version: "" }, timers: [] };
    return this.#parts.calls
      .call("add to a fair queue", (store, signal) => store.swap([swap], signal))
      .then(() => true, () => false);
  }

  /** Updates the state from the line's lowest `dueAtMs`. Undefined means that it is empty. */
  observe(lowestDueAt: number | undefined): void {
    const unixMs = this.#parts.host.clock.now();
    this.#front = lowestDueAt === undefined ? "empty" : areaOf(lowestDueAt);
    this.#hasExpiredClaim = this.#front === "claims" && hasLeaseExpired(lowestDueAt!, unixMs);
    this.rounds.observe(this.hasRounds ? lowestDueAt : undefined, this.isActive);
    this.#hasWarnedFull &&= this.isActive;
  }

  /** Stores messages in one atomic write. Call `hasRoom` before it, and `confirm` after it. */
  async add(messages: readonly IncomingMessage[]): Promise<AddResult> {
    const { entries, hasKeptIds } = createEntries(messages, this, this.#parts);
    let isStored: readonly boolean[];
    try {
      isStored = await this.#write(entries, hasKeptIds);
    } catch (error) {
      for (const message of messages) this.#giveBackRound(message);
      if (isUncertain(asError(error))) return { entries, isUncertain: true };
      throw error;
    }
    for (const message of messages.filter((_, index) => !isStored[index])) {
      this.#giveBackRound(message);
      message.isIdTaken = true;
    }
    const stored = entries.map((entry, index) => isStored[index] ? entry : undefined);
    return { entries: stored, isUncertain: false };
  }

  /** Returns for each entry whether it was stored. A cancelable message's id may be taken. */
  #write(entries: readonly StoredTimer[], hasCancelable: boolean): Promise<readonly boolean[]> {
    return this.#parts.calls.call("add to a fair queue", async (store, signal) => {
      if (hasCancelable) {
        return await store.swap(entries.map((one) => ({ expected: null, timers: [one] })), signal);
      }
      await store.put(entries, signal);
      return entries.map(() => true);
    });
  }

  #giveBackRound({ key, goesToFront }: IncomingMessage): void {
    if (!goesToFront) this.rounds.undo(key);
  }

  /**
   * Finds out what an uncertain `add` has stored. The write was atomic, so if any entry is found,
   * the missing entries count as stored too: they have been released in the meantime.
   *
   * If the store waits for replicas, the entries that are found may be only on the master, and a
   * failover would erase them. They are withdrawn, so that the caller keeps their originals.
   */
  async verify(entries: readonly StoredTimer[]): Promise<AddResult> {
    const { calls } = this.#parts;
    const timersInStore = await calls.call(
      "read a fair queue",
      (store, signal) => store.find(entries.map(({ id }) => id), signal),
    );
    const isInStore = ({ version }: StoredTimer, index: number): boolean =>
      timersInStore[index]?.version === version;
    const wasWritten = entries.some(isInStore);
    const stored = entries.map((entry, index) => {
      if (isInStore(entry, index)) return calls.waitsForReplicas ? undefined : entry;
      // A missing entry under a cancelable message's id proves nothing, because its swap may have
      // failed while the others succeeded.
      return wasWritten && hasNewId(entry) ? entry : undefined;
    });
    // The write may still reach the store, so schedule the removal of its entries.
    if (!wasWritten) this.withdraw(entries);
    else if (calls.waitsForReplicas) this.withdraw(entries.filter(isInStore));
    return { entries: stored, isUncertain: false };
  }

  /** Adds entries to the line's size, once they are known to replace their original messages. */
  confirm(entries: readonly StoredTimer[]): void {
    this.totals.added(entries);
    if (entries.length > 0) this.assumeWaiting();
  }

  /** Claims up to `max` entries from the head of the line, and from the shelves only on request. */
  async claim(max: number, withShelves: boolean = false): Promise<readonly StoredTimer[]> {
    const { calls, host } = this.#parts;
    // Retry the pending removals first, so that this claim cannot return those entries.
    await this.remove([]);
    const untilMs = claimedUntil(Math.floor(host.clock.now()) + LEASE_MS);
    const claim = {
      queues: [this.name],
      nowMs: withShelves ? LAST_SHELF : LAST_ROUND,
      untilMs,
      max,
      maxBytes: MAX_BATCH_BYTES,
    };
    try {
      const { timers, nextDueAtMs } = await calls.call(
        "claim from a fair queue",
        (store, signal) => store.claim(claim, signal),
      );
      this.observe(nextDueAtMs);
      return timers;
    } catch (error) {
      if (isUncertain(asError(error))) this.#lostClaimDueAtMs = untilMs;
      throw error;
    }
  }

  /** Removes these entries, and any whose removal is still pending from an earlier call. */
  async remove(entries: readonly StoredTimer[]): Promise<void> {
    const toRemove = [...this.#pendingRemovals, ...entries];
    if (toRemove.length === 0) return;
    try {
      await this.#parts.calls.call(
        "remove from a fair queue",
        (store, signal) => store.remove(toRemove, signal),
      );
      this.#pendingRemovals = this.#pendingRemovals.filter((entry) => !toRemove.includes(entry));
    } catch (error) {
      this.withdraw(entries);
      throw error;
    }
  }

  /**
   * Schedules entries for removal before the next claim. The `Releaser` also tries to remove them,
   * because it keeps running while the worker is paused.
   */
  withdraw(entries: readonly StoredTimer[]): void {
    this.#pendingRemovals = [...this.#pendingRemovals, ...entries];
    for (const entry of entries) this.#parts.releaser.withdraw(entry);
  }

  /**
   * Puts back the rest of a claim. `spare` entries keep their turns, `skipped` ones do not, and
   * `placed` ones go to the given rounds or shelves.
   */
  putBackUnreleased(
    spare: readonly { readonly entry: StoredTimer }[],
    skipped: readonly { readonly entry: StoredTimer; readonly key: string | undefined }[],
    placed: readonly Placement[],
  ): Promise<void> {
    return this.putBack([
      ...placed,
      ...spare.map(({ entry }) => [entry, this.rounds.head] as const),
      // The line is ordered in rounds, in which each key has a turn. A skipped entry goes after its
      // key's last entry. That leaves no gap, so the round at the head still contains every key.
      ...skipped.map(({ entry, key }) => [entry, this.rounds.reserveRound(key)] as const),
    ]);
  }

  /** Reads the line's first entries, in one call. */
  listHead(): Promise<readonly StoredTimer[]> {
    return this.#list(HEAD_RANGE);
  }

  #list(range: Parameters<CompanionStore["list"]>[1]): Promise<readonly StoredTimer[]> {
    return this.#parts.calls.call(
      "read a fair queue",
      (store, signal) => store.list(this.name, range, signal),
    );
  }

  /** Reads the first entries of the shelf `from` and of the shelves after it. */
  async listShelved(
    from: number,
    size: { readonly max: number; readonly maxBytes: number },
  ): Promise<StoredTimer[]> {
    const entries = await this.#list({ ...size, after: { dueAtMs: from, id: "" } });
    const shelved = entries.filter(({ dueAtMs }) => areaOf(dueAtMs) !== "claims");
    const areShelvesEmpty = from === FIRST_SHELF && shelved.length === 0;
    if (areShelvesEmpty && this.hasOnlyShelved) this.#front = "rounds";
    return shelved;
  }

  /** Moves claimed or shelved entries, each to the given round or shelf. */
  async putBack(
    placements: readonly Placement[],
    withNewVersion: boolean = false,
  ): Promise<void> {
    if (placements.length === 0) return;
    const { calls, writer } = this.#parts;
    // Unlike `postpone`, `swap` rewrites the data, but it clears the claim, so `cancel` works.
    const swaps = placements.map(([expected, dueAtMs]) => {
      const version = withNewVersion ? writer.nextId() : expected.version;
      return { expected, timers: [{ ...expected, version, dueAtMs }] };
    });
    await calls.call("postpone timers", (store, signal) => store.swap(swaps, signal, true));
    this.assumeWaiting();
  }

  /**
   * Moves entries whose lease has expired, or whose claim's reply was lost, to the front of the
   * line. Left alone, they would sort after all other entries.
   *
   * A lost claim is recognized only by the end of its lease. So this can duplicate entries that
   * another worker claimed in the same millisecond and is still publishing.
   */
  async recover(): Promise<void> {
    await this.remove([]);
    const range = {
      max: MAX_BATCH_SIZE,
      maxBytes: MAX_BATCH_BYTES,
      after: { dueAtMs: CLAIMED_OFFSET, id: "" },
    };
    const unixMs = this.#parts.host.clock.now();
    const claimed = await this.#list(range);
    const abandonedEntries = claimed.filter(({ dueAtMs }) =>
      hasLeaseExpired(dueAtMs, unixMs) || dueAtMs === this.#lostClaimDueAtMs
    );
    // Give each entry its own round, because a new key has to wait for the whole round at the head.
    const firstRound = this.rounds.head - abandonedEntries.length;
    // The new version stops a slower worker from recovering an entry that is already claimed again.
    await this.putBack(abandonedEntries.map((entry, i) => [entry, firstRound + i]), true);
  }

  /** Turns claimed entries into due timers. `Releaser` sends them, or parks and reports them. */
  async convertToTimers(entries: readonly StoredTimer[]): Promise<void> {
    if (entries.length === 0) return;
    const { calls, host, names, releaser } = this.#parts;
    const dueNow = { queue: names.of(this.queue), dueAtMs: Math.floor(host.clock.now()) };
    const timers = entries.map((entry) => ({ ...entry, ...dueNow }));
    const swaps = entries.map((expected, index) => ({ expected, timers: [timers[index]!] }));
    await calls.call("store a timer", (store, signal) => store.swap(swaps, signal, true));
    releaser.stored(timers[0]!);
  }
}
