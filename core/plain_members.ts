/**
 * A fast path of `reading.ts` for _plain_ envelopes: each top-level field appears once and is
 * written in the contract's compact form. The fields may be in any order, and the envelope may have
 * `meta.ext` or `dead_letter`.
 *
 * Each field is matched by a regular expression, which also proves that it has the required type.
 * So only `data` has to be parsed. Contract: C46, C65.
 *
 * @module
 */

import { isBlank } from "./blank.ts";
import type { Cut } from "./cut.ts";
import type { RoutingFields } from "./routing_fields.ts";

/** Builds one sticky pattern per top-level field. The first five fields are required. */
function buildFieldPatterns(): RegExp[] {
  // Any character that needs no escape: not a quote, a backslash or a control character.
  const literalChar = "[ !#-[\\]-\\uffff]";
  const plainString = `"${literalChar}*"`;
  const nonBlankString = `"(?![ "])${literalChar}*"`;
  const anyString = `"(?:${literalChar}|\\\\["\\\\/bfnrt]|\\\\u[0-9a-fA-F]{4})*"`;
  // An integer of up to 15 digits is always below 2^53.
  const safeUint = "(?:0|[1-9][0-9]{0,14})";
  const scalar = `${anyString}|-?${safeUint}|true|false|null`;
  // A scalar, or objects nested up to `maxDepth` levels. Arrays and fractions do not match.
  const nestedValue = (maxDepth: number): string =>
    maxDepth === 0
      ? `(?:${scalar})`
      : `(?:${scalar}|\\{(?:${anyString}:${nestedValue(maxDepth - 1)}(?:,(?=")|(?=\\})))*\\})`;
  return [
    `"job":${nonBlankString}`,
    `"trace_id":${nonBlankString}`,
    '"data":null',
    `"meta":\\{"id":${plainString},"queue":${plainString},"lang":${plainString},"schema_version":1,` +
    `"created_at":${safeUint}(?:,"ext":${nestedValue(3)})?\\}`,
    `"attempts":${safeUint}`,
    `"dead_letter":\\{"reason":${anyString},"error":(?:${anyString}|null),"exception":(?:${anyString}|null),` +
    `"failed_at":${safeUint},"original_queue":${anyString},"attempts":${safeUint},"lang":${anyString}\\}`,
  ].map((source) => new RegExp(source, "y"));
}

const FIELD_PATTERNS = /* @__PURE__ */ buildFieldPatterns();
/** Indexes into `FIELD_PATTERNS`. Each is also the field's bit position in a mask of fields. */
const [JOB, TRACE_ID, DATA, META, ATTEMPTS] = [0, 1, 2, 3, 4];
const REQUIRED_MASK = 0b11111;
/**
 * The second letters of `job`, `trace_id`, `data`, `meta` and `attempts`, so that a letter's index
 * selects the field's pattern. `dead_letter` shares its `e` with `meta` and is tested separately.
 */
const SECOND_LETTERS = "oraet";
const DEAD_LETTER = 5;

/** The fields of a plain envelope that a worker needs in order to route it. */
export interface PlainMembers extends RoutingFields {
  readonly attempts: number;
  /** The envelope's _skeleton_: its text with `null` in place of `data`. */
  readonly around: string;
}

/** Reads a plain envelope, given the position of its `data`. Returns null for any other body. */
export function readPlainMembers(text: string, { dataStart, dataTail }: Cut): PlainMembers | null {
  const skeleton = `${text.slice(0, dataStart)}null${text.slice(text.length - dataTail)}`;
  let [urn, traceId, idStart, attempts, seenMask, pos] = ["", "", 0, 0, 0, 0];
  // Each iteration matches the field after `pos`, which is at the opening brace or a comma. The
  // value of `data` must be the `null` inserted above, or its position was guessed wrongly.
  do {
    const start = pos + 1;
    const field = skeleton.startsWith("de", start + 1)
      ? DEAD_LETTER
      : SECOND_LETTERS.indexOf(skeleton.charAt(start + 2));
    const pattern = FIELD_PATTERNS[field];
    if (pattern === undefined || seenMask & (1 << field)) return null;
    pattern.lastIndex = start;
    if (!pattern.test(skeleton)) return null;
    seenMask |= 1 << field;
    pos = pattern.lastIndex;
    if (field === JOB) urn = skeleton.slice(start + '"job":"'.length, pos - 1);
    else if (field === TRACE_ID) traceId = skeleton.slice(start + '"trace_id":"'.length, pos - 1);
    else if (field === META) idStart = start + '"meta":{"id":"'.length;
    else if (field === ATTEMPTS) {
      attempts = Number(skeleton.slice(start + '"attempts":'.length, pos));
    } else if (field === DATA && pos !== dataStart + "null".length) return null;
  } while (skeleton[pos] === ",");
  const isComplete = skeleton[0] === "{" && skeleton[pos] === "}" && pos === skeleton.length - 1;
  if (!isComplete || (seenMask & REQUIRED_MASK) !== REQUIRED_MASK) return null;
  const idEnd = skeleton.indexOf('"', idStart);
  const queueStart = idEnd + '","queue":"'.length;
  const queue = skeleton.slice(queueStart, skeleton.indexOf('"', queueStart));
  const messageId = skeleton.slice(idStart, idEnd);
  return {
    urn,
    traceId,
    messageId,
    metaQueue: isBlank(queue) ? null : queue,
    attempts,
    around: skeleton,
  };
}
