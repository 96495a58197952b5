/**
 * Constants of the wire contract, the message format that all BabelQueue SDKs share.
 *
 * @module
 */

/** The version of the envelope format. It is independent of this library's version. */
// Contract: C11.
export const SCHEMA_VERSION = 1 as const;

/** The value that this library writes to `meta.lang` and `dead_letter.lang`, on every platform. */
// Contract: C7.
export const SOURCE_LANG = "node" as const;

/**
 * The member of `meta` that is true if JavaScript published a long `bigint` with the same digits as a
 * number. Contract: C51.
 */
export const BIGINT_MARK = "bq_bigint";

/** The member of `meta` that names the parts for which a parent job waits. Contract: C31. */
export const PARTS_MEMBER = "bq_parts";

/** The queue of a new message whose queue is missing or empty. Contract: C89, C94. */
export const DEFAULT_QUEUE = "default";

/** Maximum nesting depth of objects and arrays, with the envelope as level 1. Contract: C68. */
export const MAX_NESTING = 1000;

/**
 * Keys that must never be written to `meta`, in the order in which they are reported.
 * Contract: C20, C22.
 */
export const FORBIDDEN_META: readonly string[] = ["max_retries", "attempts", "source", "ts"];

/** Keys of `meta` that only the codec writes, so an extension cannot use them. Contract: C52. */
export const CORE_META: readonly string[] = [
  "id",
  "queue",
  "lang",
  "schema_version",
  "created_at",
];
