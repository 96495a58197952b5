/**
 * Checks that every call of the client's API ends, and ends in time.
 *
 * @module
 */

import type { SimulatedBroker } from "./simulated_broker.ts";

/** The time beyond its bound after which a call counts as endless, in milliseconds. */
const ENDLESS_MS = 10_000;

/** Timers that may have fired late one after the other until a call ends. */
const LATE_TIMERS = 2;

/** A bound on the time until which something has to end. Time in which code did not yield is not counted, nor how late timers fire. */
export class Bound {
  readonly #simulated: SimulatedBroker;
  readonly #blockedMs: number;
  readonly #untilMs: number;

  constructor(simulated: SimulatedBroker, ms: number) {
    this.#simulated = simulated;
    this.#blockedMs = simulated.time.blockedMs;
    this.#untilMs = simulated.time.nowMs + ms;
  }

  /** True if the time is over, blocked or not. */
  get reached(): boolean {
    return this.#simulated.time.nowMs >= this.#untilMs;
  }

  /** The time since the bound was reached. */
  get overMs(): number {
    const { nowMs, blockedMs } = this.#simulated.time;
    const lateMs = LATE_TIMERS * this.#simulated.plan.lagMs;
    return nowMs - this.#untilMs - (blockedMs - this.#blockedMs) - lateMs;
  }
}

/** A call of the client's API that was not answered yet. */
export interface OpenCall {
  readonly label: string;
  /** Each that was asked for; the first to be reached counts. */
  readonly bounds: Bound[];
}

/** The calls of one process. Each has to end, and those with a bound in time. */
export class Calls {
  readonly #simulated: SimulatedBroker;
  readonly #name: string;
  readonly #open: Set<OpenCall> = new Set();
  #dead = false;

  constructor(simulated: SimulatedBroker, name: string) {
    this.#simulated = simulated;
    this.#name = name;
  }

  /** The pending calls. */
  get open(): readonly OpenCall[] {
    return [...this.#open];
  }

  /** Follows a call to its end. */
  follow<T>(
    label: string,
    promise: Promise<T>,
    ms: number | null,
    ended?: (error: unknown) => void,
  ): OpenCall {
    const call: OpenCall = { label, bounds: [] };
    this.#open.add(call);
    this.#simulated.log.step(this.#name, label);
    if (ms !== null) this.limit(call, ms);
    const end = (how: string, error: unknown): void => {
      if (this.#dead) return;
      this.#open.delete(call);
      this.#simulated.log.step(this.#name, `${label} ${how}`);
      const overMs = Math.max(...call.bounds.map((bound) => bound.overMs));
      if (overMs > 0) this.#broken("calls end in time", `${label} took ${overMs} ms too long`);
      ended?.(error);
    };
    promise.then(() => end("resolves", undefined), (error) => {
      end(
        `rejects: ${error instanceof Error ? error.message.replace(/'[^']*'/g, "…") : error}`,
        error,
      );
    });
    return call;
  }

  /** From now on the call has to end within `ms`. */
  limit(call: OpenCall, ms: number): void {
    const bound = new Bound(this.#simulated, ms);
    call.bounds.push(bound);
    this.#simulated.time.at(ms + ENDLESS_MS, () => {
      if (this.#dead || !this.#open.has(call)) return;
      if (bound.overMs > 0) this.#broken("calls end", `${call.label} has not ended`);
    });
  }

  /** The process was killed. */
  forget(): void {
    this.#dead = true;
    this.#open.clear();
  }

  #broken(rule: string, detail: string): void {
    this.#simulated.log.broken(rule, `${this.#name}: ${detail}`);
  }
}
