/**
 * Charges the messages of a batch, its _members_, to the local rate limits (those without a store).
 *
 * Each member has reserved a _start_. A limit regains that start one period after it is charged. If
 * members were charged one by one, capacity would return in a trickle and later batches would be
 * small. So they are charged at the same instant, including members that have left meanwhile.
 *
 * @module
 */

/** Takes over a member's reservation, and returns the function that charges it. */
export type HoldReservation<Member> = (member: Member) => () => void;

/** The reservations of one batch. None is charged while its member awaits the user's code. */
export class BatchStarts<Member> {
  /** The function that charges each member, until it has been called. */
  readonly #pendingCharges: Map<Member, () => void>;
  /** The members that are still in the batch and have not reached the user's code. */
  readonly #awaitingUserCode: Set<Member>;

  constructor(members: ReadonlySet<Member>, hold: HoldReservation<Member>) {
    this.#pendingCharges = new Map([...members].map((member) => [member, hold(member)]));
    this.#awaitingUserCode = new Set(members);
  }

  /** Records that a member has entered a user's middleware, or has left the batch. */
  stopAwaiting(member: Member): void {
    this.#awaitingUserCode.delete(member);
    if (this.#awaitingUserCode.size === 0) this.#chargeReadyMembers();
  }

  /** Records a call of the handler. A member that is too late for it keeps its reservation. */
  called(members: readonly Member[]): void {
    for (const member of members) this.#awaitingUserCode.delete(member);
    this.#chargeReadyMembers();
  }

  #chargeReadyMembers(): void {
    for (const [member, charge] of this.#pendingCharges) {
      if (this.#awaitingUserCode.has(member)) continue;
      this.#pendingCharges.delete(member);
      charge();
    }
  }
}
