/**
 * Fails a Lambda invocation without repeating its finished messages.
 *
 * A trigger with the default settings ignores the function's response. It deletes the whole batch
 * if the function returns, and nothing if it throws. So when a message must stay on its queue, the
 * function deletes the other messages itself, and then throws.
 *
 * @module
 */

import { messageOf, type SignalOptions } from "@bq/core/transport";
import { type Entry, RequestBatcher } from "../publishing/batches.ts";
import type { RequestSender } from "../connection.ts";
import { connectionError } from "../errors.ts";
import { parseQueueArn, type SqsRecord } from "./event.ts";

/**
 * Deletes records from their queues.
 *
 * @throws {ConnectionError} if SQS does not confirm every deletion.
 */
export async function deleteRecords(
  connection: RequestSender,
  records: readonly SqsRecord[],
  { signal = connection.closing }: SignalOptions,
): Promise<void> {
  const recordsByArn = Map.groupBy(records, (record) => record.eventSourceARN);
  const results = await Promise.allSettled(
    [...recordsByArn].map(([arn, ofQueue]) => deleteFromQueue(connection, arn, ofQueue, signal)),
  );
  const failure = results.find((result) => result.status === "rejected");
  if (failure !== undefined) throw failure.reason;
}

async function deleteFromQueue(
  connection: RequestSender,
  arn: string,
  records: readonly SqsRecord[],
  signal: AbortSignal,
): Promise<void> {
  const { queue, account } = parseQueueArn(arn);
  const action = "DeleteMessageBatch";
  const url = (): Promise<string> => connection.urlOf(queue, account);
  const batches = new RequestBatcher({ connection, queue, url, action, signal, idempotent: true });
  const entries = records.map(({ receiptHandle }): Entry<typeof action> => ({
    fields: { ReceiptHandle: receiptHandle },
    shouldSend: () => true,
    status: "failed", // `batches` updates the status as it sends the entry.
  }));
  await Promise.all(entries.map((entry) => batches.add(entry)));
  const unconfirmed = entries.find(({ status }) => status !== "confirmed");
  if (unconfirmed === undefined) return;
  throw connectionError(
    `delete messages from '${queue}'`,
    unconfirmed.error ?? new Error("timed out waiting for a response"),
  );
}

/**
 * Creates the error that makes Lambda keep a batch's remaining messages.
 *
 * @param deletionError Why the finished messages were not all deleted, if that is the case.
 */
export function unfinishedBatchError(
  unfinishedCount: number,
  totalCount: number,
  deletionError: Error | undefined,
): Error {
  const deletionProblem = deletionError === undefined
    ? ""
    : "The finished messages could not all be deleted, so they may run again " +
      `(${messageOf(deletionError)}). `;
  return new Error(
    `Cannot finish the batch: ${unfinishedCount} of ${totalCount} messages must stay on the ` +
      `queue, so the function fails to keep Lambda from deleting them. ${deletionProblem}To ` +
      "avoid this error, turn on ReportBatchItemFailures for the trigger, and then pass " +
      "'reportBatchItemFailures: true' to sqsLambda()",
    deletionError && { cause: deletionError },
  );
}
