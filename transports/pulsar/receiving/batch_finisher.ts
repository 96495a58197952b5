/**
 * Finishes partly acknowledged batches when a subscription stops. Contract: P20a.
 *
 * Another publisher may pack messages into a _batch_, which Pulsar redelivers whole unless one
 * consumer acknowledges all of it. So that the handled messages do not run again, the finisher
 * receives the rest of the batch, republishes those messages as copies, and acknowledges the
 * originals. If that fails, the broker redelivers the batch.
 *
 * @module
 */

import { type Clock, firstOf, type PublishOutcome, sleep, withTimeout } from "@bq/core/transport";
import type { Batches } from "./batches.ts";
import type { Consumer } from "../client.ts";
import type { Connection } from "../connection.ts";
import type { PulsarReceived } from "../message.ts";

/** Timeout for receiving the rest of the batches and publishing the copies. */
const FINISH_TIMEOUT_MS = 20_000;
/** If no message arrives for this long, the batches count as fully received. */
const QUIET_MS = 2_000;

/** Copies messages to the end of their topic. */
type Copy = (
  rest: readonly PulsarReceived[],
  signal: AbortSignal,
) => Promise<readonly PublishOutcome[]>;

/** Finishes the partly acknowledged batches of one subscription. */
export class BatchFinisher {
  readonly #batches: Batches;
  readonly #clock: Clock;
  readonly #ended: AbortSignal;
  readonly #copy: Copy | undefined;
  #onArrival: (() => void) | undefined;
  #finishing: Promise<void> = Promise.resolve();

  /** @param copy Undefined on an ordered subscription, where copies would break the order. */
  constructor(batches: Batches, clock: Clock, ended: AbortSignal, copy: Copy | undefined) {
    this.#batches = batches;
    this.#clock = clock;
    this.#ended = ended;
    this.#copy = copy;
  }

  /** Must be called whenever a message arrives. */
  arrived(): void {
    this.#onArrival?.();
  }

  /**
   * Finishes the batches, after any earlier call has completed. With "undelivered", the messages
   * that the subscriber already has are not copied.
   */
  finish(connection: Connection<Consumer>, which: "all" | "undelivered"): Promise<void> {
    const batches = this.#batches;
    const receiveAndCopy = async (signal: AbortSignal): Promise<void> => {
      const consumer = connection.current;
      if (consumer === undefined) return;
      await this.#receiveRest(consumer, signal);
      const rest = which === "all" ? batches.rest : batches.undelivered;
      if (this.#copy === undefined || rest.length === 0 || signal.aborted) return;
      const outcomes = await this.#copy(rest, signal);
      // If the consumer was lost meanwhile, the broker redelivers the originals.
      if (consumer !== connection.current) return;
      for (const original of rest.filter((_, index) => outcomes[index]!.status === "confirmed")) {
        consumer.acknowledge(original);
        batches.acknowledged(original);
      }
    };
    return this.#finishing = this.#finishing.then(async () => {
      // Nothing to do if no message of a partly acknowledged batch is missing or unacknowledged.
      if (batches.awaited === 0 && batches.rest.length === 0) return;
      await withTimeout(FINISH_TIMEOUT_MS, this.#clock, this.#ended, receiveAndCopy);
    });
  }

  async #receiveRest(consumer: Consumer, signal: AbortSignal): Promise<void> {
    while (this.#batches.awaited > 0 && !signal.aborted) {
      const arrival = new Promise<void>((resolve) => this.#onArrival = resolve);
      const missingPermits = this.#batches.awaited - consumer.permits;
      if (missingPermits > 0) consumer.permit(missingPermits);
      let isQuiet = true;
      const arrivalNoted = arrival.then(() => void (isQuiet = false));
      await sleep(this.#clock, QUIET_MS, firstOf(arrivalNoted, signal, () => {}));
      if (isQuiet) return this.#batches.expectNoMore();
    }
  }
}
