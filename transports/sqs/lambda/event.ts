/**
 * The SQS event of AWS Lambda, and its messages. The types are structural, so those of `@types/aws-lambda` fit.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";
import type { PushedMessage } from "@bq/core/webhook";
import { toDelivery } from "../message.ts";

/** One message of an {@linkcode SqsEvent}. */
export interface SqsRecord {
  /** The id that SQS gave it. */
  readonly messageId: string;
  /** The receipt handle of this delivery. */
  readonly receiptHandle: string;
  /** The body. */
  readonly body: string;
  /** The attributes of SQS. */
  readonly attributes?: {
    readonly ApproximateReceiveCount?: string | undefined;
    readonly MessageGroupId?: string | undefined;
  };
  /** The attributes of the sender. */
  readonly messageAttributes?: Readonly<
    Record<string, { readonly stringValue?: string | undefined }>
  >;
  /** The ARN of its queue. */
  readonly eventSourceARN: string;
}

/** The event with which Lambda hands over the messages of a queue. */
export interface SqsEvent {
  /** The messages, in the order of the queue. */
  readonly Records: readonly SqsRecord[];
}

/** The part of Lambda's context that is used. */
export interface LambdaContext {
  /** Returns the time until Lambda ends the function, in milliseconds. */
  getRemainingTimeInMillis(): number;
}

/** The answer to Lambda. It deletes every message that is not listed. */
export interface SqsBatchResponse {
  /** The messages that SQS must deliver again. */
  batchItemFailures: { itemIdentifier: string }[];
}

/**
 * Returns the records of an event.
 *
 * @throws {BabelQueueError} `invalid_option` for another event, so that Lambda deletes nothing.
 */
export function recordsOf(event: SqsEvent): readonly SqsRecord[] {
  const refuse = (why: string): never => {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot handle the event, which is not one of SQS: ${why}`,
    );
  };
  const { Records: records } = Object(event) as Partial<SqsEvent>;
  if (!Array.isArray(records)) refuse("it has no array 'Records'");
  for (const [index, record] of records!.entries()) {
    for (const name of ["messageId", "body", "eventSourceARN"]) {
      if (typeof Object(record)[name] !== "string") refuse(`Records[${index}] has no '${name}'`);
    }
  }
  return records!;
}

/** Returns the name of a record's queue, which ends its ARN. */
export function queueOf({ eventSourceARN }: SqsRecord): string {
  return eventSourceARN.slice(eventSourceARN.lastIndexOf(":") + 1);
}

/** Reads a record as the worker reads a received message. */
export function pushedOf(record: SqsRecord): PushedMessage {
  const attributes = Object.entries(record.messageAttributes ?? {})
    .map(([name, attribute]) => [name, { StringValue: attribute?.stringValue ?? undefined }]);
  const { body, headers, key, schemaVersion, counting } = toDelivery("", {
    MessageId: record.messageId,
    ReceiptHandle: record.receiptHandle,
    Body: record.body,
    Attributes: (record.attributes ?? {}) as Record<string, string>,
    MessageAttributes: Object.fromEntries(attributes),
  }, Infinity);
  return {
    body,
    headers,
    attempt: (counting.floor ?? 0) + 1,
    ...(typeof key === "string" && key !== "" && { key }),
    ...(typeof schemaVersion === "string" && schemaVersion !== "" && { schemaVersion }),
  };
}
