/**
 * Opens a client's transport on first use, and tracks whether it is connected.
 *
 * Concurrent callers share one attempt to open. A failed attempt is repeated with backoff, unless
 * retrying cannot help (see `final_errors.ts`). Once the transport is open it reconnects by itself,
 * and this class only follows its `connected` and `disconnected` events.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError, ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import {
  backOffMs,
  callAsPromise,
  combineSignals,
  raceAbort,
  sleep,
  withTimeout,
} from "../../internal/util/timeouts.ts";
import { outsideTrace } from "../../internal/util/trace_context.ts";
import { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
import type { Transport, TransportEvent } from "../../transports/kit/transport.ts";
import type { EventHub } from "../api/events.ts";
import { finalError, programError } from "./final_errors.ts";

/** Timeout of one attempt to open the transport. */
const OPEN_TIMEOUT_MS = 30_000;

/**
 * `close` waits for a pending open only if it has at least this much time left. With less, a timer
 * that fires late would make it miss its deadline.
 */
const MIN_TIME_TO_AWAIT_OPEN_MS = 100;

/** Timeout of `connect`, over all of its attempts. */
const CONNECT_TIMEOUT_MS = 30_000;

/** A client's connection. `opened` and `closed` never revert, while `up` changes with outages. */
export class Connection {
  /** True while the transport is open and has not reported a lost connection. */
  up = false;
  /** How often the connection has come up. Lets callers ignore an earlier connection's failures. */
  connects = 0;
  /** True once an attempt to open the transport has succeeded. */
  opened = false;
  /**
   * Lets a caller yield to the event loop after a failure. A disconnected transport may refuse a
   * call without any I/O, so a loop of immediate retries would block the reconnect timer forever.
   */
  readonly yieldAfterFailure: EventLoopYield;
  readonly #transport: Transport;
  readonly #clock: Clock;
  readonly #random: () => number;
  readonly #eventHub: EventHub;
  readonly #closeController: AbortController = new AbortController();
  /**
   * One controller for each pending `ready`, which `close` aborts. They do not all listen to
   * `#closeController`, because Node takes O(n) time to add the n-th listener to a signal.
   */
  readonly #readyWaits: Set<AbortController> = new Set();
  /** One controller for each pending `backOff`. The next `connected` event aborts them. */
  readonly #backoffWaits: Set<AbortController> = new Set();
  /** Resolved at the next lost connection or failed attempt to connect. */
  #nextOutage: PromiseWithResolvers<void> | undefined;
  /** The attempt to open that concurrent callers of `ready` share, or null between attempts. */
  #currentAttempt: Promise<void> | null = null;
  /**
   * The error of the last failed attempt or disconnect. `ready` throws it if it is aborted during
   * the next attempt.
   */
  #lastError: Error | undefined;
  /** Every pending call of `transport.open`, including calls that have timed out. */
  readonly #pendingOpens: Set<Promise<void>> = new Set();

  constructor(
    transport: Transport,
    clock: Clock,
    random: () => number,
    eventHub: EventHub,
  ) {
    this.#transport = transport;
    this.#clock = clock;
    this.#random = random;
    this.#eventHub = eventHub;
    this.yieldAfterFailure = new EventLoopYield(clock);
  }

  /** Why the connection is down. Undefined if it is up, closed, or has not been needed yet. */
  get downReason(): string | undefined {
    if (this.up || this.closed || !(this.opened || this.#lastError)) return undefined;
    const detail = this.#lastError === undefined ? "" : `: ${this.#lastError.message}`;
    return `the connection to '${this.#transport.name}' is down${detail}`;
  }

  /**
   * Resolves when the broker is known to be down. It is meant for use while the client closes, and
   * is not reset after a reconnect.
   */
  get whenDown(): Promise<void> {
    if (this.downReason) return Promise.resolve();
    this.#nextOutage ??= Promise.withResolvers();
    return this.#nextOutage.promise;
  }

  /** True once `close` has been called. */
  get closed(): boolean {
    return this.#closeController.signal.aborted;
  }

  /** Aborted by `close`. */
  get closing(): AbortSignal {
    return this.#closeController.signal;
  }

  /**
   * Like `ready`, with a timeout of 30 s.
   *
   * @throws {ConnectionError} The last attempt's error. A fatal error is thrown immediately.
   */
  async connect(callerSignal?: AbortSignal): Promise<void> {
    await withTimeout(
      CONNECT_TIMEOUT_MS,
      this.#clock,
      callerSignal,
      (signal) => this.ready(signal),
    );
  }

  /**
   * Resolves once the transport is open. Retries with backoff until `signal` aborts.
   *
   * @throws {ConnectionError} The last attempt's error. A fatal error is thrown immediately.
   */
  async ready(signal: AbortSignal): Promise<void> {
    if (!this.opened) {
      const abortedOrClosed = new AbortController();
      const abortWait = (): void => abortedOrClosed.abort();
      this.#readyWaits.add(abortedOrClosed);
      signal.addEventListener("abort", abortWait, { once: true });
      if (signal.aborted || this.closed) abortWait();
      await this.#retryUntilOpened(signal, abortedOrClosed.signal).finally(() => {
        signal.removeEventListener("abort", abortWait);
        this.#readyWaits.delete(abortedOrClosed);
      });
    }
    this.throwIfClosed();
  }

