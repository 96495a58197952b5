/**
 * Converts messages to the two requests of the REST interface: Send Message and Send Message Batch.
 * All functions are pure. Contract: A1, A3, A5.
 *
 * @module
 */

import { unicodeEscape } from "@bq/core/transport";
import type { NativeMessage } from "../client.ts";

/** The limit of the standard tier. The REST interface does not announce a larger one. */
const MAX_BATCH_BYTES = 262_144;
const MAX_BATCH_MESSAGES = 100;
/** Properties that survive as HTTP headers: `fetch` changes the case of a name, and HTTP owns many names. */
const HEADER_NAME = /^(bq-[a-z-]+|traceparent|tracestate)$/;
/** Printable ASCII without a quote or a backslash. */
const HEADER_VALUE = /^[ !#-[\]-~]*$/;

/** One HTTP request. */
export interface SendRequest {
  /** Number of messages in it. */
  readonly count: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array<ArrayBuffer> | string;
}

/**
 * Makes the request for the message at `start`, and for following messages with the same key that fit.
 *
 * @param batches False after the entity refused a batch.
 * @throws {Error} the error at `start`, or when neither request can carry the message.
 */
export function nextRequest(
  messages: readonly (NativeMessage | Error)[],
  start: number,
  batches: boolean,
): SendRequest {
  const first = messages[start]!;
  if (first instanceof Error) throw first;
  const entries: string[] = [];
  let bytes = 1;
  for (const message of messages.slice(start, start + (batches ? MAX_BATCH_MESSAGES : 1))) {
    if (message instanceof Error || message.partitionKey !== first.partitionKey) break;
    const entry = batchEntry(message);
    bytes += new TextEncoder().encode(entry).length + 1;
    if (entry === undefined || (entries.length > 0 && bytes > MAX_BATCH_BYTES)) break;
    entries.push(entry);
  }
  const single = entries.length > 1 ? undefined : singleRequest(first);
  if (single !== undefined) return single;
  if (entries.length === 0) {
    throw new Error("the REST interface cannot carry these headers with a body that is not UTF-8");
  }
  const headers = { "content-type": "application/vnd.microsoft.servicebus.json" };
  return { count: entries.length, headers, body: `[${entries.join(",")}]` };
}

/** Each custom property is an HTTP header. A string has quotes; an integer has none. */
function singleRequest(message: NativeMessage): SendRequest | undefined {
  const headers: Record<string, string> = {
    "content-type": "application/json",
    brokerproperties: JSON.stringify(brokerProperties(message))
      .replace(/[^ -~]/g, unicodeEscape),
  };
  for (const [name, value] of Object.entries(message.applicationProperties ?? {})) {
    if (!HEADER_NAME.test(name) || !HEADER_VALUE.test(String(value))) return undefined;
    headers[name] = JSON.stringify(value);
  }
  return { count: 1, headers, body: message.body as Uint8Array<ArrayBuffer> };
}

/** The body of an entry is a JSON string, so it must be UTF-8. */
function batchEntry(message: NativeMessage): string | undefined {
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
  const due = message.scheduledEnqueueTimeUtc;
  return {
    Label: message.subject,
    CorrelationId: message.correlationId,
    MessageId: message.messageId,
    SessionId: message.sessionId,
    PartitionKey: message.partitionKey,
    // An HTTP date has whole seconds. It is rounded up, so that no message is early.
    ScheduledEnqueueTimeUtc: due && new Date(due.getTime() + 999).toUTCString(),
  };
}
