/**
 * Re-emits a body by editing its text: what the contract lets change is changed, every other byte
 * stays as it came. Contract: C55–C63.
 *
 * @module
 */

import { isBytes } from "./bytes.ts";
import { saturate } from "./attempts.ts";
import { FORBIDDEN_META } from "./contract.ts";
import type { DeadLetter, IncomingEnvelope } from "./envelope.ts";
import { BabelQueueError } from "./errors.ts";
import { isIdentity, isObject } from "./fold.ts";
import { lastMember, layoutOf, metaSpan, stringOf } from "./layout.ts";
import type { Member, ObjectSpan } from "./scan.ts";
import { decodeUtf8, encodeUtf8, textOf } from "./text.ts";

/**
 * The changes to make to a body.
 *
 * @internal
 */
export interface Edit {
  /**
   * The new count of deliveries; without it the count stays.
   *
   * @default {undefined}
   */
  readonly attempts?: number;
  /**
   * The new `dead_letter` block; null removes the block. Without this option an existing block stays.
   *
   * @default {undefined}
   */
  readonly deadLetter?: DeadLetter | null;
  /**
   * The `canonical` of this body's validation. True skips a second scan of `data`; a wrong true
   * leaves forbidden fields in the body.
   *
   * @default {false}
   */
  readonly canonical?: boolean;
}

/**
 * Rewrites some fields of a body. The alias `urn` is renamed to `job` and forbidden fields are
 * dropped; where a field is repeated, its last occurrence is edited. White space around the object
 * is removed.
 *
 * @param body The body.
 * @param edit What changes.
 * @returns The new body.
 * @throws {BabelQueueError} `invalid_envelope` when the body is not one JSON object.
 *
 * @internal Exported for the packages of this library.
 *
 * @example Count a delivery
 * ```ts
 * import { reemit } from "@bq/core/codec";
 * import assert from "node:assert/strict";
 *
 * const body = new TextEncoder().encode('{"job":"u","data":{"n":1.0},"attempts":0}');
 * const retry = new TextDecoder().decode(reemit(body, { attempts: 1 }));
 * assert.equal(retry, '{"job":"u","data":{"n":1.0},"attempts":1}');
 * ```
 */
// Contract: C56, C60, C61, C65.
export function reemit(body: Uint8Array, edit: Edit): Uint8Array<ArrayBuffer> {
  const start = edit.canonical === true ? countStart(body) : 0;
  if (start > 0) return withTail(body, start, edit);
  return encodeUtf8(editText(textOf(body), edit));
}

/**
 * Rewrites some fields of a body that is a string, and preserves the rest of its text. The alias
 * `urn` is renamed to `job`, and forbidden fields are removed.
 *
 * @param body The body.
 * @param edit What changes.
 * @returns The new body.
 * @throws {BabelQueueError} `invalid_envelope` when the body is not one JSON object.
 * @internal
 */
export function reemitText(body: string, edit: Edit): string {
  const start = edit.canonical === true ? countStartOfText(body) : 0;
  if (start === 0) return editText(textOf(body), edit);
  return body.slice(0, start) + tailOf(edit, () => body.slice(start, -1));
}

/**
 * Prepares a dead letter to be published again: removes `dead_letter` and sets `attempts` to 0. In
 * bytes and text, only those fields are rewritten. An object is copied.
 *
 * @param record The dead letter.
 * @returns The reset message, of the same kind.
 * @throws {BabelQueueError} `invalid_envelope` when it is not one JSON object.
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
  const { dead_letter: _, ...rest } = record;
  return { ...rest, attempts: 0 };
}

const COUNT_MARK = '},"attempts":';
const MINUS = 0x2d;
const CLOSE_OBJECT = 0x7d;

/** Position where the digits of `attempts` begin in a canonical body, or 0. */
function countStart(body: Uint8Array): number {
  let start = body.length - 1;
  if (body[start] !== CLOSE_OBJECT) return 0;
  while (isCount(body[start - 1])) start--;
  const mark = start - COUNT_MARK.length;
  for (let at = COUNT_MARK.length - 1; at >= 0; at--) {
    if (body[mark + at] !== COUNT_MARK.charCodeAt(at)) return 0;
  }
  return start;
}

function countStartOfText(body: string): number {
  let start = body.length - 1;
  if (body.charCodeAt(start) !== CLOSE_OBJECT) return 0;
  while (isCount(body.charCodeAt(start - 1))) start--;
  return body.startsWith(COUNT_MARK, start - COUNT_MARK.length) ? start : 0;
}

function isCount(code: number | undefined): boolean {
  return code !== undefined && (code === MINUS || (code >= 0x30 && code <= 0x39));
}

