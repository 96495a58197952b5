/**
 * Types for the _envelope_, the JSON object that carries a message through the broker. Fields keep
 * the names that they have on the wire.
 *
 * @module
 */

/** A value that `JSON.parse` can return, or a `bigint` if exact integers were requested. */
export type JsonValue =
  | null
  | boolean
  | number
  | bigint
  | string
  | readonly JsonValue[]
  | { readonly [key: string]: JsonValue };

/** The payload of a message: a JSON object. */
export type JsonObject = { readonly [key: string]: JsonValue };

/** The `meta` field: written once by the producer, never changed afterwards. */
// Contract: C3, C5.
export interface EnvelopeMeta {
  /** The message's id, by default a UUID v4. Consumers use it to detect duplicates. */
  readonly id: string;
  /** The logical queue that the message was published to. */
  readonly queue: string;
  /** The language of the producer's SDK. This library writes `node`. */
  readonly lang: string;
  /** The version of the envelope format, currently 1. */
  readonly schema_version: number;
  /** When the message was published, in Unix milliseconds. */
  readonly created_at: number;
  /** Extension fields, such as `ext`. */
  readonly [extension: string]: unknown;
}

/** The `dead_letter` field of a dead letter, which describes the failure. */
// Contract: C101–C104.
export interface DeadLetter {
  /** Why it was dead-lettered: `failed`, `unknown_urn` or `poison`. Readers tolerate others. */
  readonly reason: string;
  /** The last error's message, or null. */
  readonly error: string | null;
  /** The name of the last error's type, or null. */
  readonly exception: string | null;
  /** When the message was dead-lettered, in Unix milliseconds. */
  readonly failed_at: number;
  /** The queue that the message came from. */
  readonly original_queue: string;
  /** The number of deliveries so far. */
  readonly attempts: number;
  /** The language of the SDK that dead-lettered the message. */
  readonly lang: string;
}

/** A message in its wire format. */
// Contract: C2, C5.
export interface Envelope {
  /** The URN, which names the message's type. Consumers route on it. */
  readonly job: string;
  /** The trace id, which is shared by every message that this message causes. */
  readonly trace_id: string;
  /** The application's payload, which is always a JSON object. */
  readonly data: JsonObject;
  /** Metadata that the producer wrote. */
  readonly meta: EnvelopeMeta;
  /** The number of earlier deliveries that failed or did not finish. It starts at 0. */
  readonly attempts: number;
  /** Present only on a dead letter. */
  readonly dead_letter?: DeadLetter;
  /** Unknown fields are preserved. */
  readonly [unknown: string]: unknown;
}

/** A received envelope that has not been validated: any field may be missing or of any type. */
export type IncomingEnvelope = { readonly [member: string]: unknown };

/** A problem that was tolerated while an envelope was read. */
// Contract: C25–C27, C32, C33.
export interface EnvelopeWarning {
  /**
   * - `forbiddenKey`: a forbidden field was removed.
   * - `urnAlias`: `urn` was removed, because the envelope also has a valid `job`.
   * - `jobIgnored`: `job` was ignored, because it is not a string.
   */
  readonly code: "forbiddenKey" | "urnAlias" | "jobIgnored";
  /** RFC 6901 pointer to the field. */
  readonly pointer: string;
  /** A one-sentence description, suitable for a log. */
  readonly message: string;
}
