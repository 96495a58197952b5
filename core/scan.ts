/**
 * Locates the members (key-value pairs) of a JSON object in its text, without parsing their values.
 * The codec uses the positions to check and edit a body while leaving the rest of it untouched.
 * The caller lists the _wanted_ names, and a scan _records_ only the members that have them.
 *
 * For valid JSON the positions are exact. For any other text the scan still finishes, in linear
 * time and without recursion, but it may not notice the error. Only `JSON.parse` proves validity.
 *
 * Positions are indexes into the text, and every end position is exclusive.
 *
 * @module
 */

const QUOTE = 0x22;
const COMMA = 0x2c;
const COLON = 0x3a;
const BACKSLASH = 0x5c;
const OPEN_ARRAY = 0x5b;
const CLOSE_ARRAY = 0x5d;
const OPEN_OBJECT = 0x7b;
const CLOSE_OBJECT = 0x7d;

/** Returned instead of a position when the text is not JSON. */
export const MALFORMED = -1;

/** Returned instead of a position when arrays and objects nest deeper than allowed. */
export const TOO_DEEP = -2;

/**
 * The longest key that is worth unescaping. A wanted name has at most 14 characters, each of which
 * may be a six-character `\uXXXX` escape, plus two quotes.
 */
const MAX_ESCAPED_KEY_LENGTH = 86;

/** The wanted names, grouped by length: element `n` lists the names that have `n` characters. */
export type NamesByLength = readonly (readonly string[] | undefined)[];

export function groupNamesByLength(names: readonly string[]): NamesByLength {
  const byLength: string[][] = [];
  for (const name of names) (byLength[name.length] ??= []).push(name);
  return byLength;
}

/** The location of a member that a scan has recorded. */
export interface Member {
  /** The member's key, unescaped. */
  readonly name: string;
  /** The number of members before this one, whether recorded or not. */
  readonly index: number;
  /** The end of the previous member. For the first member, the position after the opening brace. */
  readonly previousEnd: number;
  /** The position of the key's opening quote. */
  readonly start: number;
  readonly valueStart: number;
  readonly valueEnd: number;
  /** The start of the next member, whether recorded or not, or -1 if this is the last. */
  nextStart: number;
}

/** The location of an object and its recorded members. */
export interface ObjectSpan {
  /** Every occurrence of the wanted names, including duplicates, in the order of the text. */
  readonly members: readonly Member[];
  /** The number of all members, whether recorded or not. */
  readonly count: number;
  /** The position of the opening brace. */
  readonly start: number;
  /** The end of the last member. For an empty object, the position after the opening brace. */
  readonly membersEnd: number;
  /** The position after the closing brace. */
  readonly end: number;
}

/** Returns the first position at or after `index` that is not JSON whitespace. */
export function skipSpace(text: string, index: number): number {
  while (isSpace(text.charCodeAt(index))) index++;
  return index;
}

function isSpace(code: number): boolean {
  return code === 0x20 || code === 0x0a || code === 0x0d || code === 0x09;
}

/** Returns the end of the string whose opening quote is at `start`, or `MALFORMED`. */
export function endOfString(text: string, start: number): number {
  let quoteIndex = start;
  for (;;) {
    quoteIndex = text.indexOf('"', quoteIndex + 1);
    if (quoteIndex < 0) return MALFORMED;
    let backslashStart = quoteIndex;
    while (text.charCodeAt(backslashStart - 1) === BACKSLASH) backslashStart--;
    // A quote is escaped if an odd number of backslashes precedes it.
    if (((quoteIndex - backslashStart) & 1) === 0) return quoteIndex + 1;
  }
}

/**
 * Returns the end of the array or object that begins at `start`, or `MALFORMED`. Returns `TOO_DEEP`
 * if it nests more than `maxDepth` levels, counting itself.
 */
export function endOfContainer(text: string, start: number, maxDepth: number): number {
  let depth = 0;
  for (let index = start; index < text.length; index++) {
    switch (text.charCodeAt(index)) {
      case QUOTE:
        index = endOfString(text, index) - 1;
        if (index < 0) return MALFORMED;
        break;
      case OPEN_ARRAY:
      case OPEN_OBJECT:
        if (++depth > maxDepth) return TOO_DEEP;
        break;
      case CLOSE_ARRAY:
      case CLOSE_OBJECT:
        if (--depth === 0) return index + 1;
    }
  }
  return MALFORMED;
}

/** Returns the end of the value that begins at `start`, or `MALFORMED` or `TOO_DEEP`. */
function endOfValue(text: string, start: number, maxDepth: number): number {
  switch (text.charCodeAt(start)) {
    case QUOTE:
      return endOfString(text, start);
    case OPEN_ARRAY:
    case OPEN_OBJECT:
      return endOfContainer(text, start, maxDepth);
  }
  // Anything else is taken to be a number, `true`, `false` or `null`, and is not checked.
  let end = start;
  for (; end < text.length; end++) {
    const code = text.charCodeAt(end);
    if (code === COMMA || code === CLOSE_OBJECT || isSpace(code)) break;
  }
  return end > start ? end : MALFORMED;
}

