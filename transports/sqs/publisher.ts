/**
 * Publishes to SQS queues, and gives each message its outcome: confirmed, failed, or _uncertain_ if
 * SQS may have it.
 *
 * `publish` turns each message into an _entry_ of a `SendMessageBatch` request. The `Batches` of
 * its queue groups the entries of all callers into requests, and keeps the `status` of each
 * current. So the outcomes can be read at any time, even when the caller aborts.
 *
 * The key of a message becomes its `MessageGroupId`. On a FIFO queue, a group is ordered. On a
 * standard queue it only names a _tenant_, and SQS shares deliveries fairly among tenants.
 *
 * `Contract:` cites rules of the BabelQueue wire contract.
 *
 * @module
 */

import {
  asError,
  assertQueueName,
  ConnectionError,
  failedOutcome,
  firstOf,
  messageOf,
  Once,
  projectionOf,
  type PublishOutcome,
  refuseDelays,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { Batches, type Entry } from "./publishing/batches.ts";
import type { Requests } from "./connection.ts";
import { connectionError, errorKindOf, isSizeRefusal, reasonOf } from "./errors.ts";
import { fifoIds, isFifo, tenantOf } from "./publishing/fifo.ts";
import {
  attributesOf,
  escapedRecord,
  oversizedOutcome,
  sizeOfMessage,
  type SqsOutgoing,
  textOf,
} from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import { publishDelayOf } from "./policy.ts";

type SendEntry = Entry<"SendMessageBatch">;

/** Publishes to the queues of one transport. */
export class Publisher {
  readonly #options: ResolvedOptions;
  readonly #connection: Requests;
  readonly #batches: Map<string, Batches<"SendMessageBatch">> = new Map();
  readonly #warned: Once = new Once();
  /** True once the server has refused a group on a standard queue, as emulators without fair queues do. */
  #refusesTenants = false;

  constructor(options: ResolvedOptions, connection: Requests) {
    this.#options = options;
    this.#connection = connection;
  }

  /**
   * Publishes to a queue. Contract: S4.
   *
   * @returns One outcome for each message, in the same order.
   * @throws {BabelQueueError} `unsupported` for a delay that SQS cannot apply; nothing is sent.
   */
  async publish(
    queue: string,
    messages: readonly SqsOutgoing[],
    signal?: AbortSignal,
  ): Promise<readonly PublishOutcome[]> {
    assertQueueName(queue);
    const fifo = isFifo(queue, this.#options);
    refuseDelays(queue, messages.map(({ outgoing }) => outgoing), publishDelayOf(fifo));
    signal?.throwIfAborted();
    const batches = this.#batchesOf(queue, fifo, messages[0]?.account);
    const operation = `publish to '${queue}'`;
    const { maxMessageBytes } = this.#options;
    /** The error of each FIFO group with a message that was not confirmed. No later one may overtake it. */
    const failedGroups = new Map<string | undefined, unknown>();
    const entries = messages.map((message): SendEntry | PublishOutcome => {
      try {
        const { fields, bytes } = this.#toRequestEntry(queue, fifo, message);
        const shouldSend = (): boolean =>
          !signal?.aborted && !failedGroups.has(fields.MessageGroupId);
        // An entry starts as "failed", which is its true outcome until it is sent.
        if (bytes <= maxMessageBytes) return { fields, bytes, shouldSend, status: "failed" };
        return oversizedOutcome(queue, bytes, maxMessageBytes);
      } catch (error) {
        return { status: "failed", error: asError(error) };
      }
    });
    const sending = entries.map((entry) =>
      "fields" in entry && batches.add(entry).then(() => {
        if (!fifo || entry.status === "confirmed" || isSizeRefusal(entry.error)) return;
        const group = entry.fields.MessageGroupId;
        // An entry that was held back reports the error that stopped its group.
        entry.error ??= failedGroups.get(group);
        failedGroups.set(group, entry.error);
      })
    );
    await firstOf(Promise.all(sending), signal, () => {});
    const outcomes = entries.map((entry) =>
      "fields" in entry ? outcomeOf(operation, entry) : entry
    );
    const refused = [...entries.keys()].filter((index) => isTenantRefusal(entries[index]!));
    if (fifo || refused.length === 0 || signal?.aborted) return outcomes;
    // This server accepts no tenants. Send the refused messages again, now without one.
    this.#refusesTenants = true;
    const resent = await this.publish(queue, refused.map((index) => messages[index]!), signal);
    refused.forEach((index, at) => outcomes[index] = resent[at]!);
    return outcomes;
  }

  #batchesOf(queue: string, fifo: boolean, account?: string): Batches<"SendMessageBatch"> {
    const name = `${account ?? ""}/${queue}`;
    const batches = this.#batches.get(name) ?? new Batches({
      connection: this.#connection,
      queue,
      // `account` is set for a dead letter, and owns the queue on which the message failed.
      ...(account !== undefined &&
        { url: () => this.#connection.urlPreferringAccount(queue, account) }),
      action: "SendMessageBatch",
      signal: this.#connection.closing,
      // A FIFO queue removes the second copy by its deduplication id.
      idempotent: fifo,
      ordered: fifo,
      maxBytes: this.#options.maxMessageBytes,
    });
    this.#batches.set(name, batches);
    return batches;
  }

  #toRequestEntry(
    queue: string,
    fifo: boolean,
    message: SqsOutgoing,
  ): Required<Pick<SendEntry, "fields" | "bytes">> {
    const { outgoing, native, traceHeader } = message;
    const { canonical, recordOf, verbatim, delayMs = 0 } = outgoing;
    // A dead letter's error text may have characters that SQS forbids. A `verbatim` copy of a
    // message must keep its bytes.
    const needsEscaping = recordOf !== undefined && !verbatim;
    const body = needsEscaping ? escapedRecord(outgoing.body) : outgoing.body;
    const MessageBody = textOf(queue, body);
    // The projection is those fields of the body that are repeated as attributes, such as the trace
    // id. `canonical` says that this library encoded the body, so that their places are known.
    const projection = projectionOf(body, canonical);
    const { attributes, droppedHeaders } = attributesOf(outgoing, projection, native);
    const bytes = sizeOfMessage(body, attributes);
    if (droppedHeaders.length > 0) this.#warnOfHeaders(queue, droppedHeaders);
    const randomId = (): string => this.#connection.context.bytes(16).join("-");
    const fields = {
      MessageBody,
      MessageAttributes: attributes,
      ...(traceHeader && {
        MessageSystemAttributes: {
          AWSTraceHeader: { DataType: "String", StringValue: traceHeader },
        },
      }),
      ...(delayMs > 0 && { DelaySeconds: Math.ceil(delayMs / 1_000) }),
      ...(fifo
        ? fifoIds({ ...message, queue, projection, randomId }, this.#options)
        : this.#tenantFieldOf(queue, message)),
    };
    return { fields, bytes };
  }

  /**
   * Returns the group for a standard queue. If the key is no valid group id (`null`), or the server
   * refuses groups, the message is sent without one: that costs only fairness, not order.
   */
  #tenantFieldOf(queue: string, message: SqsOutgoing): { MessageGroupId?: string } {
    const MessageGroupId = tenantOf(message);
    if (MessageGroupId === undefined) return {};
    if (MessageGroupId !== null && !this.#refusesTenants) return { MessageGroupId };
    if (!this.#warned.first("key")) return {};
    const why = MessageGroupId === null
      ? "a message group is 1 to 128 letters, digits and punctuation of ASCII"
      : "this server accepts no message group on a standard queue";
    this.#connection.context.emit({
      type: "warning",
      code: "keyDropped",
      message: `the key of a message to '${queue}' was dropped: ${why}`,
    });
    return {};
  }

  /**
   * SQS allows ten attributes and the contract uses six, which leaves four for headers. This warns
   * only once, because the same headers usually come with every message. Contract: S9.
   */
  #warnOfHeaders(queue: string, names: readonly string[]): void {
    if (!this.#warned.first("headers")) return;
    this.#connection.context.emit({
      type: "warning",
      code: "headersDropped",
      message:
        `headers of a message to '${queue}' were dropped: ${names.slice(0, 5).join(", ")}; ` +
        "SQS has room for four, with names of letters, digits, '_', '-' and '.'",
    });
  }
}

function isTenantRefusal(entry: SendEntry | PublishOutcome): boolean {
  return "fields" in entry && entry.fields.MessageGroupId !== undefined &&
    entry.status === "failed" && /MessageGroupId/i.test(messageOf(entry.error ?? ""));
}

function outcomeOf(operation: string, entry: SendEntry): PublishOutcome {
  if (entry.status === "confirmed") return { status: "confirmed" };
  const { error = new Error("no answer came in time") } = entry;
  if (entry.status === "uncertain") {
    return uncertainOutcome(operation, error, reasonOf(operation, error));
  }
  if (isSizeRefusal(error)) return tooLargeOutcome(operation, reasonOf(operation, error), error);
  return error instanceof ConnectionError || errorKindOf(error) === "fatal"
    ? { status: "failed", error: connectionError(operation, error) }
    : failedOutcome(operation, error, reasonOf(operation, error));
}
