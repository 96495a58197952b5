/**
 * Sends the settles and the reserve of one tick as one script call, and retries the settles.
 *
 * @module
 */

import { type Clock, ConnectionError, SettleWriteError } from "@bq/core/transport";
import { setImmediate } from "node:timers";
import type { BrokerConnection } from "./connection.ts";
import { connectionError, isTransient, settlesLater, UnsentError } from "./errors.ts";
import {
  type QueueLayout,
  readWork,
  type Reserved,
  type SettlePart,
  type WorkCall,
  type WorkReply,
} from "./layouts/layout.ts";

/** Maximum number of settles in one call. */
const MAX_SETTLES = 256;
/** Interval between tries after a connection error, in milliseconds. */
const RETRY_INTERVAL_MS = 50;
/** Interval between tries after a temporary refusal, in milliseconds. */
const REFUSED_INTERVAL_MS = 250;

/** A pending settle. */
interface Settle {
  readonly part: SettlePart;
  /** End of the lease, by `Clock.elapsed`. Retries stop then. */
  readonly untilMs: number;
  /** True when an earlier try may have reached the server. */
  uncertain: boolean;
  resolve(result: "settled" | "expired"): void;
  reject(error: Error): void;
}

/** A pending reserve. */
interface PendingReserve {
  readonly max: number;
  resolve(jobs: Reserved[]): void;
  reject(error: Error): void;
}

/** The parts that the calls of one subscription need. */
export interface CallsSetup {
  readonly queue: string;
  readonly layout: QueueLayout;
  readonly connection: BrokerConnection;
  readonly clock: Clock;
}

/**
 * The script calls of one subscription. Settles travel with the first reserve of their tick, or
 * alone when there is none.
 */
export class FusedCalls {
  readonly #setup: CallsSetup;
  #unsettled: Set<Settle> = new Set();
  readonly #openReserves: Set<PendingReserve> = new Set();
  readonly #ending: AbortController = new AbortController();
  readonly #yield: BatchYield = new BatchYield();
  #settles: Settle[] = [];
  #collecting = false;
  #idle: (() => void)[] = [];

  constructor(setup: CallsSetup) {
    this.#setup = setup;
  }

  /** Aborted by `end`. */
  get ended(): AbortSignal {
    return this.#ending.signal;
  }

  /**
   * Sends a settle with the next call.
   *
   * @throws {SettleWriteError} when the server refuses its write.
   */
  settle(part: SettlePart, untilMs: number): Promise<"settled" | "expired"> {
    return new Promise((resolve, reject) => {
      const settle: Settle = { part, untilMs, uncertain: false, resolve, reject };
      this.#unsettled.add(settle);
      this.#settles.push(settle);
      this.#collect();
    });
  }

  /** Reserves up to `max` jobs. With 0 it only migrates due messages. */
  reserve(max: number): Promise<Reserved[]> {
    return new Promise((resolve, reject) => {
      const reserve: PendingReserve = { max, resolve, reject };
      this.#openReserves.add(reserve);
      this.#send(reserve);
    });
  }

