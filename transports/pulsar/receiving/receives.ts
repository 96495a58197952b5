/**
 * Answers the receives of one Pulsar consumer from its buffer.
 *
 * The broker pushes one message for each _permit_, and never says that a topic is empty. So a
 * receive sends the missing permits and waits, and silence counts as an empty queue. A _snapshot_
 * reads only as many messages as were there when it began, and asks the admin API if some stay away.
 *
 * @module
 */

import { type Book, type Clock, type Delivery, firstOf } from "@bq/core/transport";
import type { Consumer } from "../client.ts";
import type { Connection, Connections } from "../connection.ts";
import { connectionError } from "../errors.ts";
import type { Arrival, PulsarReceived } from "../message.ts";
import type { Flow } from "./flow.ts";
import type { ReceiveBuffer } from "./receive_buffer.ts";

/** The broker does not report an empty queue, so a receive without a wait takes this many milliseconds. */
const MIN_WAIT_MS = 250;
/** Interval at which an idle snapshot asks the broker whether messages are left, in milliseconds. */
const SNAPSHOT_INTERVAL_MS = 2_000;
/** How long a receive may outlast its wait because the client stalled or messages were skipped. */
const MAX_OVERTIME_MS = 10_000;

/** The parts of a subscription that its receives use. */
interface ReceiveParts {
  readonly book: Book<Arrival>;
  readonly buffer: ReceiveBuffer;
  readonly connection: Connection<Consumer>;
  readonly context: Connections["context"];
  readonly flow: Flow;
  /** Completes "Cannot …" in error messages. */
  readonly action: string;
  readonly usesNativeClient: boolean;
  /** The size of a snapshot, or Infinity. */
  readonly size: number;
  /** Counts the messages that wait on the broker. */
  countReady(): Promise<number>;
}

/** The receives of one subscription. */
export class Receives {
  readonly #parts: ReceiveParts;
  readonly #book: Book<Arrival>;
  readonly #buffer: ReceiveBuffer;
  readonly #connection: Connection<Consumer>;
  readonly #clock: Clock;
  /** Messages that are left of a snapshot. The number grows when one of them turns out to be a batch. */
  #leftInSnapshot: number;
  #arrivals = 0;
  /** The number of arrivals that were acknowledged without a delivery. */
  #skipped = 0;
  /** The value of `#arrivals` when a wait last ended empty, and the client had not stalled. */
  #arrivalsAtLastEmptyWait = -1;

  constructor(parts: ReceiveParts) {
    this.#parts = parts;
    this.#book = parts.book;
    this.#buffer = parts.buffer;
    this.#connection = parts.connection;
    this.#clock = parts.context.clock;
    this.#leftInSnapshot = parts.size;
  }

  /** Counts a message that the broker has pushed. */
  arrived(received: PulsarReceived): void {
    this.#arrivals++;
    this.#parts.flow.arrived(received.payload.length);
    // The size of a snapshot counts a batch as one message.
    if (received.batch?.index === 0) this.#leftInSnapshot += received.batch.size - 1;
  }

  skipped(): void {
    this.#skipped++;
  }

  delivered(): void {
    this.#leftInSnapshot--;
  }

  consumerLost(): void {
    this.#arrivalsAtLastEmptyWait = -1;
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#book.options.snapshot
      ? this.#receiveFromSnapshot(max, waitMs)
      : this.#receive(max, waitMs);
  }

  async #receiveFromSnapshot(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const receiveEnded = new AbortController();
    void this.#endWaitWhenEmpty(receiveEnded.signal);
    try {
      return await this.#receive(max, waitMs);
    } finally {
      receiveEnded.abort();
    }
  }

  /**
   * A snapshot may wait in vain, because another consumer took its remaining messages. So this
   * polls the broker's count until the receive returns, and ends the wait at a count of zero.
   */
  async #endWaitWhenEmpty(receiveEnded: AbortSignal): Promise<void> {
    for (;;) {
      await this.#clock.sleep(SNAPSHOT_INTERVAL_MS, receiveEnded);
      if (receiveEnded.aborted) return;
      // A failed count proves nothing.
      if (await this.#parts.countReady().catch(() => 1) > 0) continue;
      // A message in transit is not in the count.
      await this.#connection.current?.roundTrip();
      if (receiveEnded.aborted) return;
      // Only the WebSocket service shows by a round trip that nothing is on its way.
      if (this.#parts.usesNativeClient && this.#leftInSnapshot > this.#skipped) {
        const message =
          `this run misses ${this.#leftInSnapshot - this.#skipped} of the messages of ` +
          `'${this.#book.queue}', because they did not arrive in time; unless another receiver ` +
          "has them, run it again";
        this.#parts.context.emit({ type: "warning", code: "transport", message });
      }
      this.#buffer.waiters.clear();
    }
  }

  async #receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { stopped } = this.#book;
    const wanted = Math.min(max, this.#leftInSnapshot);
    if (wanted <= 0) return [];
    const consumer = this.#connection.current ??
      await firstOf(this.#connection.open(), stopped, () => undefined);
    if (consumer === undefined || stopped.aborted) return [];
    const ready = this.#buffer.take(wanted);
    if (ready.length === 0) {
      return await this.#waitForMessages(consumer, wanted, waitMs <= 0 ? MIN_WAIT_MS : waitMs);
    }
    this.sendPermits();
    return ready;
  }

  /**
   * The subscriber takes an empty result for an empty queue, and may stop. So the wait is repeated
   * if the client had stalled, or if all that arrived was skipped.
   */
  async #waitForMessages(
    consumer: Consumer,
    max: number,
    waitMs: number,
  ): Promise<readonly Delivery[]> {
    const { stopped } = this.#book;
    const clock = this.#clock;
    const untilMs = clock.elapsed() + waitMs + MAX_OVERTIME_MS;
    const mayKeepWaiting = (): boolean => !stopped.aborted && clock.elapsed() < untilMs;
    for (let ms = waitMs;; ms = Math.min(ms, 4 * MIN_WAIT_MS)) {
      const skippedBefore = this.#skipped;
      const arrival = this.#buffer.waiters.wait(ms, max);
      this.sendPermits();
      const deliveries = await arrival;
      if (deliveries.length > 0 || !mayKeepWaiting()) return deliveries;
      this.#parts.flow.resetPermitLimit();
      // A client can _stall_: it passes nothing on although messages are waiting. One check is
      // enough until the next arrival, because the consumer checks a longer silence by itself.
      const arrivals = this.#arrivals;
      const hasSkipped = skippedBefore < this.#skipped;
      const isFirstEmptyWait = this.#arrivalsAtLastEmptyWait !== arrivals;
      const mustWaitAgain = hasSkipped || (isFirstEmptyWait &&
        await firstOf(consumer.unstall?.() ?? Promise.resolve(false), stopped, () => false));
      if (!mayKeepWaiting()) return [];
      if (consumer !== this.#connection.current) {
        throw connectionError(this.#parts.action, new Error("the consumer was lost"));
      }
      const late = this.#buffer.take(max);
      if (late.length > 0) return late;
      if (mustWaitAgain) continue;
      this.#arrivalsAtLastEmptyWait = arrivals;
      return [];
    }
  }

  /** Asks the broker for the messages that the waiting receives lack. */
  sendPermits(): void {
    const consumer = this.#connection.current;
    if (consumer === undefined || this.#book.stopped.aborted) return;
    const missing = this.#parts.flow.missing(this.#buffer, consumer.permits, this.#leftInSnapshot);
    if (missing > 0) consumer.permit(missing);
  }
}