/** The body up to `start`, and an edited tail. */
function withTail(body: Uint8Array, start: number, edit: Edit): Uint8Array<ArrayBuffer> {
  const tail = tailOf(edit, () => decodeUtf8(body.subarray(start, -1)) ?? "");
  if (edit.deadLetter) {
    const bytes = encodeUtf8(tail);
    const copy = new Uint8Array(start + bytes.length);
    copy.set(body.subarray(0, start));
    copy.set(bytes, start);
    return copy;
  }
  // Digits and a brace; a copy of the whole body is the fastest there is.
  const length = start + tail.length;
  const copy = length === body.length ? new Uint8Array(body) : new Uint8Array(length);
  if (length !== body.length) copy.set(body.subarray(0, start));
  for (let at = 0; at < tail.length; at++) copy[start + at] = tail.charCodeAt(at);
  return copy;
}

/** Text that follows the mark after an edit. */
function tailOf({ attempts, deadLetter }: Edit, old: () => string): string {
  const count = attempts === undefined ? old() : String(saturate(attempts));
  return deadLetter ? `${count},"dead_letter":${JSON.stringify(deadLetter)}}` : `${count}}`;
}

/** Edits the text of a body of any shape; null stands for a body that is no text. Contract: C61, C65. */
export function editText(text: string | null, edit: Edit): string {
  if (text === null) throw refused("the body is not valid UTF-8");
  const root = objectOf(text);
  const job = lastMember(root, "job");
  const urn = lastMember(root, "urn");
  const attempts = lastMember(root, "attempts");
  const deadLetter = lastMember(root, "dead_letter");
  const hasJob = isIdentity(stringOf(text, job));
  const hasIdentity = hasJob || isIdentity(stringOf(text, urn));
  const folded = !hasJob && hasIdentity && urn !== undefined ? valueOf(text, urn) : undefined;
  const block = edit.deadLetter ? JSON.stringify(edit.deadLetter) : undefined;
  const count = edit.attempts === undefined ? undefined : String(saturate(edit.attempts));
  const missing = count !== undefined && attempts === undefined ? `"attempts":${count}` : undefined;

  return rebuild(text, root, {
    first: folded !== undefined && job === undefined ? `"job":${folded}` : undefined,
    change(member) {
      switch (member.name) {
        case "urn":
          return hasIdentity ? null : undefined;
        case "timestamp":
          return null;
        case "job":
          return member === job && folded !== undefined ? renew(text, member, folded) : undefined;
        case "attempts":
          return member === attempts && count !== undefined
            ? renew(text, member, count)
            : undefined;
        case "meta":
          return withoutForbidden(text, member);
        case "dead_letter": {
          if (edit.deadLetter === null) return null;
          if (member !== deadLetter) return undefined;
          const own = renew(text, member, block ?? valueOf(text, member));
          return missing === undefined ? own : `${missing},${own}`;
        }
      }
    },
    last: [
      deadLetter === undefined || edit.deadLetter === null ? missing : undefined,
      deadLetter === undefined && block !== undefined ? `"dead_letter":${block}` : undefined,
    ],
  });
}

/** Plan for rebuilding an object: the text at its start, the edit of each known member, the text at its end. */
interface Changes {
  readonly first?: string | undefined;
  /** The new text of a member; null drops it, undefined leaves it. */
  change(member: Member): string | null | undefined;
  readonly last?: readonly (string | undefined)[];
}

/** Puts an object together from runs of untouched members and from changed ones. */
function rebuild(text: string, span: ObjectSpan, changes: Changes): string {
  const units: string[] = [];
  if (changes.first !== undefined) units.push(changes.first);
  let done = 0;
  let from = firstStart(text, span);
  for (const member of span.members) {
    const changed = changes.change(member);
    if (changed === undefined) continue;
    if (member.index > done) units.push(text.slice(from, member.previousEnd));
    if (changed !== null) units.push(changed);
    done = member.index + 1;
    from = member.nextStart;
  }
  if (done < span.count) units.push(text.slice(from, span.membersEnd));
  for (const unit of changes.last ?? []) {
    if (unit !== undefined) units.push(unit);
  }
  return `{${units.join(",")}}`;
}

function firstStart(text: string, span: ObjectSpan): number {
  return span.count === 0 ? span.membersEnd : text.indexOf('"', span.start);
}

function withoutForbidden(text: string, meta: Member): string | undefined {
  const span = metaSpan(text, meta);
  if (!span?.members.some((member) => FORBIDDEN_META.includes(member.name))) return undefined;
  const change = (member: Member): null | undefined =>
    FORBIDDEN_META.includes(member.name) ? null : undefined;
  return renew(text, meta, rebuild(text, span, { change }));
}

function renew(text: string, member: Member, value: string): string {
  return text.slice(member.start, member.valueStart) + value;
}

function valueOf(text: string, member: Member): string {
  return text.slice(member.valueStart, member.valueEnd);
}

function objectOf(text: string): ObjectSpan {
  let cause: string | ObjectSpan = layoutOf(text);
  if (typeof cause !== "string") {
    try {
      JSON.parse(text);
      return cause;
    } catch {
      cause = "the body is no valid JSON";
    }
  }
  throw refused(cause);
}

function refused(cause: string): BabelQueueError {
  return new BabelQueueError("invalid_envelope", `Cannot re-emit a body: ${cause}`);
}
