/**
 * Records what happens in the simulation of one seed, and which rules it violates.
 *
 * @module
 */

import type { Time } from "./time.ts";

/** The rule violations, and optionally a trace of every action. */
export class Log {
  readonly #time: Time;
  readonly #traceLines: string[] | null;
  readonly violations: string[] = [];
  /** The kinds of faults, events and settlements that occurred, for coverage checks. */
  readonly seen: Set<string> = new Set();

  /** Tracing is optional, because it costs more than the simulation itself. */
  constructor(time: Time, traced: boolean) {
    this.#time = time;
    this.#traceLines = traced ? [] : null;
  }

  get traced(): boolean {
    return this.#traceLines !== null;
  }

  /** The trace so far. Empty if tracing is off. */
  get lines(): readonly string[] {
    return this.#traceLines ?? [];
  }

  /** Adds a line to the trace, if tracing is on. */
  step(actor: string, action: string): void {
    this.#traceLines?.push(`${this.#timestamp()} ${actor.padEnd(8)} ${action}`);
  }

  /** Records a violation of a rule. It does not throw. */
  violation(rule: string, detail: string): void {
    const line = `${this.#timestamp()} BROKEN   ${rule}: ${detail}`;
    this.violations.push(line);
    this.#traceLines?.push(line);
  }

  #timestamp(): string {
    return `${this.#time.nowMs.toFixed(1).padStart(10)} ms`;
  }
}
