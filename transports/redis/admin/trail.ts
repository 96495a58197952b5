/**
 * Remembers which messages a peek has returned. `browser.ts` reads a list by index, and indexes
 * shift when other clients remove messages. The peek uses this _trail_ to find its position again
 * and, if it has to step back in the list, to skip the messages that it has already returned.
 *
 * @module
 */

/** Keeps an 8-byte fingerprint of each message, in list order. */
export class Trail {
  readonly #fingerprints: number[] = [];
  /** Set from `rewind` until a new message is added: where `add` starts to search for a repeat. */
  #rereadIndex: number | undefined;

  /** Returns true if exactly one message in the trail has these bytes. */
  hasOnce(message: Uint8Array | undefined): boolean {
    if (message === undefined) return false;
    const fingerprint = hashMessage(message);
    const firstIndex = this.#fingerprints.indexOf(fingerprint);
    return firstIndex >= 0 && firstIndex === this.#fingerprints.lastIndexOf(fingerprint);
  }

  /** Returns true if the trail has all `messages` in this order, possibly with others between. */
  hasAll(messages: readonly Uint8Array[]): boolean {
    let index = this.#fingerprints.length;
    return messages.toReversed().every((message) => {
      index = index > 0 ? this.#fingerprints.lastIndexOf(hashMessage(message), index - 1) : -1;
      return index >= 0;
    });
  }

  /** Notes that the peek has stepped back, so the next messages may already be in the trail. */
  rewind(): void {
    this.#rereadIndex = 0;
  }

  /** Adds the list's next message. Returns false, and adds nothing, if it is only being reread. */
  add(fingerprint: number): boolean {
    const knownIndex = this.#rereadIndex === undefined
      ? -1
      : this.#fingerprints.indexOf(fingerprint, this.#rereadIndex);
    this.#rereadIndex = knownIndex < 0 ? undefined : knownIndex + 1;
    if (knownIndex < 0) this.#fingerprints.push(fingerprint);
    return knownIndex < 0;
  }
}

/** Hashes to 53 bits, to fit a number. Reads four bytes at a time, as it runs on every message. */
export function hashMessage(bytes: Uint8Array): number {
  const { length } = bytes;
  let [high, low] = [0x811c9dc5 ^ length, 0x9e3779b9 | 0];
  for (let i = 0; i < length; i += 4) {
    // Bytes past the end are undefined, which the bitwise operators treat as 0.
    const word = bytes[i]! | bytes[i + 1]! << 8 | bytes[i + 2]! << 16 | bytes[i + 3]! << 24;
    high = Math.imul(high ^ word, 0x85ebca6b);
    high ^= high >>> 15;
    low = Math.imul(low ^ word, 0xc2b2ae35) + high | 0;
    low ^= low >>> 13;
  }
  return (high >>> 11) * 2 ** 32 + (low >>> 0);
}
