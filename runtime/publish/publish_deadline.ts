/**
 * The deadline of a publish.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError, PublishUncertainError } from "../../core/errors.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import { promiseOf } from "../../internal/util/time_outs.ts";
import { isCancelled } from "./publish_errors.ts";

/**
 * The part of the timeout in which the transport may report the result of an aborted publish; at
 * most a second.
 */
const ANSWER_SHARE = 0.1;
const MAX_ANSWER_MS = 1_000;

/**
 * The time a publish may take. It is aborted a tenth of the timeout, at most a second, before that
 * ends, so that the transport can still report whether it was sent; at the end no caller waits any
 * more.
 */
export class PublishWait {
  /** True once a message has come to the sending, which then reports its failure. */
  hasReachedSending = false;
  /** When the publish began, in milliseconds of `Clock.elapsed`. */
  readonly #sinceMs: number;
  readonly #clock: Clock;
  readonly #deadlines: Deadlines;
  readonly #timeoutMs: number;
  readonly #signal: AbortSignal | undefined;
  readonly #calledOff: AbortController = new AbortController();
  /** Called at the abort. A listener on the signal would cost each publish far more. */
  readonly #onAbort: (() => void)[] = [];
  /** The end of the waits for an answer. */
  readonly #answers: (() => void)[] = [];
  /** One at a time, since nearly every publish ends before the first. */
  #next: Deadline;
  #closed = false;
  #givenUp = false;

  constructor(
    clock: Clock,
    deadlines: Deadlines,
    timeoutMs: number,
    signal: AbortSignal | undefined,
  ) {
    this.#sinceMs = clock.elapsed();
    this.#clock = clock;
    this.#deadlines = deadlines;
    this.#timeoutMs = timeoutMs;
    this.#signal = signal;
    const answerMs = Math.min(MAX_ANSWER_MS, timeoutMs * ANSWER_SHARE);
    this.#next = deadlines.at(this.#sinceMs + timeoutMs - answerMs, this.#callOff);
    signal?.addEventListener("abort", this.#callOff, { once: true });
    if (signal?.aborted) this.#callOff();
  }

  /** Aborted when nothing more is to be sent. */
  get calledOff(): AbortSignal {
    return this.#calledOff.signal;
  }

  /** True when the caller has cancelled the publish. */
  get isCancelled(): boolean {
    return isCancelled(this.#signal);
  }

  /** Calls back when the publish is aborted, or at once if it is already. */
  whenCalledOff(call: () => void): void {
    if (this.calledOff.aborted) call();
    else this.#onAbort.push(call);
  }

  /** Runs the work before the sending, at most until the publish is aborted. */
  before<T>(call: () => Promise<T>, queue: string): Promise<T> {
    return new Promise((resolve, reject) => {
      promiseOf(call).then(resolve, reject);
      // An abort wins over a result that is ready too, so that nothing is sent after it.
      this.whenCalledOff(() => reject(this.notSent(queue)));
    });
  }

  /** Runs the sending, at most until the end of the timeout. */
  sending<T>(call: () => Promise<T>, queue: string): Promise<T> {
    const unconfirmed = (): Error =>
      new PublishUncertainError(`Cannot confirm a publish to '${queue}': ${this.#why()}`);
    return new Promise((resolve, reject) => {
      const end = (): void => reject(unconfirmed());
      promiseOf(call).then(resolve, reject);
      if (this.#givenUp) end();
      else this.#answers.push(end);
    });
  }

  /** The error of a publish that was aborted before it was sent. */
  notSent(queue: string): Error {
    const { aborted, reason } = this.#signal ?? {};
    const cause = aborted ? { cause: reason as unknown } : undefined;
    const message = `Cannot publish to '${queue}': ${this.#why()}`;
    return new BabelQueueError("publish_failed", message, cause);
  }

  /** Ends the wait because the client closes. */
  close(): void {
    this.#closed = true;
    this.#abort();
    this.#giveUp();
  }

  /** Takes the deadline and the listener back. */
  end(): void {
    this.#deadlines.remove(this.#next);
    this.#signal?.removeEventListener("abort", this.#callOff);
  }

  #abort(): void {
    for (const call of this.#onAbort.splice(0)) call();
    this.#calledOff.abort();
  }

  #giveUp(): void {
    this.#givenUp = true;
    for (const end of this.#answers.splice(0)) end();
  }

  #why(): string {
    if (this.#signal?.aborted) return "the publish was cancelled";
    if (this.#closed) return "the client was closed meanwhile, since the publish was not awaited";
    return `no confirmation within ${this.#timeoutMs} ms`;
  }

  /** The transport has a second at most, and no longer than the publish, to report the result. */
  #callOff = (): void => {
    this.#abort();
    this.#deadlines.remove(this.#next);
    const answerByMs = this.#clock.elapsed() + MAX_ANSWER_MS;
    const endsAtMs = this.#sinceMs + this.#timeoutMs;
    this.#next = this.#deadlines.at(Math.min(answerByMs, endsAtMs), () => this.#giveUp());
  };
}
