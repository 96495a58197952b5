/**
 * What the pages, the commands and the metrics take for a problem.
 *
 * @module
 */

import type { QueueStatus } from "@bq/core/operations";

/** Returns true for a status that needs an operator, and that nobody has planned. */
export function isProblem({ cure, planned }: QueueStatus): boolean {
  return cure !== undefined && !planned;
}
