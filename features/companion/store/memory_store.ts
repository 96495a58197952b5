/**
 * Implements `CompanionStore` in memory, for `memoryCompanion`. `store.ts` specifies each method.
 *
 * @module
 */

import { type Clock, systemClock } from "../../../core/clock.ts";
import type { RateLimitStore } from "../../../runtime/api/rate_limit_store.ts";
import { MemoryWindows } from "../../rate_limit/memory_windows.ts";
import {
  type ClaimedTimers,
  type CompanionStore,
  type CounterChange,
  hasBodyStart,
  KEPT_MS,
  type MinuteCount,
  type ReplacementResult,
  type StoredPause,
  type StoredTimer,
  type TimerClaim,
  type TimerCount,
  type TimerReplacement,
  type TimerSwap,
  type TimerVersion,
  type WorkerReport,
} from "./store.ts";

type Position = Pick<StoredTimer, "dueAtMs" | "id">;

/** A companion store in memory. Its data is lost when the process exits. */
export class MemoryCompanionStore implements CompanionStore {
  readonly name = "memory";
  readonly #timersById: Map<string, StoredTimer> = new Map();
  /** The claimed timers, by object identity. Writing a timer again therefore clears its claim. */
  readonly #claimedTimers: WeakSet<StoredTimer> = new WeakSet();
  /** The same objects as in `#timersById`, sorted by due time and then id. No list is empty. */
  readonly #timersByQueue: Map<string, StoredTimer[]> = new Map();
  readonly #workerRows: Map<string, { readonly row: string; readonly untilMs: number }> = new Map();
  readonly #minutesByQueue: Map<string, Map<number, MinuteCount>> = new Map();
  readonly #pauseNotes: Map<string, string> = new Map();
  readonly #counters: Map<string, number> = new Map();
  readonly #rateWindows: MemoryWindows = new MemoryWindows();

  /** The store itself, because every call reaches the same data. */
  get place(): object {
    return this;
  }

  put(timers: readonly StoredTimer[]): Promise<void> {
    for (const timer of timers) this.#set({ ...timer, data: new Uint8Array(timer.data) });
    return Promise.resolve();
  }

  swap(swaps: readonly TimerSwap[]): Promise<readonly boolean[]> {
    return Promise.resolve(swaps.map(({ expected, timers }) => {
      const holder = this.#timersById.get((expected ?? timers[0]!).id);
      const applies = holder?.version === expected?.version;
      for (const timer of applies ? timers : []) {
        this.#set({ ...timer, data: new Uint8Array(timer.data) });
      }
      return applies;
    }));
  }

