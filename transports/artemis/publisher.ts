/**
 * Publishes to one Artemis queue, on one AMQP 1.0 link.
 *
 * The transport's `PublishWindow` watches the callers' deadlines, and hands each message to `send`
 * as an _entry_. The entry waits until the link is attached and has _credit_, the broker's
 * permission to send one more message. It is then unconfirmed until the broker answers.
 *
 * An entry _ends_ when it gets its outcome: confirmed, failed, or _uncertain_ if the broker may
 * have it. A deadline can end it at any time. When the connection is lost, unconfirmed entries end
 * as uncertain, and waiting ones are sent on the next connection.
 *
 * `Contract:` cites rules of the BabelQueue wire contract.
 *
 * A publish to a full address fails, at the latest when it times out.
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
  markRefusal,
  messageOf,
  type PendingPublish,
  type PublishOutcome,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { ARTEMIS_PRODUCT } from "./connecting/management.ts";
import type { FirstPublishes } from "./connecting/first_publishes.ts";
import type { Topics } from "./connecting/topics.ts";
import type { AmqpContext, AmqpDelivery, AmqpOutgoing, AmqpSender, AmqpSession } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { brokerError, connectionError, isFull, isRefusal, isTooLarge } from "./errors.ts";
import { creditLimitOf } from "./internals.ts";

const MAX_UNCONFIRMED = 2_000;

/**
 * A link that has been idle this long is reattached before it sends. The process may have been
 * frozen meanwhile, and a message written to a dead connection would have an uncertain outcome.
 */
const MAX_LINK_IDLE_MS = 30_000;

/** Sets no limit on batch size or on concurrent batches, because the broker's credit does that. */
export const BATCH_LIMITS: BatchLimits = { maxItems: Infinity, maxOpen: Infinity };

/**
 * The outcomes that the broker may answer with. Unless the link lists `rejected`, Qpid closes the
 * whole link when it refuses a message.
 */
const SUPPORTED_OUTCOMES: readonly string[] = ["accepted", "rejected", "released", "modified"]
  .map((outcome) => `amqp:${outcome}:list`);

type Entry = PendingPublish<AmqpOutgoing>;

/** A sending link and its session, from the moment that the attach is requested. */
interface Attachment {
  readonly session: AmqpSession;
  readonly link: AmqpSender;
  /** True once the broker has accepted the link. */
  isOpen: boolean;
  sentCount: number;
}

/**
 * Sends to one address, in order, and waits for the broker to accept each message. It tracks the
 * unconfirmed messages itself, because the AMQP client (rhea) reports nothing about them after a
 * lost connection. Contract: X16.
 */
export class Publisher {
  readonly #address: string;
  readonly #connection: BrokerConnection;
  readonly #unwatch: () => void;
  readonly #unconfirmed: Map<AmqpDelivery, Entry> = new Map();
  readonly #waiting: Set<Entry> = new Set();
  readonly #clock: Clock;
  /** Checks that a link would not change the routing of a topic, which is a multicast address. */
  readonly #topics: Topics;
  readonly #firstPublishes: FirstPublishes;
  /** Undefined until a message needs a link, and again once that link is closed or lost. */
  #attachment: Attachment | undefined;
  #isCheckingAddress = false;
  /** True if the address must be checked even if it has a link, as its last check did not pass. */
  #isRecheckDue = false;
  #lastUsedAtMs = 0;

