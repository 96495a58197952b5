/**
 * One quick pass over a large `data`, which often shows that the exact scans for deep nesting and for large
 * exponents can find nothing. It gives up at the first `e` beside a digit, as in a hex id.
 * Bench line: `zset, 50 handlers / BullMQ, 64 KB`, on Bun 1.07 with it and 0.95 without.
 *
 * @module
 */

/** A shorter part goes to the exact scans at once. */
const MIN_BYTES = 4_096;
/** Maximum number of bytes that the pass reads behind its part. */
export const READ_BEHIND = 7;
/** Score of two bytes that may belong to an exponent; above every limit of nesting. */
const EXPONENT = 0xffff;

/** The score of each pair of bytes: its number of opening brackets, or `EXPONENT`. */
// deno-lint-ignore house/purity -- made at first use; at import it adds 4 MB on Bun
let scores: Uint16Array | undefined;

/**
 * Returns true when a part of a body has no positive exponent and at most `room` containers; true is certain.
 * It also reads one byte before the part and up to seven behind it.
 */
export function isPlain(body: Uint8Array, start: number, end: number, room: number): boolean {
  if (end - start < MIN_BYTES) return false;
  const score = scores ??= scoresOfPairs();
  const from = start - (body.byteOffset + start) % 2;
  const pairs = new Uint16Array(
    body.buffer,
    body.byteOffset + from,
    4 * Math.ceil((end - from) / 8),
  );
  let sum = 0;
  for (let at = 0; at < pairs.length && sum <= room; at += 4) {
    sum += score[pairs[at]!]! + score[pairs[at + 1]!]! + score[pairs[at + 2]!]! +
      score[pairs[at + 3]!]!;
  }
  return sum <= room;
}

/** The `e` of an exponent forms a pair with the digit before it, or with the digit or plus behind it. */
function scoresOfPairs(): Uint16Array {
  const table = new Uint16Array(0x10000);
  const add = (one: string, other: number, score: number): void => {
    table[one.charCodeAt(0) << 8 | other]! += score;
    table[other << 8 | one.charCodeAt(0)]! += score;
  };
  for (const bracket of "{[") {
    for (let other = 0; other <= 0xff; other++) add(bracket, other, 1);
  }
  for (const letter of "eE") {
    for (const other of "+0123456789") add(letter, other.charCodeAt(0), EXPONENT);
  }
  return table;
}
