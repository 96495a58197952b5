/**
 * The API through which tools, such as the `bq` command, read and change the _companion_, a store
 * alongside the broker. It holds the workers' status rows, message counts, pauses, and _timers_:
 * delayed messages that are _released_ (sent to the broker) when they are due.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { catchRejection, orUndefined } from "../../core/thrown.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  flag,
  integer,
  plainName,
  refuseOption,
  text,
} from "../../internal/util/option_checks.ts";
import { combineSignals, sleep } from "../../internal/util/timeouts.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { Finding, PeekOptions } from "../../transports/kit/transport.ts";
import { Line, MAX_BATCH_SIZE } from "./fair/line.ts";
import type { Link } from "./link.ts";
import { Releaser } from "./timers/releaser.ts";
import { readWorkerRows, reportsOf } from "./workers/reports.ts";
import { readRecords, type Schedule } from "./ticks/record.ts";
import { KEPT_MS, type MinuteCount, type TimerCount } from "./store/store.ts";
import { StoredQueues } from "./timers/stored_queues.ts";
import { type WaitingTimer, waitingTimers } from "./timers/waiting_timers.ts";
import type { WorkerRow } from "./workers/worker_row.ts";

export type { WaitingTimer };

/** A pause that an operator has set. */
export interface Pause {
  /** The queue's name as the operator gave it, or null for all queues. */
  readonly queue: string | null;
  /** When the pause began, in Unix milliseconds. */
  readonly sinceMs: number;
  /** The operator's reason. */
  readonly reason?: string;
  /** The operator or tool that set the pause. */
  readonly by?: string;
}

/** Options of {@linkcode CompanionAdmin.runTimers}. */
export interface RunTimersOptions {
  /**
   * The queues whose timers to release.
   *
   * @default {all that have timers}
   */
  readonly queues?: readonly string[];
  /**
   * Stops the run. Closing the client also stops it.
   *
   * @default {undefined}
   */
  readonly signal?: AbortSignal;
  /**
   * Called about once a second with the number of timers released so far.
   *
   * @default {undefined}
   */
  readonly onProgress?: (released: number) => void;
}

/**
 * Reads and changes the companion's data for the client's broker and prefix. Each call rejects with
 * a `ConnectionError` while the store is down.
 */
export interface CompanionAdmin {
  /** Returns the workers that have reported in the last ten seconds, sorted by name. */
  workers(): Promise<readonly WorkerRow[]>;
  /** Returns the last rows of workers that vanished (no clean stop) in the last five minutes. */
  silentWorkers(): Promise<readonly WorkerRow[]>;
  /** Returns the queue's name in the store, which is also how it appears in a `WorkerRow`. */
  fullNameOf(queue: string): string;
  /**
   * Returns the queue's message counts per minute, oldest first, for the last day or only its
   * `lastMinutes`. Minutes in which no handler finished are omitted.
   */
  minutes(queue: string, lastMinutes?: number): Promise<readonly MinuteCount[]>;
  /**
   * Pauses a queue in every worker until `resume`. Pass null to pause all queues. Returns false if
   * that pause already exists, in which case a new reason replaces the old one.
   */
  pause(queue: string | null, options?: Pick<Pause, "reason" | "by">): Promise<boolean>;
  /** Lifts the pause that `pause` set with the same argument. Returns false if there was none. */
  resume(queue: string | null): Promise<boolean>;
  /** Returns the pauses that are in effect. */
  pauses(): Promise<readonly Pause[]>;
  /** Returns the queues that have timers or a fair-queue backlog in the store. */
  queues(): Promise<readonly string[]>;
  /**
   * Counts the timers of a queue, including those of its topic or address. `nextDueAtMs` is absent
   * if all timers are _parked_: kept in the store, but never due, because they cannot be published.
   */
  countTimers(queue: string): Promise<TimerCount>;
  /** Yields the timers that `countTimers` counts, earliest first. */
  timers(queue: string, options?: PeekOptions): AsyncIterable<WaitingTimer>;
  /** Returns the schedules, sorted by name. `details` adds `rule`, `lastAtMs` and `overlap`. */
  schedules(options?: { readonly details?: boolean }): Promise<readonly Schedule[]>;
  /**
   * Checks for store settings that can lose timers, for clock skew, and for two brokers that share
   * the store.
   */
  diagnose(): Promise<readonly Finding[]>;
  /**
   * Releases due timers until it is stopped. Use it for queues that only other SDKs consume. It
   * also sends a fair queue's backlog back to the broker while no worker of that queue is
   * reporting. Returns the total number of messages released.
   */
  runTimers(options?: RunTimersOptions): Promise<number>;
}

