/**
 * Serves the `receive` calls of one Pulsar subscription from its buffer.
 *
 * The broker pushes one message for each _permit_, and never reports that a topic is empty. So a
 * receive sends the missing permits and waits, and silence counts as an empty queue.
 *
 * A _snapshot_ subscription reads only as many messages as the queue held when it began. If some of
 * them do not arrive, it asks the admin API whether any are left.
 *
 * @module
 */

import { type Book, type Clock, type Delivery, raceAbort } from "@bq/core/transport";
import type { Consumer } from "../client.ts";
import type { Connection, Connections } from "../connection.ts";
import { connectionError } from "../errors.ts";
import type { Arrival, PulsarReceived } from "../message.ts";
import type { EarlyMessages } from "./early_messages.ts";
import type { Flow } from "./flow.ts";
import type { ReceiveBuffer } from "./receive_buffer.ts";

/** Only silence shows that a queue is empty, so even a receive with `waitMs` 0 waits this long. */
const MIN_WAIT_MS = 250;
/** How often a waiting snapshot asks the broker whether messages are left. */
const SNAPSHOT_POLL_MS = 2_000;
/** How far a receive may overrun `waitMs` because the client stalled or messages were skipped. */
const MAX_OVERTIME_MS = 10_000;

interface ReceivesSetup {
  readonly book: Book<Arrival>;
  readonly buffer: ReceiveBuffer;
  readonly earlyMessages: EarlyMessages;
  readonly connection: Connection<Consumer>;
  readonly context: Connections["context"];
  readonly flow: Flow;
  /** Completes "Cannot …" in error messages. */
  readonly action: string;
  readonly usesNativeClient: boolean;
  /** The number of messages in the snapshot, or `Infinity` if this is not a snapshot. */
  readonly size: number;
  /** Counts the messages that wait on the broker. */
  countReady(): Promise<number>;
}

export class Receives {
  readonly #setup: ReceivesSetup;
  readonly #book: Book<Arrival>;
  readonly #buffer: ReceiveBuffer;
  readonly #connection: Connection<Consumer>;
  readonly #clock: Clock;
  /** The snapshot's undelivered messages, or `Infinity`. Grows if one turns out to be a batch. */
  #remainingInSnapshot: number;
  #arrivalCount = 0;
  #skippedCount = 0;
  /**
   * `#arrivalCount` at the last wait that returned nothing and found no stall, or -1 for a new
   * consumer. While the two are equal, further empty waits skip the check for a stall.
   */
  #arrivalsAtLastEmptyWait = -1;

  constructor(setup: ReceivesSetup) {
    this.#setup = setup;
    this.#book = setup.book;
    this.#buffer = setup.buffer;
    this.#connection = setup.connection;
    this.#clock = setup.context.clock;
    this.#remainingInSnapshot = setup.size;
  }

  /** Counts a message that the broker has pushed. */
  arrived(received: PulsarReceived): void {
    this.#arrivalCount++;
    this.#setup.flow.arrived(received.payload.length);
    // The size of a snapshot counts a batch as one message.
    if (received.batch?.index === 0) this.#remainingInSnapshot += received.batch.size - 1;
  }

  /** Counts a message that was acknowledged without being delivered. */
  skipped(): void {
    this.#skippedCount++;
  }

  delivered(): void {
    this.#remainingInSnapshot--;
  }

  consumerLost(): void {
    this.#arrivalsAtLastEmptyWait = -1;
  }

  receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    return this.#book.options.snapshot
      ? this.#receiveFromSnapshot(max, waitMs)
      : this.#takeOrWait(max, waitMs);
  }

  async #receiveFromSnapshot(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const receiveEnded = new AbortController();
    void this.#endWaitWhenEmpty(receiveEnded.signal);
    try {
      return await this.#takeOrWait(max, waitMs);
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
      await this.#clock.sleep(SNAPSHOT_POLL_MS, receiveEnded);
      if (receiveEnded.aborted) return;
      // If counting fails, assume that a message is left.
      if (await this.#setup.countReady().catch(() => 1) > 0) continue;
      // The count excludes messages in transit, so give them time to arrive.
      await this.#connection.current?.roundTrip();
      if (receiveEnded.aborted) return;
      // The native client has no ping, so messages may still be in transit after its `roundTrip`.
      if (this.#setup.usesNativeClient && this.#remainingInSnapshot > this.#skippedCount) {
        const message =
          `this run missed ${this.#remainingInSnapshot - this.#skippedCount} of the messages ` +
          `in '${this.#book.queue}' because they did not arrive in time. Unless another ` +
          "consumer has received these messages, repeat the run to process them";
        this.#setup.context.emit({ type: "warning", code: "transport", message });
      }
      // Makes the pending receives return no messages.
      this.#buffer.waiters.clear();
    }
  }

  async #takeOrWait(max: number, waitMs: number): Promise<readonly Delivery[]> {
    const { stopped } = this.#book;
    const wanted = Math.min(max, this.#remainingInSnapshot);
    if (wanted <= 0) return [];
    const consumer = this.#connection.current ??
      await raceAbort(this.#connection.open(), stopped, () => undefined);
    if (consumer === undefined || stopped.aborted) return [];
    const bufferedDeliveries = this.#buffer.take(wanted);
    if (bufferedDeliveries.length === 0) {
      return await this.#waitForMessages(consumer, wanted, waitMs <= 0 ? MIN_WAIT_MS : waitMs);
    }
    this.sendPermits();
    return bufferedDeliveries;
  }

  /**
   * The subscriber treats an empty result as an empty queue, and may stop. So the wait is repeated
   * if the client had _stalled_, that is, passed nothing on although messages were waiting, or if
   * every message that arrived was skipped.
   */
  async #waitForMessages(
    consumer: Consumer,
    max: number,
    waitMs: number,
  ): Promise<readonly Delivery[]> {
    const { stopped } = this.#book;
    const clock = this.#clock;
    const deadlineMs = clock.elapsed() + waitMs + MAX_OVERTIME_MS;
    const mayKeepWaiting = (): boolean => !stopped.aborted && clock.elapsed() < deadlineMs;
    // Each repeated wait lasts at most a second.
    for (let nextWaitMs = waitMs;; nextWaitMs = Math.min(nextWaitMs, 4 * MIN_WAIT_MS)) {
      const skippedBefore = this.#skippedCount;
      const pendingDeliveries = this.#buffer.waiters.wait(nextWaitMs, max);
      this.sendPermits();
      const deliveries = await pendingDeliveries;
      if (deliveries.length > 0 || !mayKeepWaiting()) return deliveries;
      this.#setup.flow.resetPermitLimit();
      // `unstall` repairs a stall, and returns true if it found one. One call is enough until the
      // next arrival, because the consumer checks for itself during a longer silence.
      const arrivalCount = this.#arrivalCount;
      const hasSkipped = skippedBefore < this.#skippedCount;
      const isFirstEmptyWait = this.#arrivalsAtLastEmptyWait !== arrivalCount;
      const mustWaitAgain = hasSkipped || (isFirstEmptyWait &&
        await raceAbort(consumer.unstall?.() ?? Promise.resolve(false), stopped, () => false));
      if (!mayKeepWaiting()) return [];
      if (consumer !== this.#connection.current) {
        throw connectionError(this.#setup.action, new Error("the consumer was disconnected"));
      }
      const lateDeliveries = this.#buffer.take(max);
      if (lateDeliveries.length > 0) return lateDeliveries;
      if (mustWaitAgain) continue;
      this.#arrivalsAtLastEmptyWait = arrivalCount;
      return [];
    }
  }

  /** Requests the messages that the pending receives still need. */
  sendPermits(): void {
    const consumer = this.#connection.current;
    if (consumer === undefined || this.#book.stopped.aborted) return;
    if (this.#setup.earlyMessages.isFull) return;
    const missingPermits = this.#setup.flow.permitsToSend(
      this.#buffer,
      consumer.permits,
      this.#remainingInSnapshot,
    );
    if (missingPermits > 0) consumer.permit(missingPermits);
  }
}
