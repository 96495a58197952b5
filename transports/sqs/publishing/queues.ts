/**
 * Creates a queue and reads its attributes, for workers, dead letters and the tools.
 *
 * @module
 */

import type { BrokerConnection } from "../connection.ts";
import { connectionError } from "../errors.ts";

/** Returns the values of the named queue attributes, in order. `verb` is for the error message. */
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

/** Reads the dead-letter queue's name and account from the JSON of a RedrivePolicy. */
export function parseRedriveTarget(
  redrivePolicy: string = "",
): { readonly queue: string; readonly account: string } | undefined {
  // The policy's only ARN has the form `arn:<partition>:sqs:<region>:<account>:<queue>`.
  const [, account = "", queue] = /"arn:[^"]*:([^":]*):([^":]+)"/.exec(redrivePolicy) ?? [];
  return queue === undefined ? undefined : { queue, account };
}

/** Creates a queue. It is not an error if the queue already exists with the same attributes. */
export async function createQueue(
  connection: BrokerConnection,
  queue: string,
  Attributes: Readonly<Record<string, string>>,
): Promise<void> {
  await connection.call("CreateQueue", { QueueName: queue, Attributes }).catch((error) => {
    throw connectionError(`create queue '${queue}'`, error);
  });
}
