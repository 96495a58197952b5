/**
 * The companion for tools: workers, counts, pauses and timers.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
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
import { firstOf, sleep } from "../../internal/util/time_outs.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { Finding, PeekOptions } from "../../transports/kit/transport.ts";
import { BATCH, Line } from "./fair/line.ts";
import type { Link } from "./link.ts";
import { Releaser } from "./timers/releaser.ts";
import { reportsOf, rowsAt } from "./workers/reports.ts";
import { readRecords, type Schedule } from "./ticks/record.ts";
import { KEPT_MS, type MinuteCount, type TimerCount } from "./store/store.ts";
import { StoredQueues } from "./timers/stored_queues.ts";
import { type WaitingTimer, waitingTimers } from "./timers/waiting_timers.ts";
import type { WorkerRow } from "./workers/worker_row.ts";

export type { WaitingTimer };

/** A pause that an operator has set. */
export interface Pause {
  /** The queue, as the operator has named it; null for all queues. */
  readonly queue: string | null;
  /** Its start, in Unix milliseconds. */
  readonly sinceMs: number;
  /** The operator's reason. */
  readonly reason?: string;
  /** The operator or tool that has set it. */
  readonly by?: string;
}

/** Options of {@linkcode CompanionAdmin.runTimers}. */
export interface RunTimersOptions {
  /**
   * The queues.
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
  /** Returns the processes that have written their row in the last ten seconds, by name. */
  workers(): Promise<readonly WorkerRow[]>;
  /** Returns the last rows of processes that have stopped reporting in the last five minutes, without a clean stop. */
  silentWorkers(): Promise<readonly WorkerRow[]>;
  /** Returns the name of a queue in the store, as the rows of workers have it. */
  fullNameOf(queue: string): string;
  /** Returns the minutes of the last day, or of its `lastMinutes`, in which a handler of the queue has ended, the oldest first. */
  minutes(queue: string, lastMinutes?: number): Promise<readonly MinuteCount[]>;
  /**
   * Pauses a queue in every worker, or with null all queues, until `resume`. Returns false when it
   * was paused already; only a new reason is then stored.
   */
  pause(queue: string | null, options?: Pick<Pause, "reason" | "by">): Promise<boolean>;
  /** Ends the pause that `pause` has set with the same argument. Returns false when there was none. */
  resume(queue: string | null): Promise<boolean>;
  /** Returns the pauses. */
  pauses(): Promise<readonly Pause[]>;
  /** Returns the queues that have timers, or the backlog of a fair queue. */
  queues(): Promise<readonly string[]>;
  /** Counts the timers of a queue, and of its topic or address. When all are parked, there is no next time. */
  countTimers(queue: string): Promise<TimerCount>;
  /** Reads these timers, the earliest first. */
  timers(queue: string, options?: PeekOptions): AsyncIterable<WaitingTimer>;
  /** Returns the recurring schedules, by name. `details` adds `rule`, `lastAtMs` and `overlap`. */
  schedules(options?: { readonly details?: boolean }): Promise<readonly Schedule[]>;
  /**
   * Checks for store settings that can lose timers, for clock skew, and for two brokers that share
   * the store.
   */
  diagnose(): Promise<readonly Finding[]>;
  /**
   * Releases due timers until it is stopped, for queues whose consumers are other SDKs. It also sends the backlog
   * of a fair queue back to the broker, while no worker of that queue reports. Returns the number of both.
   */
  runTimers(options?: RunTimersOptions): Promise<number>;
}

/** `runTimers` looks for new queues so often, in milliseconds. */
const DISCOVERY_MS = 1_000;

/**
 * Opens the companion of a client for administration.
 *
 * @param bq A client with the option `companion`.
 * @returns The administrative functions.
 * @throws {BabelQueueError} `unsupported` for a client without a companion.
 */
export async function companionAdmin(bq: BabelQueue): Promise<CompanionAdmin> {
  return new Admin(await linkOf(bq));
}

/** Returns the companion of a client, or throws as {@linkcode companionAdmin} does. */
export async function linkOf(bq: BabelQueue): Promise<Link> {
  const link = await bq.internals.companion as Link | undefined;
  if (link !== undefined) return link;
  throw new BabelQueueError(
    "unsupported",
    "Cannot reach workers or timers without the option 'companion'",
  );
}

class Admin implements CompanionAdmin {
  readonly #link: Link;
  readonly #stored: StoredQueues;

  constructor(link: Link) {
    this.#link = link;
    this.#stored = new StoredQueues(link);
  }

