/**
 * Requeues the deliveries of one Pulsar consumer.
 *
 * The broker counts a negative acknowledgement, and lets later messages overtake. So most requeued messages stay in
 * the subscription's buffer, until the next receive takes them or the consumer closes.
 *
 * @module
 */

import type { Book } from "@bq/core/transport";
import { type Consumer, REDELIVERY_DELAY_MS } from "../client.ts";
import type { Connection, Connections } from "../connection.ts";
import type { Arrival, PulsarReceived } from "../message.ts";
import type { ReceiveBuffer } from "./receive_buffer.ts";

/** The requeues of one subscription. Those of one settle call take effect at {@linkcode Requeues.flush}. */
export class Requeues {
  readonly #book: Book<Arrival>;
  readonly #buffer: ReceiveBuffer;
  readonly #connection: Connection<Consumer>;
  readonly #connections: Connections;
  readonly #ordered: boolean;
  /** The unstarted messages of this settle call, where they have no order. */
  readonly #returned: PulsarReceived[] = [];
  readonly #afterSettles: (() => void)[] = [];

  constructor(
    book: Book<Arrival>,
    buffer: ReceiveBuffer,
    connection: Connection<Consumer>,
    connections: Connections,
  ) {
    this.#book = book;
    this.#buffer = buffer;
    this.#connection = connection;
    this.#connections = connections;
    this.#ordered = connections.options.subscriptionType !== "Shared";
  }

  /** Requeues a message that has not run, and does not count that. Contract: P20. */
  requeueUncounted(received: PulsarReceived): "settled" {
    if (!this.#ordered) this.#returned.push(received);
    else {
      // The later deliveries of its key may be in the same call. They are settled first, and so are not lost.
      this.#afterSettles.push(() => {
        if (this.#putBack(received)) this.#buffer.resume(received.key);
      });
    }
    return "settled";
  }

  /** Requeues a message that has run. It comes again after a delay. Contract: P17. */
  requeueAfterDelay(received: PulsarReceived): "settled" {
    const consumer = this.#connection.current;
    if (!this.#ordered) {
      consumer?.negativeAcknowledge(received);
      return "settled";
    }
    // After a negative acknowledgement later messages of the key would pass this one, and on Exclusive and Failover
    // the broker would also redeliver those of running handlers. So the subscription redelivers it, and counts
    // that where the broker would.
    const { options, context: { clock } } = this.#connections;
    const counted = options.subscriptionType === "KeyShared" ? 1 : 0;
    this.#takeBack(received, { ...received, redeliveryCount: received.redeliveryCount + counted });
    void clock.sleep(REDELIVERY_DELAY_MS, this.#book.ended).then(() => {
      if (this.#connection.current === consumer) this.#buffer.resume(received.key);
    });
    return "settled";
  }

  /** Takes back a message that the worker leaves unsettled. */
  forgotten(received: PulsarReceived): void {
    if (this.#ordered) this.#takeBack(received);
    else if (this.#book.stopped.aborted) this.#returned.push(received);
  }

  /** Ends a settle call. */
  flush(): void {
    for (const step of this.#afterSettles.splice(0)) step();
    if (this.#returned.length > 0) this.#buffer.putBack(this.#returned.splice(0));
  }

  /** Puts a message back in its place. The later deliveries of its key must not run before it, so they are lost. */
  #takeBack(received: PulsarReceived, again?: PulsarReceived): void {
    const takeBack = (): void => void this.#putBack(received, again);
    // A worker that stops returns all deliveries of a key in one call. They are settled first, and so are not lost.
    if (this.#book.stopped.aborted) this.#afterSettles.push(takeBack);
    else takeBack();
  }

  /** Returns false when the message has gone back with an earlier one already. */
  #putBack(received: PulsarReceived, again?: PulsarReceived): boolean {
    const before = this.#buffer.length;
    const later = new Set(this.#buffer.takeBack(received, again));
    const cause = new Error("an earlier message of its key was requeued");
    if (later.size > 0) this.#book.lose(cause, (one) => later.has(one.received));
    return this.#buffer.length > before;
  }
}
