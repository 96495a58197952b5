/**
 * Counts the members of a batch under the rate limits without a store.
 *
 * @module
 */

/** Takes the start that a member has reserved. Its period begins when the result is called. */
export type HoldReservation<Member> = (member: Member) => () => void;

/**
 * The starts of a batch count at one instant, or they would come free one by one and make small batches. That includes
 * those of members that leave meanwhile. No start counts before the user's code has begun for its member.
 */
export class BatchStarts<Member> {
  readonly #held: Map<Member, () => void>;
  /** The members at work for which the user's code has not begun. */
  readonly #waiting: Set<Member>;

  constructor(members: ReadonlySet<Member>, hold: HoldReservation<Member>) {
    this.#held = new Map([...members].map((member) => [member, hold(member)]));
    this.#waiting = new Set(members);
  }

  /** Notes that a member has entered a middleware of the user, or has left the batch. */
  stopAwaiting(member: Member): void {
    this.#waiting.delete(member);
    if (this.#waiting.size === 0) this.#count();
  }

  /** Notes a call of the handler. A member that is too late for it keeps its start. */
  called(members: readonly Member[]): void {
    for (const member of members) this.#waiting.delete(member);
    this.#count();
  }

  #count(): void {
    for (const [member, count] of this.#held) {
      if (this.#waiting.has(member)) continue;
      this.#held.delete(member);
      count();
    }
  }
}
