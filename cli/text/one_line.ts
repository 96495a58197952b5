/**
 * Fits an error's text on one line, for the terminal's tables, plans and summaries. `Output` would
 * otherwise escape each line break as `\n`.
 *
 * @module
 */

import { withoutFrames } from "@bq/core/operations";

/** Removes the stack frames and joins the remaining lines, with a `|` before each cause. */
export function oneLineError(error: string): string {
  return withoutFrames(error).split("\n")
    .map((line) => line.trim())
    .filter((line) => line !== "")
    .map((line, index) => index > 0 && line.startsWith("Caused by: ") ? `| ${line}` : line)
    .join(" ");
}
