/**
 * Rewrites a received body so that it can be published again, as a retry, a dead letter or a
 * redrive. The wire contract allows only a few fields to change, and parsing and reserializing the
 * JSON could alter others. So this module edits the text, and copies the remaining fields verbatim.
 *
 * A _canonical_ body is laid out exactly as the encoder writes it, and ends with `"attempts":N}`.
 * Only its _tail_, from the _count_ `N` onwards, is replaced. Any other body is scanned, and then
 * reassembled from its edited and untouched members (key-value pairs). Contract: C55–C63.
 * Every edit also removes the _forbidden_ fields: `timestamp`, and the keys in `FORBIDDEN_META`.
 * An edit may change the whitespace between tokens.
 *
 * @module
 */

import { isBytes } from "./bytes.ts";
import { clampAttempts } from "./attempts.ts";
import { FORBIDDEN_META } from "./contract.ts";
import type { DeadLetter, IncomingEnvelope } from "./envelope.ts";
import { BabelQueueError } from "./errors.ts";
import { isNonBlankString, isObject } from "./fold.ts";
import { lastMember, metaSpan, readStringField, scanLayout } from "./layout.ts";
import type { Member, ObjectSpan } from "./scan.ts";
import { decodeUtf8, encodeUtf8, textOf } from "./text.ts";

/**
 * The changes to make to a body.
 */
export interface Edit {
  /**
   * The new value of `attempts`. If omitted, the count is unchanged.
   *
   * @default {undefined}
   */
  readonly attempts?: number;
  /**
   * The new `dead_letter` block, or null to remove it. If omitted, an existing block is kept.
   *
   * @default {undefined}
   */
  readonly deadLetter?: DeadLetter | null;
  /**
   * The value of `canonical` from this body's validation. True avoids a second scan of `data`. If
   * it is true by mistake, forbidden fields are left in the body.
   *
   * @default {false}
   */
  readonly canonical?: boolean;
}

/**
 * Applies an edit to a body, and preserves its other fields byte for byte. It also renames the
 * alias `urn` to `job`, removes forbidden fields, and trims the whitespace around the object. If a
 * field is repeated, its last occurrence is edited.
 *
 * @param body The body, exactly as it was received.
 * @param edit The new `attempts` or `dead_letter`.
 * @returns A new array. `body` is not modified.
 * @throws {BabelQueueError} `invalid_envelope` if the body is not a single JSON object.
 */
// Contract: C56, C60, C61, C65.
export function reemit(body: Uint8Array, edit: Edit): Uint8Array<ArrayBuffer> {
  const countStart = edit.canonical === true ? findCountInBytes(body) : 0;
  if (countStart > 0) return replaceTail(body, countStart, edit);
  return encodeUtf8(editText(textOf(body), edit));
}

/**
 * Like {@linkcode reemit}, for a body that is a string: applies an edit, renames the alias `urn` to
 * `job`, removes forbidden fields, and preserves the rest of the text.
 *
 * @throws {BabelQueueError} `invalid_envelope` if the body is not a single JSON object.
 */
export function reemitText(body: string, edit: Edit): string {
  const countStart = edit.canonical === true ? findCountInText(body) : 0;
  if (countStart === 0) return editText(textOf(body), edit);
  return body.slice(0, countStart) + buildTail(edit, () => body.slice(countStart, -1));
}

/**
 * Prepares a dead letter to be published again: removes `dead_letter` and sets `attempts` to 0.
 * Bytes and strings are edited as text, without reserializing the payload. An object is copied.
 *
 * @param record The dead letter.
 * @returns The reset message, as the same type as `record`.
 * @throws {BabelQueueError} `invalid_envelope` if `record` is not a single JSON object.
 *
 * @example Reset a record
 * ```ts
 * import { resetForRedrive } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * const record = '{"job":"u","attempts":3,"dead_letter":{"reason":"failed"}}';
 * assert.equal(resetForRedrive(record), '{"job":"u","attempts":0}');
 * ```
 */
// Contract: C186, C189, C190.
export function resetForRedrive(record: Uint8Array): Uint8Array<ArrayBuffer>;
/** Resets a dead letter that is a string. */
export function resetForRedrive(record: string): string;
/** Resets a dead letter that is an envelope object. */
export function resetForRedrive<E extends IncomingEnvelope>(record: E): Omit<E, "dead_letter">;
export function resetForRedrive(
  record: Uint8Array | string | IncomingEnvelope,
): Uint8Array | string | IncomingEnvelope {
  const edit: Edit = { attempts: 0, deadLetter: null };
  if (typeof record === "string") return reemitText(record, edit);
  if (isBytes(record)) return reemit(record, edit);
  if (!isObject(record)) {
    throw new BabelQueueError(
      "invalid_envelope",
      "Cannot reset a dead letter: it must be bytes, a string or an envelope object",
    );
  }
  const { dead_letter: _, ...otherFields } = record;
  return { ...otherFields, attempts: 0 };
}

