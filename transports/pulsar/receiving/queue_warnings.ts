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
      `'${this.#queue}' has batches of another publisher: when a worker of an ordered type stops ` +
        "inside one, the next process handles the whole batch again; publish without batches",
    );
  }

  deliveredTwice(type: PulsarSubscriptionType): void {
    const extraCause = type === "KeyShared" ? ", and Pulsar 4.0 now and then on Key_Shared" : "";
    this.#warnOnce(
      "pulsarRepeats",
      `the broker has sent a message of '${this.#queue}' twice, so it runs twice; it does that ` +
        "when the topic moves or its cursor is reset, when a WebSocket of another topic closes " +
        `just as that topic moves or is deleted${extraCause}; make the handler idempotent`,
    );
  }

  /** Exclusive and Failover ignore delays, and the publisher may not know the type in advance. */
  delayIgnored(type: PulsarSubscriptionType): void {
    if (!this.#warned.first(`delay ${this.#queue}`)) return;
    const message = `a message of '${this.#queue}' has a delay, which the broker ignores on a ` +
      `subscription of type ${type}; use Shared or KeyShared, or give the publisher this ` +
      "'subscriptionType' and a companion";
    this.#context.emit({ type: "warning", code: "delayCut", message });
  }

  requeuedMayBeOvertaken(error: unknown): void {
    this.#warnOnce(
      "pulsarSharedOrder",
      `later messages of '${this.#queue}' can overtake those that the worker has requeued, ` +
        `because it cannot confirm that its last consumer is gone: ${messageOf(error)}`,
    );
  }

  stuckKeys(error: unknown): void {
    this.#warnOnce(
      "pulsarStuckKeys",
      `messages of '${this.#queue}' can wait unnoticed until the next publish, because Pulsar ` +
        "4.0 sometimes stops delivering on Key_Shared, and the worker cannot read the statistics " +
        `that show it: ${messageOf(error)}`,
    );
  }

  #warnOnce(exception: PromiseException, message: string): void {
    if (!this.#warned.first(`${exception} ${this.#queue}`)) return;
    this.#context.emit({ type: "warning", code: "promiseLimited", exception, message });
  }
}
