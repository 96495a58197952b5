/**
 * Orders the backlog of a fair queue (its _line_) round-robin by key.
 *
 * The store sorts the line by a number, the _round_. `Line` asks this class for the round of each
 * message that it adds. A key gets one message per round, so the keys take turns. The lowest round
 * that still has a waiting message is the _head_.
 *
 * @module
 */

/** The head of an empty line. Lower rounds are left free for messages that go to the front. */
const FIRST_ROUND = 1e9;

/** How many keys may join the head round. Unlimited new keys could keep it from ever finishing. */
const MAX_KEYS_JOINING_HEAD = 20;

/** Keys whose last round has passed are forgotten once at least this many keys are tracked. */
const MIN_KEYS_TO_PRUNE = 1_000;

/**
 * Assigns rounds for one client. It tracks each key relative to the head, so the line's numbering
 * may restart at any time. Clients do not share this state: if three clients have added messages of
 * a key, the key can have up to three messages in one round.
 */
export class Rounds {
  #head: number = FIRST_ROUND;
  /** How many rounds the head has been seen to advance in total. */
  #roundsPassed = 0;
  /** The round of each key's last message, counted so that the head's round is `#roundsPassed`. */
  readonly #lastRounds: Map<string | undefined, number> = new Map();
  #newKeysAtHead = 0;
  #pruneAtSize: number = MIN_KEYS_TO_PRUNE;

  get head(): number {
    return this.#head;
  }

  /** A count of the rounds that have passed. Unlike the head, it never goes back. */
  get passed(): number {
    return this.#roundsPassed;
  }

  /**
   * Records the head that the store has reported. `undefined` means that no message is waiting.
   *
   * @param isActive False if the line has no claimed entries either. Only then does its numbering
   *   restart, because claimed entries may be put back under their old numbers.
   */
  observe(head: number | undefined, isActive: boolean): void {
    if (head === undefined) this.#lastRounds.clear();
    else this.#roundsPassed += Math.max(0, head - this.#head);
    if (head !== this.#head) this.#newKeysAtHead = 0;
    this.#head = head ?? (isActive ? this.#head : FIRST_ROUND);
    if (this.#lastRounds.size < this.#pruneAtSize) return;
    for (const [key, lastRound] of this.#lastRounds) {
      if (lastRound < this.#roundsPassed) this.#lastRounds.delete(key);
    }
    this.#pruneAtSize = Math.max(MIN_KEYS_TO_PRUNE, 2 * this.#lastRounds.size);
  }

  /** Returns how many rounds, starting at the head, the key's messages already occupy. */
  roundsOccupiedBy(key: string | undefined): number {
    return Math.max(0, (this.#lastRounds.get(key) ?? -1) + 1 - this.#roundsPassed);
  }

  /**
   * Reserves and returns the round for the key's next message: the round after its last waiting
   * message. A key without one joins the head, or the next round if too many keys have joined.
   */
  reserveRound(key: string | undefined): number {
    let offset = this.roundsOccupiedBy(key);
    if (!offset) {
      this.#newKeysAtHead++;
      offset = this.#newKeysAtHead > MAX_KEYS_JOINING_HEAD ? 1 : 0;
    }
    this.#lastRounds.set(key, this.#roundsPassed + offset);
    return this.#head + offset;
  }

  /** Reverts the key's last `reserveRound`, because the message was not stored. */
  undo(key: string | undefined): void {
    if (this.roundsOccupiedBy(key) > 0) this.#lastRounds.set(key, this.#lastRounds.get(key)! - 1);
  }
}
