/**
 * One receiving link: its Artemis credit, its arrivals with their delivery counts, and the receives that wait for them.
 *
 * @module
 */

import { BoundedMap, type ConnectionError, firstOf } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import type { AmqpDelivery, AmqpReceiver, AmqpSession, Terminus } from "../client.ts";
import { type BrokerConnection, SESSION_BUFFER } from "../connection.ts";
import { brokerError, connectionError } from "../errors.ts";
import { flushSettlements, withoutDecoding } from "../internals.ts";
import { Transactions } from "./transactions.ts";
import { Received } from "../wire/decode.ts";

/** A message that came, until it is settled. */
export interface Arrival {
  readonly received: Received;
  readonly native: AmqpDelivery;
  readonly receiver: Receiver;
  settled: boolean;
  /** The transaction in which a suspect is accepted already. Its end settles it. */
  transaction?: Uint8Array;
}

/** Tells the broker what became of a message. */
export type Outcome = (native: AmqpDelivery) => void;

/** Acknowledges it. */
export const accepted: Outcome = (native) => native.accept();
/** Returns it, and the broker counts no delivery. */
export const released: Outcome = (native) => native.release();
/** Returns it, and the broker counts a delivery. Contract: X12. */
export const failed: Outcome = (native) =>
  native.modified({ delivery_failed: true, undeliverable_here: false });

/** Listens to a receiver. */
export interface ReceiverListener {
  arrived(arrival: Arrival): void;
  /** The link is gone, and its unsettled deliveries are lost. */
  gone(receiver: Receiver, error: ConnectionError): void;
}

/**
 * One link that receives, on a session of its own. It gives the credit that it is asked for; unused
 * credit can be drained. Contract: X10.
 */
export class Receiver {
  readonly #queue: string;
  readonly #connection: BrokerConnection;
  readonly #session: AmqpSession;
  readonly #link: AmqpReceiver;
  readonly #listener: ReceiverListener;
  readonly #opened: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #closed: PromiseWithResolvers<void> = Promise.withResolvers();
  readonly #unwatch: () => void;
  /** Unsettled arrivals, and those behind them in the client's buffer; the oldest first. */
  readonly #span: Arrival[] = [];
  #transactions: Transactions | undefined;
  #unsettled = 0;
  #lastOutcome: Outcome = accepted;
  #credit = 0;
  #draining: PromiseWithResolvers<void> | undefined;
  #over = false;

