/**
 * An independent model of one queue's pauses and circuit breaker in one simulated process. It
 * reports a handler that starts during a manual pause, a `Retry-After` or an open circuit. The only
 * exception is the _probe_: one message at a time that tests the circuit after its wait.
 *
 * @module
 */

import type { BabelQueueEvent } from "../../../runtime/api/events.ts";
import { RateLimitError } from "../../../runtime/api/rate_limit_error.ts";
import type { Delivered } from "../delivered.ts";
import type { Host } from "../simulated_broker.ts";

/** The error of a handler whose dependency is down. */
export class Outage extends Error {}

export class Pauses {
  /** True from `pause()` to `resume()`. */
  isPausedManually = false;
  readonly #host: Host;
  /** The pause that the last `paused` event announced. Undefined after `resumed`. */
  #currentPause: { readonly reason: string; readonly untilMs: number } | undefined;
  /** The `RateLimitError`s that were thrown since the last `resume()`. */
  #rateLimitErrors: WeakSet<object> = new WeakSet();
  /** When the pause that a `RateLimitError` asked for ends. `-Infinity` if there is none. */
  #retryAfterUntilMs = -Infinity;
  #probe: Delivered | undefined;
  #failuresInARow = 0;

  constructor(host: Host) {
    this.#host = host;
  }

  /** Call before the client's `resume()`. Lifts a manual pause, or else a `Retry-After`. */
  resume(): void {
    if (!this.isPausedManually) this.#retryAfterUntilMs = -Infinity;
    this.#rateLimitErrors = new WeakSet();
    this.isPausedManually = false;
  }

  threw(error: unknown): void {
    if (error instanceof RateLimitError) this.#rateLimitErrors.add(error);
  }

  /** Updates the model from an event of the queue, and checks that failures open the circuit. */
  onEvent(event: BabelQueueEvent): void {
    const { time: { nowMs }, plan } = this.#host.simulated;
    if (event.type === "paused") {
      this.#currentPause = {
        reason: event.reason,
        untilMs: nowMs + ("forMs" in event ? event.forMs! : 0),
      };
    } else if (event.type === "resumed") {
      this.#currentPause = undefined;
      if (this.#probe?.handler) this.#probe.handler.probe = false;
      this.#probe = undefined;
    } else if (event.type === "deferred" && this.#rateLimitErrors.has(event.error as object)) {
      this.#retryAfterUntilMs = Math.max(
        this.#retryAfterUntilMs,
        nowMs + (event.error as RateLimitError).delayMs,
      );
    }
    if (this.#currentPause || event.type === "handled" || event.type === "resumed") {
      this.#failuresInARow = 0;
    } else if (event.type === "failed" && event.error instanceof Outage) {
      if (++this.#failuresInARow > plan.flow!.breaker!.window) {
        this.#reportViolation("failures open the circuit", `${this.#failuresInARow} in a row`);
      }
    }
  }

  /** Checks that a message may start now. If the circuit is open, records it as the probe. */
  checkStart(delivered: Delivered): void {
    const { time: { nowMs }, log } = this.#host.simulated;
    if (this.isPausedManually) this.#reportViolation("no start while paused", String(delivered));
    if (nowMs < this.#retryAfterUntilMs) {
      this.#reportViolation("no start before a Retry-After", String(delivered));
    }
    if (this.#currentPause === undefined) return;
    if (this.#currentPause.reason !== "circuitOpen" || nowMs < this.#currentPause.untilMs) {
      return this.#reportViolation(
        "no start while paused",
        `${delivered}, ${this.#currentPause.reason}`,
      );
    }
    if (this.#probe !== delivered && this.#probe?.atWork(nowMs)) {
      this.#reportViolation("one probe at a time", `${delivered} beside ${this.#probe}`);
    }
    log.seen.add("flow probe");
    this.#probe = delivered;
    // `turnedAway` counts probes and 429s. `probe`, unlike `wasProbe`, is reset on `resumed`.
    delivered.turnedAway++;
    delivered.handler!.wasProbe = delivered.handler!.probe = true;
  }

  #reportViolation(rule: string, detail: string): void {
    this.#host.simulated.log.violation(rule, `${this.#host.name}: ${detail}`);
  }
}
