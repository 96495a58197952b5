/**
 * Publishes to SQS queues, and reports each message's outcome: confirmed, failed, or _uncertain_ if
 * SQS may have stored it. Both `sqs()` and `sqsFetch()` use it.
 *
 * `publish` turns each message into an _entry_ of a `SendMessageBatch` request. Each queue has a
 * `RequestBatcher` object, which combines the entries of all callers into requests and keeps each entry's
 * `status` up to date. So the outcomes can be read at any time, even when the caller aborts.
 *
 * A message's key becomes its `MessageGroupId`. A FIFO queue delivers each group in order. On a
 * standard queue, the group only names a _tenant_, and SQS shares deliveries fairly among tenants.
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
  markRefusal,
  messageOf,
  Once,
  projectionOf,
  type PublishOutcome,
  raceAbort,
  refuseDelays,
  tooLargeOutcome,
  uncertainOutcome,
} from "@bq/core/transport";
import { type Entry, RequestBatcher } from "./publishing/batches.ts";
import type { RequestSender } from "./connection.ts";
import { connectionError, describeFailure, errorKindOf, isSizeRefusal } from "./errors.ts";
import { chooseFifoIds, isFifo, tenantOf } from "./publishing/fifo.ts";
import {
  buildAttributes,
  decodeBody,
  escapeNoncharacters,
  oversizedOutcome,
  sizeOfMessage,
  type SqsOutgoing,
} from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import { publishDelayOf } from "./policy.ts";

type SendEntry = Entry<"SendMessageBatch">;

/** Publishes for one transport, whose callers share one `RequestBatcher` object per queue. */
export class Publisher {
  readonly #options: ResolvedOptions;
  readonly #connection: RequestSender;
  readonly #batchesByQueue: Map<string, RequestBatcher<"SendMessageBatch">> = new Map();
  readonly #warnings: Once = new Once();
  /** True once the server has refused a tenant, as emulators without fair queues do. */
  #serverRefusesTenants = false;

  constructor(options: ResolvedOptions, connection: RequestSender) {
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
    const isFifoQueue = isFifo(queue, this.#options);
    refuseDelays(queue, messages.map(({ outgoing }) => outgoing), publishDelayOf(isFifoQueue));
    signal?.throwIfAborted();
    const batches = this.#getOrCreateBatches(queue, isFifoQueue, messages[0]?.account);
    const operation = `publish to '${queue}'`;
    const { maxMessageBytes } = this.#options;
    // Once a FIFO entry fails or is uncertain, this call's unsent entries of the same group are
    // withheld so that they cannot overtake it. An oversized message does not stop its group.
    const errorByFailedGroup = new Map<string | undefined, unknown>();
    // A message that cannot be sent gets its final outcome instead of an entry. Only an entry has
    // `fields`, which is how the code below tells the two apart.
    const entries = messages.map((message): SendEntry | PublishOutcome => {
      try {
        const { fields, bytes } = this.#toRequestEntry(queue, isFifoQueue, message);
        const shouldSend = (): boolean =>
          !signal?.aborted && !errorByFailedGroup.has(fields.MessageGroupId);
        // An entry starts as "failed", which is its true outcome until it is sent.
        if (bytes <= maxMessageBytes) return { fields, bytes, shouldSend, status: "failed" };
        return oversizedOutcome(queue, bytes, maxMessageBytes);
      } catch (error) {
        return { status: "failed", error: asError(error) };
      }
    });
    const pendingSends = entries.map((entry) =>
      "fields" in entry && batches.add(entry).then(() => {
        if (!isFifoQueue || entry.status === "confirmed" || isSizeRefusal(entry.error)) return;
        const group = entry.fields.MessageGroupId;
        // A withheld entry reports the error that stopped its group.
        entry.error ??= errorByFailedGroup.get(group);
        errorByFailedGroup.set(group, entry.error);
      })
    );
    // An abort only ends the wait. Each outcome then reflects its entry's current status.
    await raceAbort(Promise.all(pendingSends), signal, () => {});
    const outcomes = entries.map((entry) =>
      "fields" in entry ? toOutcome(operation, entry) : entry
    );
    const refusedIndexes = [...entries.keys()].filter((index) => isTenantRefusal(entries[index]!));
    if (isFifoQueue || refusedIndexes.length === 0 || signal?.aborted) return outcomes;
    // This server does not support tenants, so resend the refused messages without a group.
    this.#serverRefusesTenants = true;
    const resentOutcomes = await this.publish(
      queue,
      refusedIndexes.map((index) => messages[index]!),
      signal,
    );
    refusedIndexes.forEach((index, position) => outcomes[index] = resentOutcomes[position]!);
    return outcomes;
  }

  #getOrCreateBatches(
    queue: string,
    fifo: boolean,
    account?: string,
  ): RequestBatcher<"SendMessageBatch"> {
    const cacheKey = `${account ?? ""}/${queue}`;
    const batches = this.#batchesByQueue.get(cacheKey) ?? new RequestBatcher({
      connection: this.#connection,
      queue,
      // A dead letter or copy from Lambda goes preferably to the account of its original's queue.
      ...(account !== undefined &&
        { url: () => this.#connection.deadLetterQueueUrl(queue, account) }),
      action: "SendMessageBatch",
      signal: this.#connection.closing,
      // A FIFO queue drops a resent message, because it has the same deduplication id.
      idempotent: fifo,
      ordered: fifo,
      maxBytes: this.#options.maxMessageBytes,
    });
    this.#batchesByQueue.set(cacheKey, batches);
    return batches;
  }

