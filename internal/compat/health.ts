/**
 * Keeps the deprecated `held` property available in the client's health reports.
 *
 * @module
 */

/**
 * The deprecated property of a queue's health report.
 *
 * @internal
 */
export interface DeprecatedHealth {
  /**
   * The number of messages that the worker is delaying locally. The property is not enumerable, so
   * `JSON.stringify` omits it.
   *
   * @deprecated Use `delayedLocally`.
   */
  readonly held: number;
}

/** Adds `held` to a queue's health report in place, and returns the report. */
export function withDeprecatedHealth<Health extends { readonly delayedLocally: number }>(
  health: Health,
): Health & DeprecatedHealth {
  const descriptor = { value: health.delayedLocally };
  return Object.defineProperty(health, "held", descriptor) as Health & DeprecatedHealth;
}
