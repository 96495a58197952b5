/**
 * The texts of an error that the companion stores for the tools.
 *
 * @module
 */

import { causesOf, messageOf, typeNameOf } from "../../../core/thrown.ts";
import { cutText } from "./worker_row.ts";

/** The most characters of one error. */
const MAX_LENGTH = 300;
/** Of a longer chain only the last causes are kept, because the reason is at its end. */
const MAX_CAUSES = 3;

/** Returns the start of an error's message. */
export function errorText(error: unknown): string {
  return stored(messageOf(error) || typeNameOf(error));
}

/** Returns the causes of an error, the outermost first; undefined without one. */
export function causeText(error: unknown): string | undefined {
  const causes: string[] = [];
  causesOf(error, (text) => {
    causes.push(stored(text));
    return text;
  });
  return causes.slice(-MAX_CAUSES).join("; ") || undefined;
}

/** The login of a URL goes before the cut, which could remove the `@` by which a reader knows it. */
function stored(text: string): string {
  const hide = (url: string): string => url.replace(/^.*@/, "://***@");
  return cutText(text.replace(/:\/\/\S*/g, hide), MAX_LENGTH);
}
