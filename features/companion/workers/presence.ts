/**
 * Lets operators see and pause a client's workers through the companion's store.
 *
 * Every few seconds, one store call writes the client's status _row_ (see `worker_row.ts`), adds to
 * the per-minute counts of handled and failed messages, and returns the queues that are paused.
 *
 * A row has the process's name, its queues, running handlers, counts, busiest keys and each URN's
 * last error. It has no payloads, and errors are redacted as in dead letters. A worker that has not
 * reported for ten seconds is shown as silent.
 *
 * @module
 */

import { uuid } from "../../../core/uuid.ts";
import { sleep } from "../../../internal/util/timeouts.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import type { LineCounts, Waits } from "../../../runtime/api/waits.ts";
import { hashOf } from "../store/hash.ts";
import type { Names } from "../store/names.ts";
import { RecentLimits } from "./recent_limits.ts";
import type { RecentRuns } from "./recent_runs.ts";
import { KEPT_MS, type WorkerReport } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { ROW_LIFE_MS, truncate, type WorkerQueue, type WorkerRow } from "./worker_row.ts";

const REPORT_INTERVAL_MS = 2_000;

const MINUTE_MS = 60_000;

/** Maximum number of running messages that a row lists for each queue. */
const MAX_LISTED_RUNNING = 20;

const MAX_KEY_LENGTH = 80;

type QueueMinuteCount = WorkerReport["counts"][number];

/** A worker's reporting state. `handled` and `failed` are its totals at the last collection. */
interface WorkerEntry {
  readonly fullName: string;
  readonly runs: RecentRuns;
  readonly limits: RecentLimits;
  /** Only a fair worker whose keys have a cap has one. */
  readonly lineCounter: { poll(): LineCounts | undefined } | undefined;
  handled: number;
  failed: number;
  /** When a report last found the worker blocked by a rate limit, by `Clock.elapsed`. */
  limitedAtMs: number;
}

/** Reports the workers of one client, and applies operators' pauses to them. */
export class Presence {
  readonly #calls: StoreCalls;
  readonly #host: CompanionHost;
  readonly #names: Names;
  readonly #clientId: string = uuid();
  readonly #displayName: string;
  readonly #workers: Map<CompanionWorker, WorkerEntry> = new Map();
  /** Keyed by minute and queue. After a failed report, its counts are put back here. */
  #unsentCounts: Map<string, QueueMinuteCount> = new Map();
  /** The paused queues in the store's last response. They stay paused while the store is down. */
  #pausedQueues: ReadonlySet<string> = new Set();
  #startedAtMs = 0;
  #stopReporting: AbortController = new AbortController();
  /** The end of the chain of reports, which run one at a time. */
  #lastReport: Promise<void> = Promise.resolve();
  /** The report in that chain that has not started yet, if any. */
  #queuedReport: Promise<void> | undefined;

  constructor(calls: StoreCalls, host: CompanionHost, names: Names, name: string | undefined) {
    this.#calls = calls;
    this.#host = host;
    this.#names = names;
    this.#displayName = name ?? this.#clientId.slice(-8);
  }

