/**
 * Ends the partly settled batches of a subscription that stops, so that their handled messages do not run again.
 * Contract: P20a.
 *
 * @module
 */

import { type Clock, firstOf, type PublishOutcome, sleep, withTimeout } from "@bq/core/transport";
import type { Batches } from "./batches.ts";
import type { Consumer } from "../client.ts";
import type { Connection } from "../connection.ts";
import type { PulsarReceived } from "../message.ts";

/** Timeout for the rest of the batches and its copies, in milliseconds. */
const FINISH_TIMEOUT_MS = 20_000;
/** The rest of a batch counts as complete after this many milliseconds without a message. */
const QUIET_MS = 2_000;

/** Copies messages to the end of their topic. */
type Copy = (
  rest: readonly PulsarReceived[],
  signal: AbortSignal,
) => Promise<readonly PublishOutcome[]>;

/** Receives the rest of each begun batch, copies it and acknowledges it. After a failure the broker redelivers the batch. */
export class BatchFinisher {
  readonly #batches: Batches;
  readonly #clock: Clock;
  readonly #ended: AbortSignal;
  readonly #copy: Copy | undefined;
  #onArrival: (() => void) | undefined;
  #finishing: Promise<void> = Promise.resolve();

  /** @param copy Undefined where a copy would change an order. */
  constructor(batches: Batches, clock: Clock, ended: AbortSignal, copy: Copy | undefined) {
    this.#batches = batches;
    this.#clock = clock;
    this.#ended = ended;
    this.#copy = copy;
  }

  /** Notes that a message has arrived. */
  arrived(): void {
    this.#onArrival?.();
  }

  /** Finishes the batches after the earlier calls. `which` selects the messages that are copied. */
  finish(connection: Connection<Consumer>, which: "all" | "undelivered"): Promise<void> {
    const batches = this.#batches;
    const finish = async (over: AbortSignal): Promise<void> => {
      const consumer = connection.current;
      if (consumer === undefined) return;
      await this.#receiveRest(consumer, over);
      const rest = which === "all" ? batches.rest : batches.undelivered;
      if (this.#copy === undefined || rest.length === 0 || over.aborted) return;
      const outcomes = await this.#copy(rest, over);
      if (consumer !== connection.current) return;
      for (const copied of rest.filter((_, at) => outcomes[at]!.status === "confirmed")) {
        consumer.acknowledge(copied);
        batches.acknowledged(copied);
      }
    };
    return this.#finishing = this.#finishing.then(async () => {
      if (batches.awaited === 0 && batches.rest.length === 0) return;
      await withTimeout(FINISH_TIMEOUT_MS, this.#clock, this.#ended, finish);
    });
  }

  async #receiveRest(consumer: Consumer, over: AbortSignal): Promise<void> {
    while (this.#batches.awaited > 0 && !over.aborted) {
      const arrival = new Promise<void>((resolve) => this.#onArrival = resolve);
      const missing = this.#batches.awaited - consumer.permits;
      if (missing > 0) consumer.permit(missing);
      let quiet = true;
      const heard = arrival.then(() => void (quiet = false));
      await sleep(this.#clock, QUIET_MS, firstOf(heard, over, () => {}));
      if (quiet) return this.#batches.expectNoMore();
    }
  }
}