/**
 * Resets a valid envelope like {@linkcode resetForRedrive}, and moves `meta` and `attempts` to its
 * end, where the encoder writes them. Another SDK may have written them anywhere.
 *
 * @param traceId Replaces the body's `trace_id`, if given.
 */
export function resetWithMetaLast(body: Uint8Array, traceId?: string): Uint8Array {
  const text = editText(textOf(body), { deadLetter: null });
  const layout = scanValidObject(text);
  const isMoved = (name: string): boolean =>
    name === "meta" || name === "attempts" || (name === "trace_id" && traceId !== undefined);
  return encodeUtf8(rebuildObject(text, layout, {
    change: ({ name }) => isMoved(name) ? null : undefined,
    last: [
      traceId && `"trace_id":${JSON.stringify(traceId)}`,
      `"meta":${sliceValue(text, lastMember(layout, "meta")!)}`,
      '"attempts":0',
    ],
  }));
}

const ATTEMPTS_PREFIX = '},"attempts":';
const MINUS = 0x2d;
const CLOSE_OBJECT = 0x7d;

/** Returns the index of `N` if the body ends with `},"attempts":N}`, and otherwise 0. */
function findCountInBytes(body: Uint8Array): number {
  let start = body.length - 1;
  if (body[start] !== CLOSE_OBJECT) return 0;
  while (isDigitOrMinus(body[start - 1])) start--;
  const prefixStart = start - ATTEMPTS_PREFIX.length;
  for (let offset = ATTEMPTS_PREFIX.length - 1; offset >= 0; offset--) {
    if (body[prefixStart + offset] !== ATTEMPTS_PREFIX.charCodeAt(offset)) return 0;
  }
  return start;
}

function findCountInText(body: string): number {
  let start = body.length - 1;
  if (body.charCodeAt(start) !== CLOSE_OBJECT) return 0;
  while (isDigitOrMinus(body.charCodeAt(start - 1))) start--;
  return body.startsWith(ATTEMPTS_PREFIX, start - ATTEMPTS_PREFIX.length) ? start : 0;
}

function isDigitOrMinus(code: number | undefined): boolean {
  return code !== undefined && (code === MINUS || (code >= 0x30 && code <= 0x39));
}

/** Copies a canonical body, replacing everything from `countStart` onwards with the new tail. */
function replaceTail(body: Uint8Array, countStart: number, edit: Edit): Uint8Array<ArrayBuffer> {
  const tail = buildTail(edit, () => decodeUtf8(body.subarray(countStart, -1)) ?? "");
  if (edit.deadLetter) {
    const tailBytes = encodeUtf8(tail);
    const copy = new Uint8Array(countStart + tailBytes.length);
    copy.set(body.subarray(0, countStart));
    copy.set(tailBytes, countStart);
    return copy;
  }
  // The tail is only ASCII here, so it needs no encoder. If the length is unchanged, cloning the
  // whole body and overwriting its tail is fastest.
  const length = countStart + tail.length;
  const copy = length === body.length ? new Uint8Array(body) : new Uint8Array(length);
  if (length !== body.length) copy.set(body.subarray(0, countStart));
  for (let offset = 0; offset < tail.length; offset++) {
    copy[countStart + offset] = tail.charCodeAt(offset);
  }
  return copy;
}

/** Builds a canonical body's new tail: the count, any `dead_letter` field and the closing brace. */
function buildTail({ attempts, deadLetter }: Edit, readOldCount: () => string): string {
  const count = attempts === undefined ? readOldCount() : String(clampAttempts(attempts));
  return deadLetter ? `${count},"dead_letter":${JSON.stringify(deadLetter)}}` : `${count}}`;
}

/**
 * Edits a body of any shape. A null `text` means that the body was not valid UTF-8.
 *
 * Fields are edited in place. If a field is repeated, its last occurrence is edited. A new `job`
 * (renamed from `urn`) goes first, a new `dead_letter` goes last, and a new `attempts` goes before
 * `dead_letter`, or last if there is none. Contract: C61, C65.
 */
