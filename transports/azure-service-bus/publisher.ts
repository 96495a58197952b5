/**
 * Publishes to one Service Bus queue or topic (an _entity_), in order for each partition key.
 *
 * The transport's `PublishWindow` enforces the callers' deadlines, and passes the waiting messages
 * to `send`, which works in _rounds_. A round groups the messages by key, sends each group as one
 * _transfer_ (a batch or a single message), and waits for all answers. Messages that did not fit or
 * were throttled go into the next round.
 *
 * A message _ends_ when it gets its outcome: confirmed, failed, or _uncertain_ if the service may
 * have stored it. A caller's deadline can end it at any time. Its `sent` flag then decides between
 * uncertain and failed, so the flag is set before a transfer, and cleared before a retry.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import {
  type BatchLimits,
  failedOutcome,
  markRefusal,
  type PendingPublish,
  type PublishOutcome,
  raceAbort,
  reconnectDelayMs,
  tooLargeOutcome,
  type TransportContext,
  uncertainOutcome,
} from "@bq/core/transport";
import type { Batch, NativeMessage, Sender } from "./client.ts";
import {
  ANSWER_TIMEOUT_MS,
  type BrokerConnection,
  childAbortController,
  type Connection,
} from "./connection.ts";
import {
  classifyError,
  connectionError,
  describeError,
  type ErrorKind,
  isSizeRefusal,
  isTemporaryRefusal,
} from "./errors.ts";
import { encodedSize, maxMessageBytesOf, onSenderDetached } from "./internals.ts";

/** The premium tier accepts single messages above this size, but not batches. */
const MAX_BATCH_BYTES = 1_048_576;
/** A batch is a transaction, and the service allows this many messages per transaction. */
const MAX_BATCH_MESSAGES = 100;
/** Maximum number of unconfirmed transfers, and therefore of groups in one round. */
const MAX_TRANSFERS_PER_ROUND = 64;
const CONFIRMED: PublishOutcome = { status: "confirmed" };

/** Allows one `send` call at a time per entity, with at most a full round of messages. */
export const ROUND_LIMITS: BatchLimits = {
  maxItems: MAX_TRANSFERS_PER_ROUND * MAX_BATCH_MESSAGES,
  maxOpen: 1,
};

type PendingMessage = PendingPublish<NativeMessage>;

/** Wraps a message's body in the `Buffer` that the SDK requires. An error is passed through. */
export function withBuffer(message: NativeMessage | Error): NativeMessage | Error {
  if (message instanceof Error) return message;
  const { buffer, byteOffset, length } = message.body;
  return { ...message, body: Buffer.from(buffer, byteOffset, length) };
}

/**
 * A link that has been idle for this long is reattached before it is used. The process may have
 * been frozen meanwhile, and a message written to a dead connection would end as uncertain.
 */
const MAX_IDLE_MS = 120_000;

/** A sender whose AMQP link is attached (open). */
interface SenderLink {
  readonly connection: Connection;
  readonly sender: Sender;
  /** Aborted when the link is detached or the connection ends. Aborting it closes the sender. */
  readonly lifetime: AbortController;
  /** The maximum message size that the service announced for this link. */
  readonly maxBytes: number;
  /** Never sent. Kept for its batch size limit, and because {@linkcode encodedSize} needs one. */
  readonly emptyBatch: Batch;
}

export class Publisher {
  /** The error that is delaying sends, if any. It is the cause if an unsent message times out. */
  retryCause: unknown;
  readonly #queue: string;
  /** Completes the error message "Cannot …". */
  readonly #operation: string;
  readonly #brokerConnection: BrokerConnection;
  readonly #context: TransportContext;
  /** Messages whose batch failed. Each is retried in its own transfer, to find the one at fault. */
  readonly #mustSendAlone: WeakSet<PendingMessage> = new WeakSet();
  #link: SenderLink | undefined;
  #lastUsedAtMs = 0;
  #attaching: Promise<SenderLink> | undefined;

