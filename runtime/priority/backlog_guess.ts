/**
 * Guesses whether a queue in `priority` has a backlog at the broker. While it may, it claims slots
 * even between two receives, or a lower queue would run whenever this one awaits its messages.
 *
 * A long poll never says that a queue is empty. So if requested messages take longer than a few round
 * trips, the broker is asked for a count. At 0, or after `MAX_WAIT_MS`, the queue is _drained_. The
 * next message to arrive may be the first of a backlog, and ends that state.
 *
 * Each wrong guess keeps slots idle until the count arrives. A steady trickle of messages would cause
 * one after another, so arrivals are ignored for a while after each.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Requested messages are late after this time, plus two round trips. */
const MARGIN_MS = 10;

/** The broker may count messages that only other workers can get, as in their partitions. */
const MAX_WAIT_MS = 1_000;

/** The least time between a count that has found messages and the next. */
const RECOUNT_MS = 100;

/** The most time that wrong guesses may take, as a fraction. */
const MAX_WASTED_SHARE = 1 / 30;

/** One queue's guess. Times are by `Clock.elapsed`. */
export class BacklogGuess {
  isDrained = false;
  readonly #env: DeliveryEnvironment;
  /** Returns the number of waiting messages, or 0 if that would say nothing. */
  readonly #count: () => Promise<number>;
  /** The request that is being timed, and how many of its messages have yet to arrive. */
  #request: { missing: number; readonly sinceMs: number; timers: Deadline[] } | undefined;
  #roundTripMs = 2;
  #nextCountAtMs = -Infinity;
  /** When an arrival last ended the drained state. */
  #guessedAtMs = -Infinity;
  #ignoresArrivalsUntilMs = -Infinity;

  constructor(env: DeliveryEnvironment, count: () => Promise<number>) {
    this.#env = env;
    this.#count = count;
  }

  /** Called after each pass, with the number of messages that the worker is asking for or could. */
  asking(messageCount: number): void {
    if (this.isDrained || messageCount <= 0) return this.#stopTiming();
    if (this.#request) return;
    const { clock, deadlines } = this.#env;
    const sinceMs = clock.elapsed();
    const lateAtMs = Math.max(this.#nextCountAtMs, sinceMs + MARGIN_MS + 2 * this.#roundTripMs);
    const timers = [
      deadlines.at(lateAtMs, () => void this.#askBroker()),
      deadlines.at(sinceMs + MAX_WAIT_MS, () => this.#markDrained()),
    ];
    this.#request = { missing: messageCount, sinceMs, timers };
  }

  arrived(messageCount: number): void {
    const nowMs = this.#env.clock.elapsed();
    if (this.isDrained && nowMs >= this.#ignoresArrivalsUntilMs) {
      this.isDrained = false;
      this.#guessedAtMs = nowMs;
    }
    if (this.#request === undefined) return;
    this.#request.missing -= messageCount;
    if (this.#request.missing <= 0) this.#stopTiming();
  }

  async #askBroker(): Promise<void> {
    const { clock, deadlines } = this.#env;
    const request = this.#request;
    const askedAtMs = clock.elapsed();
    const count = await this.#count().catch(() => undefined);
    this.#roundTripMs = Math.min(clock.elapsed() - askedAtMs, RECOUNT_MS);
    if (count !== 0) this.#nextCountAtMs = clock.elapsed() + RECOUNT_MS;
    if (request === undefined || request !== this.#request) return;
    if (count === 0) return this.#markDrained();
    // If the broker cannot count, only `MAX_WAIT_MS` ends the wait.
    if (count === undefined) return;
    request.timers.push(deadlines.at(this.#nextCountAtMs, () => void this.#askBroker()));
  }

  #markDrained(): void {
    const wastedMs = this.#env.clock.elapsed() - this.#request!.sinceMs;
    this.#ignoresArrivalsUntilMs = this.#guessedAtMs + wastedMs / MAX_WASTED_SHARE;
    this.isDrained = true;
    this.#stopTiming();
    this.#env.wake();
  }

  #stopTiming(): void {
    for (const timer of this.#request?.timers ?? []) this.#env.deadlines.remove(timer);
    this.#request = undefined;
  }
}
