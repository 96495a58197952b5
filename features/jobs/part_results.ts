/**
 * Builds the statuses that `ctx.parts()` gives to a parent's handler. A part can be done although
 * its result is missing. A parent that reads `undefined` there would compute a wrong result, so
 * that read throws. A parent that only counts or logs its parts still runs.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import { type Part, statusesOf } from "./groups.ts";
import type { JobRecord } from "./record_format.ts";
import type { JobStatus } from "./types.ts";

export function statusesForParent(parts: readonly Part[], parent: JobRecord): JobStatus[] {
  return statusesOf(parts, parent).map((status, index) => {
    const reason = whyResultIsMissing(parts[index]!.record);
    if (reason === undefined) return status;
    const refuse = (): never => {
      throw new NonRetriableError(`Cannot read the result of part '${status.id}': ${reason}`);
    };
    // The getter is not enumerable, so that the status can still be copied and logged.
    return Object.defineProperty(status, "result", { get: refuse, enumerable: false });
  });
}

/** Does not quote the part's error, because erasing the part would not remove that copy. */
function whyResultIsMissing(record: JobRecord | undefined): string | undefined {
  if (record?.state !== "done" || record.result !== undefined) return undefined;
  if (record.resultError !== undefined) {
    return "it could not be stored, and the part's 'error' says why. Correct the part's handler " +
      "and publish the job again, or check 'error' before you read 'result'";
  }
  if (!record.wasSkipped) return undefined;
  return "its handler was skipped, normally as a duplicate. Let the idempotency 'key' return " +
    "ctx.messageId for parts, and publish the job again";
}
