/**
 * Shortens and redacts the error texts that the companion stores for operator tools.
 *
 * @module
 */

import { describeCauses, messageOf, typeNameOf } from "../../../core/thrown.ts";
import { truncate } from "./worker_row.ts";

const MAX_ERROR_LENGTH = 300;
/** A longer chain keeps only its last causes, because the root cause is at the end. */
const MAX_CAUSES = 3;

/** Returns the start of an error's message, or its type name if the message is empty. */
export function errorText(error: unknown): string {
  return redactAndTruncate(messageOf(error) || typeNameOf(error));
}

/** Returns an error's causes, outermost first, or undefined if it has none. */
export function causeText(error: unknown): string | undefined {
  const causes: string[] = [];
  // Use the formatting callback of `describeCauses` only to collect each cause's description.
  describeCauses(error, (text) => {
    causes.push(redactAndTruncate(text));
    return text;
  });
  return causes.slice(-MAX_CAUSES).join("; ") || undefined;
}

/** Hides URL credentials first, because truncating could remove the `@` that identifies them. */
function redactAndTruncate(text: string): string {
  const hideCredentials = (url: string): string => url.replace(/^.*@/, "://***@");
  return truncate(text.replace(/:\/\/\S*/g, hideCredentials), MAX_ERROR_LENGTH);
}