  /** Adds a worker. Resolves once any pause has been applied to it, or the store has failed. */
  join(
    worker: CompanionWorker,
    runs: RecentRuns,
    lineCounter: WorkerEntry["lineCounter"],
  ): Promise<void> {
    this.#workers.set(worker, {
      fullName: this.#names.of(worker.options.queue),
      runs,
      limits: new RecentLimits(),
      lineCounter,
      handled: 0,
      failed: 0,
      limitedAtMs: -Infinity,
    });
    if (this.#workers.size === 1) {
      this.#startedAtMs = this.#host.clock.now();
      this.#stopReporting = new AbortController();
      void outsideTrace(() => this.#reportPeriodically(this.#stopReporting.signal));
    }
    const firstReport = this.#requestReport();
    // A refusal fails the worker's start, so find out whether it still holds.
    if (!this.#calls.isDown || this.#calls.refusal) return firstReport;
    this.#applyPauses();
    return Promise.resolve();
  }

  /** Removes a worker. Resolves when the store has its final counts, or has failed. */
  async leave(worker: CompanionWorker): Promise<void> {
    this.#collectCounts();
    this.#workers.delete(worker);
    worker.hold(false);
    if (this.#workers.size === 0) this.#stopReporting.abort();
    if (!this.#calls.isDown) await this.#requestReport();
  }

  async #reportPeriodically(stopSignal: AbortSignal): Promise<void> {
    for (;;) {
      await sleep(this.#host.clock, REPORT_INTERVAL_MS, stopSignal);
      if (stopSignal.aborted) return;
      await this.#requestReport();
    }
  }

  /** Queues a report after the one in progress. Waiting callers share it. It never rejects. */
  #requestReport(): Promise<void> {
    if (this.#queuedReport !== undefined) return this.#queuedReport;
    this.#lastReport = this.#lastReport.then(() => {
      this.#queuedReport = undefined;
      return this.#sendReport();
    });
    this.#queuedReport = this.#lastReport;
    return this.#queuedReport;
  }

  async #sendReport(): Promise<void> {
    this.#collectCounts();
    const nowMs = Math.floor(this.#host.clock.now());
    const counts = [...this.#unsentCounts.values()].filter(({ minuteMs }) =>
      minuteMs > nowMs - KEPT_MS
    );
    this.#unsentCounts = new Map();
    const row = this.#workers.size === 0 ? null : JSON.stringify(this.#buildRow(nowMs));
    const untilMs = nowMs + ROW_LIFE_MS;
    // The store may delete rows that expired before the report's `nowMs`. Backdate that by a day,
    // to keep a dead worker's last row: the messages that it was running may stay in flight.
    const report = { id: this.#clientId, row, nowMs: nowMs - KEPT_MS, untilMs, counts };
    try {
      this.#pausedQueues = new Set(
        await this.#calls.call(
          "record this worker's status",
          (store, signal) => store.report(report, signal),
        ),
      );
    } catch {
      for (const count of counts) this.#addCount(count);
    }
    this.#applyPauses();
  }

  #applyPauses(): void {
    for (const [worker, { fullName }] of this.#workers) worker.hold(this.#isPaused(fullName));
  }

  #isPaused(fullName: string): boolean {
    return this.#pausedQueues.has(this.#names.all) || this.#pausedQueues.has(fullName);
  }

  /** Adds the work done since the last collection to the current minute's counts. */
  #collectCounts(): void {
    const minuteMs = Math.floor(this.#host.clock.now() / MINUTE_MS) * MINUTE_MS;
    for (const [{ counts }, entry] of this.#workers) {
      // `runs.unknownUrnCount` counts the attempts that failed because their URN has no handler.
      const totalFailed = counts.failed + entry.runs.unknownUrnCount;
      const handled = counts.handled - entry.handled;
      const failed = totalFailed - entry.failed;
      entry.handled = counts.handled;
      entry.failed = totalFailed;
      if (handled + failed > 0) {
        this.#addCount({ queue: entry.fullName, minuteMs, handled, failed });
      }
    }
  }

  #addCount(count: QueueMinuteCount): void {
    const key = `${count.minuteMs} ${count.queue}`;
    const { handled = 0, failed = 0 } = this.#unsentCounts.get(key) ?? {};
    this.#unsentCounts.set(key, {
      ...count,
      handled: handled + count.handled,
      failed: failed + count.failed,
    });
  }

  #buildRow(nowMs: number): WorkerRow {
    return {
      v: 1,
      id: this.#clientId,
      name: this.#displayName,
      scope: this.#names.scope,
      sinceMs: this.#startedAtMs,
      seenAtMs: nowMs,
      queues: [...this.#workers].map(([worker, entry]) => this.#describeQueue(worker, entry)),
    };
  }

  #describeQueue(worker: CompanionWorker, entry: WorkerEntry): WorkerQueue {
    const { fullName, runs } = entry;
    const { clock, transport } = this.#host;
    const { queue, state, paused, stalled, shared } = worker.health();
    const { options: { flow: { concurrency, rateLimits } }, counts: { handled, failed } } = worker;
    const { hasStallLimit } = worker.client;
    if (rateLimits.length > 0 && worker.isLimited()) entry.limitedAtMs = clock.elapsed();
    // `"retryAfter"` is the pause that follows an HTTP 429.
    const pauseLeftMs = paused === "retryAfter" && worker.pauseLeftMs?.();
    const allRunning = [...worker.deliveries()].filter(({ isAtWork }) => isAtWork);
    if (allRunning.length >= concurrency) entry.limits.forgetShare();
    const waits = entry.limits.update(worker.waits(entry.lineCounter?.poll()), clock.elapsed());
    const limitPeriodMs = entry.limits.longestPeriodMs(clock.elapsed());
    const group = transport.forCompanion?.copyFor?.(queue);
    const longestRunning = allRunning.sort((a, b) => a.startedAtMs - b.startedAtMs).slice(
      0,
      MAX_LISTED_RUNNING,
    );
    const running = longestRunning.map((active) => {
      const { urn, messageId, attempt } = active.eventFields();
      const unixOffsetMs = clock.now() - clock.elapsed();
      const { progressAtMs } = active.run!;
      return {
        urn: truncate(urn),
        messageId: truncate(messageId),
        traceId: truncate(active.message.traceId),
        attempt,
        sinceMs: Math.round(active.startedAtMs + unixOffsetMs),
        ...(progressAtMs > -Infinity && { progressAtMs: Math.round(progressAtMs + unixOffsetMs) }),
      };
    });
    return {
      queue,
      fullName,
      ...(group !== undefined && { group }),
      state,
      ...(paused && { paused }),
      ...(paused && this.#isPaused(fullName) && { isPausedByOperator: true }),
      ...(pauseLeftMs && { pausedUntilMs: Math.round(clock.now() + pauseLeftMs) }),
      ...(stalled && { stalled }),
      ...(shared && { shared }),
      ...(waits && { waits: withShortKeys(waits) }),
      concurrency,
      runningCount: allRunning.length,
      running,
      handled,
      failed,
      recent: {
        ...runs.report(allRunning, clock.elapsed(), clock.now()),
        ...(hasStallLimit && { hasStallLimit }),
        ...(clock.elapsed() - entry.limitedAtMs < MINUTE_MS && { isLimited: true }),
        ...(limitPeriodMs && { limitPeriodMs }),
      },
    };
  }
}

function withShortKeys(waits: Waits): Waits {
  const { keys, rateLimits } = waits;
  return {
    ...waits,
    ...(keys && { keys: keys.map((load) => ({ ...load, key: shortKey(load.key) })) }),
    ...(rateLimits &&
      {
        rateLimits: rateLimits.map((limit) => ({
          ...limit,
          key: limit.key && shortKey(limit.key),
        })),
      }),
  };
}

/** A long key ends in a digest, so that keys with the same start are not added up. */
function shortKey(key: string): string {
  const start = truncate(key, MAX_KEY_LENGTH);
  return key.length > MAX_KEY_LENGTH ? `${start}…${hashOf(key).slice(0, 8)}` : start;
}
