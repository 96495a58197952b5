/**
 * One worker's part of one shared cap. It decides what to write and when to read, and makes no
 * call.
 *
 * What must hold: the `held` counts in a record add up to at most the cap, and a worker never
 * starts a handler beyond its own count. So it lowers its _usable_ count before a write, and raises
 * it only after the store has confirmed one. It starts nothing on permits that it has not renewed
 * for `USABLE_FOR_MS`, which ends before any other worker can take its entry for dead.
 *
 * Each _sync_ reads the record (`cap_reader.ts`), deals the permits (`cap_proposal.ts`), and moves
 * this worker's entry towards its share. `cap_schedule.ts` times the syncs.
 *
 * Times are by `Clock.elapsed`, except for those in a record.
 *
 * @module
 */

import { CapDemand } from "./cap_demand.ts";
import { type Proposal, propose, type SyncContext } from "./cap_proposal.ts";
import { CapReader, type FoundRecord } from "./cap_reader.ts";
import type { CapEntry } from "./cap_record.ts";
import { CapSchedule, IMMEDIATELY } from "./cap_schedule.ts";

const RENEW_MS = 3_000;
const USABLE_FOR_MS = 10_000;

/** The outcome of a read. */
export interface Plan {
  /** The entries to store, if the record must change. An empty list removes it. */
  readonly entries: readonly CapEntry[] | undefined;
  readonly proposal: Proposal;
  readonly context: SyncContext;
}

export class Cap {
  readonly id: string;
  /** The cap in this worker's options. It stays 0 while the worker only sweeps the record. */
  max = 0;
  readonly #demand: CapDemand = new CapDemand();
  readonly #reader: CapReader = new CapReader();
  readonly #schedule: CapSchedule = new CapSchedule();
  #usable = 0;
  /** The lowest count that the record can have for this worker, even if a lost write is applied. */
  #held = 0;
  /** When the last confirmed write was planned. Undefined before the first. */
  #renewedAtMs: number | undefined;
  #isFull = false;
  #isWantedByOthers = false;
  #isDone = false;

  constructor(id: string) {
    this.id = id;
  }

  /** The permits that messages have taken. */
  get inUse(): number {
    return this.#demand.inUse;
  }

  /** True if the last sync could not get all the permits that the worker wanted. */
  get isFull(): boolean {
    return this.#isFull;
  }

  /** True if, at the last sync, another worker wanted more than it held. */
  get isWantedByOthers(): boolean {
    return this.#isWantedByOthers;
  }

  /** True once the worker has no entry and no use for the record, and can forget this object. */
  get isDone(): boolean {
    return this.#isDone;
  }

  /** True if the worker uses or wants a permit. */
  get isNeeded(): boolean {
    return this.#demand.needed > 0;
  }

  /** True if the worker is about to give up a permit that its record still has. */
  get isLeaving(): boolean {
    return this.#held > Math.max(Math.min(this.#usable, this.#demand.needed), this.inUse);
  }

  /** When to call `advance`. If the time has still come after that, the cap needs a sync. */
  get dueAtMs(): number {
    const owesPermits = this.#held > Math.max(this.#usable, this.inUse);
    if (owesPermits) return IMMEDIATELY;
    return Math.min(this.#schedule.syncAtMs, this.#demand.lullEndsAtMs ?? Infinity);
  }

  /** Returns how many more permits messages may take. It is negative if they have too many. */
  idle(nowMs: number): number {
    return (this.isRenewed(nowMs) ? this.#usable : 0) - this.inUse;
  }

  isRenewed(nowMs: number): boolean {
    return this.#wasRenewedWithin(USABLE_FOR_MS, nowMs);
  }

  #wasRenewedWithin(spanMs: number, nowMs: number): boolean {
    return this.#renewedAtMs !== undefined && nowMs - this.#renewedAtMs < spanMs;
  }

  /** Takes a permit, which must be `idle`. */
  take(): void {
    this.#demand.take();
  }

  giveBack(): void {
    this.#demand.giveBack();
  }

  /** Sets the number of messages that wait for a permit. */
  want(waiting: number, nowMs: number): void {
    const before = this.#demand.announced;
    this.#demand.want(waiting, nowMs);
    const { announced } = this.#demand;
    if (announced > before && announced > this.#usable && !this.#isFull) this.#schedule.syncNow();
  }

  /** Gives up every permit that is not in use, without lingering. */
  withdraw(): void {
    if (this.#demand.announced > this.inUse) this.#schedule.syncNow();
    this.#demand.withdraw();
  }

  /** Lets the announced demand fall, if its lull is over. */
  advance(nowMs: number): void {
    const { lullEndsAtMs } = this.#demand;
    if (lullEndsAtMs === undefined || lullEndsAtMs > nowMs) return;
    this.#demand.endLull();
    const { announced } = this.#demand;
    if (announced < this.#held || announced === 0) this.#schedule.syncNow();
  }

  failed(): void {
    this.#reader.reset();
    this.#schedule.syncNow();
  }

  /**
   * Decides what to write after a read, and lowers the usable count if it must fall. Returns
   * undefined if the worker can only wait.
   */
  plan(record: FoundRecord | undefined, context: SyncContext): Plan | undefined {
    const { nowMs } = context;
    const reading = this.#reader.read(record, context);
    // Until its writer stops renewing it, an unreadable record may stand for any number of
    // handlers.
    if (reading === "unreadable") {
      this.#giveUpAll(nowMs);
      return undefined;
    }
    const isTurnOver = this.#schedule.isTurnOver(nowMs);
    const request = { wanted: this.#demand.needed, inUse: this.inUse, max: this.max, isTurnOver };
    const proposal = propose(reading, request, context);
    this.#usable = Math.min(this.#usable, proposal.usable);
    this.#held = Math.min(this.#held, proposal.held, proposal.formerHeld ?? 0);
    // If the write loses a race, the cap is still due, and is read again immediately.
    this.#schedule.syncNow();
    const mustWrite = proposal.changesOthers ||
      (proposal.wanted > 0 && this.#isOutdated(proposal, nowMs));
    return { entries: mustWrite ? proposal.entries : undefined, proposal, context };
  }

  /** To be called if a plan had nothing to write, or once the store has applied its write. */
  confirm({ entries, proposal, context }: Plan): void {
    const { wanted, usable } = proposal;
    const { nowMs, mayGain } = context;
    if (entries) this.#renewedAtMs = nowMs;
    this.#held = proposal.held;
    this.#usable = usable;
    this.#isFull = mayGain && wanted > usable;
    this.#isWantedByOthers = proposal.isWantedByOthers;
    this.#isDone = wanted === 0 && !this.isNeeded && !proposal.isOverdue;
    this.#schedule.recordTurn(usable > 0, nowMs);
    // If the demand has changed during the write, the cap stays due.
    const { needed } = this.#demand;
    if (needed < wanted || (needed > wanted && !this.#isFull)) return;
    if (wanted === 0) this.#schedule.syncAt(nowMs + RENEW_MS);
    else this.#schedule.poll(proposal, context);
  }

  #giveUpAll(nowMs: number): void {
    this.#usable = 0;
    this.#held = 0;
    this.#isFull = true;
    this.#schedule.pollSlowly(nowMs);
  }

  /** Returns true if this worker's stored entry is missing, wrong, in doubt or due for renewal. */
  #isOutdated({ formerHeld, held }: Proposal, nowMs: number): boolean {
    return formerHeld !== held || this.#held !== held || !this.#wasRenewedWithin(RENEW_MS, nowMs);
  }
}
