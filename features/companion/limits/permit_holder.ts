/**
 * Holds one worker's permits for the option `concurrency.shared`, and keeps their records in the
 * companion up to date. `cap.ts` has the rules, and this file makes the calls.
 *
 * One loop _syncs_ the caps that are due: it reads their records in one call, and writes those that
 * must change in another, each as a compare-and-swap. Messages take and give back permits without a
 * call. The loop also _sweeps_: it syncs overdue records, which removes the entries of dead workers.
 *
 * @module
 */

import { sleepInBackground } from "../../../core/clock.ts";
import { asError } from "../../../core/thrown.ts";
import { uuid } from "../../../core/uuid.ts";
import { RoundTrip } from "../../../internal/util/round_trip.ts";
import type {
  CapKey,
  GiveBack,
  NamedCaps,
  PermitHolder,
} from "../../../runtime/delivery/permit_holder.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Names } from "../store/names.ts";
import type { TimerSwap, TimerVersion } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { Cap, type Plan } from "./cap.ts";
import { capIdOf, dueAtMsOf, encodeEntries, MAX_LEASE_MS } from "./cap_record.ts";
import { IMMEDIATELY } from "./cap_schedule.ts";

/** The limit of `CompanionStore.find`. */
const MAX_CAPS_PER_SYNC = 500;

const SWEEP_INTERVAL_MS = 5_000;

/** Each worker shifts its reads by a random time, so that the workers do not write together. */
const MAX_PHASE_MS = 1_000;

/** The wait after a failure. It must be well below `NO_GAIN_MS`. */
const RETRY_MS = 500;

/**
 * After a failure, a worker gains no permit for this long. The store may have come back empty, and
 * the other workers must list their running handlers first.
 */
const NO_GAIN_MS = 3_000;

export interface PermitHolderParts {
  readonly host: CompanionHost;
  readonly names: Names;
  readonly calls: StoreCalls;
}

/** Implements {@linkcode PermitHolder}, which documents the public members. */
export class StoredPermits implements PermitHolder {
  readonly #parts: PermitHolderParts;
  readonly #options: NamedCaps;
  readonly #onChange: () => void;
  readonly #worker: string = uuid().replaceAll("-", "").slice(-16);
  readonly #phaseMs: number;
  readonly #read: RoundTrip = new RoundTrip();
  #writeCount = 0;
  #leaseMs = 0;
  /** Every cap that the worker needs or sweeps, by id. */
  readonly #caps: Map<string, Cap> = new Map();
  readonly #capsByKey: Map<CapKey, Cap> = new Map();
  /** The store's last error, until a sync succeeds. */
  #error: Error | undefined;
  #retryAtMs = -Infinity;
  /** Infinity from a failure until the store answers again. */
  #gainsFromMs = -Infinity;
  #sweepAtMs: number;
  /** The loop's sleep, if it is sleeping. */
  #sleep: { readonly untilMs: number; readonly wakeUp: AbortController } | undefined;
  #isClosed = false;
  /** Resolved when the loop ends, or first has nothing to do after `close`. */
  readonly #returned: PromiseWithResolvers<void> = Promise.withResolvers();

  /** Starts the loop, whose calls all run in the current async context. */
  constructor(
    parts: PermitHolderParts,
    options: NamedCaps,
    onChange: () => void,
    random: number,
  ) {
    this.#phaseMs = Math.floor(random * MAX_PHASE_MS);
    this.#parts = parts;
    this.#options = options;
    this.#onChange = onChange;
    this.#sweepAtMs = this.#nowMs + SWEEP_INTERVAL_MS;
    void this.#loop();
  }

