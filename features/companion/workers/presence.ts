/**
 * Writes the row of a client's workers every few seconds, and reads the pauses with the same call.
 *
 * @module
 */

import { uuid } from "../../../core/uuid.ts";
import { sleep } from "../../../internal/util/time_outs.ts";
import { outsideTrace } from "../../../internal/util/trace_context.ts";
import type { CompanionHost, CompanionWorker } from "../../../runtime/delivery/companion_link.ts";
import type { Names } from "../store/names.ts";
import type { RecentRuns } from "./recent_runs.ts";
import { KEPT_MS, type WorkerReport } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { cutText, ROW_LIFE_MS, type WorkerQueue, type WorkerRow } from "./worker_row.ts";

/** The time between two rows, in milliseconds. */
const INTERVAL_MS = 2_000;

const MINUTE_MS = 60_000;

/** The most running messages of a queue that a row names. */
const MAX_RUNNING = 20;

type Count = WorkerReport["counts"][number];

/** A worker, and what was counted of it so far. */
interface Member {
  readonly fullName: string;
  readonly runs: RecentRuns;
  handled: number;
  failed: number;
  /** When a report last found it behind a rate limit, by `Clock.elapsed`. */
  limitedAtMs: number;
}

/** Makes the workers of one client visible, and applies the pauses of operators. */
export class Presence {
  readonly #calls: StoreCalls;
  readonly #host: CompanionHost;
  readonly #names: Names;
  readonly #id: string = uuid();
  readonly #name: string;
  readonly #members: Map<CompanionWorker, Member> = new Map();
  /** The counts that the store does not have yet, by minute and queue. */
  #counts: Map<string, Count> = new Map();
  /** The paused queues, as the store has last told them. They hold while it is down. */
  #paused: ReadonlySet<string> = new Set();
  #sinceMs = 0;
  #stop: AbortController = new AbortController();
  #last: Promise<void> = Promise.resolve();
  #next: Promise<void> | undefined;

  constructor(calls: StoreCalls, host: CompanionHost, names: Names, name: string | undefined) {
    this.#calls = calls;
    this.#host = host;
    this.#names = names;
    this.#name = name ?? this.#id.slice(-8);
  }

