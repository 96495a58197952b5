/**
 * Builds the HTTP requests for the two ways to publish through the Service Bus REST API:
 *
 * - Send Message carries one body of any bytes, but only properties that fit into HTTP headers.
 * - Send Message Batch is JSON. It carries any properties, but only UTF-8 bodies.
 *
 * Both requests carry the native message fields that the BabelQueue wire contract requires, such as
 * the label and the correlation id. A message that is sent in a batch may arrive without a content
 * type, which workers do not need. All functions are pure. Contract: A1, A3, A5.
 *
 * @module
 */

import { unicodeEscape } from "@bq/core/transport";
import type { NativeMessage } from "../client.ts";

/** The limit of the standard tier. The REST API does not report whether more is allowed. */
const MAX_BATCH_BYTES = 262_144;
const MAX_BATCH_MESSAGES = 100;
/** Property names that are safe as headers: `fetch` changes case, and HTTP reserves many names. */
const SAFE_HEADER_NAME = /^(bq-[a-z-]+|traceparent|tracestate)$/;
/** Printable ASCII without a quote or a backslash. */
const SAFE_HEADER_VALUE = /^[ !#-[\]-~]*$/;

export interface SendRequest {
  readonly count: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array<ArrayBuffer> | string;
}

/**
 * Builds one request for `messages[start]` and the messages after it, while they share its
 * partition key and fit. A lone message uses Send Message if it can, or else a batch of one.
 *
 * @param messages The messages, with an `Error` in place of any that could not be converted.
 * @param mayBatch False once the service has refused a batch.
 * @throws {Error} if `messages[start]` is an error, or if neither kind of request can carry it.
 */
export function nextRequest(
  messages: readonly (NativeMessage | Error)[],
  start: number,
  mayBatch: boolean,
): SendRequest {
  const first = messages[start]!;
  if (first instanceof Error) throw first;
  const entries: string[] = [];
  // The size of the JSON array: its opening bracket, and each entry with a comma or bracket.
  let batchBytes = 1;
  for (const message of messages.slice(start, start + (mayBatch ? MAX_BATCH_MESSAGES : 1))) {
    if (message instanceof Error || message.partitionKey !== first.partitionKey) break;
    const entry = serializeBatchEntry(message);
    batchBytes += new TextEncoder().encode(entry).length + 1;
    if (entry === undefined || (entries.length > 0 && batchBytes > MAX_BATCH_BYTES)) break;
    entries.push(entry);
  }
  const singleRequest = entries.length > 1 ? undefined : buildSingleRequest(first);
  if (singleRequest !== undefined) return singleRequest;
  if (entries.length === 0) {
    throw new Error("the REST interface cannot carry these headers with a body that is not UTF-8");
  }
  const headers = { "content-type": "application/vnd.microsoft.servicebus.json" };
  return { count: entries.length, headers, body: `[${entries.join(",")}]` };
}

/** Builds a Send Message request, or returns undefined if a property cannot be an HTTP header. */
function buildSingleRequest(message: NativeMessage): SendRequest | undefined {
  const headers: Record<string, string> = {
    "content-type": "application/json",
    // The JSON goes into an HTTP header, so everything but printable ASCII is escaped.
    brokerproperties: JSON.stringify(brokerProperties(message))
      .replace(/[^ -~]/g, unicodeEscape),
  };
  for (const [name, value] of Object.entries(message.applicationProperties ?? {})) {
    if (!SAFE_HEADER_NAME.test(name) || !SAFE_HEADER_VALUE.test(String(value))) return undefined;
    // The API expects quotes around a string, and none around an integer.
    headers[name] = JSON.stringify(value);
  }
  return { count: 1, headers, body: message.body as Uint8Array<ArrayBuffer> };
}

/** Serializes one entry of a batch. Returns undefined if that fails, as for a non-UTF-8 body. */
function serializeBatchEntry(message: NativeMessage): string | undefined {
  try {
    return JSON.stringify({
      Body: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(message.body),
      BrokerProperties: { ...brokerProperties(message), ContentType: message.contentType },
      UserProperties: message.applicationProperties,
    });
  } catch {
    return undefined;
  }
}

function brokerProperties(message: NativeMessage): object {
  const dueDate = message.scheduledEnqueueTimeUtc;
  return {
    Label: message.subject,
    CorrelationId: message.correlationId,
    MessageId: message.messageId,
    SessionId: message.sessionId,
    PartitionKey: message.partitionKey,
    // An HTTP date has whole seconds. Round up, so that no message is delivered early.
    ScheduledEnqueueTimeUtc: dueDate && new Date(dueDate.getTime() + 999).toUTCString(),
  };
}