/**
 * Scans an object, and records the positions of the members that are listed in `names`.
 *
 * @param objectStart The position at which the opening brace is expected.
 * @param maxDepth The maximum nesting depth, with this object as level 1.
 */
export function scanObject(
  text: string,
  objectStart: number,
  names: NamesByLength,
  maxDepth: number,
): ObjectSpan | typeof MALFORMED | typeof TOO_DEEP {
  if (text.charCodeAt(objectStart) !== OPEN_OBJECT) return MALFORMED;
  const members: Member[] = [];
  // The previous member, if it was recorded. Its `nextStart` is known only at the next key.
  let pendingMember: Member | undefined;
  let previousEnd = objectStart + 1;
  let count = 0;
  let pos = skipSpace(text, previousEnd);
  if (text.charCodeAt(pos) === CLOSE_OBJECT) {
    return { members, count, start: objectStart, membersEnd: previousEnd, end: pos + 1 };
  }
  for (;;) {
    const start = pos;
    if (text.charCodeAt(start) !== QUOTE) return MALFORMED;
    const keyEnd = endOfString(text, start);
    if (keyEnd < 0) return MALFORMED;
    pos = skipSpace(text, keyEnd);
    if (text.charCodeAt(pos) !== COLON) return MALFORMED;
    const valueStart = skipSpace(text, pos + 1);
    const valueEnd = endOfValue(text, valueStart, maxDepth - 1);
    if (valueEnd < 0) return valueEnd === TOO_DEEP ? TOO_DEEP : MALFORMED;
    if (pendingMember !== undefined) {
      pendingMember.nextStart = start;
      pendingMember = undefined;
    }
    const name = matchKey(text, start, keyEnd, names);
    if (name !== undefined) {
      pendingMember = {
        name,
        index: count,
        previousEnd,
        start,
        valueStart,
        valueEnd,
        nextStart: -1,
      };
      members.push(pendingMember);
    }
    count++;
    previousEnd = valueEnd;
    pos = skipSpace(text, valueEnd);
    const delimiter = text.charCodeAt(pos);
    if (delimiter === CLOSE_OBJECT) {
      return { members, count, start: objectStart, membersEnd: valueEnd, end: pos + 1 };
    }
    if (delimiter !== COMMA) return MALFORMED;
    pos = skipSpace(text, pos + 1);
  }
}

/** Returns the wanted name that equals the key from `start` to `end` (with quotes), if any. */
function matchKey(
  text: string,
  start: number,
  end: number,
  names: NamesByLength,
): string | undefined {
  const literalMatch = names[end - start - 2]?.find((name) => text.startsWith(name, start + 1));
  if (literalMatch !== undefined || end - start > MAX_ESCAPED_KEY_LENGTH) return literalMatch;
  // The key may still match once it is unescaped. Keys are short, so searching for a backslash in
  // place is faster than slicing the key out.
  for (let index = start + 1; index < end - 1; index++) {
    if (text.charCodeAt(index) !== BACKSLASH) continue;
    const name = stringAt(text, start, end);
    return name === undefined || !names[name.length]?.includes(name) ? undefined : name;
  }
  return undefined;
}

/** Parses the string from `start` to `end`. Returns undefined if it is not a valid JSON string. */
export function stringAt(text: string, start: number, end: number): string | undefined {
  if (text.charCodeAt(start) !== QUOTE) return undefined;
  try {
    return JSON.parse(text.slice(start, end)) as string;
  } catch {
    return undefined;
  }
}

/**
 * Returns true if the arrays and objects of a JSON text nest deeper than `maxDepth`. For text that
 * is not JSON, the result is unspecified.
 *
 * An exact scan is slow, so this first counts the opening brackets that could add a level, and
 * scans only if there are more than `maxDepth`. Brackets inside strings can only raise that count.
 */
export function nestsTooDeep(text: string, maxDepth: number): boolean {
  // Each level needs an opening and a closing bracket, so a shorter text cannot be too deep.
  if (text.length < 2 * maxDepth) return false;
  let nextBrace = text.indexOf("{");
  let nextBracket = text.indexOf("[");
  for (let levelsLeft = maxDepth; levelsLeft >= 0;) {
    const openIndex = nextBracket < 0 || (nextBrace >= 0 && nextBrace < nextBracket)
      ? nextBrace
      : nextBracket;
    // To nest too deeply, the rest of the text needs space for the remaining opening brackets and
    // for all the closing ones.
    if (openIndex < 0 || text.length - openIndex < levelsLeft + maxDepth) return false;
    if (!followsSibling(text, openIndex)) levelsLeft--;
    if (openIndex === nextBrace) nextBrace = text.indexOf("{", openIndex + 1);
    else nextBracket = text.indexOf("[", openIndex + 1);
  }
  return endOfContainer(text, 0, maxDepth) === TOO_DEEP;
}

/**
 * Returns true if the opening bracket at `index` directly follows `},` or `],`. Such a bracket
 * reopens the level that was just closed, so a flat list counts as two levels however long it is.
 */
function followsSibling(text: string, index: number): boolean {
  if (index < 2 || text.charCodeAt(index - 1) !== COMMA) return false;
  const code = text.charCodeAt(index - 2);
  return code === CLOSE_OBJECT || code === CLOSE_ARRAY;
}
