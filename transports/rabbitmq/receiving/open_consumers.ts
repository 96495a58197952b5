/**
 * Keeps a channel open until a quorum queue has the settlements of all its AMQP consumers.
 *
 * Each `basic.get` is a consumer to a quorum queue, and so is each replaced push consumer. Such a
 * consumer stays _open_, and is part of the queue's consumer count, until its messages are settled.
 *
 * The broker sends the queue one command per consumer, even for a single cumulative ack. A channel
 * buffers the commands that exceed its limit, and drops them when it closes. AMQP does not confirm
 * a settlement, so only the falling consumer count shows that this buffer is empty.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import type { RabbitChannel, RabbitMessage } from "../client.ts";

/** The default of the broker's `quorum_commands_soft_limit`. */
const MAX_COMMANDS_IN_FLIGHT = 32;

/** The wait needs a limit, because other workers' consumers may keep the count high. */
const MAX_WAIT_MS = 2_000;
const CHECK_INTERVAL_MS = 10;

/** Counts the consumers that have unsettled messages on one channel. */
export class OpenConsumers {
  readonly #unsettledCounts: Map<string | number, number> = new Map();
  #hasExceededLimit = false;

  recordArrival(message: RabbitMessage): void {
    const consumer = consumerOf(message);
    const count = this.#unsettledCounts.get(consumer) ?? 0;
    this.#unsettledCounts.set(consumer, count + 1);
    if (this.#unsettledCounts.size > MAX_COMMANDS_IN_FLIGHT) this.#hasExceededLimit = true;
  }

  recordSettlement(message: RabbitMessage): void {
    const consumer = consumerOf(message);
    const count = this.#unsettledCounts.get(consumer) ?? 0;
    if (count > 1) this.#unsettledCounts.set(consumer, count - 1);
    else this.#unsettledCounts.delete(consumer);
  }

  /**
   * Waits until the settlements that were sent on `channel` would survive its close. It makes no
   * call unless the channel once had more open consumers than the limit. Never rejects.
   */
  async untilSafeToClose(channel: RabbitChannel, queue: string, clock: Clock): Promise<void> {
    if (!this.#hasExceededLimit) return;
    const deadlineMs = clock.elapsed() + MAX_WAIT_MS;
    try {
      while (clock.elapsed() < deadlineMs) {
        const { consumerCount = 0 } = await channel.checkQueue(queue);
        // Other consumers come and go, so a comparison with an earlier count would prove nothing.
        const maxPendingCommands = consumerCount - this.#unsettledCounts.size;
        if (maxPendingCommands <= MAX_COMMANDS_IN_FLIGHT) return;
        await sleep(clock, CHECK_INTERVAL_MS);
      }
    } catch {
      // The queue or the connection is gone, and the channel has closed with it.
    }
  }
}

/** A `basic.get` has no consumer tag, so its delivery tag identifies it. */
function consumerOf({ fields }: RabbitMessage): string | number {
  return fields.consumerTag ?? fields.deliveryTag;
}
