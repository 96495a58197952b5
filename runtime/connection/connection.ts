/**
 * The connection of a client to its transport: opened once, with backoff while another try can help.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { BabelQueueError, ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import {
  backOffMs,
  firstOf,
  promiseOf,
  sleep,
  withTimeout,
} from "../../internal/util/time_outs.ts";
import { outsideTrace } from "../../internal/util/trace_context.ts";
import { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
import type { Transport, TransportEvent } from "../../transports/kit/transport.ts";
import type { EventHub } from "../api/events.ts";
import { finalError, programError } from "./final_errors.ts";

/** Maximum wait for one attempt to open, in milliseconds. */
const OPEN_TIMEOUT_MS = 30_000;

/** With less time left a close waits for no open, in milliseconds: a late timer would outlast the close. */
const MIN_TIME_TO_WAIT_MS = 100;

/** Timeout of `connect`, in milliseconds. */
const CONNECT_TIMEOUT_MS = 30_000;

/** Opens a transport once, however many ask for it at a time, and tries again while that can help. */
export class Connection {
  /** True when the transport is open and has not reported a loss. */
  up = false;
  /** How often the connection has come up. Failures on an earlier one say nothing about this one. */
  connects = 0;
  /** True when the transport was opened. */
  opened = false;
  /**
   * A disconnected transport may refuse a call without I/O. Without this yield, a caller that retries at
   * once would block the timer of the reconnect forever.
   */
  readonly yieldAfterFailure: EventLoopYield;
  readonly #transport: Transport;
  readonly #clock: Clock;
  readonly #random: () => number;
  readonly #hub: EventHub;
  readonly #closing: AbortController = new AbortController();
  /** The end of each wait for the connection: adding the n-th listener to one signal takes Node n steps. */
  readonly #waits: Set<AbortController> = new Set();
  /** The end of each backoff; the next `connected` aborts them. */
  readonly #backOffs: Set<AbortController> = new Set();
  /** Resolved at the next loss, or failed attempt to connect. */
  #nextDown: PromiseWithResolvers<void> | undefined;
  #opening: Promise<void> | null = null;
  /** The error of the last attempt or loss; a wait that ends during the next attempt reports it. */
  #lastRefusal: Error | undefined;
  /** Every call of `open` without an answer, those that were given up included. */
  readonly #unanswered: Set<Promise<void>> = new Set();

  constructor(
    transport: Transport,
    clock: Clock,
    random: () => number,
    hub: EventHub,
  ) {
    this.#transport = transport;
    this.#clock = clock;
    this.#random = random;
    this.#hub = hub;
    this.yieldAfterFailure = new EventLoopYield(clock);
  }

