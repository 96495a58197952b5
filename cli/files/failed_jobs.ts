/**
 * Recognises a dump of Laravel's `failed_jobs` table, in the formats that database tools write, so
 * that `bq import` can explain why it rejects the file.
 *
 * @module
 */

import type { FileValue } from "./json_values.ts";

/** How many values to inspect. A dump names its table after about 25 lines of preamble. */
const MAX_INSPECTED_VALUES = 50;
const MAX_INSPECTED_CHARS = 100_000;

/** Advice that `bq import` appends to its error if the file is such a dump. */
export const FAILED_JOBS_HINT: string =
  "the file seems to contain rows from Laravel's 'failed_jobs' table. " +
  "Export only the 'payload' column, one value per line";

/** Returns true if the first values of a file contain the table's name, its columns or a row. */
export async function holdsFailedJobs(values: AsyncIterable<FileValue>): Promise<boolean> {
  let count = 0;
  for await (const { text } of values) {
    const head = text.slice(0, MAX_INSPECTED_CHARS);
    // A message's own data may mention the table or its columns, so messages are ignored.
    const isMessage = /^\{.*"(?:job|urn|body)"\s*:/s.test(head);
    const hasColumnNames = /\bpayload\b/i.test(head) && /\b(?:exception|failed_at)\b/i.test(head);
    // A CSV or SQL row has no column names, but embeds a payload that starts with `{"uuid":`.
    const looksLikeRow = /^[^{].*\{[\\"]+uuid[\\"]+:/.test(head);
    if (!isMessage && (head.includes("failed_jobs") || hasColumnNames || looksLikeRow)) return true;
    count++;
    if (count === MAX_INSPECTED_VALUES) break;
  }
  return false;
}
