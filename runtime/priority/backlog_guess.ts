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
 * `backlog_counts.ts` decides how often the broker is asked, and whether its counts are believed.
 *
 * @module
 */

import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { CountPace, CountTrust } from "./backlog_counts.ts";

/** The longest wait for messages that the broker has counted, or cannot count. */
const MAX_WAIT_MS = 1_000;

/** Replaces `MAX_WAIT_MS` for a counted backlog at the start, when subscribing may take seconds. */
const MAX_FIRST_WAIT_MS = 5_000;

/** The most time that wrong guesses may take, as a fraction. */
const MAX_WASTED_SHARE = 1 / 100;

/** Bounds the time after a wrong guess, for a broker whose counts are late or refused. */
const MAX_DOUBT_MS = 30_000;

type State =
  /** No message has arrived yet, and a backlog is assumed. */
  | "starting"
  /** A backlog is assumed, but at most single messages have shown it. */
  | "assumed"
  /** More than a single message has shown the backlog since the queue was last drained. */
  | "confirmed"
  /** The queue counts as empty, and no request is timed. */
  | "drained";

/** One queue's guess. Times are by `Clock.elapsed`. */
export class BacklogGuess {
  readonly #env: DeliveryEnvironment;
  /** Returns the number of waiting messages, or 0 if that would say nothing. */
  readonly #count: () => Promise<number>;
  readonly #pace: CountPace;
  readonly #trust: CountTrust = new CountTrust(MAX_WAIT_MS / 2);
  #state: State = "starting";
  #request: TimedRequest | undefined;
  #wastedMs = 0;
  /** When an arrival last ended the drained state, and for how long after that none may. */
  #lastGuess: { readonly atMs: number; doubtMs: number } | undefined;

  constructor(env: DeliveryEnvironment, count: () => Promise<number>) {
    this.#env = env;
    this.#count = count;
    this.#pace = new CountPace(env.clock);
  }

  get isDrained(): boolean {
    return this.#state === "drained";
  }

  get isConfirmed(): boolean {
    return this.#state === "confirmed";
  }

  /** How long it last took to find out that the queue is drained. */
  get wastedMs(): number {
    return this.#wastedMs;
  }

  /** Called when the worker could not notice a new backlog. */
  stoppedWatching(): void {
    if (this.isDrained) this.#state = "assumed";
  }

