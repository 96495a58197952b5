/**
 * Looks up each queue's `max-delivery-attempts`, after which Artemis itself takes a message off the
 * queue. Subscriptions use it to tell the worker how many deliveries a message has left.
 *
 * @module
 */

import { Once, sleep, type TransportContext } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import type { Management } from "../connecting/management.ts";
import { readDeliveryLimit } from "../connecting/settings.ts";
import { isFull } from "../errors.ts";

/** How long `load` waits for the reply. Closing a subscription waits for `load`. */
const LEARN_TIMEOUT_MS = 2_000;

/**
 * Caches each queue's limit. A failed query is not repeated, because the broker logs each refusal.
 * The exception is a query that failed because the connection was lost or the broker was full.
 */
export class DeliveryLimits {
  readonly #connection: BrokerConnection;
  readonly #management: Management;
  readonly #context: TransportContext;
  readonly #limits: Map<string, number> = new Map();
  /** The queues for which `warnOfLargeMessage` has already warned. */
  readonly #largeMessageWarnings: Once = new Once();

  constructor(connection: BrokerConnection, management: Management, context: TransportContext) {
    this.#connection = connection;
    this.#management = management;
    this.#context = context;
  }

  /** Returns a queue's limit, or `Infinity` if it has none or the limit is not known. */
  limitFor(queue: string): number {
    return this.#limits.get(queue) ?? Infinity;
  }

  /** Caches a queue's limit for `limitFor`, and warns if it allows only one delivery. Never rejects. */
  async load(queue: string): Promise<void> {
    if (this.#limits.has(queue)) return;
    // The placeholder prevents a second query, and remains as the limit if this query fails.
    this.#limits.set(queue, Infinity);
    await sleep(this.#context.clock, LEARN_TIMEOUT_MS, this.#fetchLimit(queue));
  }

  /** Warns, once per queue, that a message is too large for Artemis to count its deliveries. */
  warnOfLargeMessage(queue: string, bytes: number): void {
    if (!this.#largeMessageWarnings.first(queue)) return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "artemisLargeMessage",
      message:
        `a message in '${queue}' is ${bytes} bytes, and Artemis does not count deliveries of ` +
        "large messages. If this message keeps crashing its worker, the broker will redeliver " +
        "the message indefinitely. Keep messages smaller so that their deliveries are counted",
    });
  }

  async #fetchLimit(queue: string): Promise<void> {
    try {
      this.#limits.set(queue, await readDeliveryLimit(this.#management, queue));
    } catch (error) {
      // Let the next `load` try again.
      if (!this.#connection.up || isFull(error)) this.#limits.delete(queue);
    }
    if (this.limitFor(queue) > 1) return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "artemisSingleDelivery",
      message:
        `max-delivery-attempts allows only one delivery of each message in '${queue}', so if a ` +
        "worker crashes, all of its in-flight messages are removed from the queue; set " +
        "max-delivery-attempts well above maxAttempts, or to -1",
    });
  }
}
