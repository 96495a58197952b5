/**
 * One worker's part of one shared cap. It decides what to write and when to read, and makes no call.
 *
 * What must hold: the `held` counts in a record add up to at most the cap, and a worker never starts
 * a handler beyond its own count. So it lowers its _usable_ count before a write, and raises it only
 * after the store has confirmed one. It starts nothing on permits that it has not renewed for
 * `USABLE_FOR_MS`, which ends before any other worker can take its entry for dead.
 *
 * Each _sync_ reads the record, deals the permits (`deal.ts`), and moves this worker's entry towards
 * its share. If some workers get no share, the others _take turns_: each moves its entry to the end
 * of the record after `TURN_MS`, and gives up its permits as its handlers finish.
 *
 * Times are by `Clock.elapsed`, except for those in a record.
 *
 * @module
 */

import type { StoredTimer } from "../store/store.ts";
import { type CapEntry, decodeEntries, dueAtMsOf, SILENT_AFTER_MS } from "./cap_record.ts";
import { deal, lowestMax } from "./deal.ts";
import { Sightings } from "./sightings.ts";

const RENEW_MS = 3_000;
const USABLE_FOR_MS = 10_000;
/** A permit takes up to about 150 ms to change hands, which is a tenth of such a turn. */
const TURN_MS = 1_400;

/** A permit stays this long after its handler, in which the worker can receive its next message. */
const LINGER_MS = 100;

/**
 * The time between reads: for a worker that is next to get a permit, one that wants more than it
 * has, and one that only looks for other workers. Each is a multiple of the one before, so that the
 * reads of a worker's caps share a call.
 */
const POLL_MS = { next: 60, short: 240, content: 960 } as const;

/** A worker that has been next for this long waits for a long handler, and reads less often. */
const MAX_NEXT_MS = 3_000;

/** A record as `CompanionStore.find` returns it. */
export type FoundRecord = Omit<StoredTimer, "dueAtMs">;

export interface SyncContext {
  readonly worker: string;
  readonly nowMs: number;
  readonly unixMs: number;
  /** False just after a store failure, until all running handlers must have been listed again. */
  readonly mayGain: boolean;
  /** Shifts this worker's reads against those of the others. */
  readonly phaseMs: number;
  /** How long this worker keeps its permits if it falls silent. */
  readonly leaseMs: number;
}

/** The outcome of a read. */
export interface Plan {
  /** The entries to store, if the record must change. An empty list removes it. */
  readonly entries: readonly CapEntry[] | undefined;
  /** To be called if there was nothing to write, or once the store has applied the write. */
  confirm(): void;
}

export class Cap {
  readonly id: string;
  /** The cap in this worker's options. It stays 0 while the worker only sweeps the record. */
  max = 0;
  /** The permits that messages have taken. */
  inUse = 0;
  /** True if the last sync could not get all the permits that the worker wanted. */
  isFull = false;
  /** True if, at the last sync, another worker wanted more than it held. */
  isWantedByOthers = false;
  /** True once the worker has no entry and no use for the record, and can forget this object. */
  isDone = false;
  #usable = 0;
  /** The lowest count that the record can have for this worker, even if a lost write is applied. */
  #held = 0;
  #renewedAtMs = -Infinity;
  /** The demand that the worker announces. It follows a falling demand only after `LINGER_MS`. */
  #wanted = 0;
  /** Set while the demand is below `#wanted`: its peak since then, and when `#wanted` falls to it. */
  #lull: { peak: number; readonly untilMs: number } | undefined;
  #syncAtMs = -Infinity;
  #turnSinceMs = Infinity;
  #nextSinceMs = Infinity;
  readonly #sightings: Sightings = new Sightings();

  constructor(id: string) {
    this.id = id;
  }

  /** True if the worker uses or wants a permit. */
  get isNeeded(): boolean {
    return this.#needed > 0;
  }

  /** The `wanted` count of the worker's entry, which includes the permits in use. */
  get #needed(): number {
    return Math.max(this.#wanted, this.inUse);
  }

  /** True if the worker is about to give up a permit that its record still has. */
  get isLeaving(): boolean {
    return this.#held > Math.max(Math.min(this.#usable, this.#needed), this.inUse);
  }