export function editText(text: string | null, edit: Edit): string {
  if (text === null) throw invalidEnvelopeError("the body is not valid UTF-8");
  const layout = scanValidObject(text);
  const job = lastMember(layout, "job");
  const urn = lastMember(layout, "urn");
  const attempts = lastMember(layout, "attempts");
  const deadLetter = lastMember(layout, "dead_letter");
  const hasValidJob = isNonBlankString(readStringField(text, job));
  const hasValidJobOrAlias = hasValidJob || isNonBlankString(readStringField(text, urn));
  // If only the alias `urn` has a valid URN, its value moves to `job`. `urn` is then removed, as it
  // is when `job` is valid. If neither is valid, both stay as they are.
  const jobFromAlias = !hasValidJob && hasValidJobOrAlias && urn !== undefined
    ? sliceValue(text, urn)
    : undefined;
  const newBlock = edit.deadLetter ? JSON.stringify(edit.deadLetter) : undefined;
  const newCount = edit.attempts === undefined ? undefined : String(clampAttempts(edit.attempts));
  const addedAttempts = newCount !== undefined && attempts === undefined
    ? `"attempts":${newCount}`
    : undefined;

  return rebuildObject(text, layout, {
    first: jobFromAlias !== undefined && job === undefined ? `"job":${jobFromAlias}` : undefined,
    // Returning null removes the member, and undefined keeps it.
    change(member) {
      switch (member.name) {
        case "urn":
          return hasValidJobOrAlias ? null : undefined;
        case "timestamp":
          return null;
        case "job":
          return member === job && jobFromAlias !== undefined
            ? replaceValue(text, member, jobFromAlias)
            : undefined;
        case "attempts":
          return member === attempts && newCount !== undefined
            ? replaceValue(text, member, newCount)
            : undefined;
        case "meta":
          return stripForbiddenMeta(text, member);
        case "dead_letter": {
          if (edit.deadLetter === null) return null;
          if (member !== deadLetter) return undefined;
          const memberText = replaceValue(text, member, newBlock ?? sliceValue(text, member));
          return addedAttempts === undefined ? memberText : `${addedAttempts},${memberText}`;
        }
      }
    },
    last: [
      // If the body keeps its `dead_letter`, `change` has already put a new `attempts` before it.
      deadLetter === undefined || edit.deadLetter === null ? addedAttempts : undefined,
      deadLetter === undefined && newBlock !== undefined ? `"dead_letter":${newBlock}` : undefined,
    ],
  });
}

/** How to edit an object. `first` and `last` are new members, as text, to prepend and append. */
interface ObjectChanges {
  readonly first?: string | undefined;
  /** Returns a member's new text, null to remove the member, or undefined to leave it unchanged. */
  change(member: Member): string | null | undefined;
  readonly last?: readonly (string | undefined)[];
}

/** Reassembles an object. Each run of consecutive unchanged members is copied as one slice. */
function rebuildObject(text: string, span: ObjectSpan, changes: ObjectChanges): string {
  const parts: string[] = [];
  if (changes.first !== undefined) parts.push(changes.first);
  // Where the current run begins: as an index among the members, and as a position in `text`.
  let runStartIndex = 0;
  let runStart = findFirstMemberStart(text, span);
  for (const member of span.members) {
    const replacement = changes.change(member);
    if (replacement === undefined) continue;
    if (member.index > runStartIndex) parts.push(text.slice(runStart, member.previousEnd));
    if (replacement !== null) parts.push(replacement);
    runStartIndex = member.index + 1;
    runStart = member.nextStart;
  }
  if (runStartIndex < span.count) parts.push(text.slice(runStart, span.membersEnd));
  for (const addedMember of changes.last ?? []) {
    if (addedMember !== undefined) parts.push(addedMember);
  }
  return `{${parts.join(",")}}`;
}

function findFirstMemberStart(text: string, span: ObjectSpan): number {
  return span.count === 0 ? span.membersEnd : text.indexOf('"', span.start);
}

/** Returns the `meta` member without its forbidden fields, or undefined if it has none. */
function stripForbiddenMeta(text: string, meta: Member): string | undefined {
  const span = metaSpan(text, meta);
  if (!span?.members.some((member) => FORBIDDEN_META.includes(member.name))) return undefined;
  const change = (member: Member): null | undefined =>
    FORBIDDEN_META.includes(member.name) ? null : undefined;
  return replaceValue(text, meta, rebuildObject(text, span, { change }));
}

/** Returns a member's text, including its key, with a new value. */
function replaceValue(text: string, member: Member, value: string): string {
  return text.slice(member.start, member.valueStart) + value;
}

function sliceValue(text: string, member: Member): string {
  return text.slice(member.valueStart, member.valueEnd);
}

/** Locates a body's fields, and throws unless the body is a single valid JSON object. */
function scanValidObject(text: string): ObjectSpan {
  let layoutOrCause: string | ObjectSpan = scanLayout(text);
  if (typeof layoutOrCause !== "string") {
    try {
      JSON.parse(text);
      return layoutOrCause;
    } catch {
      layoutOrCause = "the body is no valid JSON";
    }
  }
  throw invalidEnvelopeError(layoutOrCause);
}

function invalidEnvelopeError(cause: string): BabelQueueError {
  return new BabelQueueError("invalid_envelope", `Cannot re-emit a body: ${cause}`);
}
