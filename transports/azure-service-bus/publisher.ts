/**
 * Publishes to one Service Bus queue or topic (an _entity_), in order for each partition key.
 *
 * The transport's `PublishWindow` watches the callers' deadlines, and hands the waiting messages to
 * `send`, which works in _rounds_. A round groups the messages by key, sends each group as one
 * _transfer_ (a batch or a single message), and waits for all answers. Messages that did not fit or
 * were throttled go into the next round.
 *
 * A message _ends_ when it gets its outcome: confirmed, failed, or _uncertain_ if the service may
 * have it. A deadline can end it at any time.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import {
  type BatchLimits,
  failedOutcome,
  firstOf,
  type PendingPublish,
  type PublishOutcome,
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
import { connectionError, type ErrorKind, explain, isSizeRefusal, kindOf } from "./errors.ts";
import { encodedSize, maxMessageBytesOf, onSenderDetached } from "./internals.ts";

/** The premium tier accepts a larger message, but no larger batch. */
const MAX_BATCH_BYTES = 1_048_576;
/** The limit of the service for the messages of one transaction, which a batch is. */
const MAX_BATCH_MESSAGES = 100;
/** Most transfers that wait for their confirmation. */
const MAX_TRANSFERS = 64;
const CONFIRMED: PublishOutcome = { status: "confirmed" };

/**
 * The `PublishWindow` makes one call of `send` at a time, with at most a full round of messages.
 */
export const ROUND_LIMITS: BatchLimits = {
  maxItems: MAX_TRANSFERS * MAX_BATCH_MESSAGES,
  maxOpen: 1,
};

type Pending = PendingPublish<NativeMessage>;

/** Returns a message whose body is the `Buffer` that the SDK needs. */
export function withBuffer(message: NativeMessage | Error): NativeMessage | Error {
  if (message instanceof Error) return message;
  const { buffer, byteOffset, length } = message.body;
  return { ...message, body: Buffer.from(buffer, byteOffset, length) };
}

/**
 * A link that was idle for this many milliseconds is attached again before it sends. The process may have been
 * frozen, and a message that is written to a dead connection would be uncertain.
 */
const MAX_IDLE_MS = 120_000;

/** An attached sender. */
interface SenderLink {
  readonly connection: Connection;
  readonly sender: Sender;
  readonly lifetime: AbortController;
  /** The size limit that the service announced on the link, in bytes. */
  readonly maxBytes: number;
  /** Kept for its size limit and for {@linkcode encodedSize}. */
  readonly emptyBatch: Batch;
}

/** Publishes to one queue or topic. */
export class Publisher {
  /** The reason why messages wait for another try. */
  obstacle: unknown;
  readonly #queue: string;
  readonly #operation: string;
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  /** Messages whose batch the service refused. */
  readonly #mustSendAlone: WeakSet<Pending> = new WeakSet();
  #link: SenderLink | undefined;
  #usedAtMs = 0;
  #attaching: Promise<SenderLink> | undefined;

  constructor(queue: string, connection: BrokerConnection, context: TransportContext) {
    this.#queue = queue;
    this.#operation = `publish to '${queue}'`;
    this.#connection = connection;
    this.#context = context;
  }

  /** Attaches the link without sending a message. Returns the kind of error if that fails. */
  probe(): Promise<ErrorKind | undefined> {
    return this.#attach().then(() => undefined, kindOf);
  }

  /** Sends round after round. It repeats only what the service certainly did not store. */
  async send(waiting: readonly Pending[], closed: AbortSignal): Promise<void> {
    const { clock, random } = this.#context;
    for (let failures = 0; waiting.length > 0; waiting = waiting.filter(({ ended }) => !ended)) {
      try {
        const link = await this.#attach();
        this.obstacle = undefined;
        await Promise.all(this.#nextRound(waiting).map((group) => this.#sendGroup(link, group)));
      } catch (cause) {
        const error = this.obstacle = connectionError(this.#operation, cause);
        if (error.fatal || kindOf(cause) === "refused") {
          return waiting.forEach(({ end }) => end({ status: "failed", error }));
        }
      }
      if (this.obstacle === undefined) failures = 0;
      else await clock.sleep(reconnectDelayMs(failures++, random()), closed);
    }
  }

  /** Groups the first messages. A partitioned entity accepts a batch only when it has one key. */
  #nextRound(waiting: readonly Pending[]): Pending[][] {
    const groups: Pending[][] = [];
    const groupByKey = new Map<string | undefined, Pending[]>();
    for (const pending of waiting) {
      if (pending.ended) continue;
      const key = pending.message.partitionKey;
      const group = groupByKey.get(key);
      if (group && group.length < MAX_BATCH_MESSAGES && !this.#mustSendAlone.has(group[0]!)) {
        group.push(pending);
        continue;
      }
      // A key has one transfer a round. A second one could overtake a throttled first one.
      if (groups.length === MAX_TRANSFERS || (group && key !== undefined)) break;
      groups.push([pending]);
      groupByKey.set(key, groups.at(-1)!);
    }
    return groups;
  }

  /** Sends as many messages of a group as fit into one transfer. The others wait for the next round. */
  async #sendGroup(link: SenderLink, group: readonly Pending[]): Promise<void> {
    const { sender, emptyBatch, lifetime: { signal: abortSignal } } = link;
    const first = group[0]!;
    const sent: Pending[] = [];
    try {
      let batch: Batch | undefined;
      if (group.length > 1) {
        const maxSizeInBytes = Math.min(
          emptyBatch.maxSizeInBytes ?? MAX_BATCH_BYTES,
          MAX_BATCH_BYTES,
        );
        batch = await sender.createMessageBatch({ abortSignal, maxSizeInBytes });
      }
      // A message may have timed out during that wait, and must not be sent. The rest of its group
      // stays pending, and the next round groups it anew.
      if (group.some(({ ended }) => ended)) return;
      for (const pending of group) {
        if (!batch?.tryAddMessage(pending.message)) break;
        sent.push(pending);
      }
      if (sent.length === 0) {
        const refusal = this.#checkSize(link, first.message);
        const failsAlone = true; // The messages behind it are still sent.
        if (refusal !== undefined) return first.end(refusal, failsAlone);
        sent.push(first);
      }
      for (const pending of sent) pending.sent = true;
      await sender.sendMessages(sent.length > 1 ? batch! : first.message, { abortSignal });
      for (const { end } of sent) end(CONFIRMED);
    } catch (error) {
      if (first.sent) this.#onTransferFailed(link, sent, abortSignal.reason ?? error);
      // The batch could not be made. Single transfers show which message is the reason.
      else for (const pending of group) this.#mustSendAlone.add(pending);
    }
  }

