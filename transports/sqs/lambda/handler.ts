/**
 * Defines `sqsLambda`, which runs a client's handlers in a Lambda function that SQS triggers.
 *
 * Lambda polls the queue itself, and deletes an event's messages when the function returns. For
 * each queue in the event, the function:
 *
 * 1. Runs the handlers, and stops them in time to respond before Lambda's timeout.
 * 2. On a standard queue, copies the _waiting_ messages (requeued without having failed) that are
 *    near `maxReceiveCount`. A copy has a new receive count, so SQS does not dead-letter it.
 * 3. Applies the retry delays of the other messages that must stay on the queue.
 *
 * If any message must stay, the function deletes the rest and throws (see `deletion.ts`). With
 * `reportBatchItemFailures`, it instead _reports_ those messages in its response.
 *
 * @module
 */

import {
  asError,
  checkOptions,
  flag,
  integer,
  messageOf,
  Once,
  plainName,
  refuseOption,
  SUSPECT_MARK,
  withTimeout,
} from "@bq/core/transport";
import type { receiveMessages } from "@bq/core/webhook";
import type { SqsTransport } from "../transport.ts";
import { runMessages, staysOnQueue } from "./attempts.ts";
import { unfinishedBatchError } from "./deletion.ts";
import {
  type LambdaContext,
  parseQueueArn,
  readRecords,
  type SqsBatchResponse,
  type SqsEvent,
  type SqsRecord,
  toPushedMessage,
} from "./event.ts";
import type { Redelivery } from "./redelivery.ts";
import type { WaitingRecord } from "./waiting.ts";

/** The fraction of the function's time reserved for calls to SQS, up to `MAX_RESERVED_MS`. */
const RESERVED_FRACTION = 0.2;
const MAX_RESERVED_MS = 2_000;
/** Copies and retry delays must finish within this fraction of the reserved time. */
const REQUEUE_FRACTION = 0.5;
/** Deletions come last, and must finish within this fraction of the reserved time. */
const DELETION_FRACTION = 0.9;
const MAX_CALL_MS = 10_000;

/** Options of {@linkcode sqsLambda}. */
export interface SqsLambdaOptions {
  /**
   * The queue name for handler routes, `ctx.queue` and the dead-letter queue.
   *
   * If it differs from the name in the event, dead letters record the message's `meta.queue` as
   * their source.
   *
   * @default {the name in the event}
   */
  readonly queue?: string;
  /**
   * Maximum number of handlers that run at the same time in one invocation.
   *
   * @default {the client's concurrency}
   */
  readonly concurrency?: number;
  /**
   * Lists the messages that must stay on the queue in the response, instead of throwing. Set it
   * only if the trigger has `ReportBatchItemFailures`, because any other trigger ignores the list
   * and deletes those messages.
   *
   * @default {false}
   */
  readonly reportBatchItemFailures?: boolean;
}

/** A Lambda handler. If it is called without a context, it has no time limit. */
export type SqsLambdaHandler = (
  event: SqsEvent,
  context?: LambdaContext,
) => Promise<SqsBatchResponse>;

/**
 * Creates the handler of a Lambda function. It runs the client's handlers on the messages of an SQS
 * event. If a message fails or does not finish in time, the function deletes the finished messages
 * and throws, so that Lambda keeps the rest. If the trigger has `ReportBatchItemFailures`, set
 * `reportBatchItemFailures` to avoid those errors.
 *
 * Schemas, plugins, dead letters, batch handlers and events work as in `run()`. A retry delay
 * applies only if the client uses `sqs()` and has `sqs:ChangeMessageVisibility`. Otherwise SQS
 * redelivers the message after the visibility timeout.
 *
 * Unfinished handlers are aborted up to three seconds before the function times out. If a message's
 * last attempt has had at least half of the available time, it fails as a handler timeout:
 * `onFinalFailure` runs, the job is marked `failed`, and the message is dead-lettered. The hook has
 * at most 750 ms. If the hook runs out of time, or the attempt had less than half, the message is
 * only left on the queue.
 *
 * If a message crashes the function, Lambda fails the whole batch, so use a batch size of 1 where
 * that can happen.
 *
 * @param bq The client with the handlers. It connects only to publish a dead letter or a copy,
 *   to delay a retry, or to delete the finished messages of a batch that has a failure.
 * @param options The queue name, the concurrency, and how failures reach Lambda.
 * @returns The Lambda handler.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example A function
 * ```ts
 * import { BabelQueue } from "@bq/core";
 * import { sqs, sqsLambda } from "@bq/sqs";
 *
 * const bq = new BabelQueue(sqs("sqs://eu-central-1"), { deadLetter: true });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * const handler = sqsLambda(bq); // export it
 * ```
 */
