/**
 * The `promiseLimited` warnings, for RabbitMQ queues on which one of the library's guarantees,
 * such as order or durability, does not fully hold.
 *
 * @module
 */

import type { PromiseException, SubscribeOptions, TransportContext } from "@bq/core/transport";

/** Emits each warning once per queue. All subscriptions of a transport share one instance. */
export class GuaranteeWarnings {
  readonly #context: TransportContext;
  readonly #seenKeys: Set<string> = new Set();

  constructor(context: TransportContext) {
    this.#context = context;
  }

  /** Warns that requeues can reorder a key. After `maxRequeues`, a message is republished. */
  quorumOrder(queue: string, maxRequeues: number): void {
    if (!this.#isFirstTime(`order ${queue}`)) return;
    this.#warn(
      "rabbitmqQuorumOrder",
      `messages with the same key can be reordered on the quorum queue '${queue}' if ` +
        "pauses or restarts repeatedly requeue prefetched messages. A requeued message can lose " +
        "its position in two ways: the broker puts it after messages that were requeued earlier, " +
        `and after ${maxRequeues} requeues the worker republishes it to the end of the queue. ` +
        "If order matters, pause and restart workers rarely, or use a classic queue with the " +
        "'companion' option",
    );
  }

  /** Warns if a queue setting, named as in the broker's errors, can get the queue deleted. */
  warnIfTransient(queue: string, setting: string): void {
    if (!this.#isFirstTime(`vanishing ${queue}`)) return;
    const outcome =
      "deletes the queue and its messages; declare it as durable and without auto-delete";
    if (setting === "auto_delete") {
      this.#warn(
        "rabbitmqTransientQueue",
        `'${queue}' has auto-delete, so pausing or stopping its last worker ${outcome}`,
      );
    } else if (setting === "durable") {
      this.#warn(
        "rabbitmqTransientQueue",
        `'${queue}' is not durable, so a broker restart ${outcome}`,
      );
    } else if (setting === "x-expires") {
      this.#warn(
        "rabbitmqTransientQueue",
        `'${queue}' has x-expires, so pausing or stopping its workers for too long deletes the ` +
          "queue and its messages; declare it without that argument",
      );
    }
  }

  /**
   * Warns that `fair` overrides a fixed `prefetch` on a queue whose settings are unknown. Changing
   * the prefetch replaces the consumer, which would delete the queue if it has auto-delete.
   */
  warnOfPrefetchOverride(queue: string): void {
    if (!this.#isFirstTime(`vanishing ${queue}`)) return;
    this.#warn(
      "rabbitmqTransientQueue",
      "the 'fair' option raises the prefetch that you set, so the worker must replace its " +
        `consumer on '${queue}'. If the queue has auto-delete, RabbitMQ may then delete the ` +
        "queue and its messages. The worker cannot check this setting, so make sure that " +
        "auto-delete is off",
    );
  }

  /**
   * Warns that the connection was lost within 10 s of this transport declaring the queue (see
   * `justDeclared`). The broker confirms messages about a second before a new quorum queue itself
   * is on disk, so a broker crash may have lost them. Classic queues are not affected.
   *
   * The transport cannot wait for the queue to reach the disk, because AMQP does not report that,
   * or whether another client has just created the queue.
   */
  lostAfterDeclaring(queue: string): void {
    if (!this.#isFirstTime(`new ${queue}`)) return;
    this.#warn(
      "rabbitmqNewQueue",
      `the connection was lost just after '${queue}' was declared. If this is a new quorum ` +
        "queue and the broker was killed, the queue may not have been saved to disk yet, so it " +
        "may have lost its messages and may no longer respond. Check the queue on the broker. " +
        "To avoid this risk, declare your queues in advance, including their delay queues",
    );
  }

  /**
   * Warns that a message could crash workers forever, because its queue does not count deliveries.
   * Only the worker's first message is checked: a crash leaves its messages at the queue's head,
   * while later redeliveries may be this worker's own requeues.
   *
   * @param isUncounted True if the message is a redelivery that the queue has not counted.
   */
  warnIfCrashLoop(queue: string, isUncounted: boolean, options: SubscribeOptions): void {
    if (options.deadLetterQueue === undefined || options.countsCrashes || options.snapshot) return;
    if (!this.#isFirstTime(`message ${queue}`) || !isUncounted) return;
    this.#warn(
      "rabbitmqCrashLoop",
      `the first message received from '${queue}' is a redelivery, so it may have crashed ` +
        "an earlier worker. A classic queue does not count deliveries, so a message that " +
        "crashes its worker is redelivered forever. To dead-letter such messages, use a " +
        "quorum queue, or set the 'companion' option to count crashes in a store outside the " +
        "broker",
    );
  }

  #isFirstTime(key: string): boolean {
    if (this.#seenKeys.has(key)) return false;
    this.#seenKeys.add(key);
    return true;
  }

  #warn(exception: PromiseException, message: string): void {
    this.#context.emit({ type: "warning", code: "promiseLimited", exception, message });
  }
}
