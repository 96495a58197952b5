/**
 * Reads a message's _version_, which tells apart publishes of the same id: those of a cancelable
 * message, or the starts of a restarted job. It travels in the envelope's `meta`, because some
 * brokers have no headers.
 *
 * @module
 */

/** The version's key in `meta`. Unknown members survive retries and dead letters. Contract: C31. */
export const VERSION_MEMBER = "bq_version";

/**
 * Marks a job's version, so that its message does not count as cancelable. If `bq.cancel` could
 * remove the retry of such a message, the job would never finish.
 */
export const JOB_SUFFIX = "_job";

/** Returns the version in `meta`, if valid: `<number that grows with time>-<unique text>`. */
export function versionIn(meta: unknown): string | undefined {
  const version: unknown = Object(meta)[VERSION_MEMBER];
  return typeof version === "string" && /^\d{1,19}-\w{1,40}$/.test(version) ? version : undefined;
}

/** Returns the version in `meta` if the message is cancelable, and `undefined` otherwise. */
export function cancelableVersionIn(meta: unknown): string | undefined {
  const version = versionIn(meta);
  return version?.endsWith(JOB_SUFFIX) ? undefined : version;
}
