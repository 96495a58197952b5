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
import { ARTEMIS_PRODUCT } from "./connecting/management.ts";
import type { Topics } from "./connecting/topics.ts";
import type { AmqpContext, AmqpDelivery, AmqpOutgoing, AmqpSender, AmqpSession } from "./client.ts";
import type { BrokerConnection } from "./connection.ts";
import { brokerError, connectionError, isFull, isTooLarge } from "./errors.ts";
import { creditLimitOf } from "./internals.ts";

/** Most messages that are sent and not confirmed. */
const MAX_UNCONFIRMED = 2_000;

/**
 * A link that was idle for this many milliseconds is attached again before it sends. The process may have been
 * frozen, and a message that is written to a dead connection would be uncertain.
 */
const MAX_IDLE_MS = 30_000;

/** The `PublishWindow` holds nothing back, because the broker's credit sets the pace. */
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
  sentCount: number;
}

/**
 * Sends to one address, in order. It tracks unconfirmed messages itself, because the client reports
 * nothing about them after a lost connection. Contract: X16.
 */
export class Publisher {
  readonly #address: string;
  readonly #connection: BrokerConnection;
  readonly #unwatch: () => void;
  readonly #unconfirmed: Map<AmqpDelivery, Entry> = new Map();
  readonly #waiting: Set<Entry> = new Set();
  readonly #clock: Clock;
  readonly #topics: Topics;
  #attached: OpenLink | undefined;
  #isCheckingAddress = false;
  #usedAtMs = 0;