  private constructor(
    queue: string,
    source: Terminus,
    connection: BrokerConnection,
    listener: ReceiverListener,
  ) {
    this.#queue = queue;
    this.#connection = connection;
    this.#listener = listener;
    this.#opened.promise.catch(() => {});
    const doing = `receive from '${queue}'`;
    const { codec } = connection;
    this.#session = connection.session();
    withoutDecoding(this.#session);
    this.#link = this.#session.attach_receiver({
      source,
      credit_window: 0,
      autoaccept: false,
    });
    this.#unwatch = connection.watch({ down: (error) => this.#end(error) });
    const refused = (): void => {
      const { error = this.#session.error } = this.#link;
      const cause = brokerError(error, "the broker ended the link");
      this.#end(connection.failure(doing, cause));
    };
    this.#link.on("receiver_open", () => {
      // A refused link opens without a source, and its error follows.
      if (!this.#link.source?.address) return;
      connection.clearRefusals(doing);
      this.#opened.resolve();
    });
    this.#link.on(
      "message",
      (context) => this.#arrived(new Received(context, codec), context.delivery!),
    );
    this.#link.on("receiver_drained", () => this.#drained());
    this.#link.on("receiver_error", refused);
    this.#link.on("receiver_close", refused);
    this.#session.on("session_error", refused);
    this.#session.on("session_close", refused);
  }

  /**
   * Opens a link.
   *
   * @throws {ConnectionError} when there is no connection, or the broker refuses it.
   */
  static async open(
    queue: string,
    connection: BrokerConnection,
    listener: ReceiverListener,
    more: Pick<Terminus, "distribution_mode"> = {},
  ): Promise<Receiver> {
    const source = { address: queue, capabilities: ["queue"], ...more };
    const receiver = new Receiver(queue, source, connection, listener);
    await receiver.#opened.promise;
    return receiver;
  }

  /** True when the broker has confirmed that it sends copies, and keeps the messages. */
  get getsCopies(): boolean {
    return this.#link.source?.distribution_mode === "copy";
  }

  /** Messages that may still come. */
  get credit(): number {
    return this.#credit;
  }

  /** Further messages that it can ask for: the oldest unsettled one blocks the buffer behind it. */
  get freeCapacity(): number {
    return SESSION_BUFFER - 1 - this.#span.length - this.#credit;
  }

  /** True when nothing is unsettled and nothing can come. */
  get idle(): boolean {
    return this.#unsettled === 0 && this.#credit === 0;
  }

  /** True when the broker was asked to use up the credit: only then is it known what is left of it. */
  get draining(): boolean {
    return this.#draining !== undefined;
  }

  /** Asks for that many more. */
  addCredit(count: number): void {
    if (count <= 0 || this.#over) return;
    this.#credit += count;
    this.#link.add_credit(count);
  }

  /** Lets the broker send what is there for the credit given, and take back the rest. */
  drain(): Promise<void> {
    if (this.#credit === 0 || this.#over) return Promise.resolve();
    if (this.#draining === undefined) {
      this.#draining = Promise.withResolvers();
      this.#link.drain_credit();
    }
    return this.#draining.promise;
  }

  /**
   * Settles an arrival. rhea writes the settlements of one tick together.
   *
   * @param arrival A message of this link.
   * @param outcome The disposition.
   */
  settle(arrival: Arrival, outcome: Outcome): void {
    this.#forget(arrival);
    if (this.#over) return;
    // rhea joins two neighbours into one frame with the outcome of the first, even when they differ.
    if (outcome !== this.#lastOutcome) flushSettlements(this.#session);
    this.#lastOutcome = outcome;
    outcome(arrival.native);
  }

  /** Accepts an arrival in a transaction, so that the broker surely counts it if this process dies. */
  async acceptInTransaction(arrival: Arrival): Promise<void> {
    if (this.#over || arrival.transaction !== undefined) return;
    const transactions = this.#transactions ??= new Transactions(
      this.#session,
      this.#connection.codec,
    );
    const id = await transactions.begin();
    if (id === undefined || this.#over) return;
    if (arrival.settled || arrival.transaction !== undefined) {
      return void await transactions.finish(id, false);
    }
    arrival.transaction = id;
    flushSettlements(this.#session);
    transactions.accept(id, arrival.native);
    flushSettlements(this.#session);
  }

  /** Settles an enlisted arrival: a commit acknowledges it, a rollback counts it. Returns false without a confirmation. */
  async endTransaction(arrival: Arrival, commits: boolean): Promise<boolean> {
    const isConfirmed = await this.#transactions!.finish(arrival.transaction!, commits);
    this.#forget(arrival);
    return isConfirmed;
  }

  #forget(arrival: Arrival): void {
    arrival.settled = true;
    this.#unsettled--;
    while (this.#span[0]?.settled) this.#span.shift();
  }

  /** Ends the link; the broker gives what is unsettled to another consumer, uncounted. */
  async close(signal?: AbortSignal): Promise<void> {
    if (!this.#over) {
      this.#over = true;
      this.#drained();
      this.#transactions?.end();
      this.#link.close();
      this.#session.close();
      this.#session.on("session_close", () => this.#closed.resolve());
      // A connection that is lost before the answer is one, too.
      void this.#closed.promise.then(this.#unwatch);
    }
    await firstOf(this.#closed.promise, signal, () => {});
  }

  #arrived(received: Received, native: AmqpDelivery): void {
    // The broker takes back what arrives after the end, with the link.
    if (this.#over) return;
    this.#credit--;
    const arrival = { received, native, receiver: this, settled: false };
    this.#span.push(arrival);
    this.#unsettled++;
    this.#listener.arrived(arrival);
    // When all credit is used up, the broker does not answer the drain.
    if (this.#credit === 0 && this.draining) this.#drained();
  }

  #drained(): void {
    this.#link.drain = false;
    this.#credit = 0;
    this.#draining?.resolve();
    this.#draining = undefined;
  }

  #end(error: ConnectionError): void {
    this.#closed.resolve();
    if (this.#over) return;
    this.#over = true;
    this.#unwatch();
    this.#drained();
    this.#transactions?.end();
    this.#connection.endSession(this.#session);
    this.#opened.reject(connectionError(`receive from '${this.#queue}'`, error));
    this.#listener.gone(this, error);
  }
}

/**
 * Size of a whole message from which the broker's count is not relied on, in bytes. Artemis' own limit,
 * `amqpMinLargeMessageSize`, is 102,400 by default, and it may add to a message before it looks.
 */
const LARGE_BYTES = 100_000;
/** Failed deliveries that are remembered; the oldest are forgotten. */
const MAX_REMEMBERED = 10_000;
/** The end of a body holds the ids of the message, in bytes. */
const TAIL_BYTES = 512;

/** A message that was requeued as failed. */
interface Failed {
  readonly digest: string;
  /** The delivery count of its next delivery. */
  readonly count: number;
  /** The link on which it was settled. */
  readonly link: object;
}

/**
 * Remembers what was requeued as failed, and sees whether the broker counted it. One for all
 * subscriptions of a transport. Artemis counts no delivery of a large message: each says 0. Contract: X12.
 */
export class CountCorrector {
  readonly #failed: Map<string, Failed> = new BoundedMap(MAX_REMEMBERED);
  #countedBelow = LARGE_BYTES;

  /** Returns true when the broker counts failed deliveries of this message. */
  isCountedByBroker({ size }: Received): boolean {
    return size < this.#countedBelow;
  }

  /**
   * Remembers a delivery that is requeued as failed.
   *
   * @param queue Its queue.
   * @param received The message.
   * @param count The delivery count of its next delivery.
   * @param link The link that it came on.
   */
  recordFailure(queue: string, received: Received, count: number, link: object): void {
    this.#failed.set(keyOf(queue, received), { digest: digestOf(received), count, link });
  }

  /**
   * Corrects the broker's count of a delivery that comes again without having been counted.
   *
   * @param queue The queue.
   * @param received The message.
   * @param count The broker's count.
   * @param link The link that it came on.
   * @returns The larger one of the broker's count and what is known here.
   */
  correctedCount(queue: string, received: Received, count: number, link: object): number {
    if (this.#failed.size === 0) return count;
    const key = keyOf(queue, received);
    const failed = this.#failed.get(key);
    if (failed === undefined || failed.digest !== digestOf(received)) return count;
    this.#failed.delete(key);
    if (count >= failed.count) return count;
    // On another link the broker may not have heard of the failure; on the same one it did not count.
    if (failed.link === link) this.#countedBelow = Math.min(this.#countedBelow, received.size);
    return failed.count;
  }
}

/** A part of the body that is cheap to look up; the digest tells the rest. */
function keyOf(queue: string, { body: { body } }: Received): string {
  const length = Math.min(body.length, TAIL_BYTES);
  const tail = Buffer.from(body.buffer, body.byteOffset + body.length - length, length);
  return `${body.length} ${queue} ${tail.toString("latin1")}`;
}

/** Returns a hash of the body. */
export function digestOf({ body: { body } }: Received): string {
  return createHash("sha256").update(body).digest("base64");
}
