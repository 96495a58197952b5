/**
 * Guards the results that `ctx.parts()` gives to a parent's handler. A part can be done although
 * its result is missing. A parent that reads `undefined` there would compute a wrong result, so
 * that read throws. A parent that only counts or logs its parts still runs.
 *
 * @module
 */

import { DecryptError, NonRetriableError } from "../../core/errors.ts";
import type { Part } from "./groups.ts";
import { hasLockedResult } from "./opening.ts";
import type { JobRecord } from "./record_format.ts";
import type { JobStatus } from "./types.ts";

/** @param statuses The statuses of `parts`, already decrypted. */
export function guardResults(statuses: JobStatus[], parts: readonly Part[]): JobStatus[] {
  return statuses.map((status, index) => {
    const createError = errorOfMissingResult(status, parts[index]!.record);
    if (createError === undefined) return status;
    const refuse = (): never => {
      throw createError();
    };
    // A parent may skip the parts that have an `error`, but must not skip a result that exists.
    const { error: _error, ...withoutError } = status;
    const shown = hasLockedResult(status) ? withoutError : status;
    // The getter is not enumerable, so that the status can still be copied and logged.
    return Object.defineProperty(shown, "result", { get: refuse, enumerable: false });
  });
}

/** The errors do not quote the part's own, because erasing the part would not remove that copy. */
function errorOfMissingResult(
  status: JobStatus,
  record: JobRecord | undefined,
): (() => Error) | undefined {
  if (record?.state !== "done" || status.result !== undefined) return undefined;
  const prefix = `Cannot read the result of part '${status.id}'`;
  // This error is retriable, because another worker may have the key.
  if (hasLockedResult(status)) {
    return () =>
      new DecryptError(
        `${prefix}: it is encrypted, and this worker cannot decrypt it. Add gdpr() with the key ` +
          "of the part's worker",
      );
  }
  if (record.resultError !== undefined) {
    return () =>
      new NonRetriableError(
        `${prefix}: it could not be stored, and the part's 'error' says why. Correct the part's ` +
          "handler and publish the job again, or check 'error' before you read 'result'",
      );
  }
  if (!record.wasSkipped) return undefined;
  return () =>
    new NonRetriableError(
      `${prefix}: its handler was skipped as a duplicate. Let the idempotency 'key' ` +
        "return ctx.messageId for parts, and publish the job again",
    );
}