  #toRequestEntry(
    queue: string,
    fifo: boolean,
    message: SqsOutgoing,
  ): Required<Pick<SendEntry, "fields" | "bytes">> {
    const { outgoing, native, traceHeader } = message;
    const { canonical, recordOf, verbatim, delayMs = 0 } = outgoing;
    // The projection is the set of body fields, such as the trace id, that are also sent as
    // attributes. If this library encoded the body (`canonical`), their positions are known.
    const projection = projectionOf(outgoing.body, canonical);
    // An envelope or a dead letter (`recordOf`) is JSON, so an escape does not change its meaning.
    // A `verbatim` message is an exact copy of another, so its bytes must not change.
    const canEscape = (projection !== null || recordOf !== undefined) && !verbatim;
    const body = canEscape ? escapeNoncharacters(outgoing.body) : outgoing.body;
    const MessageBody = decodeBody(queue, body);
    const { attributes, droppedHeaders } = buildAttributes(outgoing, projection, native);
    const bytes = sizeOfMessage(body, attributes);
    if (droppedHeaders.length > 0) this.#warnOfDroppedHeaders(queue, droppedHeaders);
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
        ? chooseFifoIds({ ...message, queue, projection, randomId }, this.#options)
        : this.#tenantFieldOf(queue, message)),
    };
    return { fields, bytes };
  }

  /**
   * Returns the group field for a standard queue. It is omitted if the key is not a valid group id
   * (`tenantOf` returns null) or the server refuses groups. That only affects fairness, not order.
   */
  #tenantFieldOf(queue: string, message: SqsOutgoing): { MessageGroupId?: string } {
    const MessageGroupId = tenantOf(message);
    if (MessageGroupId === undefined) return {};
    if (MessageGroupId !== null && !this.#serverRefusesTenants) return { MessageGroupId };
    if (!this.#warnings.first("key")) return {};
    const reason = MessageGroupId === null
      ? "a message group id must be 1 to 128 ASCII letters, digits or punctuation marks"
      : "this server does not accept message groups on a standard queue";
    this.#connection.context.emit({
      type: "warning",
      code: "keyDropped",
      message: `the key of a message to '${queue}' was dropped: ${reason}`,
    });
    return {};
  }

  /**
   * SQS allows ten attributes and the wire contract uses six, which leaves four for headers. Warns
   * only once, because every message usually has the same headers. Contract: S9.
   */
  #warnOfDroppedHeaders(queue: string, names: readonly string[]): void {
    if (!this.#warnings.first("headers")) return;
    this.#connection.context.emit({
      type: "warning",
      code: "headersDropped",
      message:
        `headers of a message to '${queue}' were dropped: ${names.slice(0, 5).join(", ")}; ` +
        "SQS has room for four headers, and their names may contain only letters, digits, " +
        "'_', '-' and '.'",
    });
  }
}

/** Returns true if the server refused an entry with an error that mentions its `MessageGroupId`. */
function isTenantRefusal(entry: SendEntry | PublishOutcome): boolean {
  return "fields" in entry && entry.fields.MessageGroupId !== undefined &&
    entry.status === "failed" && /MessageGroupId/i.test(messageOf(entry.error ?? ""));
}

function toOutcome(operation: string, entry: SendEntry): PublishOutcome {
  if (entry.status === "confirmed") return { status: "confirmed" };
  const { error = new Error("timed out waiting for a response") } = entry;
  if (entry.status === "uncertain") {
    return uncertainOutcome(operation, error, describeFailure(operation, error));
  }
  if (isSizeRefusal(error)) {
    return tooLargeOutcome(operation, describeFailure(operation, error), error);
  }
  const kind = errorKindOf(error);
  if (error instanceof ConnectionError || kind === "fatal") {
    return { status: "failed", error: connectionError(operation, error) };
  }
  // An entry without an error was never sent, for example because it waited behind a throttled one.
  if (kind === "busy" || entry.error === undefined) markRefusal(error, "later");
  return failedOutcome(operation, error, describeFailure(operation, error));
}