export function sqsLambda(
  bq: Parameters<typeof receiveMessages>[0],
  options: SqsLambdaOptions = {},
): SqsLambdaHandler {
  if (typeof bq?.internals?.consumeFrom !== "function") refuseOption("bq", bq, "a BabelQueue");
  const { reportBatchItemFailures = false, ...checkedOptions } = checkOptions(options, {
    queue: plainName,
    concurrency: integer(1),
    reportBatchItemFailures: flag,
  });
  // Throws if one of the client's options cannot work on Lambda.
  bq.internals.assertPushable();
  const { clock, emit, maxAttempts } = bq.internals;
  const warnings = new Once();
  const warnOnce = (
    code: "delayCut" | "promiseLimited" | "returnRefused",
    message: string,
    details?: { exception: "lambdaCrash" },
  ): void => {
    if (warnings.first(code)) emit({ level: "warn", type: "warning", code, message, ...details });
  };

  /** Publishes copies where needed, and returns the records that were copied. */
  const copyRecords = async (
    waiting: WaitingRecord[],
    signal: AbortSignal,
  ): Promise<SqsRecord[]> => {
    const transport: Partial<SqsTransport> = bq.transport;
    if (transport.copyWaiting === undefined) throw new Error("the sqs() transport is required");
    await bq.connect({ signal });
    const wasCopied = await transport.copyWaiting(waiting, { signal });
    return waiting.filter((_, index) => wasCopied[index]).map(({ record }) => record);
  };

  /** Applies retry delays. If this fails, no message is lost: the visibility timeout applies. */
  const delayRetries = async (
    arn: string,
    retries: Redelivery[],
    signal: AbortSignal,
  ): Promise<void> => {
    const { queue, account } = parseQueueArn(arn);
    const transport: Partial<SqsTransport> = bq.transport;
    if (transport.redeliverAfter === undefined) throw new Error("the sqs() transport is required");
    await bq.connect({ signal });
    await transport.redeliverAfter(queue, retries, { signal, account });
  };

  const deleteRecords = async (records: SqsRecord[], signal: AbortSignal): Promise<void> => {
    const transport: Partial<SqsTransport> = bq.transport;
    if (transport.deleteRecords === undefined) throw new Error("the sqs() transport is required");
    await bq.connect({ signal });
    await transport.deleteRecords(records, { signal });
  };

  return async (event, context) => {
    const totalMs = context?.getRemainingTimeInMillis() ?? Infinity;
    const reservedMs = Math.min(totalMs * RESERVED_FRACTION, MAX_RESERVED_MS);
    const cutoffMs = clock.elapsed() + totalMs - reservedMs;
    const withDeadline = <T>(
      work: (signal: AbortSignal) => Promise<T>,
      fractionOfReserve: number = REQUEUE_FRACTION,
    ): Promise<T> =>
      withTimeout(
        Math.min(cutoffMs + reservedMs * fractionOfReserve - clock.elapsed(), MAX_CALL_MS),
        clock,
        undefined,
        work,
        () => new Error("timed out waiting for a response"),
      );
    const allRecords = readRecords(event);
    const keptRecords = new Set<SqsRecord>();
    for (const [arn, records] of Map.groupBy(allRecords, (record) => record.eventSourceARN)) {
      const { queue } = parseQueueArn(arn);
      // Retries alone never take a message beyond `maxAttempts`, so higher receive counts suggest
      // that the function is crashing. Warn before any handler runs, because it may crash again.
      if (records.filter((record) => receiveCountOf(record) > maxAttempts).length > 1) {
        warnOnce(
          "promiseLimited",
          `several messages in one batch from '${queue}' were received more than ` +
            `${maxAttempts} times, which suggests that the function is crashing. A crash fails ` +
            "the whole batch, so if one message causes the crashes, SQS moves the rest of its " +
            "batch to the dead-letter queue too. Use small batches so that a crash affects fewer " +
            "messages, and redrive the healthy messages from the dead-letter queue",
          { exception: "lambdaCrash" },
        );
      }
      // On a standard queue, a message group is only a tenant for fair queuing, and has no order.
      // `keepReplay` trusts the header that marks a message as replayed, because the message comes
      // from the user's own queue.
      const runOptions = {
        queue,
        ...checkedOptions,
        ordered: queue.endsWith(".fifo"),
        keepReplay: true,
      };
      const outcomes = await runMessages(bq, records.map(toPushedMessage), runOptions, cutoffMs);
      const unfinished = outcomes.flatMap(({ result, hasWaited }, index) =>
        !staysOnQueue(result) ? [] : [{
          record: records[index]!,
          delayMs: "delayMs" in result ? result.delayMs : 0,
          mayBeCopied: hasWaited && !isFreshOriginal(records[index]!),
        }]
      );
      const waiting = unfinished.filter(({ mayBeCopied }) => mayBeCopied);
      const copiedRecords = new Set(
        waiting.length === 0
          ? []
          : await withDeadline((signal) => copyRecords(waiting, signal)).catch((error) => {
            warnOnce(
              "returnRefused",
              `messages in '${queue}' were requeued without having failed. They could not be ` +
                "replaced with fresh copies to reset their receive counts, so SQS may move them " +
                `to the dead-letter queue. Cause: ${messageOf(error)}`,
            );
            return [];
          }),
      );
      const retries: Redelivery[] = [];
      for (const { record, delayMs } of unfinished) {
        // A copied record counts as finished, so that the original is deleted.
        if (copiedRecords.has(record)) continue;
        keptRecords.add(record);
        if (delayMs > 0) retries.push({ receiptHandle: record.receiptHandle, delayMs });
      }
      if (retries.length === 0) continue;
      await withDeadline((signal) => delayRetries(arn, retries, signal)).catch((error) => {
        warnOnce(
          "delayCut",
          `retry delays could not be applied on '${queue}', so retries wait for the queue's ` +
            `visibility timeout instead: ${messageOf(error)}`,
        );
      });
    }
    if (reportBatchItemFailures || keptRecords.size === 0) {
      const batchItemFailures = [...keptRecords].map(({ messageId }) => ({
        itemIdentifier: messageId,
      }));
      return { batchItemFailures };
    }
    const finished = allRecords.filter((record) => !keptRecords.has(record));
    const deletionError = finished.length === 0 ? undefined : await withDeadline(
      (signal) => deleteRecords(finished, signal),
      DELETION_FRACTION,
    ).then(() => undefined, asError);
    throw unfinishedBatchError(keptRecords.size, allRecords.length, deletionError);
  };
}

function receiveCountOf({ attributes }: SqsRecord): number {
  return Number(attributes?.ApproximateReceiveCount) || 1;
}

/**
 * Returns true on the first receive of a message that is not a copy (`SUSPECT_MARK` marks copies).
 * Such a message is far from `maxReceiveCount`, so the function need not connect to copy it.
 */
function isFreshOriginal(record: SqsRecord): boolean {
  return receiveCountOf(record) <= 1 && record.messageAttributes?.[SUSPECT_MARK] === undefined;
}
