/**
 * Counts, inspects and creates SQS queues.
 *
 * @module
 */

import {
  BabelQueueError,
  checkOptions,
  type Fault,
  plainName,
  type PromiseException,
  type QueueSize,
  refuseOption,
  type SubscribeOptions,
} from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, isDenied, isMissingQueue } from "../errors.ts";
import { isFifo } from "../publishing/fifo.ts";
import { OPTION_CHECKS, type ResolvedOptions } from "../options.ts";
import { sqsPolicy } from "../policy.ts";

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
   * Visibility time-out of the queues, in milliseconds, from 1 second to 12 hours.
   *
   * @default {30000}
   */
  readonly visibilityTimeoutMs?: number;
}

const SIZES = ["", "Delayed", "NotVisible"].map((end) => `ApproximateNumberOfMessages${end}`);

/** Returns the values of queue attributes, in the order of their names. */
export async function readAttributes(
  connection: BrokerConnection,
  verb: "count" | "inspect",
  queue: string,
  AttributeNames: readonly string[],
  account?: string,
): Promise<(string | undefined)[]> {
  const input = { QueueUrl: await connection.urlOf(queue, account), AttributeNames };
  const { Attributes } = await connection.call("GetQueueAttributes", input).catch((error) => {
    throw connectionError(`${verb} '${queue}'`, error);
  });
  return AttributeNames.map((name) => Attributes?.[name]);
}

/** Returns the approximate size of a queue. */
export async function sizeOf(
  connection: BrokerConnection,
  queue: string,
  gaps: boolean = false,
): Promise<QueueSize> {
  const [ready, delayed, inFlight] = await readAttributes(
    connection,
    "count",
    queue,
    SIZES,
  );
  if (!/^\d+$/.test(ready ?? "")) {
    const message = `Cannot count '${queue}': the answer has no ${SIZES[0]}`;
    throw new BabelQueueError("unsupported", message);
  }
  const size = {
    ready: Number(ready),
    delayed: Number(delayed ?? 0),
    inFlight: Number(inFlight ?? 0),
  };
  if (!gaps) return size;
  // A server that imitates SQS may leave these out.
  const told = { delayed, inFlight };
  return { ...size, unknown: (["delayed", "inFlight"] as const).filter((count) => !told[count]) };
}

/** What a worker needs to know of its queue. */
export interface QueueSettings {
  /** The visibility time-out in seconds; undefined when it is 0. */
  readonly visibilityTimeout: number | undefined;
  /** The limit of the RedrivePolicy; undefined without one. */
  readonly maxReceiveCount: number | undefined;
}

/**
 * Inspects the queue of a worker, and warns of a missing or too strict RedrivePolicy. The worker also
 * starts without the permission to inspect. Contract: S26, S28.
 *
 * @param maxAttempts The worker's limit; undefined skips the warning.
 * @returns Undefined without that permission.
 */
export async function inspectQueue(
  connection: BrokerConnection,
  queue: string,
  maxAttempts: number | undefined,
): Promise<QueueSettings | undefined> {
  await connection.urlOf(queue);
  const names = ["VisibilityTimeout", "RedrivePolicy"];
  const values = await readAttributes(connection, "inspect", queue, names).catch((error) => {
    if (!isDenied(error.cause)) throw error;
  });
  if (values === undefined) return undefined;
  for (
    const fault of maxAttempts === undefined ? [] : redriveFaults(queue, values[1], maxAttempts)
  ) {
    const message = `${fault.message}: ${fault.cure}`;
    connection.context.emit({ type: "warning", code: "redrivePolicy", message });
  }
  return {
    visibilityTimeout: Number(values[0]) || undefined,
    maxReceiveCount: maxReceiveCountOf(values[1]),
  };
}

/** Returns the exceptions to the promises that a queue forces on a worker. */
export function limitedPromises(
  queue: string,
  fifo: boolean,
  settings: QueueSettings | undefined,
  { mayWait, ordersKeys }: SubscribeOptions,
): Map<PromiseException, string> {
  const limits = new Map<PromiseException, string>();
  if (ordersKeys && !fifo) {
    limits.set(
      "sqsStandardOrder",
      `'${queue}' is a standard queue, which keeps no order: messages with the same key run one ` +
        "at a time, in the order in which they arrive; use a FIFO queue",
    );
  }
  const risk =
    "each pause or restart raises the receive count of the messages that a worker has prefetched " +
    `from '${queue}'`;
  if (mayWait && settings === undefined) {
    limits.set(
      "sqsPermissions",
      `${risk}, and its maxReceiveCount cannot be read; allow sqs:GetQueueAttributes`,
    );
  } else if (mayWait && fifo && settings?.maxReceiveCount !== undefined) {
    limits.set(
      "sqsFifoReceives",
      `${risk}, and SQS moves them to the dead-letter queue after ${settings.maxReceiveCount}; ` +
        "keep the maxReceiveCount of a FIFO queue high",
    );
  }
  return limits;
}

