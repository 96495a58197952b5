/**
 * Requeues the deliveries of one Pulsar consumer.
 *
 * Pulsar counts a negative acknowledgement as a redelivery, and lets later messages overtake the
 * message. So most requeued messages return to the subscription's local buffer instead, and stay
 * there until a receive takes them or the consumer closes.
 *
 * On an ordered subscription, the later deliveries of the same key must not run first. They return
 * to the buffer too, and `book.lose` reports them to the subscriber as _lost_.
 *
 * On an ordered subscription, a worker with `concurrency` above 1 runs its prefetched messages even
 * if its handlers become slow. With `concurrency: 1` it requeues them, and Pulsar gets them back
 * when the slow handler finishes. A manual pause likewise closes the consumer only after the
 * running handlers finish. A resume waits for them too, and another worker may take over meanwhile.
 * A rate limit or an open circuit breaker keeps the consumer open.
 *
 * @module
 */

import type { Book } from "@bq/core/transport";
import { type Consumer, REDELIVERY_DELAY_MS } from "../client.ts";
import type { Connection, Connections } from "../connection.ts";
import type { Arrival, PulsarReceived } from "../message.ts";
import type { ReceiveBuffer } from "./receive_buffer.ts";

/**
 * The requeues of one subscription. The subscriber may settle several deliveries in one _settle
 * call_. {@linkcode Requeues.flush} must be called at the end of each such call.
 */
export class Requeues {
  readonly #book: Book<Arrival>;
  readonly #buffer: ReceiveBuffer;
  readonly #connection: Connection<Consumer>;
  readonly #connections: Connections;
  readonly #isOrdered: boolean;
  /** On an unordered subscription, the messages that `flush` returns to the buffer. */
  readonly #messagesToPutBack: PulsarReceived[] = [];
  /** On an ordered subscription, the steps that `flush` runs. */
  readonly #deferredSteps: (() => void)[] = [];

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
    this.#isOrdered = connections.options.subscriptionType !== "Shared";
  }

  /** Requeues a message that has not run, without counting a redelivery. Contract: P20. */
  requeueUncounted(received: PulsarReceived): "settled" {
    if (!this.#isOrdered) this.#messagesToPutBack.push(received);
    else {
      // The same settle call may include later deliveries of this key. Deferring lets them be
      // settled first, so that they are not reported as lost.
      this.#deferredSteps.push(() => {
        if (this.#rewindKeyTo(received)) this.#buffer.resume(received.key);
      });
    }
    return "settled";
  }

  /** Requeues a message that has run, for redelivery after a delay. Contract: P17. */
  requeueAfterDelay(received: PulsarReceived): "settled" {
    const consumer = this.#connection.current;
    if (!this.#isOrdered) {
      consumer?.negativeAcknowledge(received);
      return "settled";
    }
    // A negative acknowledgement would let later messages of the key overtake this one. On
    // Exclusive and Failover, it would also redeliver the messages of running handlers. So
    // redeliver from the buffer. Of the ordered types, the broker counts redeliveries only on
    // Key_Shared, so raise the count only there.
    const { options, context: { clock } } = this.#connections;
    const addedRedeliveries = options.subscriptionType === "KeyShared" ? 1 : 0;
    this.#takeBackNowOrAtFlush(received, {
      ...received,
      redeliveryCount: received.redeliveryCount + addedRedeliveries,
    });
    void clock.sleep(REDELIVERY_DELAY_MS, this.#book.ended).then(() => {
      if (this.#connection.current === consumer) this.#buffer.resume(received.key);
    });
    return "settled";
  }

  /** Rebuffers a message that the worker leaves unsettled. On `Shared`, only while stopping. */
  forgotten(received: PulsarReceived): void {
    if (this.#isOrdered) this.#takeBackNowOrAtFlush(received);
    else if (this.#book.stopped.aborted) this.#messagesToPutBack.push(received);
  }

  /** Applies the requeues that were deferred during a settle call. */
  flush(): void {
    for (const step of this.#deferredSteps.splice(0)) step();
    if (this.#messagesToPutBack.length > 0) this.#buffer.prepend(this.#messagesToPutBack.splice(0));
  }

  #takeBackNowOrAtFlush(received: PulsarReceived, redelivery?: PulsarReceived): void {
    const takeBack = (): void => void this.#rewindKeyTo(received, redelivery);
    // A stopping worker requeues all deliveries of a key in one call. Deferring lets them be
    // settled first, so that they are not reported as lost.
    if (this.#book.stopped.aborted) this.#deferredSteps.push(takeBack);
    else takeBack();
  }

  /**
   * Returns a message and the later deliveries of its key to the buffer, and pauses the key. The
   * result is false if the message was already taken back along with an earlier message.
   */
  #rewindKeyTo(received: PulsarReceived, redelivery?: PulsarReceived): boolean {
    const lengthBefore = this.#buffer.length;
    const laterOfKey = new Set(this.#buffer.rewindKey(received, redelivery));
    const cause = new Error("an earlier message with the same key was requeued");
    if (laterOfKey.size > 0) this.#book.lose(cause, (arrival) => laterOfKey.has(arrival.received));
    return this.#buffer.length > lengthBefore;
  }
}
