/**
 * Reads a message's _version_, which distinguishes messages that share an id. An id is reused when
 * a cancelable message is published again or a job is restarted. The version travels in the
 * envelope's `meta`, because some brokers have no headers.
 *
 * @module
 */

/** The version's key. Extra keys in `meta` survive retries and dead letters. Contract: C31. */
export const VERSION_MEMBER = "bq_version";

/**
 * Ends the version of a job's message, so that the message does not count as cancelable. If
 * `bq.cancel` could remove the retry of such a message, the job would never finish.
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