/** Finds a RedrivePolicy that is missing, or moves a message before the worker does. */
export function redriveFaults(
  queue: string,
  policy: string | undefined,
  maxAttempts: number,
): Fault[] {
  const count = maxReceiveCountOf(policy);
  if (count !== undefined && count > maxAttempts) return [];
  const message = count === undefined
    ? `'${queue}' has no RedrivePolicy: SQS redelivers a message that no worker can settle until ` +
      "its retention ends"
    : `the RedrivePolicy of '${queue}' moves a message after ${count} receives, and a worker ` +
      `needs ${maxAttempts} to dead-letter it`;
  const cure = `set ${count === undefined ? "one with " : ""}maxReceiveCount above ${maxAttempts}`;
  return [{ level: "warning", message, cure }];
}

/** Warns when the dead-letter queue of a worker does not exist. Any other failure of the check is ignored. */
export async function checkDeadLetterQueue(
  connection: BrokerConnection,
  queue: string,
): Promise<void> {
  await readAttributes(connection, "inspect", queue, ["QueueArn"]).catch((error) => {
    if (!isMissingQueue(error.cause)) return;
    const { message, cure } = missingDeadLetterQueue(queue);
    connection.context.emit({
      type: "warning",
      code: "noDeadLetterQueue",
      message: `${message}; ${cure}`,
    });
  });
}

/** The fault of a dead-letter queue that SQS does not know. */
export function missingDeadLetterQueue(queue: string): Fault {
  const message = `the dead-letter queue '${queue}' does not exist, or these credentials may not ` +
    "see it: no dead letter can be written, and SQS redelivers the message";
  const cure = "create the queue, or if it exists, allow sqs:SendMessage and " +
    "sqs:GetQueueAttributes on it";
  return { level: "error", message, cure };
}

/** Lists the queues of the account in the region. */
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
      const message = "Cannot list the queues: these credentials lack sqs:ListQueues";
      throw new BabelQueueError("unsupported", message, { cause });
    });
    for (const url of page.QueueUrls ?? []) yield url.slice(url.lastIndexOf("/") + 1);
    NextToken = page.NextToken || undefined;
  } while (NextToken !== undefined);
}

/** Reads `maxReceiveCount`, which is a number or a text, from the JSON of a RedrivePolicy. */
export function maxReceiveCountOf(redrivePolicy: string = ""): number | undefined {
  try {
    return Number(JSON.parse(redrivePolicy).maxReceiveCount) || undefined;
  } catch {
    return undefined;
  }
}

/** Creates queues, each with a dead-letter queue and a RedrivePolicy. An equal queue may exist. */
export async function createQueues(
  connection: BrokerConnection,
  queues: readonly string[],
  given: CreateQueuesOptions,
  options: ResolvedOptions,
): Promise<void> {
  if (!Array.isArray(queues)) refuseOption("queues", queues, "an array of names");
  for (const queue of queues) plainName("queues", queue);
  const { maxReceiveCount = 10, visibilityTimeoutMs = 30_000 } = checkOptions(given, {
    maxReceiveCount: (name, value) => {
      if (!Number.isInteger(value) || Number(value) < 1 || Number(value) > 1_000) {
        refuseOption(name, value, "an integer from 1 to 1000");
      }
    },
    visibilityTimeoutMs: OPTION_CHECKS.visibilityTimeoutMs,
  });
  const create = async (queue: string, more: Readonly<Record<string, string>>): Promise<void> => {
    const fifo = isFifo(queue, options);
    const Attributes = {
      ...(fifo && { FifoQueue: "true" }),
      ...(fifo && options.contentBasedDeduplication && { ContentBasedDeduplication: "true" }),
      ...more,
    };
    await connection.call("CreateQueue", { QueueName: queue, Attributes }).catch((error) => {
      throw connectionError(`create queue '${queue}'`, error);
    });
  };
  for (const queue of queues) {
    const dead = sqsPolicy().deadLetterQueue(queue);
    await create(dead, {});
    const [deadLetterTargetArn] = await readAttributes(connection, "inspect", dead, ["QueueArn"]);
    await create(queue, {
      VisibilityTimeout: String(Math.ceil(visibilityTimeoutMs / 1_000)),
      RedrivePolicy: JSON.stringify({ deadLetterTargetArn, maxReceiveCount }),
    });
  }
}