  /** Resolves when no call is pending. */
  async drained(): Promise<void> {
    while (this.#unsettled.size + this.#openReserves.size > 0) {
      await new Promise<void>((resolve) => this.#idle.push(resolve));
    }
  }

  /** Rejects every pending settle and reserve. */
  end(error: Error): void {
    this.#ending.abort();
    for (const settle of this.#unsettled) settle.reject(error);
    for (const reserve of this.#openReserves) reserve.reject(error);
    this.#unsettled.clear();
    this.#openReserves.clear();
    this.#settles = [];
    this.#wake();
  }

  /** Sends the settles at the end of this tick, unless a reserve has taken them along. */
  #collect(): void {
    if (this.#collecting) return;
    this.#collecting = true;
    void Promise.resolve().then(() => {
      this.#collecting = false;
      while (this.#settles.length > 0) this.#send(undefined);
    });
  }

  #send(reserve: PendingReserve | undefined): void {
    const settles = this.#settles;
    this.#settles = settles.length > MAX_SETTLES ? settles.splice(MAX_SETTLES) : [];
    void this.#call(settles, reserve);
  }

  async #call(settles: Settle[], reserve: PendingReserve | undefined): Promise<void> {
    const { layout, connection, clock, queue } = this.#setup;
    let call: WorkCall;
    let reply: WorkReply;
    try {
      call = layout.work(reserve?.max ?? -1, settles.map(({ part }) => part), clock.now());
      reply = readWork(await connection.run(call));
    } catch (error) {
      if (reserve) this.#refuse(reserve, connectionError(`receive from '${queue}'`, error));
      if (settles.length > 0) await this.#failed(settles, error);
      return;
    }
    let failures = 0;
    const later: Settle[] = [];
    settles.forEach((settle, at) => {
      const failed = reply.settles[at] === "e";
      const answer = failed ? reply.errors[failures++] ?? "" : reply.settles[at] === "1";
      if (typeof answer === "string" && this.#mayRetry(settle, answer)) later.push(settle);
      else this.#answer(settle, answer);
    });
    // A new set, for the reason in `RedisSubscription.#deliver`.
    if (settles.length > 1 && this.#unsettled.size === 0) this.#unsettled = new Set();
    reply.errors.forEach((text) => connection.checkErrorText(text));
    connection.checkErrorText(reply.problem);
    if (later.length > 0) void this.#retry(later);
    if (reserve === undefined) return this.#wake();
    if (reply.problem !== "") {
      const error = connectionError(`receive from '${queue}'`, new Error(reply.problem));
      return this.#refuse(reserve, error);
    }
    const jobs = call.reserved(reply.bodies, reply.kinds);
    const turn = jobs.length > 0 ? this.#yield.next(this.#openReserves.size > 1) : undefined;
    if (turn !== undefined) await turn;
    if (!this.#openReserves.delete(reserve)) return this.giveBack(jobs);
    reserve.resolve(jobs);
    this.#wake();
  }

  /** Returns jobs that no receive waits for. Without a lease they would stay reserved for ever. */
  async giveBack(jobs: readonly Reserved[]): Promise<void> {
    const { layout, connection, clock } = this.#setup;
    const nowMs = clock.now();
    const settles = jobs.filter(({ delivery }) => !delivery.undecodable)
      .map((job) => layout.settle(job, { kind: "return" }, nowMs));
    if (settles.length > 0) await connection.run(layout.work(-1, settles, nowMs)).catch(() => {});
  }

  #refuse(reserve: PendingReserve, error: Error): void {
    this.#openReserves.delete(reserve);
    reserve.reject(error);
    this.#wake();
  }

  /** Ends a settle with its result, or with the error text of the server. */
  #answer(settle: Settle, done: boolean | string): void {
    if (!this.#unsettled.delete(settle)) return;
    if (typeof done === "string") settle.reject(this.#writeError(settle, done));
    // The lease still runs, so the earlier try whose reply was lost has settled it.
    else settle.resolve(done || settle.uncertain ? "settled" : "expired");
  }

  #writeError({ part }: Settle, text: string): Error {
    const { queue } = this.#setup;
    return part.kind === "a"
      ? connectionError(`acknowledge a message of '${queue}'`, new Error(text))
      : new SettleWriteError(`Cannot put a message back into '${queue}': ${text}`);
  }

  /** Returns true when the refusal is temporary and the lease outlasts the next try. */
  #mayRetry({ part, untilMs }: Settle, text: string): boolean {
    return settlesLater(text, part.kind !== "a") &&
      this.#setup.clock.elapsed() + REFUSED_INTERVAL_MS < untilMs;
  }

  async #retry(settles: readonly Settle[]): Promise<void> {
    const { connection, clock } = this.#setup;
    await clock.sleep(REFUSED_INTERVAL_MS, this.ended);
    await connection.ready(this.ended);
    for (const settle of settles) if (this.#unsettled.has(settle)) this.#settles.push(settle);
    if (this.#settles.length > 0) this.#collect();
  }

  /**
   * Retries or rejects the settles of a failed call. A retry is safe: the script checks the
   * reservation.
   */
  async #failed(settles: readonly Settle[], error: unknown): Promise<void> {
    const { connection, clock, queue } = this.#setup;
    const again = isTransient(error) && !(error instanceof ConnectionError && error.fatal);
    if (again) {
      if (!(error instanceof UnsentError)) {
        for (const settle of settles) settle.uncertain = true;
      }
      await clock.sleep(RETRY_INTERVAL_MS, this.ended);
      await connection.ready(this.ended);
    }
    for (const settle of settles) {
      if (!this.#unsettled.has(settle)) continue;
      if (again && clock.elapsed() < settle.untilMs) this.#settles.push(settle);
      else {
        this.#unsettled.delete(settle);
        settle.reject(connectionError(`settle a message of '${queue}'`, error));
      }
    }
    if (this.#settles.length > 0) this.#collect();
    this.#wake();
  }

  #wake(): void {
    if (this.#idle.length === 0 || this.#unsettled.size + this.#openReserves.size > 0) return;
    for (const resolve of this.#idle.splice(0)) resolve();
  }
}

/**
 * Delivers one batch in each turn of the event loop. Two replies may arrive together. If the worker
 * handled both before it sent the next call, worker and server would never work at the same time.
 * Bench line: `zset, 50 handlers`, 0.3 KB, which gains 23 % on Bun and Node and 9 % on Deno.
 */
class BatchYield {
  readonly #waiting: (() => void)[] = [];
  #taken = false;

  /**
   * Returns a promise of the next turn, or nothing when the current turn is free.
   *
   * @param more True when another batch may arrive in the same turn.
   */
  next(more: boolean): Promise<void> | undefined {
    if (this.#taken) return new Promise((resolve) => this.#waiting.push(resolve));
    if (more) this.#take();
    return undefined;
  }

  #take(): void {
    this.#taken = true;
    // deno-lint-ignore house/time -- this yields to the event loop; a timer would take a millisecond
    setImmediate(() => {
      const next = this.#waiting.shift();
      if (next === undefined) this.#taken = false;
      else {
        next();
        this.#take();
      }
    });
  }
}
