/**
 * Applies retry delays to messages that Lambda has received, by changing their visibility timeout.
 *
 * @module
 */

import type { SignalOptions } from "@bq/core/transport";
import { type Entry, RequestBatcher } from "../publishing/batches.ts";
import type { RequestSender } from "../connection.ts";
import { connectionError } from "../errors.ts";
import { MAX_VISIBILITY_MS } from "../policy.ts";

/**
 * SQS hides a message for at most 12 hours from its receive, and a function may have run for up to
 * 15 minutes since then. So delays are limited to 12 hours minus 20 minutes.
 */
const MAX_DELAY_MS = MAX_VISIBILITY_MS - 1_200_000;

/**
 * A received message, and the delay before its next delivery.
 *
 * @internal Exported for the packages of this library.
 */
export interface Redelivery {
  /** The receipt handle of the message's current delivery. */
  readonly receiptHandle: string;
  /** How long the message stays hidden from now, in milliseconds. */
  readonly delayMs: number;
}

/**
 * Options of `redeliverAfter`.
 *
 * @internal Exported for the packages of this library.
 */
export interface RedeliverOptions extends SignalOptions {
  /**
   * The AWS account that owns the queue.
   *
   * @default {the account of the credentials, or of the option `prefix`}
   */
  readonly account?: string | undefined;
}

/**
 * Makes each message visible again after its delay.
 *
 * @throws {ConnectionError} if SQS does not confirm every change.
 */
export async function redeliverAfter(
  connection: RequestSender,
  queue: string,
  messages: readonly Redelivery[],
  { signal = connection.closing, account }: RedeliverOptions,
): Promise<void> {
  const action = "ChangeMessageVisibilityBatch";
  const url = (): Promise<string> => connection.urlOf(queue, account);
  const batches = new RequestBatcher({ connection, queue, url, action, signal, idempotent: true });
  const entries = messages.map(({ receiptHandle, delayMs }): Entry<typeof action> => ({
    fields: {
      ReceiptHandle: receiptHandle,
      VisibilityTimeout: Math.ceil(Math.min(delayMs, MAX_DELAY_MS) / 1_000),
    },
    shouldSend: () => true,
    status: "failed", // `batches` updates the status as it sends the entry.
  }));
  await Promise.all(entries.map((entry) => batches.add(entry)));
  const unconfirmed = entries.find(({ status }) => status !== "confirmed");
  if (unconfirmed === undefined) return;
  throw connectionError(
    `delay messages in '${queue}'`,
    unconfirmed.error ?? new Error("timed out waiting for a response"),
  );
}
