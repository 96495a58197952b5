/**
 * The handler of an AWS Lambda function that SQS triggers.
 *
 * @module
 */

import {
  checkOptions,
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
import { isReported, runMessages } from "./attempts.ts";
import {
  type LambdaContext,
  pushedOf,
  queueOf,
  recordsOf,
  type SqsBatchResponse,
  type SqsEvent,
  type SqsRecord,
} from "./event.ts";
import type { Redelivery } from "./redelivery.ts";
import type { WaitingRecord } from "./waiting.ts";

/** The time that is kept for the answer: this share of the function's time, and at most these milliseconds. */
const RESERVED_SHARE = 0.2;
const MAX_RESERVED_MS = 2_000;

/** Options of {@linkcode sqsLambda}. */
export interface SqsLambdaOptions {
  /**
   * The queue name for handler routes, `ctx.queue` and the dead-letter queue.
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
}

/** A Lambda handler. Called without a context, it has no time limit. */
export type SqsLambdaHandler = (
  event: SqsEvent,
  context?: LambdaContext,
) => Promise<SqsBatchResponse>;

/**
 * Makes the handler of a Lambda function. It passes the messages of an SQS event through the client's pipeline, and
 * reports those that failed or did not finish in time. **The trigger needs `ReportBatchItemFailures`**: without it
 * Lambda ignores the report, and deletes them too.
 *
 * @param bq The client with the handlers. It connects only to write a dead letter or a copy, or to delay a retry.
 * @param options Queue and concurrency.
 * @returns The handler.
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
  const given = checkOptions(options, { queue: plainName, concurrency: integer(1) });
  bq.internals.assertPushable?.();
  const { clock, emit, maxAttempts } = bq.internals;
  const warned = new Once();
  const warnOnce = (
    code: "delayCut" | "promiseLimited" | "returnRefused",
    message: string,
    more?: { exception: "lambdaCrash" },
  ): void => {
    if (warned.first(code)) emit({ level: "warn", type: "warning", code, message, ...more });
  };

  /** Returns the records whose copies are written. */
  const copy = async (waiting: WaitingRecord[], signal: AbortSignal): Promise<SqsRecord[]> => {
    const transport: Partial<SqsTransport> = bq.transport;
    if (transport.copyWaiting === undefined) throw new Error("that needs the transport sqs()");
    await bq.connect({ signal });
    const copied = await transport.copyWaiting(waiting, { signal });
    return waiting.filter((_, index) => copied[index]).map(({ record }) => record);
  };

  /** Without this a retry waits for the visibility timeout of the queue. So a failure costs no message. */
  const delay = async (
    arn: string,
    retries: Redelivery[],
    signal: AbortSignal,
  ): Promise<void> => {
    const { queue, account } = queueOf(arn);
    const transport: Partial<SqsTransport> = bq.transport;
    if (transport.redeliverAfter === undefined) throw new Error("that needs the transport sqs()");
    await bq.connect({ signal });
    await transport.redeliverAfter(queue, retries, { signal, account });
  };

  return async (event, context) => {
    const allMs = context?.getRemainingTimeInMillis() ?? Infinity;
    const reservedMs = Math.min(allMs * RESERVED_SHARE, MAX_RESERVED_MS);
    const endMs = clock.elapsed() + allMs - reservedMs;
    const batchItemFailures: SqsBatchResponse["batchItemFailures"] = [];
    for (const [arn, records] of Map.groupBy(recordsOf(event), (one) => one.eventSourceARN)) {
      const { queue } = queueOf(arn);
      // No retry leads beyond `maxAttempts`. The warning comes first, because the function may end again.
      if (records.filter((record) => receivesOf(record) > maxAttempts).length > 1) {
        warnOnce(
          "promiseLimited",
          `several messages of one event of '${queue}' were received more than ${maxAttempts} ` +
            "times; if one of them crashes the function, SQS moves the others to the dead-letter " +
            "queue with it: use small batches, and redrive the others",
          { exception: "lambdaCrash" },
        );
      }
      // On a standard queue a group is a tenant of fair queues, and has no order.
      const how = { queue, ...given, ordered: queue.endsWith(".fifo"), keepReplay: true };
      const outcomes = await runMessages(bq, records.map(pushedOf), how, endMs);
      const inTime = <T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> => {
        const leftMs = Math.min(endMs + reservedMs / 2 - clock.elapsed(), 10_000);
        return withTimeout(leftMs, clock, undefined, work, () => new Error("no answer in time"));
      };
      const reported = outcomes.flatMap(({ result, hasWaited }, index) =>
        !isReported(result) ? [] : [{
          record: records[index]!,
          delayMs: "delayMs" in result ? result.delayMs : 0,
          mayBeCopied: hasWaited && !isFresh(records[index]!),
        }]
      );
      const waiting = reported.filter(({ mayBeCopied }) => mayBeCopied);
      const copied = new Set(
        waiting.length === 0
          ? []
          : await inTime((signal) => copy(waiting, signal)).catch((error) => {
            warnOnce(
              "returnRefused",
              `messages of '${queue}' that are requeued without having failed cannot be copied, ` +
                `so SQS may move them to the dead-letter queue: ${messageOf(error)}`,
            );
            return [];
          }),
      );
      const retries: Redelivery[] = [];
      for (const { record, delayMs } of reported) {
        if (copied.has(record)) continue;
        batchItemFailures.push({ itemIdentifier: record.messageId });
        if (delayMs > 0) retries.push({ receiptHandle: record.receiptHandle, delayMs });
      }
      if (retries.length === 0) continue;
      await inTime((signal) => delay(arn, retries, signal)).catch((error) => {
        warnOnce(
          "delayCut",
          `retries of '${queue}' wait for its visibility timeout, not for their ` +
            `own delay: ${messageOf(error)}`,
        );
      });
    }
    return { batchItemFailures };
  };
}

function receivesOf({ attributes }: SqsRecord): number {
  return Number(attributes?.ApproximateReceiveCount) || 1;
}

/** At its first receive a message is far from the limit, and the function need not connect. A copy is not. */
function isFresh(record: SqsRecord): boolean {
  return receivesOf(record) <= 1 && record.messageAttributes?.[SUSPECT_MARK] === undefined;
}