  replace(entries: readonly TimerReplacement[]): Promise<readonly ReplacementResult[]> {
    return Promise.resolve(entries.map(({ timer, otherId, bodyStart }) => {
      const holders = [this.#timersById.get(timer.id), this.#timersById.get(otherId)] as const;
      const isStored = holders.every((holder) => !holder || hasBodyStart(holder.data, bodyStart));
      if (isStored) this.#set({ ...timer, data: new Uint8Array(timer.data) });
      return { isStored, holders };
    }));
  }

  find(
    ids: readonly string[],
    _signal?: AbortSignal,
    maxBytes: number = Infinity,
  ): Promise<readonly (StoredTimer | undefined)[]> {
    return Promise.resolve(takeUpToBytes(ids.map((id) => this.#timersById.get(id)), maxBytes));
  }

  claim({ queues, nowMs, untilMs, max, maxBytes }: TimerClaim): Promise<ClaimedTimers> {
    const timers: StoredTimer[] = [];
    let bytes = 0;
    for (const queue of queues) {
      for (const timer of this.#timersByQueue.get(queue) ?? []) {
        if (timer.dueAtMs > nowMs || timers.length >= max || bytes >= maxBytes) break;
        timers.push({ ...timer, dueAtMs: untilMs });
        bytes += timer.data.length;
      }
    }
    for (const timer of timers) this.#claimedTimers.add(this.#set(timer));
    const dueTimes = queues.flatMap((queue) => this.#timersByQueue.get(queue)?.[0]?.dueAtMs ?? []);
    return Promise.resolve({
      timers,
      ...(dueTimes.length > 0 && { nextDueAtMs: Math.min(...dueTimes) }),
    });
  }

  remove(timers: readonly TimerVersion[]): Promise<void> {
    for (const { id } of this.#findUnchanged(timers)) this.#delete(id);
    return Promise.resolve();
  }

  postpone(timers: readonly TimerVersion[], dueAtMs: number): Promise<void> {
    for (const timer of this.#findUnchanged(timers)) {
      const moved = this.#set({ ...timer, dueAtMs });
      if (this.#claimedTimers.has(timer)) this.#claimedTimers.add(moved);
    }
    return Promise.resolve();
  }

  cancel(id: string): Promise<boolean> {
    const timer = this.#timersById.get(id);
    const canCancel = timer !== undefined && !this.#claimedTimers.has(timer);
    if (canCancel) this.#delete(id);
    return Promise.resolve(canCancel);
  }

  count(queue: string): Promise<TimerCount> {
    const sorted = this.#timersByQueue.get(queue);
    return Promise.resolve(
      sorted ? { count: sorted.length, nextDueAtMs: sorted[0]!.dueAtMs } : { count: 0 },
    );
  }

  list(
    queue: string,
    { max, maxBytes = Infinity, after }: Parameters<CompanionStore["list"]>[1],
  ): Promise<readonly StoredTimer[]> {
    const sorted = this.#timersByQueue.get(queue) ?? [];
    const start = after === undefined ? 0 : indexAfter(sorted, after);
    return Promise.resolve(takeUpToBytes(sorted.slice(start, start + max), maxBytes));
  }

  listBack(
    queue: string,
    { max, maxBytes = Infinity, after }: Parameters<CompanionStore["list"]>[1],
  ): Promise<readonly StoredTimer[]> {
    const sorted = this.#timersByQueue.get(queue) ?? [];
    let end = after === undefined ? sorted.length : indexAfter(sorted, after);
    const previous = sorted[end - 1];
    // `indexAfter` is past the timer at `after` itself, which the previous page has returned.
    if (after && previous?.id === after.id && previous.dueAtMs === after.dueAtMs) end--;
    return Promise.resolve(
      takeUpToBytes(sorted.slice(Math.max(0, end - max), end).reverse(), maxBytes),
    );
  }

  queues(): Promise<readonly string[]> {
    return Promise.resolve([...this.#timersByQueue.keys()]);
  }

  report({ id, row, nowMs, untilMs, counts }: WorkerReport): Promise<readonly string[]> {
    if (row === null) this.#workerRows.delete(id);
    else this.#workerRows.set(id, { row, untilMs });
    for (const { queue, minuteMs, handled, failed } of counts) {
      const minutes = this.#minutesByQueue.get(queue) ?? new Map<number, MinuteCount>();
      const previous = minutes.get(minuteMs) ?? { handled: 0, failed: 0 };
      minutes.set(minuteMs, {
        minuteMs,
        handled: previous.handled + handled,
        failed: previous.failed + failed,
      });
      for (const minute of minutes.keys()) if (minute < nowMs - KEPT_MS) minutes.delete(minute);
      this.#minutesByQueue.set(queue, minutes);
    }
    return Promise.resolve([...this.#pauseNotes.keys()]);
  }

  workers(nowMs: number): Promise<readonly string[]> {
    const rows = [...this.#workerRows.values()];
    return Promise.resolve(rows.flatMap(({ row, untilMs }) => untilMs > nowMs ? [row] : []));
  }

  minutes(queue: string, sinceMs: number): Promise<readonly MinuteCount[]> {
    const counts = [...this.#minutesByQueue.get(queue)?.values() ?? []];
    const recent = counts.filter(({ minuteMs }) => minuteMs >= sinceMs);
    return Promise.resolve(recent.sort((a, b) => a.minuteMs - b.minuteMs));
  }

  setPause(queue: string, note: string | null): Promise<boolean> {
    const wasPaused = this.#pauseNotes.delete(queue);
    if (note !== null) this.#pauseNotes.set(queue, note);
    return Promise.resolve(wasPaused);
  }

  pauses(): Promise<readonly StoredPause[]> {
    return Promise.resolve([...this.#pauseNotes].map(([queue, note]) => ({ queue, note })));
  }

  change(changes: readonly CounterChange[]): Promise<readonly number[]> {
    return Promise.resolve(changes.map(({ key, by }) => {
      const value = by === null ? 0 : Math.max(0, (this.#counters.get(key) ?? 0) + by);
      if (value === 0) this.#counters.delete(key);
      else this.#counters.set(key, value);
      return value;
    }));
  }

  rateLimits(clock: Clock = systemClock): RateLimitStore {
    return this.#rateWindows.store(clock);
  }

  #findUnchanged(timers: readonly TimerVersion[]): StoredTimer[] {
    return timers.flatMap(({ id, version }) => {
      const timer = this.#timersById.get(id);
      return timer?.version === version ? [timer] : [];
    });
  }

  #set(timer: StoredTimer): StoredTimer {
    this.#delete(timer.id);
    const sorted = this.#timersByQueue.get(timer.queue) ?? [];
    sorted.splice(indexAfter(sorted, timer), 0, timer);
    this.#timersByQueue.set(timer.queue, sorted);
    this.#timersById.set(timer.id, timer);
    return timer;
  }

  #delete(id: string): void {
    const timer = this.#timersById.get(id);
    if (timer === undefined) return;
    const sorted = this.#timersByQueue.get(timer.queue)!;
    sorted.splice(indexAfter(sorted, timer) - 1, 1);
    if (sorted.length === 0) this.#timersByQueue.delete(timer.queue);
    this.#timersById.delete(id);
  }
}

/** Returns the index of the first timer after a position, by binary search. */
function indexAfter(sorted: readonly Position[], { dueAtMs, id }: Position): number {
  let low = 0;
  let high = sorted.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const other = sorted[middle]!;
    if (other.dueAtMs < dueAtMs || (other.dueAtMs === dueAtMs && other.id <= id)) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Returns the timers up to and including the one with which the total size reaches `maxBytes`. */
function takeUpToBytes<Timer extends StoredTimer | undefined>(
  timers: readonly Timer[],
  maxBytes: number,
): readonly Timer[] {
  let bytes = 0;
  return timers.filter((timer) => {
    const hasRoom = bytes < maxBytes;
    bytes += timer?.data.length ?? 0;
    return hasRoom;
  });
}