  /** When `isDue` can next be true. */
  get dueAtMs(): number {
    const owesPermits = this.#held > Math.max(this.#usable, this.inUse);
    return owesPermits ? -Infinity : Math.min(this.#syncAtMs, this.#lull?.untilMs ?? Infinity);
  }

  /** Returns how many more permits messages may take. It is negative if they have too many. */
  idle(nowMs: number): number {
    return (this.isRenewed(nowMs) ? this.#usable : 0) - this.inUse;
  }

  isRenewed(nowMs: number): boolean {
    return nowMs - this.#renewedAtMs < USABLE_FOR_MS;
  }

  /** Sets the number of messages that wait for a permit. */
  want(waiting: number, nowMs: number): void {
    const demand = this.inUse + waiting;
    if (demand < this.#wanted) {
      this.#lull ??= { peak: demand, untilMs: nowMs + LINGER_MS };
      this.#lull.peak = Math.max(this.#lull.peak, demand);
      return;
    }
    const hasRisen = demand > this.#wanted;
    this.#lull = undefined;
    this.#wanted = demand;
    if (hasRisen && demand > this.#usable && !this.isFull) this.#syncAtMs = -Infinity;
  }

  /** Gives up every permit that is not in use, without lingering. */
  withdraw(): void {
    if (this.#wanted > this.inUse) this.#syncAtMs = -Infinity;
    this.#lull = undefined;
    this.#wanted = this.inUse;
  }

  /** Ends a lull that is over, and returns true if the cap needs a sync. */
  isDue(nowMs: number): boolean {
    if (this.#lull && this.#lull.untilMs <= nowMs) {
      this.#wanted = Math.max(this.#lull.peak, this.inUse);
      this.#lull = undefined;
      if (this.#wanted < this.#held || this.#wanted === 0) this.#syncAtMs = -Infinity;
    }
    return this.dueAtMs <= nowMs;
  }

  failed(): void {
    this.#sightings.reset();
    this.#syncAtMs = -Infinity;
  }

  /** Decides what to write after a read, and lowers the usable count if it must fall. */
  plan(record: FoundRecord | undefined, context: SyncContext): Plan {
    const { worker, nowMs, unixMs, mayGain, leaseMs } = context;
    const { stored, living } = this.#read(record, context);
    // Until its writer stops renewing it, an unreadable record may stand for any number of handlers.
    if (living === undefined) return this.#planWait(context);
    const former = living.find((entry) => entry.worker === worker);
    const wanted = this.#needed;
    const atMs = Math.max(unixMs, (former?.atMs ?? 0) + 1);
    const own = { worker, held: 0, wanted, max: this.max, atMs, leaseMs };
    const others = living.filter((entry) => entry !== former);
    const inPlace = former
      ? living.map((entry) => entry === former ? own : entry)
      : [...others, own];
    const endsTurn = nowMs - this.#turnSinceMs >= TURN_MS && isAnyoneLeftOut(inPlace, own);
    const entries = wanted === 0 ? others : endsTurn ? [...others, own] : inPlace;

    const shares = deal(entries);
    const share = shares[entries.indexOf(own)] ?? 0;
    const free = lowestMax(entries) - others.reduce((sum, { held }) => sum + held, 0);
    const usable = Math.max(0, Math.min(share, free, mayGain ? Infinity : former?.held ?? 0));
    own.held = Math.max(usable, this.inUse);
    this.#usable = Math.min(this.#usable, usable);
    this.#held = Math.min(this.#held, own.held, former?.held ?? 0);

    const mustWrite = entries.length !== stored.length || living.length < stored.length ||
      (wanted > 0 && (endsTurn || this.#isOutdated(former, own, nowMs))) ||
      String(shares) !== String(deal(living));
    const written = mustWrite ? entries : undefined;
    // If the write loses a race, the cap is still due, and is read again immediately.
    this.#syncAtMs = -Infinity;
    const confirm = (): void => {
      if (mustWrite) this.#renewedAtMs = nowMs;
      this.#held = own.held;
      this.#usable = usable;
      this.isFull = mayGain && wanted > usable;
      this.isWantedByOthers = others.some((entry) => entry.wanted > entry.held);
      this.#turnSinceMs = usable === 0 ? Infinity : Math.min(this.#turnSinceMs, nowMs);
      const isOverdue = dueAtMsOf(entries) <= unixMs;
      this.isDone = wanted === 0 && !this.isNeeded && !isOverdue;
      // If the demand has changed during the write, the cap stays due.
      if (this.#needed < wanted || (this.#needed > wanted && !this.isFull)) return;
      this.#syncAtMs = wanted === 0 ? nowMs + RENEW_MS : this.#nextSyncAtMs(entries, own, context);
    };
    return { entries: written, confirm };
  }

  /** Returns a record's entries, and those that are alive. `living` is unset if that is unknown. */
  #read(
    record: FoundRecord | undefined,
    { worker, nowMs, unixMs }: SyncContext,
  ): { stored: readonly unknown[]; living: readonly CapEntry[] | undefined } {
    const entries = record ? decodeEntries(record.data) : [];
    if (entries === undefined || (record && entries.length === 0)) {
      this.#sightings.record([record!.version], nowMs);
      const isDead = this.#sightings.unchangedMsOf(record!.version) >= SILENT_AFTER_MS;
      return { stored: [record], living: isDead ? [] : undefined };
    }
    const stampOf = (entry: CapEntry): string => `${entry.worker} ${entry.atMs}`;
    this.#sightings.record(entries.map(stampOf), nowMs);
    const living = entries.flatMap((entry) => {
      const { held, wanted, atMs, leaseMs = 0 } = entry;
      const silentMs = this.#sightings.unchangedMsOf(stampOf(entry));
      if (entry.worker === worker || silentMs < SILENT_AFTER_MS) return entry;
      // A short-lived worker never watches an entry for a whole lease, so it trusts the clocks.
      const isDead = held === 0 || Math.max(silentMs, unixMs - atMs) >= leaseMs;
      return isDead ? [] : { ...entry, wanted: Math.min(wanted, held) };
    });
    return { stored: entries, living };
  }

  #planWait({ nowMs }: SyncContext): Plan {
    this.#usable = 0;
    this.#held = 0;
    this.isFull = true;
    this.#syncAtMs = nowMs + POLL_MS.content;
    return { entries: undefined, confirm(): void {} };
  }

  /** Returns true if this worker's stored entry is missing, wrong, in doubt or due for renewal. */
  #isOutdated(former: CapEntry | undefined, own: CapEntry, nowMs: number): boolean {
    return former?.held !== own.held || this.#held !== own.held ||
      nowMs - this.#renewedAtMs >= RENEW_MS;
  }

  #nextSyncAtMs(entries: readonly CapEntry[], own: CapEntry, context: SyncContext): number {
    const { nowMs, phaseMs } = context;
    const isShort = this.#usable < Math.min(own.wanted, lowestMax(entries));
    this.#nextSinceMs = isShort && isNext(entries, own)
      ? Math.min(this.#nextSinceMs, nowMs)
      : Infinity;
    const expectsPermit = this.#nextSinceMs <= nowMs && nowMs - this.#nextSinceMs < MAX_NEXT_MS;
    const intervalMs = expectsPermit ? POLL_MS.next : isShort ? POLL_MS.short : POLL_MS.content;
    const pollAtMs = (Math.floor((nowMs - phaseMs) / intervalMs) + 1) * intervalMs + phaseMs;
    const turnEndsAtMs = isAnyoneLeftOut(entries, own) ? this.#turnSinceMs + TURN_MS : Infinity;
    return Math.min(pollAtMs, turnEndsAtMs > nowMs ? turnEndsAtMs : Infinity);
  }
}

/** Returns true if `own` has a share, while another worker that wants a permit has none. */
function isAnyoneLeftOut(entries: readonly CapEntry[], own: CapEntry): boolean {
  const shares = deal(entries);
  return shares[entries.indexOf(own)]! > 0 && firstLeftOut(entries, shares) !== undefined;
}

/** Returns true if another worker has yet to give up part of the share of `own`, or does so next. */
function isNext(entries: readonly CapEntry[], own: CapEntry): boolean {
  const shares = deal(entries);
  return shares[entries.indexOf(own)]! > own.held || firstLeftOut(entries, shares) === own;
}

function firstLeftOut(
  entries: readonly CapEntry[],
  shares: readonly number[],
): CapEntry | undefined {
  return entries.find(({ wanted }, index) => wanted > 0 && shares[index] === 0);
}