  /** Sleeps after a failure. It wakes early if `signal` aborts or the connection comes up. */
  async backOff(ms: number, signal: AbortSignal): Promise<void> {
    const wakeOnConnect = new AbortController();
    this.#backoffWaits.add(wakeOnConnect);
    const wakeUp = combineSignals([signal, wakeOnConnect.signal]);
    await sleep(this.#clock, ms, wakeUp.signal);
    wakeUp.end();
    this.#backoffWaits.delete(wakeOnConnect);
  }

  /** The retry loop of `ready`. `abortedOrClosed` aborts with `signal`, and also at `close`. */
  async #retryUntilOpened(signal: AbortSignal, abortedOrClosed: AbortSignal): Promise<void> {
    for (let attemptNumber = 1; !this.opened; attemptNumber++) {
      this.throwIfClosed();
      let attemptError: Error;
      try {
        await raceAbort(this.#joinOrStartAttempt(), abortedOrClosed, () => {
          throw this.#lastError ?? this.#noAnswerError();
        });
        return;
      } catch (error) {
        attemptError = asError(error);
      }
      this.throwIfClosed();
      // A timed-out attempt may have succeeded late, which can be why this attempt was refused.
      if (this.opened) return;
      const action = `connect to '${this.#transport.name}'`;
      const fatalError = finalError(attemptError, action) ?? programError(action, attemptError);
      if (fatalError !== undefined) throw fatalError;
      if (!signal.aborted) {
        this.#nextOutage?.resolve();
        // Every waiting caller runs this loop, so only the oldest reports the failure.
        const [oldestWait] = this.#readyWaits;
        if (oldestWait?.signal === abortedOrClosed) {
          this.#eventHub.emit({ level: "warn", type: "disconnected", error: attemptError });
        }
        await this.backOff(backOffMs(attemptNumber, this.#random()), abortedOrClosed);
      }
      if (signal.aborted) throw attemptError;
    }
  }

  /** Aborts every `ready`, and disconnects. The caller aborts `signal` after `remainingMs`. */
  async close(signal: AbortSignal, remainingMs: number): Promise<void> {
    this.#closeController.abort();
    for (const readyWait of this.#readyWaits) readyWait.abort();
    this.yieldAfterFailure.close();
    // A pending open still owns a half-made connection, so give it time to finish first.
    if (this.#pendingOpens.size > 0 && remainingMs >= MIN_TIME_TO_AWAIT_OPEN_MS) {
      await sleep(this.#clock, remainingMs / 2, Promise.allSettled(this.#pendingOpens));
    }
    this.up = false;
    await this.#transport.close({ signal });
  }

  #joinOrStartAttempt(): Promise<void> {
    // A transport's sockets and timers inherit the async context in which it opens. Open it outside
    // the caller's trace, or later reconnects would become part of that trace.
    this.#currentAttempt ??= outsideTrace(() => this.#openWithTimeout())
      .catch((error) => {
        this.#lastError = asError(error);
        throw error;
      })
      .finally(() => this.#currentAttempt = null);
    return this.#currentAttempt;
  }

  #noAnswerError(): Error {
    const { name } = this.#transport;
    return new ConnectionError(`Cannot connect to '${name}': gave up waiting for a response`);
  }

  async #openWithTimeout(): Promise<void> {
    const context = {
      clock: this.#clock,
      random: this.#random,
      bytes: (length: number): Uint8Array => crypto.getRandomValues(new Uint8Array(length)),
      emit: (event: TransportEvent): void => this.#onTransportEvent(event),
    };
    await withTimeout(
      OPEN_TIMEOUT_MS,
      this.#clock,
      this.#closeController.signal,
      (signal) => this.#trackOpen(callAsPromise(() => this.#transport.open(context, { signal }))),
      () => new ConnectionError(`Cannot connect to '${this.#transport.name}': timed out`),
    );
  }

  /** Tracks a call of `transport.open`. Its success counts even after the attempt has timed out. */
  #trackOpen(openCall: Promise<void>): Promise<void> {
    const pendingOpen = openCall.then(() => {
      if (this.closed) return;
      this.opened = true;
      this.#onTransportEvent({ type: "connected" });
    }).finally(() => this.#pendingOpens.delete(pendingOpen));
    this.#pendingOpens.add(pendingOpen);
    return pendingOpen;
  }

  #onTransportEvent(event: TransportEvent): void {
    if (event.type === "warning") {
      return this.#eventHub.emit({ level: "warn", ...event });
    }
    const isUp = event.type === "connected";
    if (isUp === this.up) return;
    this.up = isUp;
    if (isUp) {
      this.connects++;
      for (const backoffWait of this.#backoffWaits) backoffWait.abort();
    } else this.#nextOutage?.resolve();
    this.#lastError = event.type === "connected" ? undefined : event.error;
    this.#eventHub.emit(
      event.type === "connected" ? { level: "info", type: "connected" } : {
        level: this.closed ? "info" : "warn",
        type: "disconnected",
        ...(event.error ? { error: event.error } : {}),
      },
    );
  }

  /** @throws {BabelQueueError} `closed` if `close` has been called, or is about to be. */
  throwIfClosed(isAboutToClose: boolean = false): void {
    if (this.closed || isAboutToClose) {
      throw new BabelQueueError(
        "closed",
        `Cannot use the connection to '${this.#transport.name}': it is closed`,
      );
    }
  }
}
