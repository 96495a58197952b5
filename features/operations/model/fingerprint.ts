/**
 * Names a _cause_, a folded error, in a filter. Filters end up in links and logs, so a cause that
 * may quote a secret is named by its digest. A wildcard in place of the secret could widen a drop.
 *
 * @module
 */

import { encodeUtf8 } from "../../../core/text.ts";
import { digest } from "./message.ts";

/**
 * A login, which folding may have cut off or taken for an email address, or a value whose name is a
 * secret's or was folded. This must cover all that `cli/text/secrets.ts` redacts. A needless match
 * only costs readability.
 */
const MAY_QUOTE_SECRET = new RegExp(
  [
    /:\S*(?:@|<email>)|:\/\/\S*:\S+…$|<id>=/,
    /(?:(?:pass|pwd|secret|token|key|sig)\w*=|authorization[\\"'\]\s]*[:=])/,
    /(?:pass|pwd|secret|token|key)\w*[\\"'\]\s]*[:=]>?\s*\S*(?:["'`\d]|<id>|<n>)/,
    /<id>[\\"'\]\s]*[:=]>?\s*b?\\*["'`]/,
  ].map(({ source }) => source).join("|"),
  "i",
);

/** Returns the value of a `fingerprint=` term that selects exactly this cause. */
export function fingerprintOf(cause: string): string {
  return MAY_QUOTE_SECRET.test(cause) ? digestOfCause(cause) : cause;
}

/** Returns `#` and the cause's digest. */
export function digestOfCause(cause: string): string {
  return `#${digest([encodeUtf8(cause)])}`;
}

/** Returns true if a term's value has the form of a digest. */
export function isCauseDigest(value: string): boolean {
  return /^#[0-9a-f]{16}$/.test(value);
}
