/**
 * The Artemis publisher of one queue: its window, its confirmations and its outcomes.
 *
 * @module
 */

import {
  asError,
  BabelQueueError,
  type Clock,
  ConnectionError,
  failedOutcome,
  messageOf,
  type PublishOutcome,
  tooLargeOutcome,
  uncertainOutcome,
  withTimeout,
} from "@bq/core/transport";
import type { AmqpContext, AmqpDelivery, AmqpOutgoing, AmqpSender, AmqpSession } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { brokerError, connectionError, isTooLarge } from "./errors.ts";

/** Most messages that are sent and not confirmed. */
const MAX_WINDOW = 2_000;

/**
 * The outcomes that the broker may answer with. Qpid ends the whole link for a message that it does not take, unless it
 * reads here that it may be rejected.
 */
const OUTCOMES: readonly string[] = ["accepted", "rejected", "released", "modified"]
  .map((outcome) => `amqp:${outcome}:list`);

/** Some messages with one deadline. */
interface Batch {
  readonly outcomes: PublishOutcome[];
  left: number;
  done(): void;
}

/** One message on its way. */
interface Entry {
  readonly message: AmqpOutgoing;
  readonly batch: Batch;
  readonly index: number;
  sent: boolean;
  ended: boolean;
}

/** A link that is attached, or about to be. */
interface OpenLink {
  readonly session: AmqpSession;
  readonly link: AmqpSender;
  open: boolean;
  /** Messages that the transport has given to it. */
  handed: number;
}

/**
 * Sends to one address, in order, and knows what became of each message: the client says nothing more
 * about messages that were unconfirmed when its connection broke. A message that waits for the broker's
 * credit has not been sent. Contract: X16.
 */
export class Publisher {
  readonly #address: string;
  readonly #connection: BrokerConnection;
  readonly #unwatch: () => void;
  readonly #pending: Map<AmqpDelivery, Entry> = new Map();
  readonly #waiting: Set<Entry> = new Set();
  #attached: OpenLink | undefined;
  #closed = false;

