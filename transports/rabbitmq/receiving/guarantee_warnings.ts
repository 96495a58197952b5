/**
 * The warnings of the exceptions to a promise that a RabbitMQ queue forces.
 *
 * @module
 */

import type { PromiseException, SubscribeOptions, TransportContext } from "@bq/core/transport";

/** Gives each warning once for each queue. One for all subscriptions of a transport. */
export class GuaranteeWarnings {
  readonly #context: TransportContext;
  readonly #known: Set<string> = new Set();

  constructor(context: TransportContext) {
    this.#context = context;
  }

  /** @param copiedAfter The number of returns after which a message goes back as a copy. */
  quorumOrder(queue: string, copiedAfter: number): void {
    if (!this.#isFirst(`order ${queue}`)) return;
    this.#warn(
      "rabbitmqQuorumOrder",
      `the order of a key on the quorum queue '${queue}' can change when pauses or restarts ` +
        "requeue prefetched messages repeatedly: the broker puts them behind those requeued " +
        `earlier, and after ${copiedAfter} requeues the worker copies them to the end of the ` +
        "queue",
    );
  }

  /** @param difference The setting in which the queue differs from a plain durable one, as the broker names it. */
  vanishing(queue: string, difference: string): void {
    if (!this.#isFirst(`vanishing ${queue}`)) return;
    const loss = "deletes it with its messages: declare it as durable, and without auto-delete";
    if (difference === "auto_delete") {
      this.#warn(
        "rabbitmqTransientQueue",
        `'${queue}' has auto-delete, so a pause or a stop of its last worker ${loss}`,
      );
    } else if (difference === "durable") {
      this.#warn(
        "rabbitmqTransientQueue",
        `'${queue}' is not durable, so a restart of the broker ${loss}`,
      );
    } else if (difference === "x-expires") {
      this.#warn(
        "rabbitmqTransientQueue",
        `'${queue}' has x-expires, so a long pause or stop of its workers deletes it with its ` +
          "messages: declare it without that argument",
      );
    }
  }

  /** A fixed `prefetch` is what protects a queue with auto-delete that the worker cannot look at. */
  widensPrefetch(queue: string): void {
    if (!this.#isFirst(`vanishing ${queue}`)) return;
    this.#warn(
      "rabbitmqTransientQueue",
      `'fair' replaces the consumer of '${queue}' in spite of the fixed prefetch, and the worker ` +
        "cannot check the queue: if it has auto-delete, that deletes it with its messages",
    );
  }

  /** The broker confirms the messages of a new quorum queue about a second before the queue itself is on disk. */
  lostAfterDeclaring(queue: string): void {
    if (!this.#isFirst(`new ${queue}`)) return;
    this.#warn(
      "rabbitmqNewQueue",
      `the connection was lost just after '${queue}' was declared; if that created a quorum ` +
        "queue and the broker was killed, check the queue: it may have lost its messages and " +
        "may no longer answer",
    );
  }

  /**
   * Looks at the first message that a worker gets from a queue. A crash leaves its messages at the head, and later
   * ones may be the worker's own returns.
   *
   * @param isUncounted True when it was delivered before, and the queue has not counted that.
   */
  firstMessage(queue: string, isUncounted: boolean, options: SubscribeOptions): void {
    if (options.deadLetterQueue === undefined || options.countsCrashes || options.snapshot) return;
    if (!this.#isFirst(`message ${queue}`) || !isUncounted) return;
    this.#warn(
      "rabbitmqCrashLoop",
      `the first message of '${queue}' was delivered before, and a classic queue does not count ` +
        "deliveries: a message that crashes its worker is redelivered without a limit; use a " +
        "quorum queue or a companion",
    );
  }

  #isFirst(what: string): boolean {
    return !this.#known.has(what) && this.#known.add(what) !== undefined;
  }

  #warn(exception: PromiseException, message: string): void {
    this.#context.emit({ type: "warning", code: "promiseLimited", exception, message });
  }
}
