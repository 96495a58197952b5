/**
 * Requests starts from a queue's shared rate limits. A store never refunds, so a delivery must be
 * counted in all its limits or in none. Waiting deliveries are decided together, in a _booking_:
 *
 * 1. List what each delivery needs: its _charges_ (`charges.ts`). Deliveries that were promised an
 *    earlier start (`cost_turns.ts`) go first.
 * 2. Refuse, without a store call, the deliveries that are already known not to fit.
 * 3. Let the store decide on the others (`book_in_one_call.ts`). If it cannot, see
 *    `look_then_take.ts`.
 *
 * `booking_queue.ts` chooses the requests that share a booking. A job that has a cost may only
 * _look_, which checks for room and takes none: see `job_looks.ts`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { bookInOneCall } from "./book_in_one_call.ts";
import { BookingQueue, type BookingRequest } from "./booking_queue.ts";
import { type Candidate, candidatesOf, type Question } from "./candidate.ts";
import { type Charge, isAmple, type SharedCounter, windowsOf } from "./charges.ts";
import type { CostTurns } from "./cost_turns.ts";
import type { Refusal, Refuse } from "./counters.ts";
import { JobLooks } from "./job_looks.ts";
import { LateGrants } from "./late_grants.ts";
import { lookThenTake } from "./look_then_take.ts";
import type { QuotaShares } from "./quota_shares.ts";
import type { SharedLimit } from "./shared_limit.ts";

/** How long a delivery waits if a concurrent one took its room, so that no wait is known. */
const RACE_WAIT_MS = 20;

export class Bookings {
  readonly #counters: readonly SharedCounter[];
  readonly #turns: readonly CostTurns[];
  readonly #chargesOf: (active: ActiveDelivery) => Charge[];
  readonly #shares: QuotaShares | undefined;
  readonly #clock: Clock;
  /** The limit through which `book` is called. Undefined if one call cannot decide a booking. */
  #booker: SharedLimit | undefined;
  readonly #queue: BookingQueue;
  readonly #jobLooks: JobLooks;
  readonly #lateGrants: LateGrants;

  constructor(
    counters: readonly SharedCounter[],
    chargesOf: (active: ActiveDelivery) => Charge[],
    shares: QuotaShares | undefined,
    clock: Clock,
  ) {
    this.#counters = counters;
    this.#turns = counters.flatMap(({ turns }) => turns ?? []);
    this.#chargesOf = chargesOf;
    this.#shares = shares;
    this.#clock = clock;
    this.#queue = new BookingQueue(counters, (requests) => this.#runBooking(requests));
    this.#jobLooks = new JobLooks(counters);
    this.#lateGrants = new LateGrants(clock);
    // Book through the limit with the shortest period, because that decides if a grant is late.
    const [first] = counters.toSorted((a, b) => a.limit.perMs - b.limit.perMs);
    if (counters.every(({ store }) => store.canBookWith(first!.store))) this.#booker = first?.store;
  }

