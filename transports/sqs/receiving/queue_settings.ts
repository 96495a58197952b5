/**
 * Reads the SQS queue settings that a worker depends on, and finds problems with them. The checks
 * run when a worker subscribes, and in `diagnose`.
 *
 * The main setting is the _RedrivePolicy_, with which SQS itself moves a message to a dead-letter
 * queue after `maxReceiveCount` receives. The worker publishes its own dead letters after
 * `maxAttempts`, so `maxReceiveCount` should be the higher of the two.
 *
 * @module
 */

import type { Fault, PromiseException, SubscribeOptions } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { isDenied } from "../errors.ts";
import { readAttributes } from "../publishing/queues.ts";

/** The settings of a queue that affect its workers. */
export interface QueueSettings {
  /** In seconds. Undefined if the queue's value is 0 or missing. */
  readonly visibilitySeconds: number | undefined;
  /** The RedrivePolicy's limit, or undefined if there is no policy. */
  readonly maxReceiveCount: number | undefined;
}

/**
 * Reads a queue's settings, and warns if its RedrivePolicy is missing or too strict.
 * Contract: S26, S28.
 *
 * @param maxAttempts The worker's attempt limit, or undefined to skip the warning.
 * @returns Undefined if the credentials may not read the settings. The worker can run without them.
 */
export async function inspectQueue(
  connection: BrokerConnection,
  queue: string,
  maxAttempts: number | undefined,
): Promise<QueueSettings | undefined> {
  // Look up the URL first, so that a denied lookup is not tolerated by the `catch` below.
  await connection.urlOf(queue);
  const names = ["VisibilityTimeout", "RedrivePolicy"];
  const attributes = await readAttributes(connection, "inspect", queue, names).catch((error) => {
    if (!isDenied(error.cause)) throw error;
  });
  if (attributes === undefined) return undefined;
  for (
    const fault of maxAttempts === undefined ? [] : redriveFaults(queue, attributes[1], maxAttempts)
  ) {
    const message = `${fault.message}: ${fault.cure}`;
    connection.context.emit({ type: "warning", code: "redrivePolicy", message });
  }
  return {
    visibilitySeconds: Number(attributes[0]) || undefined,
    maxReceiveCount: parseMaxReceiveCount(attributes[1]),
  };
}

/**
 * Returns the delivery guarantees ("promises") that a worker cannot keep on this queue, each with
 * its warning. `mayWait` means that messages can wait in the worker, as under a rate limit.
 * `ordersKeys` means that the worker promises to run messages with the same key in order.
 */
export function findLimitedGuarantees(
  queue: string,
  fifo: boolean,
  settings: QueueSettings | undefined,
  { mayWait, ordersKeys }: SubscribeOptions,
): Map<PromiseException, string> {
  const warnings = new Map<PromiseException, string>();
  if (ordersKeys && !fifo) {
    warnings.set(
      "sqsStandardOrder",
      `'${queue}' is a standard queue, which does not preserve order. Messages with the same key ` +
        "run one at a time, but not necessarily in the order they were published. To preserve " +
        "that order, use a FIFO queue",
    );
  }
  const risk =
    `each worker pause or restart raises the receive count of messages prefetched from '${queue}'`;
  if (mayWait && settings === undefined) {
    warnings.set(
      "sqsPermissions",
      `${risk}. The worker could not read the queue's maxReceiveCount, so it cannot tell when ` +
        "a message nears that limit. SQS may therefore move these messages to the dead-letter " +
        "queue even if they never failed. Allow sqs:GetQueueAttributes, so that the worker can " +
        "read the limit",
    );
  } else if (mayWait && fifo && settings?.maxReceiveCount !== undefined) {
    warnings.set(
      "sqsFifoReceives",
      `${risk}. After ${settings.maxReceiveCount} receives, SQS moves a message to the ` +
        "dead-letter queue even if it never failed. On a FIFO queue, keep maxReceiveCount high " +
        "to leave room for these extra receives",
    );
  }
  return warnings;
}

/** Returns a fault if the RedrivePolicy is missing or may move a message before the worker does. */
export function redriveFaults(
  queue: string,
  policy: string | undefined,
  maxAttempts: number,
): Fault[] {
  const limit = parseMaxReceiveCount(policy);
  if (limit !== undefined && limit > maxAttempts) return [];
  const message = limit === undefined
    ? `'${queue}' has no RedrivePolicy, so a message that no worker can acknowledge or ` +
      "dead-letter is redelivered until the retention period expires"
    : `the RedrivePolicy of '${queue}' moves a message to the dead-letter queue after ${limit} ` +
      "receives, so SQS may move the message before the worker dead-letters it (maxAttempts is " +
      `${maxAttempts})`;
  const cure = `set ${limit === undefined ? "a RedrivePolicy with " : ""}maxReceiveCount ` +
    `above ${maxAttempts}`;
  return [{ level: "warning", message, cure }];
}

/** Reads `maxReceiveCount`, which may be a number or a string, from the JSON of a RedrivePolicy. */
export function parseMaxReceiveCount(redrivePolicy: string = ""): number | undefined {
  try {
    return Number(JSON.parse(redrivePolicy).maxReceiveCount) || undefined;
  } catch {
    return undefined;
  }
}
