/**
 * Guesses whether a queue in `priority` has a backlog at the broker. While it may, it claims slots
 * even between two receives, or a lower queue would run whenever this one awaits its messages.
 *
 * A long poll never says that a queue is empty. So if requested messages take longer than a few round
 * trips, the broker is asked for a count. Once that many have arrived, or after `MAX_WAIT_MS`, the
 * queue is _drained_. The next message may be the first of a backlog, and ends that state. Messages
 * that must wait for their key do neither, or a busy key's trickle would keep slots idle for ever.
 *
 * Each wrong guess keeps slots idle until the count arrives. A steady trickle of messages would cause
 * one after another. So for a while after each, an arrival ends the drained state only if a count
 * confirms it, and no slot waits for that count.
 *
 * The broker may count messages that only other workers can get, as in their partitions. Once counted
 * messages have failed to come, the queue no longer waits for any, until some come in time.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Requested messages are late after this time, plus two round trips. */
const MARGIN_MS = 10;

/** The longest wait for messages that the broker has counted, or cannot count. */
const MAX_WAIT_MS = 1_000;

/** Replaces `MAX_WAIT_MS` for a counted backlog at the start, when subscribing may take seconds. */
const MAX_FIRST_WAIT_MS = 5_000;

/** The least time between two counts that end no wait. */
const RECOUNT_MS = 100;

/** The most time that wrong guesses may take, as a fraction. */
const MAX_WASTED_SHARE = 1 / 100;

/** Bounds the time after a wrong guess, for a broker whose counts are late or refused. */
const MAX_DOUBT_MS = 30_000;

/** A wait for messages that is being timed. */
interface Request {
  readonly sinceMs: number;
  /** The most messages that the worker has had room for since then. */
  wanted: number;
  arrived: number;
  /** Those of `arrived` that could take a slot. */
  usable: number;
  /** The value of `arrived` once all that the broker last counted is here. */
  counted?: number;
  readonly timers: Deadline[];
}

/** One queue's guess. Times are by `Clock.elapsed`. */
export class BacklogGuess {
  isDrained = false;
  /** True if more than a single message has shown the backlog since the queue was last drained. */
  isConfirmed = false;
  /** How long it last took to find out that the queue is drained. */
  wastedMs = 0;
  readonly #env: DeliveryEnvironment;
  /** Returns the number of waiting messages, or 0 if that would say nothing. */
  readonly #count: () => Promise<number>;
  #request: Request | undefined;
  /** True until the first message arrives, or the queue is first drained. */
  #isStarting = true;
  /** False while the broker seems to count messages that this worker cannot get. */
  #trustsCount = true;
  /** When the last request began that was given up for that reason. */
  #cutShortAtMs = -Infinity;
  #roundTripMs = 2;
  #nextCountAtMs = -Infinity;
  /** When an arrival last ended the drained state. */
  #guessedAtMs = -Infinity;
  #doubtsUntilMs = -Infinity;

  constructor(env: DeliveryEnvironment, count: () => Promise<number>) {
    this.#env = env;
    this.#count = count;
  }

  /** Called after each pass, with the number of messages that the worker is asking for or could. */
  asking(messageCount: number): void {
    if (this.isDrained || messageCount <= 0) return this.#stopTiming();
    if (this.#request) {
      this.#request.wanted = Math.max(this.#request.wanted, messageCount);
      return;
    }
    const { clock, deadlines } = this.#env;
    const sinceMs = clock.elapsed();
    const lateAtMs = Math.max(this.#nextCountAtMs, sinceMs + MARGIN_MS + 2 * this.#roundTripMs);
    const timers = [
      deadlines.at(lateAtMs, () => void this.#askBroker()),
      deadlines.at(sinceMs + MAX_WAIT_MS, () => this.#giveUp()),
    ];
    this.#request = { sinceMs, wanted: messageCount, arrived: 0, usable: 0, timers };
  }

  /** @param heldUpCount How many of the messages must wait for their key, and so fill no slot. */
  arrived(messageCount: number, heldUpCount: number): void {
    this.#isStarting = false;
    const nowMs = this.#env.clock.elapsed();
    const usableCount = messageCount - heldUpCount;
    // Those messages were merely slower than the count.
    if (usableCount > 0 && nowMs - this.#cutShortAtMs < MAX_WAIT_MS / 2) this.#trustsCount = true;
    const mayEndDrain = this.isDrained && usableCount > 0;
    if (mayEndDrain && nowMs >= this.#doubtsUntilMs) {
      this.isDrained = false;
      this.#guessedAtMs = nowMs;
    } else if (mayEndDrain && nowMs >= this.#nextCountAtMs) void this.#checkForBacklog();
    if (!this.isDrained && usableCount > 1) this.isConfirmed = true;
    if (this.#request === undefined) return;
    this.#request.arrived += messageCount;
    this.#request.usable += usableCount;
    if (this.#request.usable >= this.#request.wanted) {
      this.isConfirmed = true;
      this.#trustsCount = true;
      this.#stopTiming();
    } else if (this.#request.arrived === this.#request.counted) this.#markDrained();
  }

  async #checkForBacklog(): Promise<void> {
    this.#nextCountAtMs = this.#env.clock.elapsed() + RECOUNT_MS;
    const count = await this.#count().catch(() => 0);
    // One message may be the trickle's next.
    if (count <= 1) return;
    this.isDrained = false;
    this.isConfirmed = true;
    this.#env.wake();
  }

  async #askBroker(): Promise<void> {
    const { clock, deadlines } = this.#env;
    const request = this.#request;
    const askedAtMs = clock.elapsed();
    const count = await this.#count().catch(() => undefined);
    // One slow count, such as the first, says little about the next receive.
    this.#roundTripMs = Math.min(
      clock.elapsed() - askedAtMs,
      2 * this.#roundTripMs + 1,
      RECOUNT_MS,
    );
    if (count === 0) this.#trustsCount = true;
    else this.#nextCountAtMs = clock.elapsed() + RECOUNT_MS;
    if (request === undefined || request !== this.#request) return;
    if (!this.#trustsCount) this.#cutShortAtMs = request.sinceMs;
    if (count === 0 || !this.#trustsCount) return this.#markDrained();
    // If the broker cannot count, only `MAX_WAIT_MS` ends the wait.
    if (count === undefined) return;
    request.counted = request.arrived + count;
    request.timers.push(deadlines.at(this.#nextCountAtMs, () => void this.#askBroker()));
  }

  #giveUp(): void {
    const { sinceMs, counted, timers } = this.#request!;
    if (!this.#isStarting || counted === undefined) {
      if (counted !== undefined) this.#trustsCount = false;
      return this.#markDrained();
    }
    timers.push(this.#env.deadlines.at(sinceMs + MAX_FIRST_WAIT_MS, () => this.#markDrained()));
  }

  #markDrained(): void {
    this.#isStarting = false;
    this.wastedMs = this.#env.clock.elapsed() - this.#request!.sinceMs;
    const doubtMs = Math.min(MAX_DOUBT_MS, this.wastedMs / MAX_WASTED_SHARE);
    this.#doubtsUntilMs = this.#guessedAtMs + doubtMs;
    this.isDrained = true;
    this.isConfirmed = false;
    this.#stopTiming();
    this.#env.wake();
  }

  #stopTiming(): void {
    for (const timer of this.#request?.timers ?? []) this.#env.deadlines.remove(timer);
    this.#request = undefined;
  }
}