  workers(): Promise<readonly WorkerRow[]> {
    return rowsAt(this.#link, this.#nowMs);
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

  async minutes(
    queue: string,
    lastMinutes: number = Infinity,
    mapped?: unknown,
  ): Promise<readonly MinuteCount[]> {
    // `queues.map(admin.minutes, admin)` passes an index and the array.
    if (Array.isArray(mapped)) lastMinutes = Infinity;
    const name = this.fullNameOf(queue);
    const sinceMs = this.#nowMs - Math.min(KEPT_MS, lastMinutes * 60_000);
    return await this.#link.calls.call(
      "read the counts",
      (store, signal) => store.minutes(name, sinceMs, signal),
    );
  }

  async pause(queue: string | null, options: Pick<Pause, "reason" | "by"> = {}): Promise<boolean> {
    const { reason, by } = checkOptions(options, { reason: text, by: text });
    const name = this.#pauseName(queue);
    const earlier = (await this.pauses()).find((one) => this.#pauseName(one.queue) === name);
    const pause: Pause = {
      queue,
      sinceMs: this.#nowMs,
      ...(by !== undefined && { by }),
      ...earlier,
      ...(reason !== undefined && { reason }),
    };
    return !await this.#setPause(queue, JSON.stringify(pause));
  }

  resume(queue: string | null): Promise<boolean> {
    return this.#setPause(queue, null);
  }

  async pauses(): Promise<readonly Pause[]> {
    const stored = await this.#link.calls.call(
      "read the pauses",
      (store, signal) => store.pauses(signal),
    );
    return stored.flatMap(({ queue, note }) => {
      const pause = orUndefined(() => JSON.parse(note) as Pause);
      return pause && orUndefined(() => this.#pauseName(pause.queue)) === queue ? [pause] : [];
    });
  }

  async queues(): Promise<readonly string[]> {
    return [...(await this.#queuesByName()).values()].sort();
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
    const stored = await readRecords(this.#link.calls, this.#link.names);
    return stored.filter(({ record }) => !record.ended)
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
    const { queues, signal: given, onProgress } = checkOptions(options, {
      queues: (name, value) =>
        void (Array.isArray(value) && value.length > 0 ||
          refuseOption(name, value, "an array of names")),
      signal: abortSignal,
      onProgress: callable,
    });
    const named = queues?.flatMap((queue) => names.servedBy(queue));
    let served: ReadonlyMap<string, string> = new Map(
      named?.map((queue) => [this.fullNameOf(queue), queue]),
    );
    const { signal, end } = firstOf([given, host.closing]);
    const releaser = new Releaser(calls, host, () => signal.aborted ? new Map() : served);
    try {
      await host.connect(signal).catch((error) => signal.aborted || Promise.reject(error));
      while (!signal.aborted) {
        // The first failure of an outage is a warning.
        if (named === undefined) served = await this.#queuesByName().catch(() => served);
        releaser.start();
        await this.#handOverLines(served, signal).catch(() => {});
        await sleep(host.clock, DISCOVERY_MS, signal);
        onProgress?.(releaser.released);
      }
    } finally {
      served = new Map();
      end();
      await releaser.left();
    }
    return releaser.released;
  }

  get #nowMs(): number {
    return Math.floor(this.#link.host.clock.now());
  }

  #pauseName(queue: string | null): string {
    return queue === null ? this.#link.names.all : this.fullNameOf(queue);
  }

  async #setPause(queue: string | null, note: string | null): Promise<boolean> {
    const name = this.#pauseName(queue);
    return await this.#link.calls.call(
      "change a pause",
      (store, signal) => store.setPause(name, note, signal),
    );
  }

  async #queuesByName(): Promise<ReadonlyMap<string, string>> {
    const found = await this.#stored.list();
    return new Map(found.map(({ queue }) => [this.#link.names.of(queue), queue]));
  }

  /** Makes due timers of the lines that have no worker. It ends after a round's time, so that a new worker is seen. */
  async #handOverLines(served: ReadonlyMap<string, string>, stop: AbortSignal): Promise<void> {
    const { calls, names, host: { clock } } = this.#link;
    if (served.size === 0) return;
    // A claim before the first round takes nothing, and asks for all lines in one call.
    const queues = [...served.values()].map((queue) => names.lineOf(queue));
    const look = { queues, nowMs: 0, untilMs: 0, max: 1, maxBytes: 1 };
    const { nextDueAtMs } = await calls.call(
      "claim from a fair queue",
      (store, signal) => store.claim(look, signal),
    );
    if (nextDueAtMs === undefined) return;
    const worked = (await this.workers()).flatMap((row) => row.queues.map((one) => one.fullName));
    const untilMs = clock.elapsed() + DISCOVERY_MS;
    for (const [fullName, queue] of served) {
      if (worked.includes(fullName)) continue;
      const line = new Line(this.#link, queue);
      do {
        const entries = await line.claim(BATCH);
        await line.handOver(entries);
        line.totals.released(entries);
      } while (line.hasWaiting && !stop.aborted && clock.elapsed() < untilMs);
      if (line.totals.hasUnsent) await line.totals.exchange();
      else if (line.isActive) await line.recover();
    }
  }
}
