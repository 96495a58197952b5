/**
 * Sets a member of `meta` in a body that this library has just encoded, by editing its text.
 *
 * @module
 */

import { decodeUtf8Lossy, encodeUtf8 } from "../../../core/text.ts";
import { orUndefined } from "../../../core/thrown.ts";

/** How every newly encoded body ends, after the last member of `meta`. */
const NEW_BODY_TAIL = '},"attempts":0}';

/**
 * Sets a member of `meta` in a newly encoded body, by editing its text. An existing value is
 * removed first, because a handler may have passed its own message's `meta` on.
 */
export function withMeta(body: Uint8Array, name: string, value: string | number): Uint8Array {
  const head = withoutMeta(decodeUtf8Lossy(body).slice(0, -NEW_BODY_TAIL.length), name);
  return encodeUtf8(`${head},"${name}":${JSON.stringify(value)}${NEW_BODY_TAIL}`);
}

/**
 * Removes a member from `meta`. `head` is a body cut off before the brace that closes `meta`. The
 * name may also occur in `data` or a nested object, so a match counts only if the text after it
 * parses as the remaining members of one object.
 */
function withoutMeta(head: string, name: string): string {
  for (const { 0: field, index } of head.matchAll(new RegExp(`,"${name}":("[\\w-]*"|\\d+)`, "g"))) {
    const tail = head.slice(index + field.length);
    if (orUndefined(() => JSON.parse(`{"":0${tail}}`))) return head.slice(0, index) + tail;
  }
  return head;
}
