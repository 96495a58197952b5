/**
 * Tracks a simulated process's calls to the client's API, such as `publish` or `close`, and logs a
 * violation if a call misses its deadline or never finishes.
 *
 * @module
 */

import type { Simulation } from "./simulated_broker.ts";

/** A call that is still pending this long after its deadline is reported as hung. */
const HUNG_AFTER_MS = 10_000;

/** How many consecutive timers a call may depend on. Each may fire up to `plan.lagMs` late. */
const MAX_CHAINED_TIMERS = 2;

/** A deadline in virtual time. */
export class Bound {
  readonly #simulated: Simulation;
  readonly #blockedMsAtStart: number;
  readonly #deadlineMs: number;

  constructor(simulated: Simulation, timeoutMs: number) {
    this.#simulated = simulated;
    this.#blockedMsAtStart = simulated.time.blockedMs;
    this.#deadlineMs = simulated.time.nowMs + timeoutMs;
  }

  /** True once the deadline has passed, with no allowance for blocking or late timers. */
  get reached(): boolean {
    return this.#simulated.time.nowMs >= this.#deadlineMs;
  }

  /** How far the deadline is overrun, excusing event-loop blocks and timer lag. Above 0: missed. */
  get overMs(): number {
    const { nowMs, blockedMs } = this.#simulated.time;
    const timerLagMs = MAX_CHAINED_TIMERS * this.#simulated.plan.lagMs;
    return nowMs - this.#deadlineMs - (blockedMs - this.#blockedMsAtStart) - timerLagMs;
  }
}

/** A pending call to the client's API. */
export interface OpenCall {
  readonly label: string;
  /** Its deadlines, if any. The call must meet all of them. */
  readonly bounds: Bound[];
}

/** The pending calls of one process. */
export class Calls {
  readonly #simulated: Simulation;
  readonly #name: string;
  readonly #pendingCalls: Set<OpenCall> = new Set();
  #isKilled = false;

  constructor(simulated: Simulation, name: string) {
    this.#simulated = simulated;
    this.#name = name;
  }

  /** A snapshot of the pending calls. */
  get open(): readonly OpenCall[] {
    return [...this.#pendingCalls];
  }

  /**
   * Tracks a call, which must finish within `timeoutMs` unless that is null. `onFinished` receives
   * the call's error, or undefined if it succeeded.
   */
  follow<T>(
    label: string,
    promise: Promise<T>,
    timeoutMs: number | null,
    onFinished?: (error: unknown) => void,
  ): OpenCall {
    const call: OpenCall = { label, bounds: [] };
    this.#pendingCalls.add(call);
    this.#simulated.log.step(this.#name, label);
    if (timeoutMs !== null) this.limit(call, timeoutMs);
    const finish = (outcome: string, error: unknown): void => {
      if (this.#isKilled) return;
      this.#pendingCalls.delete(call);
      this.#simulated.log.step(this.#name, `${label} ${outcome}`);
      const overMs = Math.max(...call.bounds.map((bound) => bound.overMs));
      if (overMs > 0) {
        this.#logViolation("calls end in time", `${label} took ${overMs} ms too long`);
      }
      onFinished?.(error);
    };
    promise.then(() => finish("resolves", undefined), (error) => {
      finish(
        `rejects: ${error instanceof Error ? error.message.replace(/'[^']*'/g, "…") : error}`,
        error,
      );
    });
    return call;
  }

  /** Adds a deadline: the call must finish within `ms` from now. */
  limit(call: OpenCall, ms: number): void {
    const bound = new Bound(this.#simulated, ms);
    call.bounds.push(bound);
    this.#simulated.time.schedule(ms + HUNG_AFTER_MS, () => {
      if (this.#isKilled || !this.#pendingCalls.has(call)) return;
      if (bound.overMs > 0) this.#logViolation("calls end", `${call.label} has not ended`);
    });
  }

  /** Stops checking calls, because the process was killed. */
  forget(): void {
    this.#isKilled = true;
    this.#pendingCalls.clear();
  }

  #logViolation(rule: string, detail: string): void {
    this.#simulated.log.violation(rule, `${this.#name}: ${detail}`);
  }
}
