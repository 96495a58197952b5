/**
 * The warnings that a Pulsar subscription emits when it cannot keep one of the library's delivery
 * guarantees (the _promises_ in `docs/reference/promises.md`).
 *
 * @module
 */

import {
  messageOf,
  type Once,
  type PromiseException,
  type TransportContext,
} from "@bq/core/transport";
import type { PulsarSubscriptionType } from "../policy.ts";

/** The warnings of one queue. Each is emitted once, however often the worker subscribes. */
export class QueueWarnings {
  readonly #queue: string;
  readonly #context: TransportContext;
  readonly #warned: Once;

  /** @param warned Shared by the whole transport, so that it outlives a subscription. */
  constructor(queue: string, context: TransportContext, warned: Once) {
    this.#queue = queue;
    this.#context = context;
    this.#warned = warned;
  }

  /** An ordered worker that stops mid-batch cannot republish the rest, so the batch repeats. */
  batchesMayRepeat(): void {
    this.#warnOnce(
      "pulsarBatches",
      `another publisher sends batches to '${this.#queue}'. If a worker on an ordered ` +
        "subscription stops partway through a batch, the next process handles the whole batch " +
        "again; disable batching in that publisher",
    );
  }

  deliveredTwice(type: PulsarSubscriptionType): void {
    const extraCause = type === "KeyShared"
      ? " Pulsar 4.0 also occasionally repeats messages on Key_Shared subscriptions."
      : "";
    this.#warnOnce(
      "pulsarRepeats",
      `the broker delivered a message from '${this.#queue}' twice, so the handler runs twice. ` +
        "Pulsar can repeat messages when a topic moves to another broker or its cursor is reset. " +
        "Repeats can also occur if a WebSocket for a different topic closes while that topic is " +
        `being moved or deleted.${extraCause} Make the handler idempotent so that repeats are ` +
        "harmless",
    );
  }

  /** Exclusive and Failover ignore delays, and the publisher may not know the type in advance. */
  delayIgnored(type: PulsarSubscriptionType): void {
    if (!this.#warned.first(`delay ${this.#queue}`)) return;
    const message =
      `a message in '${this.#queue}' has a delay, but the broker ignores delays on ${type} ` +
      "subscriptions. To make delays work, use a Shared or KeyShared subscription. " +
      "Alternatively, give the publisher a companion store and set the publisher's " +
      `'subscriptionType' to ${type}, so that delayed messages wait in that store`;
    this.#context.emit({ type: "warning", code: "delayCut", message });
  }

  requeuedMayBeOvertaken(error: unknown): void {
    this.#warnOnce(
      "pulsarSharedOrder",
      `later messages in '${this.#queue}' may overtake requeued messages, because the worker ` +
        `cannot confirm that its previous consumer has disconnected: ${messageOf(error)}. ` +
        "To keep the order, make sure that the admin API ('adminUrl') responds and that the " +
        "worker's role has the 'consume' permission, or use a KeyShared subscription",
    );
  }

  stuckKeys(error: unknown): void {
    this.#warnOnce(
      "pulsarStuckKeys",
      "Pulsar 4.0 sometimes stops delivering on Key_Shared subscriptions, and the worker " +
        "cannot read the topic statistics needed to detect this. As a result, messages in " +
        `'${this.#queue}' may be stuck until the next publish. Reading the statistics failed: ` +
        `${messageOf(error)}. To let the worker restart delivery, set 'adminUrl' to the broker's ` +
        "admin API, and 'credentials' to a token with the 'consume' permission",
    );
  }

  #warnOnce(exception: PromiseException, message: string): void {
    if (!this.#warned.first(`${exception} ${this.#queue}`)) return;
    this.#context.emit({ type: "warning", code: "promiseLimited", exception, message });
  }
}
