/**
 * The broker's own limit of deliveries for each queue, where its management tells it.
 *
 * @module
 */

import { Once, sleep, type TransportContext } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { deliveryLimitOf } from "../connecting/settings.ts";

/** Longest time for which the close of a subscription waits for the answer, in milliseconds. */
const WAIT_MS = 2_000;

/** Asks once for each queue, because the broker logs each refusal. */
export class DeliveryLimits {
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #limits: Map<string, number> = new Map();
  /** The queues whose large messages were warned of. */
  readonly #withLarge: Once = new Once();
  #isRefused = false;
  #isUnanswered = false;

  constructor(connection: BrokerConnection, context: TransportContext) {
    this.#connection = connection;
    this.#context = context;
  }

  /** True once the management has refused this user, or the broker has none. */
  get isRefused(): boolean {
    return this.#isRefused;
  }

  /** True if the latest query got no answer on a working connection. */
  get isUnanswered(): boolean {
    return this.#isUnanswered;
  }

  /** Returns the limit of a queue; infinite when it has none, or when it is not known. */
  of(queue: string): number {
    return this.#limits.get(queue) ?? Infinity;
  }

  /** Learns the limit of a queue. It never rejects. */
  async learn(queue: string): Promise<void> {
    if (this.#limits.has(queue)) return;
    this.#limits.set(queue, Infinity);
    await sleep(this.#context.clock, WAIT_MS, this.#ask(queue));
  }

  /** Warns once for each queue that no limit holds for a message of this size. */
  warnOfLarge(queue: string, bytes: number): void {
    if (!this.#withLarge.first(queue)) return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "artemisLargeMessage",
      message:
        `a message of '${queue}' has ${bytes} bytes, and Artemis does not count the deliveries ` +
        "of a large message: if it crashes its worker, it is redelivered without a limit; keep " +
        "messages smaller",
    });
  }

  async #ask(queue: string): Promise<void> {
    try {
      this.#limits.set(queue, await deliveryLimitOf(this.#connection, this.#context.clock, queue));
      this.#isUnanswered = false;
    } catch (error) {
      if (Object(error).code === "unsupported") this.#isRefused = true;
      this.#isUnanswered = this.#connection.up && !this.#isRefused;
      if (!this.#connection.up) this.#limits.delete(queue);
    }
    if (this.of(queue) > 1) return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "artemisSingleDelivery",
      message:
        `the broker allows one delivery of a message of '${queue}', so a crash takes all messages ` +
        "of that worker off the queue: set max-delivery-attempts well above maxAttempts, or to -1",
    });
  }
}
