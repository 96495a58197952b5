/**
 * Finishes partly acknowledged batches when a subscription stops.
 *
 * Another publisher may pack messages into a _batch_, which Pulsar redelivers whole unless one
 * consumer acknowledges all of it. So that the handled messages do not run again, the finisher
 * receives the rest of the batch, republishes those messages as copies, and acknowledges the
 * originals. If that fails, the broker redelivers the batch. Contract: P20a.
 *
 * @module
 */

import { type Clock, type PublishOutcome, raceAbort, sleep, withTimeout } from "@bq/core/transport";
import type { Batches } from "./batches.ts";
import type { Consumer } from "../client.ts";
import type { Connection } from "../connection.ts";
import type { PulsarReceived } from "../message.ts";

/** Timeout for receiving the rest of the batches and publishing the copies. */
const FINISH_TIMEOUT_MS = 20_000;
/** If no message arrives for this long, the batches count as fully received. */
const QUIET_TIMEOUT_MS = 2_000;

/** Publishes copies of messages to the end of their topic. */
type Copier = (
  originals: readonly PulsarReceived[],
  signal: AbortSignal,
) => Promise<readonly PublishOutcome[]>;

/** Finishes the partly acknowledged batches of one subscription. */
export class BatchFinisher {
  readonly #batches: Batches;
  readonly #clock: Clock;
  /** Aborted when the subscription must stop waiting for the broker. */
  readonly #ended: AbortSignal;
  readonly #copier: Copier | undefined;
  #onArrival: (() => void) | undefined;
  #lastFinish: Promise<void> = Promise.resolve();

  /** @param copier Undefined on an ordered subscription, whose order copies would break. */
  constructor(batches: Batches, clock: Clock, ended: AbortSignal, copier: Copier | undefined) {
    this.#batches = batches;
    this.#clock = clock;
    this.#ended = ended;
    this.#copier = copier;
  }

  /** Must be called whenever a message arrives. */
  arrived(): void {
    this.#onArrival?.();
  }

  /**
   * Finishes the batches, after any earlier call has completed. The scope "undelivered" leaves out
   * the messages that the subscriber already has, because their handlers may still be running.
   */
  finish(connection: Connection<Consumer>, scope: "all" | "undelivered"): Promise<void> {
    const batches = this.#batches;
    const receiveAndCopy = async (signal: AbortSignal): Promise<void> => {
      const consumer = connection.current;
      if (consumer === undefined) return;
      await this.#receiveMissingMessages(consumer, signal);
      const originals = scope === "all" ? batches.unacknowledged : batches.undelivered;
      if (this.#copier === undefined || originals.length === 0 || signal.aborted) return;
      const outcomes = await this.#copier(originals, signal);
      // If the consumer was lost meanwhile, the broker redelivers the originals.
      if (consumer !== connection.current) return;
      for (const message of originals.filter((_, i) => outcomes[i]!.status === "confirmed")) {
        consumer.acknowledge(message);
        batches.acknowledged(message);
      }
    };
    this.#lastFinish = this.#lastFinish.then(async () => {
      // Nothing to do if no message of a partly acknowledged batch is missing or unacknowledged.
      if (batches.missingCount === 0 && batches.unacknowledged.length === 0) return;
      await withTimeout(FINISH_TIMEOUT_MS, this.#clock, this.#ended, receiveAndCopy);
    });
    return this.#lastFinish;
  }

  /** Requests the batches' missing messages, and waits until they arrive or the broker is quiet. */
  async #receiveMissingMessages(consumer: Consumer, signal: AbortSignal): Promise<void> {
    while (this.#batches.missingCount > 0 && !signal.aborted) {
      const arrival = new Promise<void>((resolve) => this.#onArrival = resolve);
      const missingPermits = this.#batches.missingCount - consumer.permits;
      if (missingPermits > 0) consumer.permit(missingPermits);
      let isQuiet = true;
      const arrivalRecorded = arrival.then(() => void (isQuiet = false));
      await sleep(this.#clock, QUIET_TIMEOUT_MS, raceAbort(arrivalRecorded, signal, () => {}));
      if (isQuiet) return this.#batches.expectNoMore();
    }
  }
}