  /**
   * Returns the outcome of a message that is too large or cannot be encoded. The service would
   * close the link at an oversize transfer, which leaves all open transfers uncertain.
   */
  #checkSize(
    { emptyBatch, maxBytes }: SenderLink,
    message: NativeMessage,
  ): PublishOutcome | undefined {
    try {
      const bytes = encodedSize(emptyBatch, message);
      if (bytes <= maxBytes) return undefined;
      const why = `the message has ${bytes} bytes with its properties, limit ${maxBytes}`;
      return tooLargeOutcome(this.#operation, why);
    } catch (error) {
      return failedOutcome(this.#operation, error);
    }
  }

  #onTransferFailed(link: SenderLink, sent: readonly Pending[], cause: unknown): void {
    const kind = kindOf(cause);
    // A detach says nothing about the transfers that were open.
    const uncertain = link.lifetime.signal.aborted || kind === "timeout" || kind === "unknown";
    // One message can fail a whole batch, as an invalid operation (`notAllowed`), or by its size,
    // an argument or a quota (`refused`). Single transfers show which one it was.
    const retriesSingly = sent.length > 1 && (kind === "notAllowed" || kind === "refused");
    for (const pending of sent) {
      if (uncertain) pending.end(uncertainOutcome(this.#operation, cause, explain(cause)));
      else if (kind === "throttled" || retriesSingly) {
        pending.sent = false;
        if (retriesSingly) this.#mustSendAlone.add(pending);
      } else if (isSizeRefusal(cause)) {
        pending.end(tooLargeOutcome(this.#operation, explain(cause), cause));
      } else pending.end(failedOutcome(this.#operation, cause, explain(cause)));
    }
    if (kind === "throttled") this.obstacle = cause;
    if (kind === "unauthorized") link.lifetime.abort(cause);
    // The connection may be dead. `suspect` reconnects, unless that would cost a receiver its
    // locks.
    if (kind === "timeout") link.connection.suspect(connectionError(this.#operation, cause));
  }

  #attach(): Promise<SenderLink> {
    return this.#attaching ??= this.#attachOnce().finally(() => this.#attaching = undefined);
  }

  async #attachOnce(): Promise<SenderLink> {
    const nowMs = this.#context.clock.now();
    if (nowMs - this.#usedAtMs >= MAX_IDLE_MS) this.#link?.lifetime.abort();
    this.#usedAtMs = nowMs;
    if (this.#link?.lifetime.signal.aborted === false) return this.#link;
    const connection = await this.#connection.open();
    connection.ended.throwIfAborted();
    const sender = connection.client.createSender(this.#queue);
    const lifetime = childAbortController(connection.ended);
    const { signal: abortSignal } = lifetime;
    abortSignal.addEventListener("abort", () => void sender.close().catch(() => {}));
    onSenderDetached(sender, (cause) => lifetime.abort(cause));
    try {
      const emptyBatch = await firstOf(sender.createMessageBatch({ abortSignal }), abortSignal);
      const maxBytes = maxMessageBytesOf(sender);
      if (maxBytes) return this.#link = { connection, sender, lifetime, maxBytes, emptyBatch };
      // A refused link opens without a size limit. Wait for its detach, which has the real error.
      await this.#context.clock.sleep(ANSWER_TIMEOUT_MS, abortSignal);
      throw new Error("the link has no size limit");
    } catch (error) {
      lifetime.abort(error);
      throw abortSignal.reason;
    }
  }
}