  constructor(address: string, connection: BrokerConnection, clock: Clock, topics: Topics) {
    this.#topics = topics;
    this.#clock = clock;
    this.#address = address;
    this.#connection = connection;
    this.#unwatch = connection.watch({
      up: () => this.#flush(),
      down: (error) => this.#onConnectionLost(error),
    });
  }

  /** True when nothing is on its way. */
  get idle(): boolean {
    return this.#unconfirmed.size === 0 && this.#waiting.size === 0;
  }

  /** Why waiting messages are not sent. */
  get obstacle(): Error | undefined {
    if (!this.#connection.up) return this.#connection.lost;
    const blocked = this.#attached?.open && this.#unconfirmed.size < MAX_UNCONFIRMED;
    return blocked ? markFull(new Error("the broker gives no credit")) : undefined;
  }

  /** Sends a batch, behind the earlier ones. `ended` resolves when all its entries have ended. */
  async send(batch: readonly Entry[], ended: Promise<void>): Promise<void> {
    const nowMs = this.#clock.now();
    const limitMs = Math.min(this.#connection.idleTimeoutMs, MAX_IDLE_MS);
    if (this.idle && nowMs - this.#usedAtMs >= limitMs) this.#detach();
    this.#usedAtMs = nowMs;
    for (const entry of batch) this.#waiting.add(entry);
    this.#flush();
    await ended;
    // Entries may have timed out unsent. Drop them now, or they would pile up during an outage.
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

  get #operation(): string {
    return `publish to '${this.#address}'`;
  }

  #flush(): void {
    if (this.#waiting.size === 0) return;
    if (!this.#connection.up) {
      if (this.#connection.lost.fatal) this.#failWaiting(this.#connection.lost);
      return;
    }
    if (this.#isCheckingAddress) return;
    // The address may be a topic (multicast), to which a link would add anycast routing and so
    // break its subscribers. In doubt, ask the broker first.
    if (this.#attached === undefined && this.#topics.needsCheck(this.#address)) {
      return void this.#attachAfterCheck();
    }
    const attached = this.#attached ??= this.#attach(false);
    if (!attached.open) return;
    const { link } = attached;
    for (const entry of this.#waiting) {
      if (this.#unconfirmed.size >= MAX_UNCONFIRMED) return;
      // The client lowers its credit only a tick after a send, so keep a count of our own.
      if (attached.sentCount >= creditLimitOf(link)) return;
      this.#waiting.delete(entry);
      if (entry.ended) continue;
      try {
        this.#unconfirmed.set(this.#transfer(link, entry.message), entry);
        entry.sent = true;
        attached.sentCount++;
      } catch (error) {
        const failsAlone = true; // The messages behind it are still sent.
        entry.end(failureOutcomeOf(this.#operation, error), failsAlone);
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
    // Given a message format (0 is the standard one), the client takes the bytes as encoded.
    return link.send(bytes, undefined, 0);
  }

  async #attachAfterCheck(): Promise<void> {
    this.#isCheckingAddress = true;
    try {
      const exists = await this.#topics.check(this.#operation, this.#address);
      if (this.#connection.up && this.#waiting.size > 0) this.#attached = this.#attach(exists);
    } catch (error) {
      // After a lost connection, the messages wait for the next one.
      if (this.#connection.up) this.#failWaiting(connectionError(this.#operation, error));
    } finally {
      this.#isCheckingAddress = false;
    }
  }

  /** @param exists True when the queue is known to exist. */
  #attach(exists: boolean): OpenLink {
    const session = this.#connection.session();
    const address = this.#address;
    const mayBeMissing = !exists && this.#connection.product === ARTEMIS_PRODUCT;
    if (mayBeMissing && address.includes("::")) ensureQueue(session, address);
    const link = session.attach_sender({
      source: { outcomes: OUTCOMES },
      // `address::queue` may be a queue of a multicast address. Artemis confirms and discards what is sent to
      // it as anycast, so that link names no routing type. Contract: X17.
      target: address.includes("::") ? { address } : { address, capabilities: ["queue"] },
    });
    const attached: OpenLink = { session, link, open: false, sentCount: 0 };
    const onLost = (): void => this.#onLinkLost(attached);
    link.on("sender_open", () => {
      // A refused link opens without a target, and its error follows.
      if (!link.target?.address) return;
      attached.open = true;
      this.#connection.clearRefusals(this.#operation);
    });
    link.on("sendable", () => this.#flush());
    link.on("accepted", (context) => this.#onAnswer(context, { status: "confirmed" }));
    link.on("rejected", (context) => this.#onRefusal(context, "the broker rejected it"));
    link.on("released", (context) => this.#onRefusal(context, "the broker released it"));
    link.on("modified", (context) => this.#onRefusal(context, "the broker returned it"));
    link.on("sender_error", onLost);
    link.on("sender_close", onLost);
    session.on("session_error", onLost);
    session.on("session_close", onLost);
    return attached;
  }

  #onAnswer({ delivery }: AmqpContext, outcome: PublishOutcome): void {
    const entry = delivery && this.#unconfirmed.get(delivery);
    if (entry === undefined) return;
    this.#unconfirmed.delete(delivery!);
    entry.end(outcome);
    this.#flush();
  }

  #onRefusal(context: AmqpContext, fallbackReason: string): void {
    const error = brokerError(context.delivery?.remote_state?.error, fallbackReason);
    this.#onAnswer(
      context,
      failureOutcomeOf(this.#operation, isFull(error) ? markFull(error) : error),
    );
  }

  /** The broker ended the link: the next message opens another one. */
  #onLinkLost(attached: OpenLink): void {
    if (this.#attached !== attached) return;
    this.#attached = undefined;
    const error = brokerError(
      attached.link.error ?? attached.session.error,
      "the broker ended the link",
    );
    this.#connection.endSession(attached.session);
    // When an entry ends unconfirmed, the `PublishWindow` fails the unsent ones behind it with an
    // error of its own. So end those first, with the broker's error.
    this.#failWaiting(this.#connection.failure(this.#operation, error));
    this.#endAsUncertain(error);
  }

  #onConnectionLost(error: ConnectionError): void {
    this.#attached = undefined;
    if (error.fatal) this.#failWaiting(error);
    this.#endAsUncertain(error);
  }

  /** Ends the sent messages as uncertain: the broker may or may not have them. */
  #endAsUncertain(cause: Error): void {
    const entries = [...this.#unconfirmed.values()];
    this.#unconfirmed.clear();
    for (const entry of entries) entry.end(uncertainOutcome(this.#operation, cause));
  }

  #failWaiting(error: ConnectionError): void {
    for (const entry of this.#waiting) entry.end(failureOutcomeOf(this.#operation, error));
    this.#waiting.clear();
  }
}

/**
 * Makes Artemis create the queue of `address::queue`. Our sender names no routing type, so on an
 * address with both types it would create none, and its messages would be confirmed and discarded.
 * This briefly attaches a browsing link, which creates the queue even if the user may not browse. A
 * sending link would add anycast to a multicast address even if the queue exists.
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
export function outcomeOf(operation: string, cause: unknown, sent: boolean): PublishOutcome {
  return sent ? uncertainOutcome(operation, cause) : failureOutcomeOf(operation, cause);
}

function failureOutcomeOf(operation: string, cause: unknown): PublishOutcome {
  if (isTooLarge(cause)) return tooLargeOutcome(operation, messageOf(cause), cause);
  if (!(cause instanceof ConnectionError)) return failedOutcome(operation, cause);
  return { status: "failed", error: connectionError(operation, cause) };
}
