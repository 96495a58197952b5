/**
 * `Receiver` wraps one receiving AMQP 1.0 link of rhea, the AMQP client, for a subscription or a
 * peek. The broker sends one message for each unit of _credit_ that the link gives it. To _drain_
 * the link is to have the broker send what it has available and cancel the remaining credit.
 *
 * `CountCorrector` corrects the delivery count of a retried message that Artemis did not count.
 *
 * @module
 */

import { BoundedMap, type ConnectionError, raceAbort } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import type { AmqpDelivery, AmqpReceiver, AmqpSession, Terminus } from "../client.ts";
import { type BrokerConnection, SESSION_BUFFER_SIZE } from "../connection.ts";
import { brokerError, connectionError } from "../errors.ts";
import { disableDecoding, flushSettlements } from "../internals.ts";
import { Transactions } from "./transactions.ts";
import { Received } from "../wire/decode.ts";

/** A received message, with what is needed to settle it. */
export interface Arrival {
  readonly received: Received;
  /** rhea's handle for the delivery. */
  readonly native: AmqpDelivery;
  readonly receiver: Receiver;
  settled: boolean;
  /** The id of the transaction from `acceptInTransaction`. `endTransaction` must then settle it. */
  transaction?: Uint8Array;
}

/** Settles a delivery with one of the AMQP outcomes. */
export type Outcome = (native: AmqpDelivery) => void;

/** Acknowledges the message, which removes it from the queue. */
export const accepted: Outcome = (native) => native.accept();
/** Requeues the message without raising its delivery count. */
export const released: Outcome = (native) => native.release();
/** Requeues the message and raises its delivery count, as a retry must. Contract: X12. */
export const failed: Outcome = (native) =>
  native.modified({ delivery_failed: true, undeliverable_here: false });

export interface ReceiverListener {
  onArrival(arrival: Arrival): void;
  /** Called when the link is lost or refused. Its deliveries can no longer be settled. */
  onLost(receiver: Receiver, error: ConnectionError): void;
}

/**
 * A receiving link on its own session. It is never reopened after it is closed or lost. It gives
 * the broker only the credit that its owner asks for. Contract: X10.
 */
export class Receiver {
  readonly #queue: string;
  readonly #connection: BrokerConnection;
  readonly #session: AmqpSession;
  readonly #link: AmqpReceiver;
  readonly #listener: ReceiverListener;
  readonly #opened: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #closed: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #unwatchConnection: () => void;
  /**
   * Mirrors rhea's session buffer: the oldest unsettled arrival and all later ones, settled or not.
   * rhea frees that buffer only in order.
   */
  readonly #sessionBuffer: Arrival[] = [];
  #transactions: Transactions | undefined;
  #unsettledCount = 0;
  #lastOutcome: Outcome = accepted;
  #credit = 0;
  /** Set while a drain is in progress. */
  #pendingDrain: PromiseWithResolvers<void> | undefined;
  /** True once the link is closed or lost. */
  #isEnded = false;

