/**
 * Names a _cause_, a folded error, in a filter. Filters end up in links and logs, and any error
 * may quote a secret, so a cause is named by its digest.
 *
 * @module
 */

import { encodeUtf8 } from "../../../core/text.ts";
import { digest } from "./message.ts";

/** Returns `#` and the cause's digest. */
export function digestOfCause(cause: string): string {
  return `#${digest([encodeUtf8(cause)])}`;
}

export function isCauseDigest(value: string): boolean {
  return /^#[0-9a-f]{16}$/.test(value);
}