  /** Returns the deliveries that may start. It never rejects. */
  take(
    deliveries: readonly ActiveDelivery[],
    onRefused: Refuse,
    slotsInUse: number,
  ): Promise<readonly ActiveDelivery[]> {
    const [first] = deliveries.flatMap((active) => windowsOf(this.#counters, active));
    if (first === undefined) return Promise.resolve(deliveries);
    if (deliveries.every((active) => this.#maySkipLook(active, slotsInUse))) {
      for (const active of deliveries) {
        active.chargePoint = "atUserCode";
        this.#jobLooks.recordLook(active);
      }
      return Promise.resolve(deliveries);
    }
    return new Promise((resolve) =>
      this.#queue.add({ deliveries, onRefused, resolve }, first.name)
    );
  }

  /** Returns true for a job that is counted later, and that will very likely fit then. */
  #maySkipLook(active: ActiveDelivery, slotsInUse: number): boolean {
    if (!this.#jobLooks.isCountedLater(active)) return false;
    if (this.#shares?.charges(false).some(({ knownWaitMs }) => knownWaitMs > 0)) return false;
    return this.#chargesOf(active).every((charge) => {
      const { counter: { limit, store, turns }, name, cost, knownWaitMs } = charge;
      // The jobs in the other slots may be uncounted too. If they could use up the quota, only the
      // wait for a look keeps the worker from receiving many more than fit.
      if (turns && !limit.key && cost * slotsInUse > (store.unusedOf(name) ?? 0)) return false;
      // A paused window can be ample, and `knownWaitMs` omits the pause for a cost above 1.
      const isPaused = knownWaitMs > 0 || store.remainingWaitMs(name) > 0;
      return !isPaused && (cost === 0 || isAmple(charge));
    });
  }

  async #runBooking(requests: readonly BookingRequest[]): Promise<void> {
    const startedAtMs = this.#clock.elapsed();
    const groups = requests.map((request) => ({
      request,
      candidates: candidatesOf(request.deliveries),
      promisedAtMs: Math.min(...request.deliveries.map((active) => this.#promisedAtMs(active))),
    }));
    groups.sort((a, b) => a.promisedAtMs === b.promisedAtMs ? 0 : a.promisedAtMs - b.promisedAtMs);
    const all = groups.flatMap(({ candidates }) => candidates);
    for (const candidate of all) candidate.begin(this.#questionFor(candidate, true));
    await this.#decide(all);
    // Another queue's pause is no reason to refuse: it only shrinks this queue's weighted share. So
    // book those deliveries again, with the new share and without the guards.
    const toRepeat = all.filter(({ obstacle }) =>
      obstacle && this.#shares?.isGuard(obstacle.charge)
    );
    for (const candidate of toRepeat) candidate.begin(this.#questionFor(candidate, false));
    await this.#decide(toRepeat);
    const hasGranted = all.some(({ obstacle }) => !obstacle);
    if (hasGranted) this.#queue.roundTrip.record(this.#clock.elapsed() - startedAtMs);
    await Promise.all(groups.map(({ request, candidates }) => this.#answer(request, candidates)));
  }

  #promisedAtMs(active: ActiveDelivery): number {
    return Math.min(...this.#turns.map((turns) => turns.promisedAtMs(active) ?? Infinity));
  }

  /**
   * Returns what the store must be asked for a candidate, and any obstacle that is known already.
   */
  #questionFor(candidate: Candidate, withShareGuards: boolean): Question {
    const { active, inheritedObstacle } = candidate;
    // A job that has the turn blocks others, so it periodically runs uncharged to notice a cancel.
    const isCancelCheck = this.#jobLooks.isUnreadJobWithCost(active) &&
      this.#turns.some((turns) => turns.isDueForCheck(active));
    if (isCancelCheck || inheritedObstacle) {
      const onlyLooks = isCancelCheck || this.#jobLooks.isCountedLater(active);
      return { charges: [], onlyLooks, knownObstacle: inheritedObstacle };
    }
    const charges = this.#lateGrants.withoutPaid(active, this.#chargesOf(active));
    if (this.#shares && charges.length > 0) charges.push(...this.#shares.charges(withShareGuards));
    const known = charges.find(({ knownWaitMs }) => knownWaitMs > 0);
    if (known === undefined) {
      return {
        charges,
        onlyLooks: this.#jobLooks.isCountedLater(active),
        knownObstacle: undefined,
      };
    }
    // A message gets a turn only if it is refused for its cost. So even with a known obstacle, the
    // earlier charges are looked at if any of them costs more than 1.
    const earlier = charges.slice(0, charges.indexOf(known));
    return {
      charges: earlier.some(({ cost }) => cost > 1) ? earlier : [],
      onlyLooks: true,
      knownObstacle: { charge: known, waitMs: () => known.knownWaitMs },
    };
  }

  /** Refuses the candidates that may not start, and charges the others. Repeats a late grant. */
  async #decide(all: readonly Candidate[]): Promise<void> {
    const candidates = all.filter(({ charges }) => charges.length > 0);
    if (candidates.length === 0) return;
    const calledAtMs = this.#clock.elapsed();
    const outcome = this.#booker && await bookInOneCall(this.#booker, candidates);
    if (outcome === undefined || outcome.kind === "declined") {
      this.#booker = undefined;
      return await lookThenTake(candidates);
    }
    if (outcome.kind === "decided" || outcome.counted.length === 0) return;
    for (const candidate of outcome.counted) {
      const { active, charges } = candidate;
      this.#lateGrants.record(active, charges, calledAtMs);
      candidate.reduceTo(this.#lateGrants.withoutPaid(active, charges));
    }
    await this.#decide(candidates);
  }

  async #answer(
    { onRefused, resolve }: BookingRequest,
    candidates: readonly Candidate[],
  ): Promise<void> {
    const waitsMs = await Promise.all(candidates.map(({ obstacle }) => obstacle?.waitMs()));
    for (const [index, { active, charges, onlyLooks, obstacle }] of candidates.entries()) {
      if (obstacle) onRefused(active, this.#refusalOf(obstacle.charge, waitsMs[index]!));
      else if (onlyLooks) {
        active.chargePoint = "atUserCode";
        if (charges.length > 0) this.#jobLooks.recordLook(active);
      } else {
        this.#lateGrants.forget(active);
        for (const turns of this.#turns) turns.forget(active);
      }
    }
    resolve(candidates.filter(({ obstacle }) => !obstacle).map(({ active }) => active));
  }

  /** A store outage does not mean that the limit is full, so it earns no promise and no turn. */
  #refusalOf({ counter: { limit, store }, name, refuse }: Charge, waitMs: number): Refusal {
    const failing = [store, this.#booker].find((store) => store?.failure);
    if (failing) return { limit, name, waitMs: Math.max(1, failing.backOffMs) };
    return refuse(waitMs || RACE_WAIT_MS);
  }
}
