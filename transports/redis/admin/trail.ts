/**
 * The messages that a peek has given, so that it finds its place again when others have removed some.
 *
 * @module
 */

/** Keeps a fingerprint of 8 bytes for each message, in the order of the list. */
export class Trail {
  readonly #prints: number[] = [];
  /** While the peek reads known messages again: the place from which the next one is looked for. */
  #again: number | undefined;

  /** Returns true when exactly one message of the trail has this value. */
  hasOnce(member: Uint8Array | undefined): boolean {
    if (member === undefined) return false;
    const print = fingerprintOf(member);
    const first = this.#prints.indexOf(print);
    return first >= 0 && first === this.#prints.lastIndexOf(print);
  }

  /** Returns true when the peek has given all of these in this order. Others between them may have been removed. */
  hasAll(members: readonly Uint8Array[]): boolean {
    let at = this.#prints.length;
    return members.toReversed().every((member) => {
      at = at > 0 ? this.#prints.lastIndexOf(fingerprintOf(member), at - 1) : -1;
      return at >= 0;
    });
  }

  /** Says that the peek has stepped back. */
  rewind(): void {
    this.#again = 0;
  }

  /** Adds the next message of the list. It returns false for one that is only read again. */
  add(member: Uint8Array): boolean {
    const print = fingerprintOf(member);
    const known = this.#again === undefined ? -1 : this.#prints.indexOf(print, this.#again);
    this.#again = known < 0 ? undefined : known + 1;
    if (known < 0) this.#prints.push(print);
    return known < 0;
  }
}

/** A hash of 53 bits. It reads four bytes at a time, because every message of a peek needs one. */
function fingerprintOf(bytes: Uint8Array): number {
  const { length } = bytes;
  let [high, low] = [0x811c9dc5 ^ length, 0x9e3779b9 | 0];
  for (let at = 0; at < length; at += 4) {
    // Behind the end a byte is undefined, which counts as 0.
    const word = bytes[at]! | bytes[at + 1]! << 8 | bytes[at + 2]! << 16 | bytes[at + 3]! << 24;
    high = Math.imul(high ^ word, 0x85ebca6b);
    high ^= high >>> 15;
    low = Math.imul(low ^ word, 0xc2b2ae35) + high | 0;
    low ^= low >>> 13;
  }
  return (high >>> 11) * 2 ** 32 + (low >>> 0);
}