  /** The reason why it is down; undefined when it is up, closed, or has not been needed yet. */
  get trouble(): string | undefined {
    if (this.up || this.closed || !(this.opened || this.#lastRefusal)) return undefined;
    const why = this.#lastRefusal === undefined ? "" : `: ${this.#lastRefusal.message}`;
    return `the connection to '${this.#transport.name}' is down${why}`;
  }

  /** Resolves when the broker is known to be down. It is for the close of the client, and resolves once. */
  get down(): Promise<void> {
    return this.trouble ? Promise.resolve() : (this.#nextDown ??= Promise.withResolvers()).promise;
  }

  /** True when `close` was called. */
  get closed(): boolean {
    return this.#closing.signal.aborted;
  }

  /** Aborted by `close`. */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  /**
   * As `ready`, for at most 30 s.
   *
   * @throws {ConnectionError} of the last attempt; at once when it is fatal.
   */
  async connect(early?: AbortSignal): Promise<void> {
    await withTimeout(CONNECT_TIMEOUT_MS, this.#clock, early, (signal) => this.ready(signal));
  }

  /**
   * Resolves once the transport is open; tries again, with growing waits, until `signal` is aborted.
   *
   * @throws {ConnectionError} of the last attempt; at once when it is fatal.
   */
  async ready(signal: AbortSignal): Promise<void> {
    if (!this.opened) {
      const wait = new AbortController();
      const abort = (): void => wait.abort();
      this.#waits.add(wait);
      signal.addEventListener("abort", abort, { once: true });
      if (signal.aborted || this.closed) abort();
      await this.#untilOpened(signal, wait.signal).finally(() => {
        signal.removeEventListener("abort", abort);
        this.#waits.delete(wait);
      });
    }
    this.throwIfClosed();
  }

  /** Waits after a failure: for `ms`, until `signal` aborts, or until the connection comes up. */
  async backOff(ms: number, signal: AbortSignal): Promise<void> {
    const connected = new AbortController();
    this.#backOffs.add(connected);
    const over = firstOf([signal, connected.signal]);
    await sleep(this.#clock, ms, over.signal);
    over.end();
    this.#backOffs.delete(connected);
  }

  async #untilOpened(signal: AbortSignal, waitEnds: AbortSignal): Promise<void> {
    for (let failures = 1; !this.opened; failures++) {
      this.throwIfClosed();
      let last: Error;
      try {
        await firstOf(this.#openOnce(), waitEnds, () => {
          throw this.#lastRefusal ?? this.#unanswerable();
        });
        return;
      } catch (error) {
        last = asError(error);
      }
      this.throwIfClosed();
      // An older attempt may have succeeded meanwhile, and this one was refused because of it.
      if (this.opened) return;
      const doing = `connect to '${this.#transport.name}'`;
      const final = finalError(last, doing) ?? programError(doing, last);
      if (final !== undefined) throw final;
      if (!signal.aborted) {
        this.#nextDown?.resolve();
        this.#hub.emit({ level: "warn", type: "disconnected", error: last });
        await this.backOff(backOffMs(failures, this.#random()), waitEnds);
      }
      if (signal.aborted) throw last;
    }
  }

  /** Ends every wait and disconnects within `leftMs`, at the end of which `signal` is aborted. */
  async close(signal: AbortSignal, leftMs: number): Promise<void> {
    this.#closing.abort();
    for (const wait of this.#waits) wait.abort();
    this.yieldAfterFailure.close();
    // An open that is under way still owns a half-made connection: it ends first.
    if (this.#unanswered.size > 0 && leftMs >= MIN_TIME_TO_WAIT_MS) {
      await sleep(this.#clock, leftMs / 2, Promise.allSettled(this.#unanswered));
    }
    this.up = false;
    await this.#transport.close({ signal });
  }

  #openOnce(): Promise<void> {
    // The sockets and timers of a transport, and so its reconnects, keep the context in which it opens.
    this.#opening ??= outsideTrace(() => this.#open())
      .catch((error) => {
        this.#lastRefusal = asError(error);
        throw error;
      })
      .finally(() => this.#opening = null);
    return this.#opening;
  }

  #unanswerable(): Error {
    const { name } = this.#transport;
    return new ConnectionError(`Cannot connect to '${name}': no answer before the wait ended`);
  }

  async #open(): Promise<void> {
    const context = {
      clock: this.#clock,
      random: this.#random,
      bytes: (length: number): Uint8Array => crypto.getRandomValues(new Uint8Array(length)),
      emit: (event: TransportEvent): void => this.#report(event),
    };
    await withTimeout(
      OPEN_TIMEOUT_MS,
      this.#clock,
      this.#closing.signal,
      (signal) => this.#adopt(promiseOf(() => this.#transport.open(context, { signal }))),
      () => new ConnectionError(`Cannot connect to '${this.#transport.name}': no answer in time`),
    );
  }

  /** An attempt that succeeds after its wait was given up counts like the next one. */
  #adopt(opening: Promise<void>): Promise<void> {
    const answered = opening.then(() => {
      if (this.closed) return;
      this.opened = true;
      this.#report({ type: "connected" });
    }).finally(() => this.#unanswered.delete(answered));
    this.#unanswered.add(answered);
    return answered;
  }

  #report(event: TransportEvent): void {
    if (event.type === "warning") {
      return this.#hub.emit({ level: "warn", ...event });
    }
    const up = event.type === "connected";
    if (up === this.up) return;
    this.up = up;
    if (up) {
      this.connects++;
      for (const backOff of this.#backOffs) backOff.abort();
    } else this.#nextDown?.resolve();
    this.#lastRefusal = event.type === "connected" ? undefined : event.error;
    this.#hub.emit(
      event.type === "connected" ? { level: "info", type: "connected" } : {
        level: this.closed ? "info" : "warn",
        type: "disconnected",
        ...(event.error ? { error: event.error } : {}),
      },
    );
  }

  /** @throws {BabelQueueError} `closed` once `close` was called, or is about to be. */
  throwIfClosed(isAboutTo: boolean = false): void {
    if (this.closed || isAboutTo) {
      throw new BabelQueueError(
        "closed",
        `Cannot use the connection to '${this.#transport.name}': it is closed`,
      );
    }
  }
}