  get #nowMs(): number {
    return this.#parts.host.clock.elapsed();
  }

  get failure(): Error | undefined {
    return this.#error && this.#someCap(({ isNeeded }) => isNeeded) ? this.#error : undefined;
  }

  get holdsUpOthers(): boolean {
    return this.#someCap((cap) => cap.inUse > 0 && (cap.isFull || cap.isWantedByOthers));
  }

  get gainMs(): number | undefined {
    if (this.#capsByKey.get(null)?.isWantedByOthers) return undefined;
    // A sync reads, and then writes.
    return 2 * this.#read.ms;
  }

  #someCap(test: (cap: Cap) => boolean): boolean {
    return [...this.#capsByKey.values()].some(test);
  }

  idle(key: CapKey): number {
    return this.#capsByKey.get(key)?.idle(this.#nowMs) ?? 0;
  }

  isRenewed(key: CapKey): boolean {
    return this.#capsByKey.get(key)?.isRenewed(this.#nowMs) === true;
  }

  isFull(key: CapKey): boolean {
    return this.#capsByKey.get(key)?.isFull === true;
  }

  take(key: CapKey): GiveBack | undefined {
    const cap = this.#capsByKey.get(key);
    if (cap === undefined || cap.idle(this.#nowMs) <= 0) return undefined;
    cap.take();
    return (isSpent) => {
      cap.giveBack();
      if (this.#isClosed || (cap.isWantedByOthers && isSpent())) cap.withdraw();
      this.#wakeFor(cap);
    };
  }

  want(waiting: ReadonlyMap<CapKey, number>, leaseMs: number): void {
    if (this.#isClosed) return;
    this.#leaseMs = Math.min(Math.max(this.#leaseMs, leaseMs), MAX_LEASE_MS);
    const nowMs = this.#nowMs;
    for (const key of waiting.keys()) if (!this.#capsByKey.has(key)) this.#addCap(key);
    const total = this.#capsByKey.get(null);
    const isShutOut = total?.isFull === true && total.inUse === 0 && total.idle(nowMs) <= 0;
    // The worker that gets a key's permit from this one will need a total permit next.
    const isPassingKeyOn = total !== undefined &&
      this.#someCap((cap) => cap !== total && cap.isWantedByOthers && cap.isLeaving);
    for (const [key, cap] of this.#capsByKey) {
      cap.want(waiting.get(key) ?? 0, nowMs);
      // Without a total permit, a lingering key permit would only hold up the worker that has one.
      const mustNotLinger = key === null ? isPassingKeyOn : isShutOut && cap.isWantedByOthers;
      if (mustNotLinger && !waiting.get(key)) cap.withdraw();
      this.#wakeFor(cap);
    }
  }

  close(): Promise<void> {
    this.#isClosed = true;
    for (const cap of this.#caps.values()) cap.withdraw();
    this.#sleep?.wakeUp.abort(null);
    return this.#returned.promise;
  }

  #addCap(key: CapKey): void {
    const { name, max, perKey } = this.#options;
    const cap = this.#capWithId(capIdOf(this.#parts.names, name, key));
    cap.max = (key === null ? max : perKey)!;
    this.#capsByKey.set(key, cap);
  }

  #capWithId(id: string): Cap {
    if (!this.#caps.has(id)) this.#caps.set(id, new Cap(id));
    return this.#caps.get(id)!;
  }

  #wakeFor(cap: Cap): void {
    const dueAtMs = Math.max(cap.dueAtMs, this.#retryAtMs);
    if (this.#sleep && dueAtMs < this.#sleep.untilMs) this.#sleep.wakeUp.abort(null);
  }

  /** Runs until the holder is closed and has left every record. It never rejects. */
  async #loop(): Promise<void> {
    while (!this.#isFinished) {
      const nowMs = this.#nowMs;
      for (const cap of this.#caps.values()) cap.advance(nowMs);
      const dueCaps = [...this.#caps.values()].filter(({ dueAtMs }) => dueAtMs <= nowMs);
      const mustSweep = this.#sweepAtMs <= nowMs && !this.#isClosed;
      if (nowMs < this.#retryAtMs || (dueCaps.length === 0 && !mustSweep)) {
        await this.#sleepUntilDue();
        continue;
      }
      try {
        if (mustSweep) await this.#sweep();
        else await this.#sync(dueCaps.slice(0, MAX_CAPS_PER_SYNC));
      } catch (error) {
        this.#recordFailure(asError(error));
      }
      this.#onChange();
    }
    this.#returned.resolve();
  }

  /** After `close`, the loop goes on renewing the permits of handlers that ignore their abort. */
  get #isFinished(): boolean {
    if (this.#parts.host.closing.aborted && this.#error) return true;
    if (!this.#isClosed || this.#someCap(({ inUse }) => inUse > 0)) return false;
    // If the store is failing, other workers remove the entries.
    return this.#error !== undefined || !this.#someCap((cap) => cap.dueAtMs === IMMEDIATELY);
  }

  async #sleepUntilDue(): Promise<void> {
    let dueAtMs = this.#isClosed ? Infinity : this.#sweepAtMs;
    for (const cap of this.#caps.values()) dueAtMs = Math.min(dueAtMs, cap.dueAtMs);
    const untilMs = Math.max(dueAtMs, this.#retryAtMs);
    const wakeUp = new AbortController();
    this.#sleep = { untilMs, wakeUp };
    if (this.#isClosed) this.#returned.resolve();
    const { clock } = this.#parts.host;
    await sleepInBackground(clock, Math.ceil(untilMs - this.#nowMs), wakeUp.signal);
    this.#sleep = undefined;
  }

  #recordFailure(error: Error): void {
    this.#error = error;
    this.#retryAtMs = this.#nowMs + RETRY_MS;
    this.#gainsFromMs = Infinity;
    for (const cap of this.#caps.values()) cap.failed();
  }

  #recordAnswer(): void {
    this.#gainsFromMs = Math.min(this.#gainsFromMs, this.#nowMs + NO_GAIN_MS);
  }

  /** Adds the overdue records to the caps. Each stays until it is gone or no longer overdue. */
  async #sweep(): Promise<void> {
    const { calls, names, host: { clock } } = this.#parts;
    this.#sweepAtMs = this.#nowMs + SWEEP_INTERVAL_MS;
    const overdue = await calls.call("read shared caps", async (store, signal) => {
      const { nextDueAtMs = Infinity } = await store.count(names.limits, signal, 1);
      if (nextDueAtMs > clock.now()) return [];
      return await store.list(names.limits, { max: MAX_CAPS_PER_SYNC }, signal);
    });
    this.#recordAnswer();
    // With no cap in use, no sync would show that the store has recovered.
    if (this.#capsByKey.size === 0) this.#error = undefined;
    for (const { id, dueAtMs } of overdue) if (dueAtMs <= clock.now()) this.#capWithId(id);
  }

  async #sync(caps: readonly Cap[]): Promise<void> {
    const { calls, names, host: { clock } } = this.#parts;
    const ids = caps.map(({ id }) => id);
    const askedAtMs = this.#nowMs;
    const records = await calls.call(
      "read shared caps",
      (store, signal) => store.find(ids, signal),
    );
    this.#recordAnswer();
    const nowMs = this.#nowMs;
    this.#read.record(nowMs - askedAtMs);
    const context = {
      worker: this.#worker,
      nowMs,
      unixMs: Math.floor(clock.now()),
      mayGain: nowMs >= this.#gainsFromMs,
      phaseMs: this.#phaseMs,
      leaseMs: this.#leaseMs,
    };
    const writes: { readonly swap: TimerSwap; readonly cap: Cap; readonly plan: Plan }[] = [];
    const removals: TimerVersion[] = [];
    for (const [index, cap] of caps.entries()) {
      const record = records[index];
      const expected = record ? { id: cap.id, version: record.version, queue: names.limits } : null;
      const plan = cap.plan(record, context);
      if (plan === undefined) continue;
      if (plan.entries === undefined) cap.confirm(plan);
      // `remove` does not say whether it has applied, so the cap stays due and is read again.
      else if (plan.entries.length === 0) removals.push(expected!);
      else {
        const timer = {
          id: cap.id,
          version: `${this.#worker}${(this.#writeCount++).toString(36)}`,
          queue: names.limits,
          dueAtMs: dueAtMsOf(plan.entries),
          data: encodeEntries(plan.entries),
        };
        writes.push({ swap: { expected, timers: [timer] }, cap, plan });
      }
    }
    const applied = await this.#write(writes.map(({ swap }) => swap), removals);
    for (const [index, { cap, plan }] of writes.entries()) if (applied[index]) cap.confirm(plan);
    this.#error = undefined;
    this.#forgetFinished(caps);
  }

  /** Returns for each swap whether it was applied. */
  async #write(
    swaps: readonly TimerSwap[],
    removals: readonly TimerVersion[],
  ): Promise<readonly boolean[]> {
    if (swaps.length + removals.length === 0) return [];
    const [applied] = await this.#parts.calls.call(
      "write shared caps",
      (store, signal) =>
        Promise.all([
          // A full store must accept this, because only running handlers can empty it.
          swaps.length > 0 ? store.swap(swaps, signal, true) : [],
          removals.length > 0 && store.remove(removals, signal),
        ]),
    );
    return applied;
  }

  /** Drops the caps that are done. The others move to the end, so that every cap gets its sync. */
  #forgetFinished(syncedCaps: readonly Cap[]): void {
    for (const cap of syncedCaps) {
      this.#caps.delete(cap.id);
      if (!cap.isDone || cap.isNeeded) this.#caps.set(cap.id, cap);
    }
    for (const [key, { id }] of this.#capsByKey) {
      if (!this.#caps.has(id)) this.#capsByKey.delete(key);
    }
  }
}
