/**
 * Sends the settles and the reserve of one tick as one script call.
 *
 * @module
 */

import type { Clock, Settlement, SettleResult } from "@bq/core/transport";
import { setImmediate } from "node:timers";
import type { BrokerConnection } from "../connection.ts";
import { ScriptRefusal } from "../errors.ts";
import { type QueueLayout, readWork, type Reserved, type SettlePart } from "../layouts/layout.ts";

/** Maximum number of settles in one call. */
const MAX_SETTLES = 256;

/** The return of a message that no handler has seen. */
export const UNSTARTED: Extract<Settlement, { kind: "return" }> = {
  kind: "return",
  unstarted: true,
};

/** A part of a call that waits for its answer. */
interface Pending<Request, Answer> {
  readonly request: Request;
  resolve(answer: Answer): void;
  reject(error: unknown): void;
}

/** The parts of one script call. */
interface Call {
  readonly settles: readonly Pending<SettlePart, SettleResult>[];
  /** Its request is the maximum number of jobs. */
  readonly reserve?: Pending<number, Reserved[]> | undefined;
}

/**
 * The script calls of one subscription. Settles travel with the first reserve of their tick, or
 * alone when there is none. Each is tried once, and rejects with the native error.
 */
export class FusedCalls {
  readonly #layout: QueueLayout;
  readonly #connection: BrokerConnection;
  readonly #clock: Clock;
  readonly #open: Set<Call> = new Set();
  readonly #yield: BatchYield = new BatchYield();
  /** The settles that wait for the next call. */
  readonly #settles: Pending<SettlePart, SettleResult>[] = [];
  #openReserves = 0;

  constructor(layout: QueueLayout, connection: BrokerConnection, clock: Clock) {
    this.#layout = layout;
    this.#connection = connection;
    this.#clock = clock;
  }

  /** Sends a settle with the next call. */
  settle(request: SettlePart): Promise<SettleResult> {
    return new Promise((resolve, reject) => {
      if (this.#settles.push({ request, resolve, reject }) > 1) return;
      void Promise.resolve().then(() => {
        while (this.#settles.length > 0) void this.#send(undefined);
      });
    });
  }

  /** Reserves up to `max` jobs. */
  reserve(max: number): Promise<Reserved[]> {
    return new Promise((resolve, reject) => void this.#send({ request: max, resolve, reject }));
  }

  /** Rejects every pending settle and reserve. */
  rejectAll(error: unknown): void {
    for (const call of [...this.#open, { settles: this.#settles.splice(0) }]) reject(call, error);
    this.#open.clear();
  }

  /** Requeues jobs that no receive waits for. Without a lease they would stay reserved forever. */
  requeue(jobs: readonly Reserved[]): Promise<unknown> {
    return Promise.allSettled(
      jobs.filter(({ delivery }) => !delivery.undecodable)
        .map((job) => this.settle(this.#layout.settle(job, UNSTARTED, this.#clock.now()))),
    );
  }

  async #send(reserve: Call["reserve"]): Promise<void> {
    // Each return to the head goes in front of the one before it, so the last one is sent first.
    this.#settles.sort(({ request: a }, { request: b }) => (b.place ?? -1) - (a.place ?? -1));
    const settles = this.#settles.splice(0, MAX_SETTLES);
    const call = { settles, reserve };
    this.#open.add(call);
    if (reserve) this.#openReserves++;
    try {
      const parts = settles.map(({ request }) => request);
      const work = this.#layout.settleAndReserve(reserve?.request ?? -1, parts, this.#clock.now());
      const reply = readWork(await this.#connection.run(work));
      let failures = 0;
      settles.forEach((settle, at) => {
        if (reply.settles[at] === "e") settle.reject(this.#refusal(reply.errors[failures++] ?? ""));
        else settle.resolve(reply.settles[at] === "1" ? "settled" : "expired");
      });
      if (reply.problem !== "") throw this.#refusal(reply.problem);
      if (reserve === undefined) return;
      const jobs = work.reserved(reply.bodies, reply.kinds);
      const turn = jobs.length > 0 ? this.#yield.next(this.#openReserves > 1) : undefined;
      if (turn !== undefined) await turn;
      if (this.#open.has(call)) reserve.resolve(jobs);
      else void this.requeue(jobs);
    } catch (error) {
      reject(call, error);
    } finally {
      this.#open.delete(call);
      if (reserve) this.#openReserves--;
    }
  }

  #refusal(text: string): ScriptRefusal {
    const refusal = new ScriptRefusal(text);
    this.#connection.leaveIfReplica(refusal);
    return refusal;
  }
}

/** Rejects the parts of a call that have no answer yet. */
function reject({ settles, reserve }: Call, error: unknown): void {
  reserve?.reject(error);
  for (const settle of settles) settle.reject(error);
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