  constructor(
    address: string,
    connection: BrokerConnection,
    clock: Clock,
    topics: Topics,
    firstPublishes: FirstPublishes,
  ) {
    this.#firstPublishes = firstPublishes;
    this.#topics = topics;
    this.#clock = clock;
    this.#address = address;
    this.#connection = connection;
    this.#unwatch = connection.watch({
      up: () => this.#sendWaiting(),
      down: (error) => this.#onConnectionLost(error),
    });
  }

  /** True if no entry is waiting or unconfirmed, so the link can be closed safely. */
  get isIdle(): boolean {
    return this.#unconfirmed.size === 0 && this.#waiting.size === 0;
  }

  /** Why waiting entries cannot be sent. It is reported as the cause if they time out. */
  get obstacle(): Error | undefined {
    if (!this.#connection.up) return this.#connection.lost;
    // On an open link that is below `MAX_UNCONFIRMED`, only missing credit keeps an entry waiting.
    const isOutOfCredit = this.#attachment?.isOpen && this.#unconfirmed.size < MAX_UNCONFIRMED;
    return isOutOfCredit ? markFull(new Error("the broker gives no credit")) : undefined;
  }

  /** Sends a batch after earlier ones. `batchEnded` resolves when all its entries have ended. */
  async send(batch: readonly Entry[], batchEnded: Promise<void>): Promise<void> {
    const nowMs = this.#clock.now();
    const maxIdleMs = Math.min(this.#connection.idleTimeoutMs, MAX_LINK_IDLE_MS);
    if (this.isIdle && nowMs - this.#lastUsedAtMs >= maxIdleMs) this.#detach();
    this.#lastUsedAtMs = nowMs;
    this.#isRecheckDue ||= this.#topics.isUnchecked(this.#address);
    for (const entry of batch) this.#waiting.add(entry);
    this.#sendWaiting();
    await batchEnded;
    // Entries may have timed out unsent. Drop them now, or they would pile up during an outage.
    for (const entry of batch) this.#waiting.delete(entry);
  }

  /** Closes the link. Every entry must already have its outcome. */
  close(): void {
    this.#unwatch();
    this.#detach();
  }

  #detach(): void {
    this.#attachment?.session.close();
    this.#attachment = undefined;
  }

  get #operation(): string {
    return `publish to '${this.#address}'`;
  }

  /** Sends as many waiting entries as the credit allows. Attaches a link first if there is none. */
  #sendWaiting(): void {
    if (this.#waiting.size === 0) return;
    if (!this.#connection.up) {
      if (this.#connection.lost.fatal) this.#failWaiting(this.#connection.lost);
      return;
    }
    if (this.#isCheckingAddress) return;
    if (this.#firstPublishes.needsCheck(this.#address)) {
      void this.#sendAfterFirstCheck();
      return;
    }
    // A link could add anycast (point-to-point) routing to a topic, and so break its subscribers.
    // If the address may be a topic, query the broker before attaching.
    const isUnverified = this.#attachment === undefined || this.#isRecheckDue;
    if (isUnverified && this.#topics.needsCheck(this.#address)) {
      void this.#attachAfterCheck();
      return;
    }
    this.#attachment ??= this.#attach(false);
    const attachment = this.#attachment;
    if (!attachment.isOpen) return;
    const { link } = attachment;
    for (const entry of this.#waiting) {
      if (this.#unconfirmed.size >= MAX_UNCONFIRMED) return;
      // rhea lowers `link.credit` only a tick after a send, so compare running totals instead.
      if (attachment.sentCount >= creditLimitOf(link)) return;
      this.#waiting.delete(entry);
      if (entry.ended) continue;
      try {
        this.#unconfirmed.set(this.#encodeAndSend(link, entry.message), entry);
        entry.sent = true;
        attachment.sentCount++;
      } catch (error) {
        const failsAlone = true; // Later messages are still sent.
        entry.end(toFailedOutcome(this.#operation, error), failsAlone);
      }
    }
  }

  #encodeAndSend(link: AmqpSender, message: AmqpOutgoing): AmqpDelivery {
    const connection = this.#connection;
    const bytes = isBytes(message)
      ? message
      : connection.codec.message.encode(connection.toEncodable(message));
    const maxBytes = link.max_message_size;
    // Fail an oversized message here. The broker would close the link, which would make every other
    // unconfirmed message uncertain.
    if (typeof maxBytes === "number" && maxBytes > 0 && bytes.length > maxBytes) {
      const description = `the message has ${bytes.length} bytes, limit ${maxBytes}`;
      throw brokerError({ condition: "amqp:link:message-size-exceeded", description }, "");
    }
    // Given a message format (0 is the standard one), rhea treats the bytes as already encoded.
    return link.send(bytes, undefined, 0);
  }

  async #sendAfterFirstCheck(): Promise<void> {
    this.#isCheckingAddress = true;
    const refusal = await this.#firstPublishes.check(this.#address);
    this.#isCheckingAddress = false;
    if (refusal === undefined) this.#sendWaiting();
    else this.#failWaiting(refusal);
  }

  async #attachAfterCheck(): Promise<void> {
    this.#isCheckingAddress = true;
    this.#isRecheckDue = false;
    try {
      const isKnownToExist = await this.#topics.check(this.#operation, this.#address);
      if (this.#connection.up && this.#waiting.size > 0) {
        this.#attachment ??= this.#attach(isKnownToExist);
      }
    } catch (error) {
      // A link from before the check must not serve later messages either.
      this.#isRecheckDue = true;
      // If the check failed because the connection was lost, the entries wait for the next one.
      if (this.#connection.up) this.#failWaiting(connectionError(this.#operation, error));
    } finally {
      this.#isCheckingAddress = false;
    }
    if (this.#attachment?.isOpen) this.#sendWaiting();
  }

  /** Attaches a link on a new session. `isKnownToExist` is true if a lookup found the queue. */
  #attach(isKnownToExist: boolean): Attachment {
    const session = this.#connection.session();
    const address = this.#address;
    const mayBeMissing = !isKnownToExist && this.#connection.product === ARTEMIS_PRODUCT;
    if (mayBeMissing && address.includes("::")) ensureQueue(session, address);
    const link = session.attach_sender({
      source: { outcomes: SUPPORTED_OUTCOMES },
      // `address::queue` may be a queue of a multicast address. Artemis confirms but discards what
      // is sent to it as anycast, which the capability `queue` requests, so such a link omits that
      // capability. Contract: X17.
      target: address.includes("::") ? { address } : { address, capabilities: ["queue"] },
    });
    const attachment: Attachment = { session, link, isOpen: false, sentCount: 0 };
    const onLost = (): void => this.#onLinkLost(attachment);
    link.on("sender_open", () => {
      // The broker refuses a link by opening it without a target, and then sending the error.
      if (!link.target?.address) return;
      attachment.isOpen = true;
      this.#connection.clearRefusals(this.#operation);
    });
    link.on("sendable", () => this.#sendWaiting());
    link.on("accepted", (context) => this.#onOutcome(context, { status: "confirmed" }));
    link.on("rejected", (context) => this.#onRefusal(context, "the broker rejected it"));
    link.on("released", (context) => this.#onRefusal(context, "the broker released it"));
    link.on("modified", (context) => this.#onRefusal(context, "the broker returned it"));
    link.on("sender_error", onLost);
    link.on("sender_close", onLost);
    session.on("session_error", onLost);
    session.on("session_close", onLost);
    return attachment;
  }

  #onOutcome({ delivery }: AmqpContext, outcome: PublishOutcome): void {
    const entry = delivery && this.#unconfirmed.get(delivery);
    if (entry === undefined) return;
    this.#unconfirmed.delete(delivery!);
    entry.end(outcome);
    this.#sendWaiting();
  }

  #onRefusal(context: AmqpContext, fallbackReason: string): void {
    const error = brokerError(context.delivery?.remote_state?.error, fallbackReason);
    this.#onOutcome(
      context,
      toFailedOutcome(this.#operation, isFull(error) ? markFull(error) : error),
    );
  }

  /** Ends all entries after the broker has closed the link. The next message opens a new link. */
  #onLinkLost(attachment: Attachment): void {
    if (this.#attachment !== attachment) return;
    this.#attachment = undefined;
    const error = brokerError(
      attachment.link.error ?? attachment.session.error,
      "the broker ended the link",
    );
    this.#connection.endSession(attachment.session);
    const failure = this.#connection.failure(this.#operation, error);
    // A missing permission is not marked: it becomes fatal only if it recurs within a minute, so an
    // outbox row with a longer backoff would never be parked.
    if (!failure.fatal && !isRefusal(failure)) markRefusal(failure, "later");
    // When an entry ends unconfirmed, the `PublishWindow` fails the later, unsent entries with an
    // error of its own. So end the waiting entries first, with the broker's error.
    this.#failWaiting(failure);
    this.#endAsUncertain(error);
  }

  #onConnectionLost(error: ConnectionError): void {
    this.#attachment = undefined;
    if (error.fatal) this.#failWaiting(error);
    this.#endAsUncertain(error);
  }

  /** Ends the sent messages as uncertain: the broker may or may not have them. */
  #endAsUncertain(cause: Error): void {
    const entries = [...this.#unconfirmed.values()];
    this.#unconfirmed.clear();
    for (const entry of entries) entry.end(uncertainOutcome(this.#operation, cause));
  }

  #failWaiting(error: Error): void {
    for (const entry of this.#waiting) entry.end(toFailedOutcome(this.#operation, error));
    this.#waiting.clear();
  }
}

/**
 * Makes Artemis create the queue of `address::queue`. The publisher's link asks for neither anycast
 * nor multicast, so on an address with both it would create no queue, and its messages would be
 * confirmed but discarded. This briefly attaches a browsing link, which creates the queue even if
 * the user may not browse. A sending link would not do, because it would add anycast to a multicast
 * address even if the queue exists.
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

/** Returns the outcome of an unconfirmed message, such as at its deadline or at shutdown. */
export function toUnconfirmedOutcome(
  operation: string,
  cause: unknown,
  wasSent: boolean,
): PublishOutcome {
  return wasSent ? uncertainOutcome(operation, cause) : toFailedOutcome(operation, cause);
}

function toFailedOutcome(operation: string, cause: unknown): PublishOutcome {
  if (isTooLarge(cause)) return tooLargeOutcome(operation, messageOf(cause), cause);
  if (!(cause instanceof ConnectionError)) return failedOutcome(operation, cause);
  return { status: "failed", error: connectionError(operation, cause) };
}
