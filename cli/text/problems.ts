/**
 * Defines which queue statuses count as a problem, for the inspector, the commands and the metrics.
 *
 * @module
 */

import type { QueueStatus } from "@bq/core/operations";

/** Returns true if the status needs action (it has a `cure`) and is not intentional (`planned`). */
export function isProblem({ cure, planned }: QueueStatus): boolean {
  return cure !== undefined && !planned;
}
