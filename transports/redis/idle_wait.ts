/**
 * The wait of an idle Redis worker: a blocking command on a second connection, or polling with back-off.
 *
 * @module
 */

import {
  asError,
  type Clock,
  reconnectDelayMs,
  settledWithin,
  SupervisedConnection,
  type TransportContext,
  unlessAborted,
} from "@bq/core/transport";
import { commandOf, type RedisClient, type RedisReply } from "./client.ts";
import { callClient } from "./clients/adapt.ts";
import { type BrokerConnection, DIAL_TIMEOUT_MS } from "./connection.ts";
import { ReplyWatchdog } from "./reply_watchdog.ts";
import { readWork, type Reserved, type WorkCall } from "./layouts/layout.ts";

/** Maximum time of one blocking command, in milliseconds. Contract: R19. */
const MAX_BLOCK_MS = 1_000;
/** Time-out of a cancelled wait, in milliseconds. After it the connection is closed. */
const CANCEL_TIMEOUT_MS = 2 * MAX_BLOCK_MS;
/** Lifetime of the wake key, in seconds: the wait may reach the server after the wake. */
const WAKE_KEY_SECONDS = "10";

/** The parts that a blocking wait needs. */
export interface BlockingWaitSetup {
  readonly queue: string;
  readonly context: TransportContext;
  /** The main connection. */
  readonly connection: BrokerConnection;
  /** The list of wake-up tokens. */
  readonly key: string;
  /** A private list. An entry in it ends the wait. */
  readonly wakeKey: string;
  /**
   * Returns the call that reserves up to `max` jobs within `withinMs` milliseconds. Absent without
   * leases, because a job whose reply is lost would stay reserved for ever.
   */
  readonly reserve: ((max: number, withinMs: number) => WorkCall) | undefined;
  /** Returns jobs to the queue that arrived after the wait ended. */
  giveBack(jobs: readonly Reserved[]): unknown;
}

/**
 * Blocks on the list of wake-up tokens, on a second connection. The reserve call follows the blocking
 * command at once, which saves a round trip (bench: "idle pick-up"). A token is only a hint: a lost
 * one delays a message by a second at most. Contract: R19, R91.
 */
export class BlockingWait {
  readonly #setup: BlockingWaitSetup;
  readonly #blocking: SupervisedConnection<RedisClient>;
  readonly #watchdog: ReplyWatchdog;
  readonly #stopListening: () => void;
  #started = false;
  #waiting = false;
  /** Set by `cancel`, and aborted when the wait has ended. */
  #cancelled: AbortController | undefined;
  /** Ends the current wait without jobs. There is at most one wait. */
  #interrupt: () => void = () => {};
  /** Failed dials and waits since the last wait that worked. */
  #failures = 0;

