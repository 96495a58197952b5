/**
 * The Artemis publisher of one queue: its link, its credit and its confirmations.
 *
 * @module
 */

import {
  type BatchLimits,
  type Clock,
  ConnectionError,
  failedOutcome,
  isBytes,
  markFull,
  messageOf,
  type PendingPublish,
  type PublishOutcome,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { ANSWERING } from "./connecting/management.ts";
import type { Topics } from "./connecting/topics.ts";
import type { AmqpContext, AmqpDelivery, AmqpOutgoing, AmqpSender, AmqpSession } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { brokerError, connectionError, isFull, isTooLarge } from "./errors.ts";
import { creditLimitOf } from "./internals.ts";

/** Most messages that are sent and not confirmed. */
const MAX_WINDOW = 2_000;

/**
 * A link that was idle for this many milliseconds is attached again before it sends. The process may have been
 * frozen, and a message that is written to a dead connection would be uncertain.
 */
const MAX_IDLE_MS = 30_000;

/** The window hands over every message at once, because the broker's credit says when it leaves. */
export const BATCH_LIMITS: BatchLimits = { maxItems: Infinity, maxOpen: Infinity };

/**
 * The outcomes that the broker may answer with. Qpid ends the whole link for a message that it does not take, unless it
 * reads here that it may be rejected.
 */
const OUTCOMES: readonly string[] = ["accepted", "rejected", "released", "modified"]
  .map((outcome) => `amqp:${outcome}:list`);

/** One message on its way. */
type Entry = PendingPublish<AmqpOutgoing>;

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
  readonly #clock: Clock;
  readonly #topics: Topics;
  #attached: OpenLink | undefined;
  #isChecking = false;
  #usedAtMs = 0;

  /**
   * @param address Name of the queue.
   * @param connection The connection.
   */
  constructor(address: string, connection: BrokerConnection, clock: Clock, topics: Topics) {
    this.#topics = topics;
    this.#clock = clock;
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

  /** Why waiting messages are not sent. */
  get obstacle(): Error | undefined {
    if (!this.#connection.up) return this.#connection.lost;
    const blocked = this.#attached?.open && this.#pending.size < MAX_WINDOW;
    return blocked ? markFull(new Error("the broker gives no credit")) : undefined;
  }

  /** Sends a batch of the window, behind the earlier ones. */
  async send(batch: readonly Entry[], ended: Promise<void>): Promise<void> {
    const nowMs = this.#clock.now();
    const limitMs = Math.min(this.#connection.idleTimeoutMs, MAX_IDLE_MS);
    if (this.idle && nowMs - this.#usedAtMs >= limitMs) this.#detach();
    this.#usedAtMs = nowMs;
    for (const entry of batch) this.#waiting.add(entry);
    this.#flush();
    await ended;
    // What is not sent any more is not kept until there is a connection again.
    for (const entry of batch) this.#waiting.delete(entry);
  }

  /** Ends the link. Its messages have their outcomes already. */
  close(): void {
    this.#unwatch();
    this.#detach();
  }

  #detach(): void {
    this.#attached?.session.close();
    this.#attached = undefined;
  }

  get #doing(): string {
    return `publish to '${this.#address}'`;
  }

  #flush(): void {
    if (this.#waiting.size === 0) return;
    if (!this.#connection.up) {
      if (this.#connection.lost.fatal) this.#failWaiting(this.#connection.lost);
      return;
    }
    if (this.#isChecking) return;
    if (this.#attached === undefined && this.#topics.needsCheck(this.#address)) {
      return void this.#attachAfterCheck();
    }
    const attached = this.#attached ??= this.#attach(false);
    if (!attached.open) return;
    const { link } = attached;
    for (const entry of this.#waiting) {
      if (this.#pending.size >= MAX_WINDOW) return;
      // The client counts a message as sent a tick after it was handed over.
      if (attached.handed >= creditLimitOf(link)) return;
      this.#waiting.delete(entry);
      if (entry.ended) continue;
      try {
        this.#pending.set(this.#transfer(link, entry.message), entry);
        entry.sent = true;
        attached.handed++;
      } catch (error) {
        entry.end(failed(this.#doing, error), true);
      }
    }
  }

  #transfer(link: AmqpSender, message: AmqpOutgoing): AmqpDelivery {
    const connection = this.#connection;
    const bytes = isBytes(message)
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

  async #attachAfterCheck(): Promise<void> {
    this.#isChecking = true;
    try {
      const exists = await this.#topics.check(this.#doing, this.#address);
      if (this.#connection.up && this.#waiting.size > 0) this.#attached = this.#attach(exists);
    } catch (error) {
      // After a lost connection, the messages wait for the next one.
      if (this.#connection.up) this.#failWaiting(connectionError(this.#doing, error));
    } finally {
      this.#isChecking = false;
    }
  }

  /** @param exists True when the queue is known to exist. */
  #attach(exists: boolean): OpenLink {
    const session = this.#connection.session();
    const address = this.#address;
    const mayBeMissing = !exists && this.#connection.product === ANSWERING;
    if (mayBeMissing && address.includes("::")) ensureQueue(session, address);
    const link = session.attach_sender({
      source: { outcomes: OUTCOMES },
      // `address::queue` may be a queue of a multicast address. Artemis confirms and discards what is sent to
      // it as anycast, so that link names no routing type. Contract: X17.
      target: address.includes("::") ? { address } : { address, capabilities: ["queue"] },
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
    link.on("released", (context) => this.#refused(context, "the broker released it"));
    link.on("modified", (context) => this.#refused(context, "the broker returned it"));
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
    entry.end(outcome);
    this.#flush();
  }

  #refused(context: AmqpContext, otherwise: string): void {
    const error = brokerError(context.delivery?.remote_state?.error, otherwise);
    this.#ended(context, failed(this.#doing, isFull(error) ? markFull(error) : error));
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
    // The waiting messages end first, so that they get this error and not that of a follower.
    this.#failWaiting(this.#connection.failure(this.#doing, error));
    this.#endAsUncertain(error);
  }

  #down(error: ConnectionError): void {
    this.#attached = undefined;
    if (error.fatal) this.#failWaiting(error);
    this.#endAsUncertain(error);
  }

  /** Ends the sent messages as uncertain: the broker may or may not have them. */
  #endAsUncertain(cause: Error): void {
    const entries = [...this.#pending.values()];
    this.#pending.clear();
    for (const entry of entries) entry.end(uncertainOutcome(this.#doing, cause));
  }

  #failWaiting(error: ConnectionError): void {
    for (const entry of this.#waiting) entry.end(failed(this.#doing, error));
    this.#waiting.clear();
  }
}

/**
 * On an address with both routing types, a link without one creates no missing queue, and Artemis confirms and discards
 * its messages. So a link that asks for a queue comes first. It browses, because a sending one would add anycast to a
 * multicast address even if the queue exists. The broker creates the queue also for a user who may not browse it.
 */
function ensureQueue(session: AmqpSession, address: string): void {
  const link = session.attach_receiver({
    source: { address, capabilities: ["queue"], distribution_mode: "copy" },
    credit_window: 0,
    autoaccept: false,
  });
  link.on("receiver_open", () => link.close());
  link.on("receiver_error", () => {});
  link.on("receiver_close", () => {});
}

/** Returns the outcome of a message whose time is over, or whose transport closes. */
export function outcomeOf(doing: string, cause: unknown, sent: boolean): PublishOutcome {
  return sent ? uncertainOutcome(doing, cause) : failed(doing, cause);
}

function failed(doing: string, cause: unknown): PublishOutcome {
  if (isTooLarge(cause)) return tooLargeOutcome(doing, messageOf(cause), cause);
  if (!(cause instanceof ConnectionError)) return failedOutcome(doing, cause);
  return { status: "failed", error: connectionError(doing, cause) };
}
