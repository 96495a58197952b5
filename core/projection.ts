/**
 * Reads a body's _projection_: the envelope fields that a transport copies into the broker's native
 * metadata, such as headers or properties, when it publishes. Contract: G1, G4, G5.
 *
 * @module
 */

import { SCHEMA_VERSION } from "./contract.ts";
import { ownProperty } from "./fold.ts";
import { frameOfBytes } from "./routing_fields.ts";
import { validateBody } from "./reading.ts";
import { DEFAULT_LIMITS, findExceededLimit } from "./limits.ts";

/** The envelope fields that transports copy into native metadata. Absent fields are not copied. */
export interface Projection {
  /** The message's type, from `job` or its alias `urn`. */
  readonly urn: string;
  /** The trace id; null when it is absent or blank. */
  readonly traceId: string | null;
  /** `meta.id`; empty when it is absent. */
  readonly messageId: string;
  /** `meta.queue`; null when it is absent or blank. */
  readonly queue: string | null;
  /** `meta.lang`; empty when it is absent. */
  readonly lang: string;
  /** `meta.schema_version`; null when it is absent. */
  readonly schemaVersion: number | null;
  /** `meta.created_at` in Unix milliseconds; null when it is absent. */
  readonly createdAtMs: number | null;
  /** The number of earlier deliveries, from 0 to 2^53-1; 0 when the body has no count. */
  readonly attempts: number;
}

/**
 * Reads the fields that a transport copies into native metadata.
 *
 * @param body The body, exactly as it will be sent.
 * @param canonical True if this library encoded the body (`Outgoing.canonical`). `data` is then
 *   skipped, so the cost does not depend on its size.
 * @returns The fields, or null if the body cannot be decoded and must be sent without them. A body
 *   that exceeds the default limits is read only if it is laid out as this library's encoder writes
 *   it.
 */
export function projectionOf(body: Uint8Array, canonical: boolean = false): Projection | null {
  // A body that exceeds the limits is too costly to parse, but still gets here when its dead letter
  // is published. Read only its _frame_, the text before and after `data`, which needs no parsing.
  const mustNotParse = !canonical && findExceededLimit(body, DEFAULT_LIMITS) !== null;
  const frame = canonical || mustNotParse ? frameOfBytes(body) : null;
  if (frame !== null) {
    const { urn, traceId, messageId, metaQueue, lang, createdAt, attempts } = frame;
    return {
      urn,
      traceId,
      messageId,
      queue: metaQueue,
      lang,
      schemaVersion: SCHEMA_VERSION,
      createdAtMs: createdAt,
      attempts,
    };
  }
  if (mustNotParse) return null;
  const { status, meta, route: routingFields } = validateBody(body);
  if (status !== "ok") return null;
  const lang = ownProperty(meta, "lang");
  return {
    urn: routingFields.urn,
    traceId: routingFields.traceId,
    messageId: routingFields.messageId,
    queue: routingFields.metaQueue,
    lang: typeof lang === "string" ? lang : "",
    schemaVersion: toNumberOrNull(ownProperty(meta, "schema_version")),
    createdAtMs: toNumberOrNull(ownProperty(meta, "created_at")),
    attempts: routingFields.attempts ?? 0,
  };
}

function toNumberOrNull(value: unknown): number | null {
  return typeof value === "number" || typeof value === "bigint" ? Number(value) : null;
}
