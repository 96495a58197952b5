/**
 * Gives each message of a line its round. A key has one message in each round, so the keys take turns.
 *
 * @module
 */

/** The round at which an empty line begins. There is room before it for messages that go to the front. */
const FIRST_ROUND = 1e9;

/** So many keys may join the round at the head. Without a bound, a stream of new keys would keep it from ending. */
const MAX_JOINING = 20;

/** Keys are not searched for passed ones while there are fewer. */
const MIN_PRUNED = 1_000;

/**
 * The rounds of one client. It counts from the head, so the line may begin anew at any time. Each client has its
 * own count: a key whose messages three clients have moved has up to three in a round.
 */
export class Rounds {
  #head: number = FIRST_ROUND;
  /** The number of rounds that the head was seen to pass. */
  #passed = 0;
  /** The last round of each key, on the scale of `#passed`. */
  readonly #last: Map<string | undefined, number> = new Map();
  #joined = 0;
  #pruneAt: number = MIN_PRUNED;

  /** The round of the first message. */
  get head(): number {
    return this.#head;
  }

  /** Notes the round of the first message, or that none waits. */
  observe(head: number | undefined): void {
    if (head === undefined) this.#last.clear();
    else this.#passed += Math.max(0, head - this.#head);
    if (head !== this.#head) this.#joined = 0;
    this.#head = head ?? FIRST_ROUND;
    if (this.#last.size < this.#pruneAt) return;
    for (const [key, last] of this.#last) if (last < this.#passed) this.#last.delete(key);
    this.#pruneAt = Math.max(MIN_PRUNED, 2 * this.#last.size);
  }

  /** Returns the number of rounds in which a key has a message. */
  takenBy(key: string | undefined): number {
    return Math.max(0, (this.#last.get(key) ?? -1) + 1 - this.#passed);
  }

  /** Returns the round for a further message of a key. */
  next(key: string | undefined): number {
    const behind = this.takenBy(key) || (++this.#joined > MAX_JOINING ? 1 : 0);
    this.#last.set(key, this.#passed + behind);
    return this.#head + behind;
  }

  /** Takes back the last round of a key, whose message was not stored. */
  undo(key: string | undefined): void {
    if (this.takenBy(key) > 0) this.#last.set(key, this.#last.get(key)! - 1);
  }
}
