/**
 * The store of a companion in the memory of one process.
 *
 * @module
 */

import {
  type ClaimedTimers,
  type CompanionStore,
  type CounterChange,
  KEPT_MS,
  type MinuteCount,
  type StoredPause,
  type StoredTimer,
  type TimerClaim,
  type TimerCount,
  type TimerSwap,
  type TimerVersion,
  type WorkerReport,
} from "./store.ts";

type Position = Pick<StoredTimer, "dueAtMs" | "id">;

/** A companion store in memory. Its data is lost when the process ends. */
export class MemoryCompanionStore implements CompanionStore {
  readonly name = "memory";
  readonly #timers: Map<string, StoredTimer> = new Map();
  readonly #claimed: WeakSet<StoredTimer> = new WeakSet();
  /** The timers of each queue, in the order of a claim. */
  readonly #lines: Map<string, StoredTimer[]> = new Map();
  readonly #rows: Map<string, { readonly row: string; readonly untilMs: number }> = new Map();
  readonly #minutes: Map<string, Map<number, MinuteCount>> = new Map();
  readonly #pauses: Map<string, string> = new Map();
  readonly #counters: Map<string, number> = new Map();

  /** The store itself. */
  get place(): object {
    return this;
  }

  put(timers: readonly StoredTimer[]): Promise<void> {
    for (const timer of timers) this.#set({ ...timer, data: new Uint8Array(timer.data) });
    return Promise.resolve();
  }

  swap(swaps: readonly TimerSwap[]): Promise<readonly boolean[]> {
    return Promise.resolve(swaps.map(({ expected, timers }) => {
      const holds = this.#timers.get((expected ?? timers[0]!).id)?.version === expected?.version;
      for (const timer of holds ? timers : []) {
        this.#set({ ...timer, data: new Uint8Array(timer.data) });
      }
      return holds;
    }));
  }

