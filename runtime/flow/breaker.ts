/**
 * The circuit breaker of one queue. It has no timer: the queue's `Gate` reports each result to it,
 * and pauses the queue while the circuit is open.
 *
 * The circuit opens when the share of failures among the last `window` results reaches
 * `failureRate`. After `openMs`, one trial message runs: the _probe_. If the probe succeeds, the
 * circuit closes. If it fails, the pause doubles, up to `maxOpenMs`.
 *
 * @module
 */

import { codeOf, orUndefined } from "../../core/thrown.ts";
import type { CircuitBreakerOptions } from "../api/flow_options.ts";

/** How long `tryGiveUp` waits after one message before it gives up another. The wait then doubles. */
const INITIAL_GIVE_UP_WAIT_MS = 600_000;

/** A circuit's state and recent results. Times come from `Clock.elapsed`. */
export class Breaker {
  options: CircuitBreakerOptions;
  /** Set while the circuit is open. `forMs` is the current pause, and `error` the last failure. */
  open: { sinceMs: number; probeAtMs: number; forMs: number; error: unknown } | undefined;
  /** A ring buffer of the recent results, in which true is a failure. */
  #results: boolean[] = [];
  #nextIndex = 0;
  #failureCount = 0;
  /** The last message given up since the circuit opened, and the wait before the next one. */
  #lastGivenUp: { messageId: string; atMs: number; waitMs: number } | undefined;

  constructor(options: CircuitBreakerOptions) {
    this.options = options;
  }

  /** Returns true if the option `when` counts the error as a failure, or if `when` throws. */
  isFailure(error: unknown): boolean {
    const { when = mayBeOutage } = this.options;
    return orUndefined(() => Boolean(when(error))) ?? true;
  }

  /** Records a success while the circuit is closed. */
  succeeded(): void {
    this.#record(false);
  }

  /** Records a failure. It may open a closed circuit; a failed probe doubles the pause. */
  failed(error: unknown, nowMs: number): void {
    const { window = 20, failureRate = 0.5, openMs = 1_000 } = this.options;
    const { maxOpenMs = Math.max(openMs, 30_000) } = this.options;
    if (this.open === undefined) {
      this.#record(true);
      if (this.#failureCount / window < failureRate) return;
    }
    const forMs = Math.min(this.open ? 2 * this.open.forMs : openMs, maxOpenMs);
    this.open = { sinceMs: this.open?.sinceMs ?? nowMs, probeAtMs: nowMs + forMs, forMs, error };
  }

  /**
   * Decides whether to _give up_ an ordered message that has failed as the probe, so that it uses
   * an attempt. Such a message blocks those after it, so it may be the only possible probe, and if
   * it is broken, it would keep the circuit open forever. A true answer is recorded.
   *
   * One message may use all its attempts. If the next message fails too, the cause is probably the
   * dependency, so that message is given up only after a long wait.
   */
  tryGiveUp(messageId: string, nowMs: number): boolean {
    const last = this.#lastGivenUp;
    const isSameMessage = messageId !== "" && messageId === last?.messageId;
    if (last !== undefined && !isSameMessage && nowMs < last.atMs + last.waitMs) return false;
    const waitMs = last === undefined
      ? INITIAL_GIVE_UP_WAIT_MS
      : isSameMessage
      ? last.waitMs
      : 2 * last.waitMs;
    this.#lastGivenUp = { messageId, atMs: nowMs, waitMs };
    return true;
  }

  /** Closes the circuit, and forgets the earlier results. */
  close(): void {
    this.#lastGivenUp = undefined;
    this.open = undefined;
    this.#results = [];
    this.#failureCount = 0;
    this.#nextIndex = 0;
  }

  #record(isFailure: boolean): void {
    this.#failureCount += Number(isFailure) - Number(this.#results[this.#nextIndex] ?? false);
    this.#results[this.#nextIndex] = isFailure;
    this.#nextIndex = (this.#nextIndex + 1) % (this.options.window ?? 20);
  }
}

/** The default of `when`. The two excluded codes blame the message, not a dependency. */
function mayBeOutage(error: unknown): boolean {
  const code = codeOf(error);
  return code !== "non_retriable" && code !== "invalid_payload";
}
