/**
 * The SQS publisher sends in batches, and gives each message its outcome.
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
  oversized,
  sizeOfMessage,
  type SqsOutgoing,
  textOf,
} from "./message.ts";
import type { ResolvedOptions } from "./options.ts";
import { publishDelayOf } from "./policy.ts";

type Send = Entry<"SendMessageBatch">;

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
    const doing = `publish to '${queue}'`;
    const { maxMessageBytes } = this.#options;
    /** The error of each FIFO group with a message that was not confirmed. No later one may overtake it. */
    const broken = new Map<string | undefined, unknown>();
    const entries = messages.map((message): Send | PublishOutcome => {
      try {
        const { fields, bytes } = this.#project(queue, fifo, message);
        const wanted = (): boolean => !signal?.aborted && !broken.has(fields.MessageGroupId);
        if (bytes <= maxMessageBytes) return { fields, bytes, wanted, status: "failed" };
        return oversized(queue, bytes, maxMessageBytes);
      } catch (error) {
        return { status: "failed", error: asError(error) };
      }
    });
    const sending = entries.map((entry) =>
      "fields" in entry && batches.add(entry).then(() => {
        if (!fifo || entry.status === "confirmed" || isSizeRefusal(entry.error)) return;
        const group = entry.fields.MessageGroupId;
        broken.set(group, entry.error ??= broken.get(group));
      })
    );
    await firstOf(Promise.all(sending), signal, () => {});
    const outcomes = entries.map((entry) => "fields" in entry ? outcomeOf(doing, entry) : entry);
    const refused = [...entries.keys()].filter((index) => isTenantRefusal(entries[index]!));
    if (fifo || refused.length === 0 || signal?.aborted) return outcomes;
    this.#refusesTenants = true;
    const again = await this.publish(queue, refused.map((index) => messages[index]!), signal);
    refused.forEach((index, at) => outcomes[index] = again[at]!);
    return outcomes;
  }

  #batchesOf(queue: string, fifo: boolean, account?: string): Batches<"SendMessageBatch"> {
    const name = `${account ?? ""}/${queue}`;
    const batches = this.#batches.get(name) ?? new Batches({
      connection: this.#connection,
      queue,
      ...(account !== undefined && { url: () => this.#connection.urlBeside(queue, account) }),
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

  #project(
    queue: string,
    fifo: boolean,
    message: SqsOutgoing,
  ): Required<Pick<Send, "fields" | "bytes">> {
    const { outgoing, native, traceHeader } = message;
    const { canonical, recordOf, verbatim, delayMs = 0 } = outgoing;
    const body = recordOf === undefined || verbatim ? outgoing.body : escapedRecord(outgoing.body);
    const MessageBody = textOf(queue, body);
    const projection = projectionOf(body, canonical);
    const { attributes, left } = attributesOf(outgoing, projection, native);
    const bytes = sizeOfMessage(body, attributes);
    if (left.length > 0) this.#warnOfHeaders(queue, left);
    const unique = (): string => this.#connection.context.bytes(16).join("-");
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
        ? fifoIds({ ...message, queue, projection, unique }, this.#options)
        : this.#tenant(queue, message)),
    };
    return { fields, bytes };
  }

  /** A key that cannot travel fails no publish here, because the message has no order to lose. */
  #tenant(queue: string, message: SqsOutgoing): { MessageGroupId?: string } {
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

  /** Warns once, because the same headers usually come with every message. Contract: S9. */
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

function isTenantRefusal(entry: Send | PublishOutcome): boolean {
  return "fields" in entry && entry.fields.MessageGroupId !== undefined &&
    entry.status === "failed" && /MessageGroupId/i.test(messageOf(entry.error ?? ""));
}

function outcomeOf(doing: string, entry: Send): PublishOutcome {
  if (entry.status === "confirmed") return { status: "confirmed" };
  const { error = new Error("no answer came in time") } = entry;
  if (entry.status === "uncertain") return uncertainOutcome(doing, error, reasonOf(doing, error));
  if (isSizeRefusal(error)) return tooLargeOutcome(doing, reasonOf(doing, error), error);
  return error instanceof ConnectionError || errorKindOf(error) === "fatal"
    ? { status: "failed", error: connectionError(doing, error) }
    : failedOutcome(doing, error, reasonOf(doing, error));
}