  /** Adds a worker. Resolves when it knows its pause, or the store has failed. */
  join(worker: CompanionWorker, runs: RecentRuns): Promise<void> {
    this.#members.set(worker, {
      fullName: this.#names.of(worker.options.queue),
      runs,
      handled: 0,
      failed: 0,
      limitedAtMs: -Infinity,
    });
    if (this.#members.size === 1) {
      this.#sinceMs = this.#host.clock.now();
      this.#stop = new AbortController();
      void outsideTrace(() => this.#run(this.#stop.signal));
    }
    const reported = this.#report();
    if (!this.#calls.isDown) return reported;
    this.#applyPauses();
    return Promise.resolve();
  }

  /** Removes a worker. Resolves when the store has its last counts, or has failed. */
  async leave(worker: CompanionWorker): Promise<void> {
    this.#collect();
    this.#members.delete(worker);
    worker.hold(false);
    if (this.#members.size === 0) this.#stop.abort();
    if (!this.#calls.isDown) await this.#report();
  }

  async #run(stop: AbortSignal): Promise<void> {
    for (;;) {
      await sleep(this.#host.clock, INTERVAL_MS, stop);
      if (stop.aborted) return;
      await this.#report();
    }
  }

  /** Reports after the one under way. Those that are asked for meanwhile are one. It never rejects. */
  #report(): Promise<void> {
    return this.#next ??= this.#last = this.#last.then(() => {
      this.#next = undefined;
      return this.#send();
    });
  }

  async #send(): Promise<void> {
    this.#collect();
    const nowMs = Math.floor(this.#host.clock.now());
    const counts = [...this.#counts.values()].filter(({ minuteMs }) => minuteMs > nowMs - KEPT_MS);
    this.#counts = new Map();
    const row = this.#members.size === 0 ? null : JSON.stringify(this.#row(nowMs));
    const untilMs = nowMs + ROW_LIFE_MS;
    // The last row of a dead worker stays for a day, because the messages that it ran may stay in flight.
    const report = { id: this.#id, row, nowMs: nowMs - KEPT_MS, untilMs, counts };
    try {
      this.#paused = new Set(
        await this.#calls.call("report a worker", (store, signal) => store.report(report, signal)),
      );
    } catch {
      for (const count of counts) this.#add(count);
    }
    this.#applyPauses();
  }

  #applyPauses(): void {
    const isAll = this.#paused.has(this.#names.all);
    for (const [worker, { fullName }] of this.#members) {
      worker.hold(isAll || this.#paused.has(fullName));
    }
  }

  /** Books what the workers have done since the last time to the present minute. */
  #collect(): void {
    const minuteMs = Math.floor(this.#host.clock.now() / MINUTE_MS) * MINUTE_MS;
    for (const [{ counts }, member] of this.#members) {
      const allFailed = counts.failed + member.runs.unknown;
      const [handled, failed] = [counts.handled - member.handled, allFailed - member.failed];
      member.handled = counts.handled;
      member.failed = allFailed;
      if (handled + failed > 0) this.#add({ queue: member.fullName, minuteMs, handled, failed });
    }
  }

  #add(count: Count): void {
    const key = `${count.minuteMs} ${count.queue}`;
    const { handled = 0, failed = 0 } = this.#counts.get(key) ?? {};
    this.#counts.set(key, {
      ...count,
      handled: handled + count.handled,
      failed: failed + count.failed,
    });
  }

  #row(nowMs: number): WorkerRow {
    return {
      v: 1,
      id: this.#id,
      name: this.#name,
      scope: this.#names.scope,
      sinceMs: this.#sinceMs,
      seenAtMs: nowMs,
      queues: [...this.#members].map(([worker, member]) => this.#queueOf(worker, member)),
    };
  }

  #queueOf(worker: CompanionWorker, member: Member): WorkerQueue {
    const { fullName, runs } = member;
    const { clock, transport } = this.#host;
    const { queue, state, paused, stalled } = worker.health();
    const { options: { flow: { concurrency, rateLimits } }, counts: { handled, failed } } = worker;
    const { hasStallLimit } = worker.client;
    if (rateLimits.length > 0 && worker.isLimited()) member.limitedAtMs = clock.elapsed();
    const leftMs = paused === "retryAfter" && worker.pauseLeftMs?.();
    const group = transport.forCompanion?.copyFor?.(queue);
    const all = [...worker.deliveries()].filter(({ isAtWork }) => isAtWork);
    const oldest = all.sort((a, b) => a.startedAtMs - b.startedAtMs).slice(0, MAX_RUNNING);
    const running = oldest.map((active) => {
      const { urn, messageId, attempt } = active.eventFields();
      const offsetMs = clock.now() - clock.elapsed();
      const { progressAtMs } = active.run!;
      return {
        urn: cutText(urn),
        messageId: cutText(messageId),
        traceId: cutText(active.message.traceId),
        attempt,
        sinceMs: Math.round(active.startedAtMs + offsetMs),
        ...(progressAtMs > -Infinity && { progressAtMs: Math.round(progressAtMs + offsetMs) }),
      };
    });
    return {
      queue,
      fullName,
      ...(group !== undefined && { group }),
      state,
      ...(paused && { paused }),
      ...(leftMs && { pausedUntilMs: Math.round(clock.now() + leftMs) }),
      ...(stalled && { stalled }),
      concurrency,
      runningCount: all.length,
      running,
      handled,
      failed,
      recent: {
        ...runs.report(all, clock.elapsed(), clock.now()),
        ...(hasStallLimit && { hasStallLimit }),
        ...(clock.elapsed() - member.limitedAtMs < MINUTE_MS && { isLimited: true }),
      },
    };
  }
}
