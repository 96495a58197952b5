/**
 * Builds the message bodies that the transport suite publishes.
 *
 * @module
 */

/** The message type that the suite's handlers are registered for. */
export const URN = "urn:babel:suite:tested";

/** A value for the W3C `traceparent` header, whose name is valid on every broker. */
export const TRACEPARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

export function bytes(text: string): Uint8Array {
  return encoder.encode(text);
}

/** Decodes UTF-8. A byte order mark is kept, and an invalid byte becomes U+FFFD. */
export function text(body: Uint8Array): string {
  return decoder.decode(body);
}

export interface EnvelopeOverrides {
  readonly urn?: string;
  readonly id?: string;
  /** JSON text of `data`. */
  readonly data?: string;
  readonly attempts?: number;
  /** JSON text of additional top-level fields, each followed by a comma. */
  readonly extra?: string;
  /** The value of `meta.schema_version`. */
  readonly version?: number;
}

/**
 * Returns an envelope (the JSON body of a message) as another SDK would write it. It is built as
 * text so that it can contain JSON that `JSON.stringify` cannot produce, such as `1.0`.
 */
export function envelope(queue: string, parts: EnvelopeOverrides = {}): string {
  const { urn = URN, id = crypto.randomUUID(), data = "{}", attempts = 0, version = 1 } = parts;
  return `{"job":${JSON.stringify(urn)},"trace_id":"11111111-2222-4333-8444-555555555555",` +
    `"data":${data},"meta":{"id":${JSON.stringify(id)},"queue":${JSON.stringify(queue)},` +
    `"lang":"go","schema_version":${version},"created_at":1760000000123},${parts.extra ?? ""}` +
    `"attempts":${attempts}}`;
}