  constructor(queue: string, connection: BrokerConnection, context: TransportContext) {
    this.#queue = queue;
    this.#operation = `publish to '${queue}'`;
    this.#brokerConnection = connection;
    this.#context = context;
  }

  /** Attaches the link without sending. Returns the kind of error, or undefined on success. */
  probe(): Promise<ErrorKind | undefined> {
    return this.#attach().then(() => undefined, classifyError);
  }

  /**
   * Sends rounds until every message has ended, with backoff after a failed attach or throttling. A
   * message is resent only if the service certainly did not store it.
   */
  async send(waiting: readonly PendingMessage[], transportClosed: AbortSignal): Promise<void> {
    const { clock, random } = this.#context;
    for (let failures = 0; waiting.length > 0; waiting = waiting.filter(({ ended }) => !ended)) {
      try {
        const link = await this.#attach();
        this.retryCause = undefined;
        await Promise.all(
          this.#groupNextRound(waiting).map((group) => this.#sendGroup(link, group)),
        );
      } catch (cause) {
        const error = connectionError(this.#operation, cause);
        this.retryCause = error;
        if (isTemporaryRefusal(cause)) markRefusal(error, "later");
        if (error.fatal || classifyError(cause) === "refused") {
          return waiting.forEach(({ end }) => end({ status: "failed", error }));
        }
      }
      if (this.retryCause === undefined) failures = 0;
      else {
        await clock.sleep(reconnectDelayMs(failures, random()), transportClosed);
        failures++;
      }
    }
  }

  /**
   * Groups the oldest waiting messages by key, because a partitioned entity accepts a batch only if
   * all its messages have the same key.
   */
  #groupNextRound(waiting: readonly PendingMessage[]): PendingMessage[][] {
    const groups: PendingMessage[][] = [];
    const groupByKey = new Map<string | undefined, PendingMessage[]>();
    for (const pending of waiting) {
      if (pending.ended) continue;
      const key = pending.message.partitionKey;
      const group = groupByKey.get(key);
      if (group && group.length < MAX_BATCH_MESSAGES && !this.#mustSendAlone.has(group[0]!)) {
        group.push(pending);
        continue;
      }
      // A key gets one transfer per round, because a second could overtake a throttled first one.
      // Messages without a key have no order to keep, so they may fill several transfers.
      if (groups.length === MAX_TRANSFERS_PER_ROUND || (group && key !== undefined)) break;
      groups.push([pending]);
      groupByKey.set(key, groups.at(-1)!);
    }
    return groups;
  }