  find(ids: readonly string[]): Promise<readonly (StoredTimer | undefined)[]> {
    return Promise.resolve(ids.map((id) => this.#timers.get(id)));
  }

  claim({ queues, nowMs, untilMs, max, maxBytes }: TimerClaim): Promise<ClaimedTimers> {
    const timers: StoredTimer[] = [];
    let bytes = 0;
    for (const queue of queues) {
      for (const timer of this.#lines.get(queue) ?? []) {
        if (timer.dueAtMs > nowMs || timers.length >= max || bytes >= maxBytes) break;
        timers.push({ ...timer, dueAtMs: untilMs });
        bytes += timer.data.length;
      }
    }
    for (const timer of timers) this.#claimed.add(this.#set(timer));
    const times = queues.flatMap((queue) => this.#lines.get(queue)?.[0]?.dueAtMs ?? []);
    return Promise.resolve({
      timers,
      ...(times.length > 0 && { nextDueAtMs: Math.min(...times) }),
    });
  }

  remove(timers: readonly TimerVersion[]): Promise<void> {
    for (const { id } of this.#current(timers)) this.#delete(id);
    return Promise.resolve();
  }

  postpone(timers: readonly TimerVersion[], dueAtMs: number): Promise<void> {
    for (const timer of this.#current(timers)) {
      const moved = this.#set({ ...timer, dueAtMs });
      if (this.#claimed.has(timer)) this.#claimed.add(moved);
    }
    return Promise.resolve();
  }

  cancel(id: string): Promise<boolean> {
    const timer = this.#timers.get(id);
    const isInTime = timer !== undefined && !this.#claimed.has(timer);
    if (isInTime) this.#delete(id);
    return Promise.resolve(isInTime);
  }

  count(queue: string): Promise<TimerCount> {
    const line = this.#lines.get(queue);
    return Promise.resolve(
      line ? { count: line.length, nextDueAtMs: line[0]!.dueAtMs } : { count: 0 },
    );
  }

  list(
    queue: string,
    { max, maxBytes = Infinity, after }: Parameters<CompanionStore["list"]>[1],
  ): Promise<readonly StoredTimer[]> {
    const line = this.#lines.get(queue) ?? [];
    const from = after === undefined ? 0 : indexBehind(line, after);
    return Promise.resolve(fitting(line.slice(from, from + max), maxBytes));
  }

  listBack(
    queue: string,
    { max, maxBytes = Infinity, after }: Parameters<CompanionStore["list"]>[1],
  ): Promise<readonly StoredTimer[]> {
    const line = this.#lines.get(queue) ?? [];
    let end = after === undefined ? line.length : indexBehind(line, after);
    const last = line[end - 1];
    if (after && last?.id === after.id && last.dueAtMs === after.dueAtMs) end--;
    return Promise.resolve(fitting(line.slice(Math.max(0, end - max), end).reverse(), maxBytes));
  }

  queues(): Promise<readonly string[]> {
    return Promise.resolve([...this.#lines.keys()]);
  }

  report({ id, row, nowMs, untilMs, counts }: WorkerReport): Promise<readonly string[]> {
    if (row === null) this.#rows.delete(id);
    else this.#rows.set(id, { row, untilMs });
    for (const { queue, minuteMs, handled, failed } of counts) {
      const minutes = this.#minutes.get(queue) ?? new Map<number, MinuteCount>();
      const before = minutes.get(minuteMs) ?? { handled: 0, failed: 0 };
      minutes.set(minuteMs, {
        minuteMs,
        handled: before.handled + handled,
        failed: before.failed + failed,
      });
      for (const old of minutes.keys()) if (old < nowMs - KEPT_MS) minutes.delete(old);
      this.#minutes.set(queue, minutes);
    }
    return Promise.resolve([...this.#pauses.keys()]);
  }

  workers(nowMs: number): Promise<readonly string[]> {
    const rows = [...this.#rows.values()];
    return Promise.resolve(rows.flatMap(({ row, untilMs }) => untilMs > nowMs ? [row] : []));
  }

  minutes(queue: string, sinceMs: number): Promise<readonly MinuteCount[]> {
    const all = [...this.#minutes.get(queue)?.values() ?? []];
    const recent = all.filter(({ minuteMs }) => minuteMs >= sinceMs);
    return Promise.resolve(recent.sort((a, b) => a.minuteMs - b.minuteMs));
  }

  setPause(queue: string, note: string | null): Promise<boolean> {
    const hadOne = this.#pauses.delete(queue);
    if (note !== null) this.#pauses.set(queue, note);
    return Promise.resolve(hadOne);
  }

  pauses(): Promise<readonly StoredPause[]> {
    return Promise.resolve([...this.#pauses].map(([queue, note]) => ({ queue, note })));
  }

  change(changes: readonly CounterChange[]): Promise<readonly number[]> {
    return Promise.resolve(changes.map(({ key, by }) => {
      const value = by === null ? 0 : Math.max(0, (this.#counters.get(key) ?? 0) + by);
      if (value === 0) this.#counters.delete(key);
      else this.#counters.set(key, value);
      return value;
    }));
  }

  #current(timers: readonly TimerVersion[]): StoredTimer[] {
    return timers.flatMap(({ id, version }) => {
      const timer = this.#timers.get(id);
      return timer?.version === version ? [timer] : [];
    });
  }

  #set(timer: StoredTimer): StoredTimer {
    this.#delete(timer.id);
    const line = this.#lines.get(timer.queue) ?? [];
    line.splice(indexBehind(line, timer), 0, timer);
    this.#lines.set(timer.queue, line);
    this.#timers.set(timer.id, timer);
    return timer;
  }

  #delete(id: string): void {
    const timer = this.#timers.get(id);
    if (timer === undefined) return;
    const line = this.#lines.get(timer.queue)!;
    line.splice(indexBehind(line, timer) - 1, 1);
    if (line.length === 0) this.#lines.delete(timer.queue);
    this.#timers.delete(id);
  }
}

/** Returns the index of the first timer that comes after a position. */
function indexBehind(line: readonly Position[], { dueAtMs, id }: Position): number {
  let [low, high] = [0, line.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    const other = line[middle]!;
    if (other.dueAtMs < dueAtMs || (other.dueAtMs === dueAtMs && other.id <= id)) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Returns the timers up to the one whose data reaches `maxBytes`. */
function fitting(timers: readonly StoredTimer[], maxBytes: number): readonly StoredTimer[] {
  let bytes = 0;
  return timers.filter(({ data }) => (bytes += data.length) - data.length < maxBytes);
}
