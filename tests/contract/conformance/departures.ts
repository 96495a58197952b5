/**
 * Names the cases of the public suite that this library fails on purpose. The results file still
 * lists them as `fail`. Contract: T7.
 *
 * @module
 */

import { failuresOf, type SectionOutcome } from "./run.ts";

/** The section that contains every departure. */
export const DEPARTING_SECTION = "redis_layout";

/**
 * The ids of the failing cases. On the Redis layout `legacy`, the contract delays a retry by
 * renewing its reservation, whereas this library waits in the worker and then requeues it (R74).
 */
export const DEPARTURES: readonly string[] = [
  "legacy_retry_delay/retry-below-cap-rearms-with-the-lease",
  "legacy_retry_delay/retry-lease-deadline-uses-the-floor-of-now",
  "legacy_retry_delay/retry-backoff-wins-over-the-lease",
  "legacy_retry_delay/retry-release-delay-wins-over-backoff-and-lease",
  "legacy_retry_delay/retry-zero-release-delay-falls-through-to-backoff",
  "legacy_retry_delay/retry-zero-backoff-falls-through-to-the-lease",
  "legacy_retry_delay/retry-backoff-wins-over-a-zero-lease",
  "legacy_retry_delay/retry-backoff-wins-over-a-null-lease",
  "legacy_retry_delay/retry-release-delay-wins-over-a-zero-lease",
  "legacy_retry_delay/retry-zero-lease-without-delay-releases-at-once-counted",
  "legacy_retry_delay/retry-unknown-urn-fail-below-cap-is-rearmed",
];

/** Returns one line for each section problem, and for each failed case that is not a departure. */
export function unexpectedFailuresOf(sections: readonly SectionOutcome[]): readonly string[] {
  return failuresOf(
    sections.map((section) =>
      section.name === DEPARTING_SECTION
        ? { ...section, outcomes: section.outcomes.filter(({ id }) => !DEPARTURES.includes(id)) }
        : section
    ),
  );
}