  /** Sends as much of a group as fits into one transfer. The rest waits for the next round. */
  async #sendGroup(link: SenderLink, group: readonly PendingMessage[]): Promise<void> {
    const { sender, emptyBatch, lifetime: { signal: abortSignal } } = link;
    const first = group[0]!;
    const transfer: PendingMessage[] = [];
    try {
      let batch: Batch | undefined;
      if (group.length > 1) {
        const maxSizeInBytes = Math.min(
          emptyBatch.maxSizeInBytes ?? MAX_BATCH_BYTES,
          MAX_BATCH_BYTES,
        );
        batch = await sender.createMessageBatch({ abortSignal, maxSizeInBytes });
      }
      // A message may have timed out while the batch was being created, and must not be sent. The
      // rest of its group stays pending, and is regrouped in the next round.
      if (group.some(({ ended }) => ended)) return;
      for (const pending of group) {
        if (!batch?.tryAddMessage(pending.message)) break;
        transfer.push(pending);
      }
      // The first message is alone or too large for a batch, so send it as a single message.
      if (transfer.length === 0) {
        const failure = this.#checkSize(link, first.message);
        const failsAlone = true; // Later messages with the same key are still sent.
        if (failure !== undefined) return first.end(failure, failsAlone);
        transfer.push(first);
      }
      for (const pending of transfer) pending.sent = true;
      await sender.sendMessages(transfer.length > 1 ? batch! : first.message, { abortSignal });
      for (const { end } of transfer) end(CONFIRMED);
    } catch (error) {
      if (first.sent) this.#onTransferFailed(link, transfer, abortSignal.reason ?? error);
      // Nothing was sent, so building the batch failed. Send each message alone to find the cause.
      else for (const pending of group) this.#mustSendAlone.add(pending);
    }
  }

  /**
   * Returns a failed outcome if a message is too large or cannot be encoded. The service would
   * respond to an oversized transfer by closing the link, leaving all pending transfers uncertain.
   */
  #checkSize(
    { emptyBatch, maxBytes }: SenderLink,
    message: NativeMessage,
  ): PublishOutcome | undefined {
    try {
      const bytes = encodedSize(emptyBatch, message);
      if (bytes <= maxBytes) return undefined;
      const reason = `the message has ${bytes} bytes with its properties, limit ${maxBytes}`;
      return tooLargeOutcome(this.#operation, reason);
    } catch (error) {
      return failedOutcome(this.#operation, error);
    }
  }

  #onTransferFailed(link: SenderLink, transfer: readonly PendingMessage[], cause: unknown): void {
    const kind = classifyError(cause);
    if (isTemporaryRefusal(cause)) markRefusal(cause, "later");
    // When a link is detached, the service may or may not have stored its pending transfers.
    const isUncertain = link.lifetime.signal.aborted || kind === "timeout" || kind === "unknown";
    // One message can fail a whole batch: as an invalid operation (`notAllowed`), or because of its
    // size, an argument or a quota (`refused`). Sending each message alone reveals which one.
    const shouldRetryAlone = transfer.length > 1 && (kind === "notAllowed" || kind === "refused");
    for (const pending of transfer) {
      if (isUncertain) pending.end(uncertainOutcome(this.#operation, cause, describeError(cause)));
      else if (kind === "throttled" || shouldRetryAlone) {
        pending.sent = false;
        if (shouldRetryAlone) this.#mustSendAlone.add(pending);
      } else if (isSizeRefusal(cause)) {
        pending.end(tooLargeOutcome(this.#operation, describeError(cause), cause));
      } else pending.end(failedOutcome(this.#operation, cause, describeError(cause)));
    }
    if (kind === "throttled") this.retryCause = cause;
    if (kind === "unauthorized") link.lifetime.abort(cause);
    // The connection may be dead. `reportTimeout` reconnects, unless a receiver would lose its locks.
    if (kind === "timeout") link.connection.reportTimeout(connectionError(this.#operation, cause));
  }

  /** Returns a usable link, and attaches one if necessary. Concurrent calls share one attempt. */
  #attach(): Promise<SenderLink> {
    return this.#attaching ??= this.#reuseOrOpenLink().finally(() => this.#attaching = undefined);
  }

  async #reuseOrOpenLink(): Promise<SenderLink> {
    const nowMs = this.#context.clock.now();
    if (nowMs - this.#lastUsedAtMs >= MAX_IDLE_MS) this.#link?.lifetime.abort();
    this.#lastUsedAtMs = nowMs;
    if (this.#link?.lifetime.signal.aborted === false) return this.#link;
    const connection = await this.#brokerConnection.open();
    connection.ended.throwIfAborted();
    const sender = connection.client.createSender(this.#queue);
    const lifetime = childAbortController(connection.ended);
    const { signal: abortSignal } = lifetime;
    abortSignal.addEventListener("abort", () => void sender.close().catch(() => {}));
    onSenderDetached(sender, (cause) => lifetime.abort(cause));
    try {
      // Creating a batch makes the SDK attach the link.
      const emptyBatch = await raceAbort(sender.createMessageBatch({ abortSignal }), abortSignal);
      const maxBytes = maxMessageBytesOf(sender);
      if (maxBytes) {
        this.#link = { connection, sender, lifetime, maxBytes, emptyBatch };
        return this.#link;
      }
      // If the service refuses a link, it opens it without a size limit and then detaches it. Wait
      // for the detach, which aborts `lifetime` with the real error.
      await this.#context.clock.sleep(ANSWER_TIMEOUT_MS, abortSignal);
      throw new Error("Service Bus reported no maximum message size for the sender link");
    } catch (error) {
      lifetime.abort(error);
      throw abortSignal.reason;
    }
  }
}