  constructor(setup: BlockingWaitSetup) {
    const { connection, context } = setup;
    this.#setup = setup;
    this.#blocking = new SupervisedConnection<RedisClient>({
      clock: context.clock,
      random: () => context.random(),
      dialTimeoutMs: DIAL_TIMEOUT_MS,
      // Failed waits count too: a server may accept every dial and refuse BLPOP.
      reconnectDelayMs: (dials, random) =>
        reconnectDelayMs(Math.max(dials, this.#failures), random),
      dial: async (signal) => {
        await connection.ready(signal);
        if (!connection.up) throw connection.unsent();
        return await connection.dial(signal);
      },
      destroy: (client) => connection.destroy(client),
      emit: (event) => {
        if (event.code !== "up" && connection.up) this.#failed(event.error);
        this.#interrupt();
      },
    });
    this.#watchdog = new ReplyWatchdog(context.clock, (cause) => this.#blocking.drop(cause));
    // Both connections go to the same server, so they are lost together.
    this.#stopListening = connection.watch(() => {
      if (!connection.up) this.#blocking.drop(connection.unsent());
    });
  }

  /**
   * Waits for a token, at most `ms` milliseconds and at most one second. Sleeps while the connection is
   * down, so the worker polls. Never rejects.
   *
   * @param signal Ends the sleep, but not a blocking command.
   * @returns Up to `max` jobs.
   */
  async wait(ms: number, max: number, signal: AbortSignal): Promise<readonly Reserved[]> {
    const { clock } = this.#setup.context;
    let leftMs = Math.min(ms, MAX_BLOCK_MS);
    if (!this.#started) this.#blocking.start();
    this.#started = true;
    if (this.#blocking.current === undefined) {
      const startMs = clock.elapsed();
      await settledWithin(unlessAborted(this.#interrupted(), signal), leftMs, clock);
      this.#interrupt();
      leftMs -= clock.elapsed() - startMs;
    }
    const client = this.#blocking.current;
    if (client === undefined || leftMs <= 0 || signal.aborted) return [];
    this.#waiting = true;
    this.#watchdog.sent();
    try {
      const jobs = await Promise.race([this.#block(client, leftMs, max), this.#interrupted()]);
      if (this.#blocking.current === client) this.#failures = 0;
      return jobs;
    } catch (error) {
      this.#blocking.drop(asError(error));
      return [];
    } finally {
      this.#waiting = false;
      this.#watchdog.answered();
      this.#cancelled?.abort();
    }
  }

  /** Ends the blocking command when receiving stops. The wait still returns the jobs that it reserved. */
  cancel(): void {
    if (!this.#waiting || this.#cancelled !== undefined) return;
    this.#cancelled = new AbortController();
    void this.#wake(this.#cancelled.signal);
  }

  /** Disconnects. Jobs whose reply is on its way may stay reserved until their lease ends. */
  close(): void {
    this.#watchdog.end();
    this.#stopListening();
    this.#blocking.close();
    this.#interrupt();
  }

  #interrupted(): Promise<readonly Reserved[]> {
    return new Promise((resolve) => this.#interrupt = () => resolve([]));
  }

  /** Warns at the second failure in a row. One failure is normal during a restart. */
  #failed(error: Error): void {
    if (++this.#failures !== 2) return;
    const { context, queue } = this.#setup;
    context.emit({
      type: "warning",
      code: "wakeConnectionFailed",
      message: `Cannot wait for messages of '${queue}' on a second connection: ` +
        `${error.message}; the worker polls every ${MAX_BLOCK_MS} ms until it reconnects`,
    });
  }

  async #block(
    client: RedisClient,
    blockMs: number,
    max: number,
  ): Promise<readonly Reserved[]> {
    const { key, wakeKey, reserve, giveBack } = this.#setup;
    // BLPOP reads 0 as "no time-out".
    const seconds = (Math.max(1, Math.ceil(blockMs)) / 1_000).toString();
    const woken = callClient(client, ["BLPOP", key, wakeKey, seconds], key);
    if (reserve === undefined) {
      await woken;
      return [];
    }
    const call = reserve(max, blockMs);
    const replied = callClient(client, commandOf(call), key);
    // The server runs the reserve even when BLPOP fails.
    const [waited, reserved] = await Promise.allSettled([woken, replied]);
    const jobs = reserved.status === "fulfilled" ? jobsOf(call, reserved.value) : [];
    if (this.#blocking.current !== client) {
      // The connection was dropped, so no receive waits for these jobs.
      if (jobs.length > 0) giveBack(jobs);
      return [];
    }
    if (jobs.length === 0 && waited.status === "rejected") throw waited.reason;
    return jobs;
  }

  /** Ends BLPOP through the wake key. Closing the connection could lose a reply with jobs. */
  async #wake(over: AbortSignal): Promise<void> {
    const { connection, key, wakeKey, reserve, context: { clock } } = this.#setup;
    if (reserve !== undefined) {
      const woken = connection.call(["RPUSH", wakeKey, "1"], key);
      void connection.call(["EXPIRE", wakeKey, WAKE_KEY_SECONDS], key).catch(() => {});
      const sent = await Promise.race([
        woken.then(() => true, () => false),
        clock.sleep(CANCEL_TIMEOUT_MS, over).then(() => false),
      ]);
      if (sent) await clock.sleep(CANCEL_TIMEOUT_MS, over);
    }
    if (!over.aborted) this.close();
  }
}

/** Returns the reserved jobs. It ignores an error, because the next reserve reports it. */
function jobsOf(call: WorkCall, answer: RedisReply): readonly Reserved[] {
  const { bodies, kinds } = readWork(answer);
  return call.reserved(bodies, kinds);
}

/** A receive that found nothing. */
interface Waiter<T> {
  readonly untilMs: number;
  readonly max: number;
  resolve(received: readonly T[]): void;
}

/**
 * One pause of an idle subscription, at most `ms` milliseconds. It may return up to `max` items.
 * The signal ends it early, unless that could lose items.
 */
export type Pause<T> = (ms: number, max: number, signal: AbortSignal) => Promise<readonly T[]>;

/**
 * The idle receives of one subscription. They share one pause, and the first of them gets its
 * result. A full batch wakes the next receive.
 */
export class Idle<T> {
  readonly #pause: Pause<T>;
  readonly #clock: Clock;
  /** The receives that wait behind the current pause. */
  readonly #waiters: Waiter<T>[] = [];
  /** Ends the current pause. */
  #pausing: AbortController | undefined;
  #over = false;

  constructor(pause: Pause<T>, clock: Clock) {
    this.#pause = pause;
    this.#clock = clock;
  }

  /**
   * Resolves when the receive should reserve again, at the latest at `untilMs` of `Clock.elapsed`.
   *
   * @returns Up to `max` items from the pause.
   */
  wait(untilMs: number, max: number): Promise<readonly T[]> {
    if (this.#over) return Promise.resolve([]);
    return new Promise((resolve) => {
      this.#waiters.push({ untilMs, max, resolve });
      if (this.#pausing === undefined) void this.#run();
    });
  }

  /** Wakes the next receive, because the queue may have more messages. */
  wake(): void {
    if (!this.#next()) this.#pausing?.abort();
  }

  /** Ends every wait, now and later. */
  end(): void {
    this.#over = true;
    this.#pausing?.abort();
    for (const waiter of this.#waiters.splice(0)) waiter.resolve([]);
  }

  #next(): boolean {
    const next = this.#waiters.shift();
    next?.resolve([]);
    return next !== undefined;
  }

  async #run(): Promise<void> {
    for (let first = this.#waiters.shift(); first; first = this.#waiters.shift()) {
      const { signal } = this.#pausing = new AbortController();
      const nowMs = this.#clock.elapsed();
      const untilMs = Math.min(first.untilMs, ...this.#waiters.map((waiter) => waiter.untilMs));
      const { max, resolve } = first;
      const received = untilMs > nowMs ? await this.#pause(untilMs - nowMs, max, signal) : [];
      resolve(received);
      if (received.length === max) this.#next();
      const lateMs = this.#clock.elapsed();
      for (const late of this.#waiters.filter((waiter) => waiter.untilMs <= lateMs)) {
        this.#waiters.splice(this.#waiters.indexOf(late), 1);
        late.resolve([]);
      }
    }
    this.#pausing = undefined;
  }
}

/** Initial and maximum interval between polls, in milliseconds. Contract: R72. */
const INITIAL_POLL_MS = 100;
const MAX_POLL_MS = 1_000;

/** The back-off between polls of one queue. It outlives a subscription. */
export class PollBackOff {
  #nextMs: number = INITIAL_POLL_MS;

  /** Returns the next interval, and doubles the one after it. */
  next(): number {
    const ms = this.#nextMs;
    this.#nextMs = Math.min(2 * ms, MAX_POLL_MS);
    return ms;
  }

  /** Resets the interval after a message arrived. */
  reset(): void {
    this.#nextMs = INITIAL_POLL_MS;
  }
}
