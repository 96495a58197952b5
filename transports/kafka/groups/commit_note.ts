/**
 * Encodes and decodes the _note_: the metadata that a worker stores with an offset commit. It tells
 * the partition's next owner which records after the committed offset are already settled, and
 * which were involved in a crash. `tenure.ts` decides its content. Other clients ignore it.
 *
 * The format is `bq1.<offset>.<holder>.<bounds>.<crashes>.<settled>`. A note repeats its commit's
 * offset, so that it becomes invalid if someone else moves the offset. The last three fields are
 * pairs of varints, with offsets relative to the committed offset:
 *
 * - `bounds`: one pair, `reach` and `suspectsUntil`.
 * - `crashes`: an offset and its crash count. A first pair with count 0 encodes `crashedUntil`.
 * - `settled`: the gap since the previous range (or the commit), and the range's length.
 *
 * For example, in `bq1.70.w1.KA..CD` the worker `w1` has committed offset 70. It may have read the
 * offsets below 80 (`K` is 10, and `A` is 0), and has settled 72 to 74 (a gap of 2, a length of 3).
 *
 * @module
 */

/** The default of the broker's `offset.metadata.max.bytes`. */
export const MAX_NOTE_LENGTH: number = 4_096;

const FORMAT_VERSION = "bq1";
/**
 * The varint alphabet. Each digit holds five bits, least significant first. A digit from the second
 * half of the alphabet means that more digits follow.
 */
const VARINT_DIGITS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const NOTE_PATTERN = /^bq1\.(\d+)\.(\w*)\.([\w-]*)\.([\w-]*)\.([\w-]*)$/;
/**
 * A note keeps `crashedUntil` until the committed offset is this far past it, because the crashed
 * worker may have been that far ahead of its last note.
 */
const CRASH_LIFESPAN = 1_000n;

/** A range of offsets that includes `from` and excludes `until`. */
export type OffsetRange = readonly [from: bigint, until: bigint];

/** What a partition's owner records for the next owner. */
export interface CommitNote {
  /** Identifies the process that owns the partition. Empty after a clean release. */
  readonly holder: string;
  /** The holder may have started handling any record below this offset. */
  readonly reach: bigint;
  /** Unsettled records below this offset were in a worker that died. Unset if no recent crash. */
  readonly crashedUntil: bigint | undefined;
  /** Unsettled records below this offset are _suspects_: they may have crashed a worker. */
  readonly suspectsUntil: bigint;
  /**
   * How many crashes each suspect will have been involved in if the holder dies now. A suspect that
   * is not listed counts as 1.
   */
  readonly crashes: readonly (readonly [offset: bigint, count: number])[];
  /** The settled offsets after the committed offset, in ascending order. */
  readonly settled: readonly OffsetRange[];
}

/**
 * Encodes the note for a commit at `offset`. `text` is empty if there is nothing to record, or if
 * the note exceeds `maxLength` even without its settled ranges. Ranges that do not fit are dropped
 * from the end, and `isWhole` is then false.
 */
export function writeNote(
  offset: bigint,
  { holder, reach, crashedUntil, suspectsUntil, crashes, settled }: CommitNote,
  maxLength: number,
): { readonly text: string; readonly isWhole: boolean } {
  const crashPairs = crashes.map(([recordOffset, count]) =>
    encodeVarint(recordOffset - offset) + encodeVarint(BigInt(count))
  );
  // The stored format has no field for `crashedUntil`, so it is written as a crash count of 0, at
  // the offset where the crash will be forgotten.
  if (crashedUntil !== undefined && crashedUntil + CRASH_LIFESPAN > offset) {
    crashPairs.unshift(encodeVarint(crashedUntil + CRASH_LIFESPAN - offset) + encodeVarint(0n));
  }
  if (holder === "" && suspectsUntil <= offset && crashPairs.length + settled.length === 0) {
    return { text: "", isWhole: true };
  }
  const bounds = encodeVarint(reach - offset) + encodeVarint(suspectsUntil - offset);
  let text = `${FORMAT_VERSION}.${offset}.${holder}.${bounds}.${crashPairs.join("")}.`;
  if (text.length > maxLength) return { text: "", isWhole: settled.length === 0 };
  let previousEnd = offset;
  for (const [from, until] of settled) {
    const encodedRange = encodeVarint(from - previousEnd) + encodeVarint(until - from);
    if (text.length + encodedRange.length > maxLength) return { text, isWhole: false };
    text += encodedRange;
    previousEnd = until;
  }
  return { text, isWhole: true };
}

/** Decodes a commit's note. Returns undefined for other metadata, or a note for another offset. */
export function readNote(offset: bigint, metadata: string): CommitNote | undefined {
  const [, noteOffset, holder = "", ...fields] = NOTE_PATTERN.exec(metadata) ?? [];
  if (noteOffset !== String(offset)) return undefined;
  const [bounds, crashPairs, ranges] = fields.map(decodePairs);
  if (bounds?.length !== 1 || crashPairs === undefined || ranges === undefined) return undefined;
  // A first pair with a count of 0 is no crash count: `writeNote` stores `crashedUntil` in it.
  const crashExpiryPair = crashPairs[0]?.[1] === 0n ? crashPairs.shift() : undefined;
  const settled: OffsetRange[] = [];
  let previousEnd = offset;
  for (const [gap, length] of ranges) {
    const from = previousEnd + gap;
    const until = from + length;
    settled.push([from, until]);
    previousEnd = until;
  }
  return {
    holder,
    reach: offset + bounds[0]![0],
    crashedUntil: crashExpiryPair && offset + crashExpiryPair[0] - CRASH_LIFESPAN,
    suspectsUntil: offset + bounds[0]![1],
    crashes: crashPairs.map(([delta, count]) => [offset + delta, Number(count)]),
    settled,
  };
}

/** Sorts ranges, and merges those that overlap or touch. */
export function mergeRanges(ranges: readonly OffsetRange[]): OffsetRange[] {
  const result: [bigint, bigint][] = [];
  for (const [from, until] of ranges.toSorted(([a], [b]) => Number(a - b))) {
    const last = result.at(-1);
    if (last === undefined || from > last[1]) result.push([from, until]);
    else if (until > last[1]) last[1] = until;
  }
  return result;
}

/** Encodes a number with `VARINT_DIGITS`. A negative number is encoded as 0. */
function encodeVarint(value: bigint): string {
  let text = "";
  let remaining = Math.max(0, Number(value));
  for (; remaining >= 32; remaining = Math.floor(remaining / 32)) {
    text += VARINT_DIGITS[32 + remaining % 32];
  }
  return text + VARINT_DIGITS[remaining];
}

/** Decodes varints into pairs. Returns undefined if the text does not end with a complete pair. */
function decodePairs(text: string): (readonly [bigint, bigint])[] | undefined {
  const numbers: bigint[] = [];
  let value = 0n;
  let shift = 0n;
  for (const character of text) {
    const digit = VARINT_DIGITS.indexOf(character);
    value |= BigInt(digit % 32) << shift;
    shift += 5n;
    if (digit >= 32) continue;
    numbers.push(value);
    value = 0n;
    shift = 0n;
  }
  if (shift > 0n || numbers.length % 2 === 1) return undefined;
  return numbers.flatMap((first, i) => i % 2 === 0 ? [[first, numbers[i + 1]!] as const] : []);
}
