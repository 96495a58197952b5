/**
 * Detects, from the parent, that all threads of a queue are stuck. A thread whose event loop is
 * blocked cannot report its own stall. It goes _silent_: its reports, normally one a second, stop.
 *
 * Silence is counted in timer steps and not read from the clock, because a parent that was blocked
 * or suspended itself has not yet read the reports that were sent meanwhile.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { BabelQueueEvent, Stall } from "../../runtime/api/events.ts";
import { setUnrefTimeout } from "./platform.ts";
import type { Report } from "./thread_messages.ts";

const STEP_MS = 1_000;

/** A thread can work for one step after its last report, and the first step is only partial. */
const GRACE_STEPS = 2;

interface WatchedThread {
  readonly report: Pick<Report, "stallAfterMs"> | undefined;
}

/** How long one thread of a queue has been silent, and how long it may be. */
interface Silence {
  readonly queue: string;
  readonly threadNumber: number;
  readonly silentMs: number;
  readonly stallAfterMs: number;
}

type Emit = (event: BabelQueueEvent, threadNumber: number) => void;

/** Emits `stalled` when all threads of a queue are silent, and `stallEnded` when that ends. */
export class SilenceWatch {
  readonly #threads: readonly WatchedThread[];
  readonly #clock: Pick<Clock, "now">;
  readonly #emit: Emit;
  /** For how many steps each report has been its thread's latest. */
  readonly #stepsByReport: WeakMap<object, number> = new WeakMap();
  /** Both events of a stall are attributed to the queue's first thread. */
  readonly #stallsByQueue: Map<string, { stall: Stall; threadNumber: number }> = new Map();
  #cancelTimer: (() => void) | undefined;

  constructor(threads: readonly WatchedThread[], clock: Pick<Clock, "now">, emit: Emit) {
    this.#threads = threads;
    this.#clock = clock;
    this.#emit = emit;
  }

  /** Calls `step` once a second until `stop`. */
  start(): void {
    this.#cancelTimer = setUnrefTimeout(STEP_MS, () => {
      this.start();
      this.step();
    });
  }

  /** Cancels the timer, and ends all stalls. */
  stop(): void {
    this.#cancelTimer?.();
    for (const queue of this.#stallsByQueue.keys()) this.#endStall(queue);
  }

  stallOf(queue: string): Stall | undefined {
    return this.#stallsByQueue.get(queue)?.stall;
  }

  /** Counts one second of silence, and starts or ends stalls. */
  step(): void {
    const silencesByQueue = Map.groupBy(this.#countSilences(), ({ queue }) => queue);
    const isStuck = (queue: string): boolean =>
      silencesByQueue.get(queue)?.every(({ silentMs, stallAfterMs }) => silentMs >= stallAfterMs) ??
        false;
    for (const queue of this.#stallsByQueue.keys()) {
      if (!isStuck(queue)) this.#endStall(queue);
    }
    for (const [queue, silences] of silencesByQueue) {
      if (isStuck(queue) && !this.#stallsByQueue.has(queue)) this.#startStall(queue, silences);
    }
  }

  #countSilences(): Silence[] {
    const silences: Silence[] = [];
    for (const [index, { report }] of this.#threads.entries()) {
      if (report === undefined) continue;
      const steps = (this.#stepsByReport.get(report) ?? 0) + 1;
      this.#stepsByReport.set(report, steps);
      const silentMs = (steps - GRACE_STEPS) * STEP_MS;
      for (const [queue, stallAfterMs] of report.stallAfterMs) {
        silences.push({ queue, threadNumber: index + 1, silentMs, stallAfterMs });
      }
    }
    return silences;
  }

  #startStall(queue: string, silences: readonly Silence[]): void {
    const stalledMs = Math.min(...silences.map(({ silentMs }) => silentMs));
    const stall: Stall = { reason: "handlersBusy", sinceMs: this.#clock.now() - stalledMs };
    const { threadNumber } = silences[0]!;
    this.#stallsByQueue.set(queue, { stall, threadNumber });
    this.#emit({ level: "warn", type: "stalled", queue, ...stall }, threadNumber);
  }

  #endStall(queue: string): void {
    const { stall, threadNumber } = this.#stallsByQueue.get(queue)!;
    this.#stallsByQueue.delete(queue);
    const forMs = Math.max(0, this.#clock.now() - stall.sinceMs);
    this.#emit({ level: "info", type: "stallEnded", queue, forMs }, threadNumber);
  }
}
