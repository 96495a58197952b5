/**
 * Delays the next delivery of messages that someone else has received.
 *
 * @module
 */

import type { SignalOptions } from "@bq/core/transport";
import { Batches, type Entry } from "../publishing/batches.ts";
import type { Requests } from "../connection.ts";
import { connectionError } from "../errors.ts";
import { MAX_VISIBILITY_MS } from "../policy.ts";

/** The 12 hours of SQS count from the receive, and a function runs for up to 15 minutes after it. */
const MAX_DELAY_MS = MAX_VISIBILITY_MS - 1_200_000;

/**
 * A received message, and the delay before its next delivery.
 *
 * @internal Exported for the packages of this library.
 */
export interface Redelivery {
  /** The receipt handle of its delivery. */
  readonly receiptHandle: string;
  /** The wait, in milliseconds. */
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
 * Changes the visibility of messages.
 *
 * @throws {ConnectionError} when SQS has not confirmed one of them.
 */
export async function redeliverAfter(
  connection: Requests,
  queue: string,
  messages: readonly Redelivery[],
  { signal = connection.closing, account }: RedeliverOptions,
): Promise<void> {
  const action = "ChangeMessageVisibilityBatch";
  const url = (): Promise<string> => connection.urlOf(queue, account);
  const batches = new Batches({ connection, queue, url, action, signal, idempotent: true });
  const entries = messages.map(({ receiptHandle, delayMs }): Entry<typeof action> => ({
    fields: {
      ReceiptHandle: receiptHandle,
      VisibilityTimeout: Math.ceil(Math.min(delayMs, MAX_DELAY_MS) / 1_000),
    },
    shouldSend: () => true,
    status: "failed",
  }));
  await Promise.all(entries.map((entry) => batches.add(entry)));
  const failed = entries.find(({ status }) => status !== "confirmed");
  if (failed === undefined) return;
  throw connectionError(
    `delay messages of '${queue}'`,
    failed.error ?? new Error("no answer in time"),
  );
}
