/**
 * The version of a cancelable message, or of one start of a job. It travels in `meta`, because some brokers
 * have no headers.
 *
 * @module
 */

/** The extension member of `meta`. Contract: C31. */
export const VERSION_MEMBER = "bq_version";

/** Ends the version of a job. If `bq.cancel` could remove the retry of such a message, its job would never end. */
export const JOB_SUFFIX = "_job";

/** Returns the version in a `meta`: a number that grows with time, a hyphen, and a text that makes it unique. */
export function versionIn(meta: unknown): string | undefined {
  const version: unknown = Object(meta)[VERSION_MEMBER];
  return typeof version === "string" && /^\d{1,19}-\w{1,40}$/.test(version) ? version : undefined;
}

/** Returns the version in the `meta` of a cancelable message, and undefined for any other. */
export function cancelableVersionIn(meta: unknown): string | undefined {
  const version = versionIn(meta);
  return version?.endsWith(JOB_SUFFIX) ? undefined : version;
}
