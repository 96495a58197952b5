/**
 * Tells apart the _starts_ of an id that is published with `restart: "finished"`.
 *
 * They share `meta.id` and one record, so the message of each gets a version, which the record names. Idempotency
 * keys on that version, and so lets each start run. Any other message with the id, such as a late duplicate of an
 * earlier start, still reaches its handler, but leaves the record alone.
 *
 * @module
 */

import { JOB_SUFFIX, VERSION_MEMBER } from "../../internal/util/message_version.ts";
import type { Link } from "../companion/link.ts";
import { withMeta } from "../companion/timers/versions.ts";
import type { JobRecord } from "./record.ts";

/** Gives a new message the version of a start. It comes after the plugins, which may replace `meta`. */
export function newStart(
  body: Uint8Array,
  { writer }: Link,
): { body: Uint8Array; messageVersion: string } {
  const messageVersion = writer.nextVersion() + JOB_SUFFIX;
  return { body: withMeta(body, VERSION_MEMBER, messageVersion), messageVersion };
}

/** Returns true when a record names another message. It asks for the message's version only if the record has one. */
export function isOfOtherStart(
  record: JobRecord | undefined,
  message: { readonly messageVersion?: string | undefined },
): boolean {
  return record?.messageVersion !== undefined && record.messageVersion !== message.messageVersion;
}