  /** Called after each pass, with the number of messages that the worker is asking for or could. */
  asking(messageCount: number): void {
    if (this.isDrained || messageCount <= 0) this.#stopTiming();
    else if (this.#request) this.#request.want(messageCount);
    else this.#startTiming(messageCount);
  }

  /** @param heldUpCount How many of the messages must wait for their key, and so fill no slot. */
  arrived(messageCount: number, heldUpCount: number): void {
    if (this.#state === "starting") this.#state = "assumed";
    const nowMs = this.#env.clock.elapsed();
    const usableCount = messageCount - heldUpCount;
    if (usableCount > 0) this.#trust.recordArrival(nowMs);
    if (usableCount > 0 && this.isDrained) this.#reconsiderDrain(nowMs);
    if (usableCount > 1 && !this.isDrained) this.#state = "confirmed";
    const request = this.#request;
    if (request === undefined) return;
    request.recordArrival(messageCount, usableCount);
    if (request.isFilled) {
      this.#state = "confirmed";
      this.#trust.restore();
      this.#stopTiming();
    } else if (request.hasAllCounted) this.#markDrained(request);
  }

  /** A message has arrived in a drained queue, and may be the first of a backlog. */
  #reconsiderDrain(nowMs: number): void {
    const last = this.#lastGuess;
    if (last === undefined || nowMs >= last.atMs + last.doubtMs) {
      this.#state = "assumed";
      this.#lastGuess = { atMs: nowMs, doubtMs: 0 };
    } else if (nowMs >= this.#pace.nextAtMs) void this.#checkForBacklog();
  }

  async #checkForBacklog(): Promise<void> {
    this.#pace.postponeNext();
    const count = await this.#count().catch(() => 0);
    // One message may be the trickle's next.
    if (count <= 1) return;
    this.#state = "confirmed";
    this.#env.wake();
  }

  #startTiming(messageCount: number): void {
    const sinceMs = this.#env.clock.elapsed();
    const request = new TimedRequest(this.#env.deadlines, sinceMs, messageCount);
    request.at(this.#pace.lateAtMs(sinceMs), () => void this.#askBroker(request));
    request.at(sinceMs + MAX_WAIT_MS, () => this.#giveUp(request));
    this.#request = request;
  }

  async #askBroker(request: TimedRequest): Promise<void> {
    const askedAtMs = this.#env.clock.elapsed();
    const count = await this.#count().catch(() => "unknown" as const);
    this.#pace.recordAnswer(askedAtMs);
    if (count === 0) this.#trust.restore();
    else this.#pace.postponeNext();
    // The request may have ended during the count.
    if (request !== this.#request) return;
    if (!this.#trust.isTrusted) this.#trust.recordCutShort(request.sinceMs);
    if (count === 0 || !this.#trust.isTrusted) return this.#markDrained(request);
    // If the broker cannot count, only `MAX_WAIT_MS` ends the wait.
    if (count === "unknown") return;
    request.recordCount(count);
    request.at(this.#pace.nextAtMs, () => void this.#askBroker(request));
  }

  #giveUp(request: TimedRequest): void {
    if (request.isCounted && this.#state === "starting") {
      return request.at(request.sinceMs + MAX_FIRST_WAIT_MS, () => this.#markDrained(request));
    }
    if (request.isCounted) this.#trust.lose();
    this.#markDrained(request);
  }

  #markDrained({ sinceMs }: TimedRequest): void {
    this.#wastedMs = this.#env.clock.elapsed() - sinceMs;
    if (this.#lastGuess) {
      this.#lastGuess.doubtMs = Math.min(MAX_DOUBT_MS, this.#wastedMs / MAX_WASTED_SHARE);
    }
    this.#state = "drained";
    this.#stopTiming();
    this.#env.wake();
  }

  #stopTiming(): void {
    this.#request?.end();
    this.#request = undefined;
  }
}

/** A wait for messages. None of its timers fires after `end`. */
class TimedRequest {
  readonly sinceMs: number;
  readonly #deadlines: Deadlines;
  readonly #timers: Deadline[] = [];
  /** The most messages that the worker has had room for. */
  #wantedCount: number;
  /** The arrivals that could take a slot. */
  #usableCount = 0;
  /** How many of the messages in the broker's last count have yet to come. */
  #outstandingCount: number | undefined;

  constructor(deadlines: Deadlines, sinceMs: number, wantedCount: number) {
    this.#deadlines = deadlines;
    this.sinceMs = sinceMs;
    this.#wantedCount = wantedCount;
  }

  get isFilled(): boolean {
    return this.#usableCount >= this.#wantedCount;
  }

  get isCounted(): boolean {
    return this.#outstandingCount !== undefined;
  }

  /** True if exactly as many messages have come as the broker last counted. */
  get hasAllCounted(): boolean {
    return this.#outstandingCount === 0;
  }

  want(messageCount: number): void {
    this.#wantedCount = Math.max(this.#wantedCount, messageCount);
  }

  recordCount(count: number): void {
    this.#outstandingCount = count;
  }

  recordArrival(messageCount: number, usableCount: number): void {
    this.#usableCount += usableCount;
    if (this.#outstandingCount !== undefined) this.#outstandingCount -= messageCount;
  }

  at(atMs: number, run: () => void): void {
    this.#timers.push(this.#deadlines.at(atMs, run));
  }

  end(): void {
    for (const timer of this.#timers) this.#deadlines.remove(timer);
  }
}
