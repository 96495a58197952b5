/**
 * Scans JSON text for details that `JSON.parse` hides: repeated members, how a value is spelled,
 * and the nesting depth. The scanner is lenient, and shares no code with the library's scanner.
 *
 * @module
 */

import assert from "node:assert/strict";

/** One member of an object, as it is spelled. */
export interface ScannedMember {
  /** The member's name, with escapes decoded. */
  readonly name: string;
  /** The value's source text, without surrounding whitespace. */
  readonly valueText: string;
}

/** Returns the members of the JSON object in `source`, in order and including repeated members. */
export function scanMembers(source: string): readonly ScannedMember[] {
  const members: ScannedMember[] = [];
  let at = skipSpace(source, 0);
  assert.equal(source[at], "{", "the text is not a JSON object");
  at = skipSpace(source, at + 1);
  while (source[at] !== "}") {
    const nameEnd = endOfString(source, at);
    const name = JSON.parse(source.slice(at, nameEnd)) as string;
    at = skipSpace(source, nameEnd);
    assert.equal(source[at], ":", `no colon after member '${name}'`);
    const start = skipSpace(source, at + 1);
    const end = endOfValue(source, start);
    members.push({ name, valueText: source.slice(start, end).trimEnd() });
    at = skipSpace(source, end);
    if (source[at] !== ",") break;
    at = skipSpace(source, at + 1);
  }
  assert.equal(source[at], "}", "the JSON object is not closed");
  return members;
}

/** Removes the whitespace between the tokens of JSON text. */
export function compact(source: string): string {
  let result = "";
  for (let at = 0; at < source.length;) {
    const end = source[at] === '"' ? endOfString(source, at) : at + 1;
    const token = source.slice(at, end);
    if (!/^[ \t\n\r]$/.test(token)) result += token;
    at = end;
  }
  return result;
}

/** Returns the maximum nesting depth of objects and arrays. The root has depth 1. */
export function depthOf(source: string): number {
  let depth = 0;
  let deepest = 0;
  for (let at = 0; at < source.length;) {
    const character = source[at];
    if (character === '"') {
      at = endOfString(source, at);
      continue;
    }
    if (character === "{" || character === "[") deepest = Math.max(deepest, ++depth);
    if (character === "}" || character === "]") depth--;
    at++;
  }
  return deepest;
}

function skipSpace(source: string, from: number): number {
  let at = from;
  while (/[ \t\n\r]/.test(source[at] ?? "")) at++;
  return at;
}

function endOfString(source: string, from: number): number {
  assert.equal(source[from], '"', `no string at offset ${from}`);
  let at = from + 1;
  while (source[at] !== '"') {
    assert.ok(at < source.length, `the string at offset ${from} is not closed`);
    at += source[at] === "\\" ? 2 : 1;
  }
  return at + 1;
}

function endOfValue(source: string, from: number): number {
  let depth = 0;
  let at = from;
  while (at < source.length) {
    const character = source[at]!;
    if (character === '"') {
      at = endOfString(source, at);
      continue;
    }
    if (depth === 0 && (character === "," || character === "}")) return at;
    if (character === "{" || character === "[") depth++;
    if (character === "}" || character === "]") depth--;
    at++;
  }
  return at;
}
