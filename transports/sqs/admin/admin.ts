/**
 * Implements the transport's administrative calls: counting messages, and listing and creating
 * queues.
 *
 * @module
 */

import {
  BabelQueueError,
  checkOptions,
  plainName,
  type QueueSize,
  refuseOption,
} from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, isDenied } from "../errors.ts";
import { fifoAttributesOf } from "../publishing/fifo.ts";
import { OPTION_CHECKS, type ResolvedOptions } from "../options.ts";
import { MAX_RETENTION_SECONDS, sqsPolicy } from "../policy.ts";
import { createQueue, readAttributes } from "../publishing/queues.ts";

/** Options of `createQueues`. */
export interface CreateQueuesOptions {
  /**
   * Number of receives after which SQS moves a message to the dead-letter queue, from 1 to 1,000.
   * Keep it above `maxAttempts`, so that the worker dead-letters the message first.
   *
   * @default {10}
   */
  // Contract: S26.
  readonly maxReceiveCount?: number;
  /**
   * Visibility timeout of the queues, in milliseconds, from 1 second to 12 hours.
   *
   * @default {30000}
   */
  readonly visibilityTimeoutMs?: number;
}

const SIZE_ATTRIBUTES = ["", "Delayed", "NotVisible"].map((suffix) =>
  `ApproximateNumberOfMessages${suffix}`
);

/** Returns a queue's approximate size. With `reportGaps`, `unknown` lists the missing counts. */
export async function readQueueSize(
  connection: BrokerConnection,
  queue: string,
  reportGaps: boolean = false,
): Promise<QueueSize> {
  const [ready, delayed, inFlight] = await readAttributes(
    connection,
    "count",
    queue,
    SIZE_ATTRIBUTES,
  );
  if (!/^\d+$/.test(ready ?? "")) {
    const message = `Cannot count '${queue}': the response has no ${SIZE_ATTRIBUTES[0]}`;
    throw new BabelQueueError("unsupported", message);
  }
  const size = {
    ready: Number(ready),
    delayed: Number(delayed ?? 0),
    inFlight: Number(inFlight ?? 0),
  };
  if (!reportGaps) return size;
  // An SQS emulator may omit these two counts.
  const rawCounts = { delayed, inFlight };
  return {
    ...size,
    unknown: (["delayed", "inFlight"] as const).filter((count) => !rawCounts[count]),
  };
}

/** Yields the names of the account's queues in the region. */
export async function* listQueues(
  connection: BrokerConnection,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  let NextToken: string | undefined;
  do {
    signal?.throwIfAborted();
    const input = { MaxResults: 1_000, ...(NextToken === undefined ? {} : { NextToken }) };
    const page = await connection.call("ListQueues", input).catch((cause) => {
      if (!isDenied(cause)) throw connectionError("list the queues", cause);
      const message =
        "Cannot list the queues: these credentials need the permission sqs:ListQueues";
      throw new BabelQueueError("unsupported", message, { cause });
    });
    for (const url of page.QueueUrls ?? []) yield url.slice(url.lastIndexOf("/") + 1);
    NextToken = page.NextToken || undefined;
  } while (NextToken !== undefined);
}

/**
 * Creates queues, each with a dead-letter queue and a RedrivePolicy that points to it. It is not an
 * error if a queue already exists with the same attributes.
 */
export async function createQueues(
  connection: BrokerConnection,
  queues: readonly string[],
  queueOptions: CreateQueuesOptions,
  transportOptions: ResolvedOptions,
): Promise<void> {
  if (!Array.isArray(queues)) refuseOption("queues", queues, "an array of names");
  for (const queue of queues) plainName("queues", queue);
  const { maxReceiveCount = 10, visibilityTimeoutMs = 30_000 } = checkOptions(queueOptions, {
    maxReceiveCount: (name, value) => {
      if (!Number.isInteger(value) || Number(value) < 1 || Number(value) > 1_000) {
        refuseOption(name, value, "an integer from 1 to 1000");
      }
    },
    visibilityTimeoutMs: OPTION_CHECKS.visibilityTimeoutMs,
  });
  const create = (queue: string, extra: Readonly<Record<string, string>>): Promise<void> =>
    createQueue(connection, queue, { ...fifoAttributesOf(queue, transportOptions), ...extra });
  for (const queue of queues) {
    const deadLetterQueue = sqsPolicy().deadLetterQueue(queue);
    const readArn = async (): Promise<string | undefined> =>
      (await readAttributes(connection, "inspect", deadLetterQueue, ["QueueArn"]))[0];
    // If this fails for another reason than a missing queue, so will the calls below.
    const existingArn = await readArn().catch(() => undefined);
    // An existing queue keeps its retention, but its other attributes must still match.
    const retention = { MessageRetentionPeriod: String(MAX_RETENTION_SECONDS) };
    await create(deadLetterQueue, existingArn ? {} : retention);
    const deadLetterTargetArn = existingArn ?? await readArn();
    await create(queue, {
      VisibilityTimeout: String(Math.ceil(visibilityTimeoutMs / 1_000)),
      RedrivePolicy: JSON.stringify({ deadLetterTargetArn, maxReceiveCount }),
    });
  }
}
