/**
 * Charges the messages of a batch, its _members_, to the local rate limits (those without a store).
 *
 * Each member has reserved a _start_, a permit to run. A limit regains a start one period after it
 * is charged. Charging members one by one would return capacity in a trickle and keep later batches
 * small. So they are charged at the same instant, including members that have left meanwhile.
 *
 * @module
 */

/** Takes over a member's reservation, and returns the function that charges it. */
export type HoldReservation<Member> = (member: Member) => () => void;

/** The reservations of one batch. A member is not charged before it reaches user code or leaves. */
export class BatchReservations<Member> {
  /** For each member that has not been charged yet, the function that charges it. */
  readonly #pendingCharges: Map<Member, () => void>;
  /** The members that are still in the batch and have not reached the user's code. */
  readonly #membersBeforeUserCode: Set<Member>;

  constructor(members: ReadonlySet<Member>, holdReservation: HoldReservation<Member>) {
    this.#pendingCharges = new Map([...members].map((member) => [member, holdReservation(member)]));
    this.#membersBeforeUserCode = new Set(members);
  }

  /** Records that a member has entered a user's middleware, or has left the batch. */
  stopAwaiting(member: Member): void {
    this.#membersBeforeUserCode.delete(member);
    if (this.#membersBeforeUserCode.size === 0) this.#chargeReadyMembers();
  }

  /** Records a handler call with `members`. A member that missed the call keeps its reservation. */
  called(members: readonly Member[]): void {
    for (const member of members) this.#membersBeforeUserCode.delete(member);
    this.#chargeReadyMembers();
  }

  #chargeReadyMembers(): void {
    for (const [member, charge] of this.#pendingCharges) {
      if (this.#membersBeforeUserCode.has(member)) continue;
      this.#pendingCharges.delete(member);
      charge();
    }
  }
}