  /**
   * @param address Name of the queue.
   * @param connection The connection.
   */
  constructor(address: string, connection: BrokerConnection) {
    this.#address = address;
    this.#connection = connection;
    this.#unwatch = connection.watch({
      up: () => this.#flush(),
      down: (error) => this.#down(error),
    });
  }

  /** True when nothing is on its way. */
  get idle(): boolean {
    return this.#pending.size === 0 && this.#waiting.size === 0;
  }

  /**
   * Sends in order.
   *
   * @param messages The messages.
   * @param signal Ends the wait: what was sent is uncertain then, the rest is not sent.
   * @returns One outcome a message. It never rejects.
   */
  send(
    messages: readonly AmqpOutgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    return new Promise((resolve) => {
      const outcomes: PublishOutcome[] = new Array(messages.length);
      const abort = (): void => {
        for (const entry of entries) {
          if (!entry.ended) this.#end(entry, this.#late(entry));
        }
      };
      const batch: Batch = {
        outcomes,
        left: messages.length,
        done: () => {
          signal?.removeEventListener("abort", abort);
          resolve(outcomes);
        },
      };
      const entries = messages.map((message, index): Entry => ({
        message,
        batch,
        index,
        sent: false,
        ended: false,
      }));
      if (entries.length === 0) return batch.done();
      signal?.addEventListener("abort", abort, { once: true });
      for (const entry of entries) this.#waiting.add(entry);
      if (signal?.aborted) abort();
      else this.#flush();
    });
  }

  /** Ends the link; what is on its way has its outcome. */
  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#unwatch();
    const closed = new BabelQueueError("closed", "the transport is closed");
    this.#failWaiting(connectionError(this.#doing, closed));
    this.#endAsUncertain(closed);
    this.#attached?.session.close();
    this.#attached = undefined;
  }

  get #doing(): string {
    return `publish to '${this.#address}'`;
  }

  #flush(): void {
    if (this.#waiting.size === 0 || this.#closed) return;
    if (!this.#connection.up) {
      if (this.#connection.lost.fatal) this.#failWaiting(this.#connection.lost);
      return;
    }
    const attached = this.#attached ??= this.#attach();
    if (!attached.open) return;
    const { link } = attached;
    for (const entry of this.#waiting) {
      if (this.#pending.size >= MAX_WINDOW) return;
      // The client counts a message as sent a tick after it was handed over.
      if (attached.handed >= link.delivery_count + link.credit) return;
      this.#waiting.delete(entry);
      try {
        this.#pending.set(this.#transfer(link, entry.message), entry);
        entry.sent = true;
        attached.handed++;
      } catch (error) {
        this.#end(entry, failed(this.#doing, error));
      }
    }
  }

  #transfer(link: AmqpSender, message: AmqpOutgoing): AmqpDelivery {
    const connection = this.#connection;
    const bytes = message instanceof Uint8Array
      ? message
      : connection.codec.message.encode(connection.writable(message));
    const limit = link.max_message_size;
    // The broker would end the link, and every unconfirmed neighbour would be uncertain.
    if (typeof limit === "number" && limit > 0 && bytes.length > limit) {
      const description = `the message has ${bytes.length} bytes, limit ${limit}`;
      throw brokerError({ condition: "amqp:link:message-size-exceeded", description }, "");
    }
    return link.send(bytes, undefined, 0);
  }

  #attach(): OpenLink {
    const session = this.#connection.session();
    const link = session.attach_sender({
      source: { outcomes: OUTCOMES },
      target: { address: this.#address, capabilities: ["queue"] },
    });
    const attached: OpenLink = { session, link, open: false, handed: 0 };
    const gone = (): void => this.#gone(attached);
    link.on("sender_open", () => {
      // A refused link opens without a target, and its error follows.
      if (!link.target?.address) return;
      attached.open = true;
      this.#connection.worked(this.#doing);
    });
    link.on("sendable", () => this.#flush());
    link.on("accepted", (context) => this.#ended(context, { status: "confirmed" }));
    link.on("rejected", (context) => this.#refused(context, "the broker rejected it"));
    link.on("released", (context) => this.#refused(context, "the broker gave it back"));
    link.on("modified", (context) => this.#refused(context, "the broker gave it back"));
    link.on("sender_error", gone);
    link.on("sender_close", gone);
    session.on("session_error", gone);
    session.on("session_close", gone);
    return attached;
  }

  #ended({ delivery }: AmqpContext, outcome: PublishOutcome): void {
    const entry = delivery && this.#pending.get(delivery);
    if (entry === undefined) return;
    this.#pending.delete(delivery!);
    this.#end(entry, outcome);
    this.#flush();
  }

  #refused(context: AmqpContext, otherwise: string): void {
    const error = brokerError(context.delivery?.remote_state?.error, otherwise);
    this.#ended(context, failed(this.#doing, error));
  }

  /** The broker ended the link: the next message opens another one. */
  #gone(attached: OpenLink): void {
    if (this.#attached !== attached) return;
    this.#attached = undefined;
    const error = brokerError(
      attached.link.error ?? attached.session.error,
      "the broker ended the link",
    );
    this.#connection.endSession(attached.session);
    this.#endAsUncertain(error);
    this.#failWaiting(this.#connection.failure(this.#doing, error));
  }

  #down(error: ConnectionError): void {
    this.#attached = undefined;
    this.#endAsUncertain(error);
    if (error.fatal) this.#failWaiting(error);
  }

  /** Ends the sent messages as uncertain: the broker may or may not have them. */
  #endAsUncertain(cause: Error): void {
    const entries = [...this.#pending.values()];
    this.#pending.clear();
    for (const entry of entries) this.#end(entry, uncertainOutcome(this.#doing, cause));
  }

  #failWaiting(error: ConnectionError): void {
    for (const entry of [...this.#waiting]) this.#end(entry, failed(this.#doing, error));
  }

  #late(entry: Entry): PublishOutcome {
    const late = new Error("no answer came in time");
    if (entry.sent) return uncertainOutcome(this.#doing, late);
    if (!this.#connection.up) return failed(this.#doing, this.#connection.lost);
    const blocked = this.#attached?.open && this.#pending.size < MAX_WINDOW;
    return failed(this.#doing, blocked ? new Error("the broker gives no credit") : late);
  }

  #end(entry: Entry, outcome: PublishOutcome): void {
    if (entry.ended) return;
    entry.ended = true;
    // What is not sent any more is not kept until there is a connection again.
    this.#waiting.delete(entry);
    entry.batch.outcomes[entry.index] = outcome;
    if (--entry.batch.left === 0) entry.batch.done();
  }
}

function failed(doing: string, cause: unknown): PublishOutcome {
  if (isTooLarge(cause)) return tooLargeOutcome(doing, messageOf(cause), cause);
  if (!(cause instanceof ConnectionError)) return failedOutcome(doing, cause);
  return { status: "failed", error: connectionError(doing, cause) };
}

/** Longest wait for the confirmation of a copy or a record, in milliseconds. */
const WRITE_TIMEOUT_MS = 20_000;

/**
 * Sends what has to be there before an original is acknowledged.
 *
 * @param sender Gives the link to its queue; it may throw.
 * @param message The message.
 * @param clock The clock.
 * @param ended Ends the wait, as its time does.
 * @returns Undefined when the broker has it, else why that is not known. Contract: G36, X16.
 */
export async function confirmed(
  sender: () => Publisher,
  message: AmqpOutgoing,
  clock: Clock,
  ended: AbortSignal,
): Promise<Error | undefined> {
  try {
    const link = sender();
    const send = (over: AbortSignal) => link.send([message], over);
    const [outcome] = await withTimeout(WRITE_TIMEOUT_MS, clock, ended, send);
    return outcome === undefined || outcome.status === "confirmed" ? undefined : outcome.error;
  } catch (error) {
    return asError(error);
  }
}
