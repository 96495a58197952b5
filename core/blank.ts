/**
 * Tests and trims _blanks_, the six ASCII whitespace characters: space, tab, line feed, vertical
 * tab, form feed and carriage return. The wire contract treats other Unicode spaces and the byte
 * order mark as content, so `String.prototype.trim` would remove too much.
 *
 * @module
 */

function isBlankCode(code: number): boolean {
  return code === 0x20 || (code >= 0x09 && code <= 0x0d);
}

/** Returns true if a string is empty or contains only ASCII blanks. */
export function isBlank(value: string): boolean {
  for (let index = 0; index < value.length; index++) {
    if (!isBlankCode(value.charCodeAt(index))) return false;
  }
  return true;
}

/** Removes ASCII blanks, and no other characters, from both ends. Contract: C90, C91. */
export function trimAscii(value: string): string {
  let start = 0;
  let end = value.length;
  while (start < end && isBlankCode(value.charCodeAt(start))) start++;
  while (end > start && isBlankCode(value.charCodeAt(end - 1))) end--;
  return value.slice(start, end);
}
