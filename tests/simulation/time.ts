/**
 * Virtual time for the simulation, and the clock that each simulated process reads.
 *
 * Time advances in _steps_. A step jumps to the next scheduled callback, runs it, and then waits
 * for the microtasks that it has triggered. No real timer is involved, so a run is repeatable.
 *
 * @module
 */

import process from "node:process";
import type { Clock } from "../../core/clock.ts";
import type { Chance } from "./chance.ts";

/** Where the wall clocks start, in Unix milliseconds. */
const EPOCH_MS = 1_760_000_000_000;

/**
 * The number of microtask turns that a step waits for. It must exceed the longest promise chain
 * that one callback can trigger, or time would advance too early.
 */
const DEFAULT_MICROTASK_TURNS = 48;

/** A scheduled callback. */
export interface Entry {
  readonly dueMs: number;
  /** A random number that orders entries with the same due time. */
  readonly tie: number;
  /** Null once the entry has run or has been cancelled. */
  run: (() => void) | null;
}

/**
 * The scheduler. Entries that are due at the same time run in random order, and sometimes within
 * one step, with no microtasks between them.
 */
export class Time {
  readonly #chance: Chance;
  readonly #microtaskTurns: number;
  /** Sorted latest first, so that `pop` returns the next entry. */
  readonly #entries: Entry[] = [];
  /** Called at the end of each step, after its microtasks have run. */
  afterStep: (() => void) | null = null;
  #nowMs = 0;
  #blockedMs = 0;
  #steps = 0;

  /** @param microtaskTurns The turns per step. `Infinity` waits until no microtask is left. */
  constructor(chance: Chance, microtaskTurns: number = DEFAULT_MICROTASK_TURNS) {
    this.#chance = chance;
    this.#microtaskTurns = microtaskTurns;
  }

  /** The virtual time since the run began. */
  get nowMs(): number {
    return this.#nowMs;
  }

  /** The total time that `block` has skipped. */
  get blockedMs(): number {
    return this.#blockedMs;
  }

  /** The number of steps so far. A worker may not see a step's effects until the next step. */
  get steps(): number {
    return this.#steps;
  }

  /** Schedules `run` after `delayMs`, which is rounded up to whole milliseconds. */
  schedule(delayMs: number, run: () => void): Entry {
    const entry: Entry = {
      dueMs: this.#nowMs + Math.max(0, Math.ceil(delayMs)),
      tie: this.#chance.next(),
      run,
    };
    let low = 0;
    let high = this.#entries.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      const other = this.#entries[middle]!;
      const isOtherLater = other.dueMs > entry.dueMs ||
        (other.dueMs === entry.dueMs && other.tie > entry.tie);
      if (isOtherLater) low = middle + 1;
      else high = middle;
    }
    this.#entries.splice(low, 0, entry);
    return entry;
  }

  /** Cancels an entry. Does nothing if the entry has already run. */
  cancel(entry: Entry): void {
    if (entry.run === null) return;
    entry.run = null;
    this.#entries.splice(this.#entries.indexOf(entry), 1);
  }

  /** Advances time without running anything, as when code blocks the event loop. */
  block(ms: number): void {
    this.#nowMs += ms;
    this.#blockedMs += ms;
  }

  /** Runs one step. Returns false if nothing is scheduled. */
  async step(): Promise<boolean> {
    this.#steps++;
    if (!this.#runNext()) return false;
    while (this.#entries.at(-1)?.dueMs === this.#nowMs && this.#chance.hits(0.2)) this.#runNext();
    await this.drainMicrotasks();
    this.afterStep?.();
    return true;
  }

  /** Lets pending microtasks run, without advancing time. */
  async drainMicrotasks(): Promise<void> {
    if (this.#microtaskTurns === Infinity) {
      // If a microtask calls `nextTick`, the callback runs only once no microtask is left.
      await null;
      return await new Promise((resolve) => process.nextTick(resolve));
    }
    for (let turn = 0; turn < this.#microtaskTurns; turn++) await null;
  }

  #runNext(): boolean {
    const entry = this.#entries.pop();
    if (entry === undefined) return false;
    this.#nowMs = Math.max(this.#nowMs, entry.dueMs);
    const { run } = entry;
    entry.run = null;
    run?.();
    return true;
  }
}

/** One process's clock. Its wall time can jump, and its sleeps are cancelled when it dies. */
export class ProcessClock implements Clock {
  readonly #time: Time;
  readonly #pendingSleeps: Set<Entry> = new Set();
  #pendingYields = 0;
  readonly #nextLagMs: () => number;
  #wallOffsetMs: number;
  #isFrozen = false;

  /** @param nextLagMs Returns how late the next timer fires, to simulate a busy event loop. */
  constructor(time: Time, wallOffsetMs: number, nextLagMs: () => number) {
    this.#time = time;
    this.#wallOffsetMs = wallOffsetMs;
    this.#nextLagMs = nextLagMs;
  }

  /** The number of pending sleeps. */
  get sleeping(): number {
    return this.#pendingSleeps.size;
  }

  /** True while a `sleep(0)` is pending. Like any other sleep, it may finish late. */
  get yielding(): boolean {
    return this.#pendingYields > 0;
  }

  now(): number {
    return EPOCH_MS + this.#time.nowMs + this.#wallOffsetMs;
  }

  elapsed(): number {
    return this.#time.nowMs;
  }

  sleep(ms: number, signal?: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      if (this.#isFrozen) return;
      if (signal?.aborted) return resolve();
      const entry = this.#time.schedule(Math.max(0, ms) + this.#nextLagMs(), () => wake());
      if (ms <= 0) this.#pendingYields++;
      const wake = (): void => {
        if (ms <= 0) this.#pendingYields--;
        this.#time.cancel(entry);
        this.#pendingSleeps.delete(entry);
        signal?.removeEventListener("abort", wake);
        resolve();
      };
      this.#pendingSleeps.add(entry);
      signal?.addEventListener("abort", wake, { once: true });
    });
  }

  /** Shifts the wall clock by `ms`. Sleeps and `elapsed` are not affected. */
  jump(ms: number): void {
    this.#wallOffsetMs += ms;
  }

  /** Simulates the death of the process: no pending or future sleep resolves. */
  freeze(): void {
    this.#isFrozen = true;
    for (const entry of this.#pendingSleeps) this.#time.cancel(entry);
    this.#pendingSleeps.clear();
  }
}