/** How often `runTimers` checks for new queues and for fair backlogs without a worker. */
const DISCOVERY_INTERVAL_MS = 1_000;

/**
 * Opens the companion of a client for administration.
 *
 * @param bq A client with the option `companion`.
 * @returns An API for the workers, timers and pauses of the client's broker and prefix.
 * @throws {BabelQueueError} `unsupported` for a client without a companion.
 */
export async function companionAdmin(bq: BabelQueue): Promise<CompanionAdmin> {
  return new Admin(await linkOf(bq));
}

/** Returns a client's link to its companion, or throws as {@linkcode companionAdmin} does. */
export async function linkOf(bq: BabelQueue): Promise<Link> {
  const link = await bq.internals.companion as Link | undefined;
  if (link !== undefined) return link;
  throw new BabelQueueError(
    "unsupported",
    "Cannot access workers or timers without the option 'companion'",
  );
}

class Admin implements CompanionAdmin {
  readonly #link: Link;
  readonly #storedQueues: StoredQueues;

  constructor(link: Link) {
    this.#link = link;
    this.#storedQueues = new StoredQueues(link);
  }

  workers(): Promise<readonly WorkerRow[]> {
    return readWorkerRows(this.#link, this.#nowMs);
  }

  async silentWorkers(): Promise<readonly WorkerRow[]> {
    return (await reportsOf(this.#link)).silent;
  }

  async diagnose(): Promise<readonly Finding[]> {
    return await this.#link.calls.call(
      "check the settings",
      async (
        store,
        signal,
      ) => [
        ...await store.diagnose?.(signal) ?? [],
        ...await this.#link.environment.diagnose(signal),
      ],
    );
  }

  fullNameOf(queue: string): string {
    plainName("queue", queue);
    return this.#link.names.of(queue);
  }

  async minutes(queue: string, lastMinutes: number = Infinity): Promise<readonly MinuteCount[]> {
    const fullName = this.fullNameOf(queue);
    const sinceMs = this.#nowMs - Math.min(KEPT_MS, lastMinutes * 60_000);
    return await this.#link.calls.call(
      "read the counts",
      (store, signal) => store.minutes(fullName, sinceMs, signal),
    );
  }

  async pause(queue: string | null, options: Pick<Pause, "reason" | "by"> = {}): Promise<boolean> {
    const { reason, by } = checkOptions(options, { reason: text, by: text });
    const key = this.#pauseKey(queue);
    const existing = (await this.pauses()).find((other) => this.#pauseKey(other.queue) === key);
    // An existing pause keeps its start time, and its `by` if it has one. A new reason wins.
    const pause: Pause = {
      queue,
      sinceMs: this.#nowMs,
      ...(by !== undefined && { by }),
      ...existing,
      ...(reason !== undefined && { reason }),
    };
    return !await this.#setPause(queue, JSON.stringify(pause));
  }

  resume(queue: string | null): Promise<boolean> {
    return this.#setPause(queue, null);
  }

  async pauses(): Promise<readonly Pause[]> {
    const storedPauses = await this.#link.calls.call(
      "read the pauses",
      (store, signal) => store.pauses(signal),
    );
    // The store may be shared, so skip pauses that belong to another broker or prefix.
    return storedPauses.flatMap(({ queue, note }) => {
      const pause = orUndefined(() => JSON.parse(note) as Pause);
      return pause && orUndefined(() => this.#pauseKey(pause.queue)) === queue ? [pause] : [];
    });
  }

  async queues(): Promise<readonly string[]> {
    return [...(await this.#listQueuesByFullName()).values()].sort();
  }

  async countTimers(queue: string): Promise<TimerCount> {
    plainName("queue", queue);
    return await this.#link.counts.timersOf(queue);
  }

  timers(queue: string, options: PeekOptions = {}): AsyncIterable<WaitingTimer> {
    plainName("queue", queue);
    const { max = 100, after } = checkOptions(options, { max: integer(1), after: text });
    return waitingTimers(this.#link, queue, { max, after });
  }

  async schedules(options?: { readonly details?: boolean }): Promise<readonly Schedule[]> {
    const { details } = checkOptions(options ?? {}, { details: flag });
    const schedules = await readRecords(this.#link.calls, this.#link.names);
    return schedules.filter(({ record }) => !record.ended)
      .map(({ record: { name, queue, urn, nextAtMs, rule, lastAtMs, overlap } }) => ({
        name,
        queue,
        urn,
        nextAtMs,
        ...(details && { rule, lastAtMs, overlap }),
      }));
  }

  async runTimers(options: RunTimersOptions = {}): Promise<number> {
    const { calls, host, names } = this.#link;
    const { queues, signal: callerSignal, onProgress } = checkOptions(options, {
      queues: (name, value) =>
        void (Array.isArray(value) && value.length > 0 ||
          refuseOption(name, value, "a non-empty array of queue names")),
      signal: abortSignal,
      onProgress: callable,
    });
    const requestedQueues = queues?.flatMap((queue) => names.servedBy(queue));
    let servedQueues: ReadonlyMap<string, string> = new Map(
      requestedQueues?.map((queue) => [this.fullNameOf(queue), queue]),
    );
    const { signal, end: detachSignal } = combineSignals([callerSignal, host.closing]);
    const releaser = new Releaser(calls, host, () => signal.aborted ? new Map() : servedQueues);
    try {
      await host.connect(signal).catch((error) => signal.aborted || Promise.reject(error));
      while (!signal.aborted) {
        // If the store is down, keep the last list. `calls` has already warned of the outage.
        if (requestedQueues === undefined) {
          servedQueues = await this.#listQueuesByFullName().catch(() => servedQueues);
        }
        releaser.start();
        await this.#handOverLines(servedQueues, signal).catch(() => {});
        await sleep(host.clock, DISCOVERY_INTERVAL_MS, signal);
        catchRejection("runTimers onProgress", onProgress?.(releaser.released));
      }
    } finally {
      servedQueues = new Map();
      detachSignal();
      await releaser.left();
    }
    return releaser.released;
  }

  get #nowMs(): number {
    return Math.floor(this.#link.host.clock.now());
  }

  #pauseKey(queue: string | null): string {
    return queue === null ? this.#link.names.all : this.fullNameOf(queue);
  }

  /** Stores a pause as JSON (`note`), or lifts it for null. Returns true if it was set before. */
  async #setPause(queue: string | null, note: string | null): Promise<boolean> {
    const key = this.#pauseKey(queue);
    return await this.#link.calls.call(
      "pause or resume a queue",
      (store, signal) => store.setPause(key, note, signal),
    );
  }

  async #listQueuesByFullName(): Promise<ReadonlyMap<string, string>> {
    const storedQueues = await this.#storedQueues.list();
    return new Map(storedQueues.map(({ queue }) => [this.#link.names.of(queue), queue]));
  }

  /**
   * Converts the backlog (the _line_) of each fair queue that has no worker into due timers. It
   * returns after about one discovery interval, so that the next call notices a new worker.
   */
  async #handOverLines(
    servedQueues: ReadonlyMap<string, string>,
    stop: AbortSignal,
  ): Promise<void> {
    const { calls, names, host: { clock } } = this.#link;
    if (servedQueues.size === 0) return;
    // Nothing is due at time 0, so this claims nothing, but shows whether any line has entries.
    const lineNames = [...servedQueues.values()].map((queue) => names.lineOf(queue));
    const emptyClaim = { queues: lineNames, nowMs: 0, untilMs: 0, max: 1, maxBytes: 1 };
    const { nextDueAtMs } = await calls.call(
      "claim from a fair queue",
      (store, signal) => store.claim(emptyClaim, signal),
    );
    if (nextDueAtMs === undefined) return;
    const queuesWithWorker = (await this.workers()).flatMap((row) =>
      row.queues.map((workerQueue) => workerQueue.fullName)
    );
    const untilMs = clock.elapsed() + DISCOVERY_INTERVAL_MS;
    for (const [fullName, queue] of servedQueues) {
      if (queuesWithWorker.includes(fullName)) continue;
      const line = new Line(this.#link, queue);
      do {
        const entries = await line.claim(MAX_BATCH_SIZE, true);
        await line.convertToTimers(entries);
        line.totals.released(entries);
      } while (line.hasWaiting && !stop.aborted && clock.elapsed() < untilMs);
      // Store the line's new size. If it has not changed, recover the claims of dead workers.
      if (line.totals.hasUnsent) await line.totals.exchange();
      else if (line.isActive) await line.recover();
    }
  }
}
