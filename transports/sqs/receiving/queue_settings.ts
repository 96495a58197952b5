/**
 * Reads the settings of an SQS queue that a worker depends on.
 *
 * @module
 */

import type { Fault, PromiseException, SubscribeOptions } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { connectionError, isDenied, isMissingQueue } from "../errors.ts";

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

/** What a worker needs to know of its queue. */
export interface QueueSettings {
  /** The visibility timeout in seconds; undefined when it is 0. */
  readonly visibilityTimeout: number | undefined;
  /** The limit of the RedrivePolicy; undefined without one. */
  readonly maxReceiveCount: number | undefined;
  /** The queue to which the RedrivePolicy moves messages; undefined without one. */
  readonly redriveTarget: string | undefined;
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
    redriveTarget: redriveTargetOf(values[1])?.queue,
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
  redriveTarget: string | undefined,
): Promise<void> {
  await readAttributes(connection, "inspect", queue, ["QueueArn"]).catch((error) => {
    if (!isMissingQueue(error.cause)) return;
    const { message, cure } = missingDeadLetterQueue(queue, redriveTarget);
    connection.context.emit({
      type: "warning",
      code: "noDeadLetterQueue",
      message: `${message}; ${cure}`,
    });
  });
}

/**
 * The fault of a dead-letter queue that SQS does not know.
 *
 * @param redriveTarget The target of the work queue's RedrivePolicy. Tools such as CDK give it a
 *   name of their own, and it is probably the queue that the user wants.
 */
export function missingDeadLetterQueue(queue: string, redriveTarget?: string): Fault {
  const message = `the dead-letter queue '${queue}' does not exist, or these credentials may not ` +
    "see it: no dead letter can be written, and SQS redelivers the message";
  const permissions = "allow sqs:SendMessage and sqs:GetQueueAttributes on it";
  const cure = redriveTarget === undefined || redriveTarget === queue
    ? `create the queue, or if it exists, ${permissions}`
    : `set deadLetter: "${redriveTarget}" to use the queue of the RedrivePolicy for all queues ` +
      `of this client, or create '${queue}'; either way, ${permissions}`;
  return { level: "error", message, cure };
}

/** Reads the dead-letter queue's name and account from the JSON of a RedrivePolicy. */
export function redriveTargetOf(
  redrivePolicy: string = "",
): { readonly queue: string; readonly account: string } | undefined {
  const [, account = "", queue] = /"arn:[^"]*:([^":]*):([^":]+)"/.exec(redrivePolicy) ?? [];
  return queue === undefined ? undefined : { queue, account };
}

/** Reads `maxReceiveCount`, which is a number or a text, from the JSON of a RedrivePolicy. */
export function maxReceiveCountOf(redrivePolicy: string = ""): number | undefined {
  try {
    return Number(JSON.parse(redrivePolicy).maxReceiveCount) || undefined;
  } catch {
    return undefined;
  }
}
