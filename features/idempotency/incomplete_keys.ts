/**
 * Recognizes an _incomplete_ idempotency key: one whose template printed a missing field or an
 * object, as in `order:undefined`, or an empty value, as in `order:null`. `identity.ts` decides
 * what such a key counts for.
 *
 * The same words can be part of a sentence in the payload, such as an error's message. They then
 * say nothing about the template, so no part is missing. A string without spaces is not excused,
 * because the publisher may have built `order:undefined` by the same mistake.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";

/** What a template makes of a missing field, and of an object. */
const MISSING_PART = /undefined|\[object /;
/** What it makes of an empty value. Only whole words count, and `_` separates words. */
const EMPTY_PART = /(?<![\p{L}\p{N}])(?:null|NaN|Invalid Date)(?![\p{L}\p{N}])/u;
/** Any white space but that inside `[object Object]` and `Invalid Date`. */
const SPACE_BETWEEN_WORDS = /(?<!\[object|Invalid(?= Date))\s/;

/** The kind of part that makes a key incomplete. */
export type Gap = "missing" | "empty";

/** Returns undefined for a complete key. A missing part takes precedence over an empty one. */
export function findGap(key: string, data: unknown): Gap | undefined {
  if (shows(MISSING_PART, key, data)) return "missing";
  // The publisher may have built the sentence by that mistake, as in "Invoice undefined". So the
  // key is treated like one with an empty part, which skips only an equal payload.
  return MISSING_PART.test(key) || shows(EMPTY_PART, key, data) ? "empty" : undefined;
}

function shows(part: RegExp, key: string, data: unknown): boolean {
  return part.test(key) && part.test(withoutPayloadText(part, key, data));
}

/** Removes the payload's sentences that contain `part`, also in their JSON form. */
function withoutPayloadText(part: RegExp, key: string, data: unknown): string {
  const texts = stringsIn(data)
    .filter((text) => part.test(text) && SPACE_BETWEEN_WORDS.test(text))
    .flatMap((text) => [text, JSON.stringify(text).slice(1, -1)]);
  // One string may contain another, so remove the longest first.
  const longestFirst = [...new Set(texts)].sort((a, b) => b.length - a.length);
  return longestFirst.reduce((rest, text) => rest.replaceAll(text, " "), key);
}

/** Returns the strings of a payload. If middleware has added a cycle, some may be missing. */
function stringsIn(data: unknown): string[] {
  const strings: string[] = [];
  const collect = (_name: string, value: unknown): unknown => {
    if (typeof value === "string") strings.push(value);
    // Only objects need a visit. Leaving out the rest also keeps a BigInt from throwing.
    return typeof value === "object" ? value : undefined;
  };
  // `JSON.stringify` only serves to walk the payload, so its result is not used.
  orUndefined(() => JSON.stringify(data, collect));
  return strings;
}
