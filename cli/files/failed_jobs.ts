/**
 * Recognises an export of Laravel's table `failed_jobs`, in the forms that database tools write.
 *
 * @module
 */

import type { FileValue } from "./json_values.ts";

/** A dump names its table after about 25 lines of comments and settings. */
const MAX_VALUES = 50;
const MAX_LENGTH = 100_000;

/** Ends the refusal of such a file. */
export const FAILED_JOBS_HINT =
  "the file seems to hold rows of Laravel's 'failed_jobs': export only the column 'payload', one value a line";

/** Returns true when the first values of a file show the table's name or its columns. */
export async function holdsFailedJobs(values: AsyncIterable<FileValue>): Promise<boolean> {
  let count = 0;
  for await (const { text } of values) {
    const head = text.slice(0, MAX_LENGTH);
    // A message may hold any word.
    const isMessage = /^\{.*"(?:job|urn|body)"\s*:/s.test(head);
    const hasColumns = /\bpayload\b/i.test(head) && /\b(?:exception|failed_at)\b/i.test(head);
    // A row of CSV or SQL without the names of its columns.
    const hasPayload = /^[^{].*\{[\\"]+uuid[\\"]+:/.test(head);
    if (!isMessage && (head.includes("failed_jobs") || hasColumns || hasPayload)) return true;
    if (++count === MAX_VALUES) break;
  }
  return false;
}
