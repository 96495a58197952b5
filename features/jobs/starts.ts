/**
 * Tells apart the _starts_ of a job: the successive publishes of one id with `restart: "finished"`.
 *
 * All starts share `meta.id` and one status record. So each start's message gets a unique version,
 * and the record stores the current version. The idempotency plugin includes the version in its
 * key, which lets every start run. Any other message with the id, such as a late duplicate of an
 * earlier start, still reaches its handler, but does not change the record.
 *
 * A redrive therefore runs every failed message with the id. `bq jobs retry` runs only the latest.
 *
 * @module
 */

import { JOB_SUFFIX, VERSION_MEMBER } from "../../internal/util/message_version.ts";
import type { Link } from "../companion/link.ts";
import { withMeta } from "../companion/timers/with_meta.ts";

/** Adds a new version to an encoded message. It runs after plugins, which may replace `meta`. */
export function addMessageVersion(
  body: Uint8Array,
  { writer }: Link,
): { body: Uint8Array; messageVersion: string } {
  const messageVersion = writer.nextVersion() + JOB_SUFFIX;
  return { body: withMeta(body, VERSION_MEMBER, messageVersion), messageVersion };
}
