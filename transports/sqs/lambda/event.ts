/**
 * Describes the event that Lambda passes to an SQS-triggered function, and converts its _records_
 * (messages). The types are structural, so they are compatible with `@types/aws-lambda`.
 *
 * @module
 */

import { BabelQueueError, type Delivery } from "@bq/core/transport";
import type { PushedMessage } from "@bq/core/webhook";
import type { Attribute, ReceivedMessage } from "../client.ts";
import { type SqsOutgoing, toDelivery } from "../message.ts";

/** One message of an {@linkcode SqsEvent}. */
export interface SqsRecord {
  /** The id that SQS assigned to the message. */
  readonly messageId: string;
  /** The receipt handle of this delivery. */
  readonly receiptHandle: string;
  /** The message body, which is normally a JSON envelope. */
  readonly body: string;
  /** The system attributes that SQS sets. */
  readonly attributes?: {
    readonly ApproximateReceiveCount?: string | undefined;
    readonly MessageGroupId?: string | undefined;
    readonly AWSTraceHeader?: string | undefined;
  };
  /** The attributes that the sender set. */
  readonly messageAttributes?: Readonly<
    Record<string, {
      readonly stringValue?: string | undefined;
      /** In base64. */
      readonly binaryValue?: string | undefined;
      readonly dataType?: string | undefined;
    }>
  >;
  /** The ARN of the message's queue. */
  readonly eventSourceARN: string;
}

/** The event in which Lambda passes the messages of a queue to a function. */
export interface SqsEvent {
  /** The messages, in queue order. */
  readonly Records: readonly SqsRecord[];
}

/** The part of Lambda's context that `sqsLambda` uses. */
export interface LambdaContext {
  /** Returns the time left until the function times out, in milliseconds. */
  getRemainingTimeInMillis(): number;
}

/** The partial batch response. Lambda deletes every message that is not listed. */
export interface SqsBatchResponse {
  /** The messages that SQS must deliver again. */
  batchItemFailures: { itemIdentifier: string }[];
}

/**
 * Validates an event and returns its records.
 *
 * @throws {BabelQueueError} `invalid_option` if it is not an SQS event, so Lambda deletes nothing.
 */
export function readRecords(event: SqsEvent): readonly SqsRecord[] {
  const refuse = (reason: string): never => {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot handle the event: it is not an SQS event (${reason})`,
    );
  };
  const { Records: records } = Object(event) as Partial<SqsEvent>;
  if (!Array.isArray(records)) refuse("'Records' is missing or is not an array");
  for (const [index, record] of records!.entries()) {
    for (const name of ["messageId", "body", "eventSourceARN"]) {
      if (typeof Object(record)[name] !== "string") refuse(`Records[${index}] has no '${name}'`);
    }
  }
  return records!;
}

export function parseQueueArn(arn: string): { queue: string; account: string | undefined } {
  const parts = arn.split(":");
  return { queue: parts.at(-1)!, account: /^\d{12}$/.exec(parts.at(-2) ?? "")?.[0] };
}

/** A record's SQS message and account, which the transport needs to publish its dead letter. */
type Origin = Pick<SqsOutgoing, "native" | "account">;

/** Returns the origin that {@linkcode toPushedMessage} attached to a delivery, if there is one. */
export function originOf(delivery: Delivery | undefined): Origin | undefined {
  return (delivery as { readonly lambda?: Origin } | undefined)?.lambda;
}

/** Converts a record to the form in which `ReceiveMessage` returns a message. */
export function toNativeMessage(record: SqsRecord): ReceivedMessage {
  return {
    MessageId: record.messageId,
    ReceiptHandle: record.receiptHandle,
    Body: record.body,
    Attributes: (record.attributes ?? {}) as Record<string, string>,
    MessageAttributes: toAttributes(record),
  };
}

/** Converts a record for `receiveMessages`, reading it just as a worker reads a polled message. */
export function toPushedMessage(record: SqsRecord): PushedMessage {
  const { queue, account } = parseQueueArn(record.eventSourceARN);
  const native = toNativeMessage(record);
  const lambda: Origin = { native, account };
  // `Infinity` is the end of the lease (the visibility timeout), which is not tracked on Lambda.
  const delivery = { ...toDelivery(queue, native, Infinity), lambda };
  const { body, headers, key, schemaVersion, counting } = delivery;
  return {
    body,
    headers,
    // `counting.floor` is the number of earlier receives.
    attempt: (counting.floor ?? 0) + 1,
    ...(typeof key === "string" && key !== "" && { key }),
    ...(typeof schemaVersion === "string" && schemaVersion !== "" && { schemaVersion }),
    from: delivery,
  };
}

function toAttributes({ messageAttributes }: SqsRecord): Record<string, Attribute> {
  return Object.fromEntries(
    Object.entries(messageAttributes ?? {}).map(([name, attribute]) => {
      // Lambda sets whichever of the two values is unused to null.
      const { stringValue, binaryValue, dataType } = attribute ?? {};
      const value: Attribute = typeof binaryValue === "string" && typeof stringValue !== "string"
        ? { DataType: dataType ?? "Binary", BinaryValue: decodeBase64(binaryValue) }
        : { DataType: dataType ?? "String", StringValue: stringValue ?? undefined };
      return [name, value];
    }),
  );
}

/** Returns no bytes for invalid base64. A dead letter then drops the attribute, with a warning. */
function decodeBase64(base64: string): Uint8Array {
  try {
    return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  } catch {
    return new Uint8Array();
  }
}
