/**
 * Enforces the timeout and the abort signal of one publish call, in two steps:
 *
 * 1. Shortly before the timeout, or when the caller aborts, the publish is _called off_. Nothing
 *    more is sent, but the transport gets a grace period to report whether a message went out.
 * 2. When the grace period is over, the publish _gives up_. Unanswered sends reject as uncertain.
 *
 * Closing the client takes both steps immediately.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import { isCancelled } from "./publish_errors.ts";

/** The share of the timeout that is reserved for the grace period, up to `MAX_GRACE_MS`. */
const GRACE_SHARE = 0.1;
const MAX_GRACE_MS = 1_000;

/** The deadline of one publish call, from its start until `end`. */
export class PublishDeadline {
  /** True once a message has reached the send stage, which reports its own failures. */
  hasReachedSending = false;
  /** By `Clock.elapsed`. */
  readonly #startedAtMs: number;
  readonly #clock: Clock;
  readonly #deadlines: Deadlines;
  readonly #timeoutMs: number;
  readonly #callerSignal: AbortSignal | undefined;
  readonly #controller: AbortController = new AbortController();
  /** These are plain callbacks because an abort listener would cost each publish far more. */
  readonly #callOffCallbacks: (() => void)[] = [];
  /** For each send, a function that rejects it as uncertain. */
  readonly #giveUpCallbacks: (() => void)[] = [];
  /** The timer of the next step only, because nearly every publish finishes before step 1. */
  #nextDeadline: Deadline;
  #isClientClosed = false;
  #hasGivenUp = false;

  constructor(
    clock: Clock,
    deadlines: Deadlines,
    timeoutMs: number,
    signal: AbortSignal | undefined,
  ) {
    this.#startedAtMs = clock.elapsed();
    this.#clock = clock;
    this.#deadlines = deadlines;
    this.#timeoutMs = timeoutMs;
    this.#callerSignal = signal;
    const graceMs = Math.min(MAX_GRACE_MS, timeoutMs * GRACE_SHARE);
    this.#nextDeadline = deadlines.at(this.#startedAtMs + timeoutMs - graceMs, this.#callOff);
    signal?.addEventListener("abort", this.#callOff, { once: true });
    if (signal?.aborted) this.#callOff();
  }

  /** Aborts when nothing more may be sent. */
  get calledOff(): AbortSignal {
    return this.#controller.signal;
  }

  /** True if the caller's signal has aborted, for a reason other than a timeout. */
  get isCancelled(): boolean {
    return isCancelled(this.#callerSignal);
  }

  /** Runs `callback` when the publish is called off, or immediately if it already has been. */
  whenCalledOff(callback: () => void): void {
    if (this.calledOff.aborted) callback();
    else this.#callOffCallbacks.push(callback);
  }

  /** Runs work that precedes the send. Rejects if the publish is called off first. */
  runBeforeSend<T>(work: () => Promise<T>, queue: string): Promise<T> {
    return new Promise((resolve, reject) => {
      callAsPromise(work).then(resolve, reject);
      // Reject synchronously, ahead of a result that is ready, so that nothing is sent afterwards.
      this.whenCalledOff(() => reject(this.notSentError(queue)));
    });
  }

  /** Runs the send. Rejects with a `PublishUncertainError` if the publish gives up first. */
  runSend<T>(send: () => Promise<T>, queue: string): Promise<T> {
    const createUncertainError = (): Error =>
      new PublishUncertainError(`Cannot confirm a publish to '${queue}': ${this.#describeCause()}`);
    return new Promise((resolve, reject) => {
      const rejectAsUncertain = (): void => reject(createUncertainError());
      callAsPromise(send).then(resolve, reject);
      if (this.#hasGivenUp) rejectAsUncertain();
      else this.#giveUpCallbacks.push(rejectAsUncertain);
    });
  }

  notSentError(queue: string): Error {
    const { aborted, reason } = this.#callerSignal ?? {};
    const errorOptions = aborted ? { cause: reason as unknown } : undefined;
    const message = `Cannot publish to '${queue}': ${this.#describeCause()}`;
    return new BabelQueueError("publish_failed", message, errorOptions);
  }

  /** Calls off the publish with no grace period, because the client is closing. */
  close(): void {
    this.#isClientClosed = true;
    this.#abortSending();
    this.#giveUp();
  }

  /** Removes the timer and the abort listener once the publish has finished. */
  end(): void {
    this.#deadlines.remove(this.#nextDeadline);
    this.#callerSignal?.removeEventListener("abort", this.#callOff);
  }

  #abortSending(): void {
    for (const callback of this.#callOffCallbacks.splice(0)) callback();
    this.#controller.abort();
  }

  #giveUp(): void {
    this.#hasGivenUp = true;
    for (const callback of this.#giveUpCallbacks.splice(0)) callback();
  }

  #describeCause(): string {
    if (this.#callerSignal?.aborted) return "the publish was cancelled";
    if (this.#isClientClosed) {
      return "the client was closed during the publish; await the publish before calling close()";
    }
    return `no confirmation within ${this.#timeoutMs} ms`;
  }

  /** Calls off the publish and starts the grace period, which never outlasts the timeout. */
  #callOff = (): void => {
    this.#abortSending();
    this.#deadlines.remove(this.#nextDeadline);
    const graceEndsAtMs = this.#clock.elapsed() + MAX_GRACE_MS;
    const timeoutAtMs = this.#startedAtMs + this.#timeoutMs;
    this.#nextDeadline = this.#deadlines.at(
      Math.min(graceEndsAtMs, timeoutAtMs),
      () => this.#giveUp(),
    );
  };
}
