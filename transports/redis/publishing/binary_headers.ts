/**
 * Refuses a new message whose headers the `legacy` layout would lose. That layout stores the
 * headers and the body in one JSON value, which cannot hold a body that is not UTF-8.
 *
 * @module
 */

import { BabelQueueError, type Outgoing, purposeOf } from "@bq/core/transport";
import { isUtf8 } from "node:buffer";

/** Instrumentation adds these to every message, and the message means the same without them. */
const TRACING_HEADERS: readonly string[] = ["traceparent", "tracestate"];

/**
 * A redrive, a dead letter or an import is never refused, because that would strand a message that
 * already exists. It loses its headers, with a warning. A due timer was checked when it was stored.
 *
 * @throws {BabelQueueError} `unsupported` for a binary body with headers.
 */
export function refuseBinaryWithHeaders(queue: string, message: Outgoing): void {
  const { body, headers, canonical } = message;
  if (headers === undefined || canonical || purposeOf(queue, message) !== "new") return;
  const lostName = Object.keys(headers)
    .find((name) => headers[name] !== "" && !TRACING_HEADERS.includes(name.toLowerCase()));
  if (lostName === undefined || isUtf8(body)) return;
  throw new BabelQueueError(
    "unsupported",
    `Cannot publish to '${queue}': the header '${lostName}' would be lost, because Redis stores ` +
      "headers only with a UTF-8 body; encode the body as Base64, or send it without headers",
  );
}