  private constructor(
    queue: string,
    source: Terminus,
    connection: BrokerConnection,
    listener: ReceiverListener,
  ) {
    this.#queue = queue;
    this.#connection = connection;
    this.#listener = listener;
    // Prevent an unhandled rejection if the link is lost when nothing awaits this promise.
    this.#opened.promise.catch(() => {});
    const action = `receive from '${queue}'`;
    const { codec } = connection;
    this.#session = connection.session();
    disableDecoding(this.#session);
    this.#link = this.#session.attach_receiver({
      source,
      // Turn off rhea's automatic credit, so that only `addCredit` gives any.
      credit_window: 0,
      autoaccept: false,
    });
    this.#unwatchConnection = connection.watch({ down: (error) => this.#onLost(error) });
    const onEndedByBroker = (): void => {
      const { error = this.#session.error } = this.#link;
      const cause = brokerError(error, "the broker closed the link");
      this.#onLost(connection.failure(action, cause));
    };
    this.#link.on("receiver_open", () => {
      // A refused link opens without a source, and its error follows.
      if (!this.#link.source?.address) return;
      connection.clearRefusals(action);
      this.#opened.resolve();
    });
    this.#link.on(
      "message",
      (context) => this.#onMessage(new Received(context, codec), context.delivery!),
    );
    this.#link.on("receiver_drained", () => this.#finishDrain());
    this.#link.on("receiver_error", onEndedByBroker);
    this.#link.on("receiver_close", onEndedByBroker);
    this.#session.on("session_error", onEndedByBroker);
    this.#session.on("session_close", onEndedByBroker);
  }

  /**
   * Attaches a link to `queue`, and waits for the broker to confirm it.
   *
   * @throws {ConnectionError} if there is no connection, or the broker refuses the link.
   */
  static async open(
    queue: string,
    connection: BrokerConnection,
    listener: ReceiverListener,
    sourceOptions: Pick<Terminus, "distribution_mode"> = {},
  ): Promise<Receiver> {
    const source = { address: queue, capabilities: ["queue"], ...sourceOptions };
    const receiver = new Receiver(queue, source, connection, listener);
    await receiver.#opened.promise;
    return receiver;
  }

  /** True if the broker has confirmed that the link only browses, and so removes no message. */
  get isBrowsing(): boolean {
    return this.#link.source?.distribution_mode === "copy";
  }

  /** How many more messages the broker may send. */
  get credit(): number {
    return this.#credit;
  }

  /** How much more credit can be given without overflowing rhea's session buffer. */
  get freeCapacity(): number {
    return SESSION_BUFFER_SIZE - 1 - this.#sessionBuffer.length - this.#credit;
  }

  /** True if every arrival is settled and no more can arrive. */
  get idle(): boolean {
    return this.#unsettledCount === 0 && this.#credit === 0;
  }

  /** True while a drain is in progress. Until it finishes, the remaining credit is not known. */
  get draining(): boolean {
    return this.#pendingDrain !== undefined;
  }

  /** Allows the broker to send `count` more messages. */
  addCredit(count: number): void {
    if (count <= 0 || this.#isEnded) return;
    this.#credit += count;
    this.#link.add_credit(count);
  }

  /**
   * Drains the link. Resolves when no credit is left, or the link is closed or lost.
   *
   * Artemis can assign a message to the link just before it cancels the credit. It then keeps that
   * message unsent until the link closes or gets credit again. Asking again would not be a cure: it
   * would take messages from other workers, and the next drain would have the same race.
   */
  drain(): Promise<void> {
    if (this.#credit === 0 || this.#isEnded) return Promise.resolve();
    if (this.#pendingDrain === undefined) {
      this.#pendingDrain = Promise.withResolvers();
      this.#link.drain_credit();
    }
    return this.#pendingDrain.promise;
  }

  /** Settles an arrival of this link. rhea writes the settlements of one tick together. */
  settle(arrival: Arrival, outcome: Outcome): void {
    this.#markSettled(arrival);
    if (this.#isEnded) return;
    // rhea can merge the settlements of two adjacent deliveries into one frame with the first one's
    // outcome, even if the outcomes differ. So flush whenever the outcome changes.
    if (outcome !== this.#lastOutcome) flushSettlements(this.#session);
    this.#lastOutcome = outcome;
    outcome(arrival.native);
  }

  /**
   * Accepts an arrival in a new transaction, which stays open until `endTransaction`. If this
   * process dies first, the broker rolls back, which always counts as a delivery. Does nothing if
   * no transaction can be started.
   */
  async acceptInTransaction(arrival: Arrival): Promise<void> {
    if (this.#isEnded || arrival.transaction !== undefined) return;
    this.#transactions ??= new Transactions(this.#session, this.#connection.codec);
    const transactions = this.#transactions;
    const id = await transactions.begin();
    if (id === undefined || this.#isEnded) return;
    // During the `await`, the arrival may have been settled or put in another transaction.
    if (arrival.settled || arrival.transaction !== undefined) {
      await transactions.finish(id, false);
      return;
    }
    arrival.transaction = id;
    flushSettlements(this.#session);
    transactions.accept(id, arrival.native);
    flushSettlements(this.#session);
  }

  /**
   * Settles an arrival that is in a transaction. A commit acknowledges it, and a rollback requeues
   * it with a higher delivery count. Returns false if the broker did not confirm that.
   */
  async endTransaction(arrival: Arrival, shouldCommit: boolean): Promise<boolean> {
    const isConfirmed = await this.#transactions!.finish(arrival.transaction!, shouldCommit);
    this.#markSettled(arrival);
    return isConfirmed;
  }

  #markSettled(arrival: Arrival): void {
    arrival.settled = true;
    this.#unsettledCount--;
    while (this.#sessionBuffer[0]?.settled) this.#sessionBuffer.shift();
  }

  /**
   * Closes the link, and waits until the broker confirms that or `signal` aborts. Artemis gives
   * the unsettled messages to another consumer without counting a delivery.
   */
  async close(signal?: AbortSignal): Promise<void> {
    if (!this.#isEnded) {
      this.#isEnded = true;
      this.#finishDrain();
      this.#transactions?.end();
      this.#link.close();
      this.#session.close();
      this.#session.on("session_close", () => this.#closed.resolve());
      // Keep watching the connection until the broker confirms, because a loss also ends the wait.
      void this.#closed.promise.then(this.#unwatchConnection);
    }
    await raceAbort(this.#closed.promise, signal, () => {});
  }

  #onMessage(received: Received, native: AmqpDelivery): void {
    // Ignore a message that arrives after `close`. The broker requeues it when the link closes.
    if (this.#isEnded) return;
    this.#credit--;
    const arrival = { received, native, receiver: this, settled: false };
    this.#sessionBuffer.push(arrival);
    this.#unsettledCount++;
    this.#listener.onArrival(arrival);
    // The broker does not confirm a drain if its messages have used up all the credit.
    if (this.#credit === 0 && this.draining) this.#finishDrain();
  }

  #finishDrain(): void {
    this.#link.drain = false;
    this.#credit = 0;
    this.#pendingDrain?.resolve();
    this.#pendingDrain = undefined;
  }

  #onLost(error: ConnectionError): void {
    this.#closed.resolve();
    if (this.#isEnded) return;
    this.#isEnded = true;
    this.#unwatchConnection();
    this.#finishDrain();
    this.#transactions?.end();
    this.#connection.endSession(this.#session);
    this.#opened.reject(connectionError(`receive from '${this.#queue}'`, error));
    this.#listener.onLost(this, error);
  }
}

/**
 * The message size from which the broker's delivery count is not trusted. Artemis' own threshold,
 * `amqpMinLargeMessageSize`, defaults to 102,400, but it may add to a message before measuring it.
 */
const LARGE_MESSAGE_BYTES = 100_000;
/** The oldest failures are dropped first. */
const MAX_REMEMBERED_FAILURES = 10_000;
/** How many of a body's last bytes go into its lookup key. The envelope's ids are at the end. */
const KEY_TAIL_BYTES = 512;

/** A message that was requeued as failed. */
interface FailedDelivery {
  readonly digest: string;
  /** The delivery count that its next delivery should have. */
  readonly count: number;
  /** The link on which it was settled. */
  readonly link: object;
}

/**
 * Corrects delivery counts for large messages, whose count Artemis always reports as 0. The size
 * threshold is configurable, so this class remembers each message that was requeued as failed. If
 * the message returns without a higher count, the class supplies the count. If it returned on the
 * same link, the class also lowers its estimate of the threshold. All subscriptions of a transport
 * share one instance.
 *
 * A retry that the broker would not count must be republished as a new message. Contract: X12.
 */
export class CountCorrector {
  readonly #failures: Map<string, FailedDelivery> = new BoundedMap(MAX_REMEMBERED_FAILURES);
  #thresholdBytes = LARGE_MESSAGE_BYTES;

  /** Returns true if the message is small enough for the broker to count its failed deliveries. */
  isCountedByBroker({ size }: Received): boolean {
    return size < this.#thresholdBytes;
  }

  /** Remembers a message requeued as failed on `link`, and the `count` it should return with. */
  recordFailure(queue: string, received: Received, count: number, link: object): void {
    this.#failures.set(failureKey(queue, received), { digest: digestOf(received), count, link });
  }

  /**
   * Returns `brokerCount`, or the count from `recordFailure` if that is higher. It removes that
   * record, so call it once per delivery. `link` is the link on which the message has now arrived.
   */
  correctedCount(queue: string, received: Received, brokerCount: number, link: object): number {
    if (this.#failures.size === 0) return brokerCount;
    const key = failureKey(queue, received);
    const failure = this.#failures.get(key);
    if (failure === undefined || failure.digest !== digestOf(received)) return brokerCount;
    this.#failures.delete(key);
    if (brokerCount >= failure.count) return brokerCount;
    // If the link has changed, the settlement may never have reached the broker. On the same link
    // it did, so the broker does not count messages of this size.
    if (failure.link === link) this.#thresholdBytes = Math.min(this.#thresholdBytes, received.size);
    return failure.count;
  }
}

/** Returns a lookup key that is cheaper than a hash. A match must be confirmed with `digestOf`. */
function failureKey(queue: string, { body: { body } }: Received): string {
  const length = Math.min(body.length, KEY_TAIL_BYTES);
  const tail = Buffer.from(body.buffer, body.byteOffset + body.length - length, length);
  return `${body.length} ${queue} ${tail.toString("latin1")}`;
}

/** Hashes the body, so that a message can be recognized when it is redelivered. */
export function digestOf({ body: { body } }: Received): string {
  return createHash("sha256").update(body).digest("base64");
}
