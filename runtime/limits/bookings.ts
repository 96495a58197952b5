/**
 * Requests starts from a queue's shared rate limits. A store never refunds, so a delivery must be
 * counted in all its limits or in none. Waiting deliveries are decided together, in a _booking_:
 *
 * 1. List what each delivery needs: its _charges_ (`charges.ts`). Deliveries that were promised an
 *    earlier start (`cost_turns.ts`) go first.
 * 2. Refuse, without a store call, the deliveries that are already known not to fit.
 * 3. Let the store decide on the others in one call. If it cannot, see `look_then_take.ts`.
 *
 * A job may turn out to be cancelled. So if it has a cost, it is counted only after its record is
 * read, just before the user's code. Before its run it only _looks_: it checks for room, and takes
 * none. If there is plenty of room, it skips the look, so that a start takes one round trip.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { RoundTrip } from "../../internal/util/round_trip.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { type Candidate, type Charge, isAmple, type SharedCounter } from "./charges.ts";
import type { CostTurns } from "./cost_turns.ts";
import { counterNameFor, type Refusal, type Refuse } from "./counters.ts";
import { isLate } from "./lateness.ts";
import { lookThenTake } from "./look_then_take.ts";
import type { QuotaShares } from "./quota_shares.ts";
import type { SharedLimit } from "./shared_limit.ts";

/**
 * If no limit has a cost, requests are merged only up to this fraction of a limit's `max`. When a
 * process stalls after a grant, its messages start in a later period, and the fraction bounds the
 * excess there. Calls are sequential, so a distant store needs more to keep the limit's pace.
 */
const MERGED_FRACTION = { near: 0.02, distant: 0.25 } as const;

/** How long a delivery waits if a concurrent one took its room, so that no wait is known. */
const RACE_WAIT_MS = 20;

/** If a job's look succeeds this often, but the room is gone later, it is counted at its start. */
const MAX_LOOKS = 2;

/** One call of `take`: a single delivery, or the members of a batch in their order. */
interface Request {
  readonly deliveries: readonly ActiveDelivery[];
  readonly onRefused: Refuse;
  resolve(granted: readonly ActiveDelivery[]): void;
}

export class Bookings {
  readonly #counters: readonly SharedCounter[];
  readonly #turns: readonly CostTurns[];
  readonly #chargesOf: (active: ActiveDelivery) => Charge[];
  readonly #shares: QuotaShares | undefined;
  readonly #clock: Clock;
  /** The limit through which `book` is called. Undefined if one call cannot decide a booking. */
  #booker: SharedLimit | undefined;
  /** Pending requests, by key if all limits have one. Each entry has a running `#serve`. */
  readonly #waiting: Map<string | undefined, Request[]> = new Map();
  /** How often each job has started after only a look. See `MAX_LOOKS`. */
  readonly #lookCounts: WeakMap<ActiveDelivery, number> = new WeakMap();
  /** By window name, when a delivery was counted in a grant that came too late to use. */
  readonly #paidAtMs: WeakMap<ActiveDelivery, Map<string, number>> = new WeakMap();
  /** Times the bookings that grant a start. */
  readonly #roundTrip: RoundTrip = new RoundTrip();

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
    // Book through the limit with the shortest period, because that decides if a grant is late.
    const [first] = counters.toSorted((a, b) => a.limit.perMs - b.limit.perMs);
    if (counters.every(({ store }) => store.canBookWith(first!.store))) this.#booker = first?.store;
  }

  /** Returns the deliveries that may start. It never rejects. */
  take(
    deliveries: readonly ActiveDelivery[],
    onRefused: Refuse,
  ): Promise<readonly ActiveDelivery[]> {
    const [name] = deliveries.flatMap((active) => this.#namesOf(active)).map(([, name]) => name);
    if (name === undefined) return Promise.resolve(deliveries);
    if (deliveries.every((active) => this.#maySkipLook(active))) {
      for (const active of deliveries) active.chargePoint = "atUserCode";
      return Promise.resolve(deliveries);
    }
    const key = this.#counters.every(({ limit }) => limit.key) ? name : undefined;
    return new Promise((resolve) => {
      if (!this.#waiting.has(key)) {
        this.#waiting.set(key, []);
        // The deliveries that fill the other free slots in this tick join the same booking.
        queueMicrotask(() => void this.#serve(key));
      }
      this.#waiting.get(key)!.push({ deliveries, onRefused, resolve });
    });
  }

  #namesOf(active: ActiveDelivery): [SharedCounter, string][] {
    return this.#counters.flatMap((counter) => {
      const name = counterNameFor(counter, active);
      return name === undefined ? [] : [[counter, name]];
    });
  }

  /** Returns true for a job that has a cost, and whose record has yet to be read. */
  #isUnreadJobWithCost(active: ActiveDelivery): boolean {
    return active.placement.mayBeCancelled === true && !active.isAtWork &&
      this.#namesOf(active).some(([{ turns }]) => turns);
  }

  #isCountedLater(active: ActiveDelivery): boolean {
    return this.#isUnreadJobWithCost(active) && (this.#lookCounts.get(active) ?? 0) < MAX_LOOKS;
  }

  /** Returns true for a job that is counted later, and that will very likely fit then. */
  #maySkipLook(active: ActiveDelivery): boolean {
    if (!this.#isCountedLater(active)) return false;
    if (this.#shares?.charges(false).some(({ knownWaitMs }) => knownWaitMs > 0)) return false;
    return this.#chargesOf(active).every((charge) => {
      const { counter: { store }, name, cost, knownWaitMs } = charge;
      // A paused window can be ample, and `knownWaitMs` omits the pause for a cost above 1.
      const isPaused = knownWaitMs > 0 || store.remainingWaitMs(name) > 0;
      return !isPaused && (cost === 0 || isAmple(charge));
    });
  }

  async #serve(key: string | undefined): Promise<void> {
    while (this.#waiting.get(key)!.length > 0) {
      const counts = new Map<string, number>();
      const { now = [], later = [] } = Object.groupBy(
        this.#waiting.get(key)!,
        (request) => this.#tryMerge(request, counts) ? "now" : "later",
      );
      this.#waiting.set(key, later);
      await this.#runBooking(now);
    }
    this.#waiting.delete(key);
  }

  /** Adds a request to a booking's `counts` by name, unless that exceeds `MERGED_FRACTION`. */
  #tryMerge({ deliveries }: Request, counts: Map<string, number>): boolean {
    if (this.#turns.length > 0) return true;
    const names = deliveries.flatMap((active) => this.#namesOf(active));
    const fits = names.every(([{ limit: { max, perMs } }, name]) => {
      // Allow twice the starts that fall due in one round trip, so that the worker can catch up.
      const needed = 2 * this.#roundTrip.ms / perMs;
      const fraction = Math.min(Math.max(needed, MERGED_FRACTION.near), MERGED_FRACTION.distant);
      return !counts.has(name) || counts.get(name)! + deliveries.length <= fraction * max;
    });
    for (const [, name] of fits ? names : []) counts.set(name, (counts.get(name) ?? 0) + 1);
    return fits;
  }

  async #runBooking(requests: readonly Request[]): Promise<void> {
    const startedAtMs = this.#clock.elapsed();
    const groups = requests.map((request) => ({
      request,
      candidates: candidatesOf(request.deliveries),
      promisedAtMs: Math.min(...request.deliveries.map((active) => this.#promisedAtMs(active))),
    }));
    groups.sort((a, b) => a.promisedAtMs === b.promisedAtMs ? 0 : a.promisedAtMs - b.promisedAtMs);
    const all = groups.flatMap(({ candidates }) => candidates);
    for (const candidate of all) this.#prepare(candidate, true);
    await this.#decide(all);
    // Another queue's pause is no reason to refuse: it only shrinks this queue's weighted share. So
    // book those deliveries again, with the new share and without the guards.
    const toRepeat = all.filter(({ obstacle }) =>
      obstacle && this.#shares?.isGuard(obstacle.charge)
    );
    for (const candidate of toRepeat) this.#prepare(candidate, false);
    await this.#decide(toRepeat);
    const hasGranted = all.some(({ obstacle }) => !obstacle);
    if (hasGranted) this.#roundTrip.record(this.#clock.elapsed() - startedAtMs);
    await Promise.all(groups.map(({ request, candidates }) => this.#answer(request, candidates)));
  }

  #promisedAtMs(active: ActiveDelivery): number {
    return Math.min(...this.#turns.map((turns) => turns.promisedAtMs(active) ?? Infinity));
  }

  /** Sets what the store must be asked for a candidate, and the obstacle if one is known already. */
  #prepare(candidate: Candidate, withShareGuards: boolean): void {
    const { active, follows } = candidate;
    // A job that has the turn blocks others, so it periodically runs uncharged to notice a cancel.
    const isCancelCheck = this.#isUnreadJobWithCost(active) &&
      this.#turns.some((turns) => turns.isDueForCheck(active));
    const inherited = follows.find(({ obstacle }) => obstacle)?.obstacle;
    const charges = isCancelCheck || inherited
      ? []
      : this.#withoutPaid(active, this.#chargesOf(active));
    if (this.#shares && charges.length > 0) charges.push(...this.#shares.charges(withShareGuards));
    const known = charges.find(({ knownWaitMs }) => knownWaitMs > 0);
    const earlier = known ? charges.slice(0, charges.indexOf(known)) : charges;
    // A message gets a turn only if it is refused for its cost. So even with a known obstacle, the
    // earlier charges are looked at if any of them costs more than 1.
    candidate.charges = !known || earlier.some(({ cost }) => cost > 1) ? earlier : [];
    candidate.obstacle = known ? { charge: known, waitMs: () => known.knownWaitMs } : inherited;
    candidate.onlyLooks = isCancelCheck || this.#isCountedLater(active) || known !== undefined;
  }

  /**
   * Turns the charges that a late grant has already paid into guards. A grant that is too late for
   * a per-second limit is still valid for a daily quota, which may have no second start to give.
   */
  #withoutPaid(active: ActiveDelivery, charges: readonly Charge[]): Charge[] {
    return charges.map((charge) => {
      const ageMs = this.#clock.elapsed() -
        (this.#paidAtMs.get(active)?.get(charge.name) ?? -Infinity);
      return isLate(ageMs, charge.counter.limit.perMs)
        ? charge
        : { ...charge, cost: 0, knownWaitMs: 0 };
    });
  }

  /** Sets `obstacle` on the candidates that may not start, and charges the others. */
  async #decide(all: readonly Candidate[]): Promise<void> {
    const candidates = all.filter(({ charges }) => charges.length > 0);
    if (candidates.length === 0) return;
    const calledAtMs = this.#clock.elapsed();
    const voided = this.#booker && await bookInOneCall(this.#booker, candidates);
    if (voided === undefined) {
      this.#booker = undefined;
      return await lookThenTake(candidates);
    }
    for (const candidate of voided) {
      const { active, charges } = candidate;
      const paidAtMs = this.#paidAtMs.get(active) ?? new Map<string, number>();
      for (const { name, cost } of charges) if (cost > 0) paidAtMs.set(name, calledAtMs);
      this.#paidAtMs.set(active, paidAtMs);
      candidate.charges = this.#withoutPaid(active, charges);
    }
    if (voided.length > 0) await this.#decide(candidates);
  }

  async #answer({ onRefused, resolve }: Request, candidates: readonly Candidate[]): Promise<void> {
    const waitsMs = await Promise.all(candidates.map(({ obstacle }) => obstacle?.waitMs()));
    for (const [index, { active, charges, onlyLooks, obstacle }] of candidates.entries()) {
      if (obstacle) onRefused(active, this.#refusalOf(obstacle.charge, waitsMs[index]!));
      else if (onlyLooks) {
        active.chargePoint = "atUserCode";
        const lookCount = this.#lookCounts.get(active) ?? 0;
        if (charges.length > 0) this.#lookCounts.set(active, lookCount + 1);
      } else {
        this.#paidAtMs.delete(active);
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

/**
 * Like `lookThenTake`, in one atomic call. Normally it returns an empty list. If the answer comes
 * too late to use, it sets no obstacles, and returns the candidates that the store has counted.
 * Returns undefined if the store cannot book.
 */
async function bookInOneCall(
  booker: SharedLimit,
  candidates: readonly Candidate[],
): Promise<Candidate[] | undefined> {
  const allCharges = candidates.flatMap(({ charges }) => charges);
  const windows = [...new Map(allCharges.map((charge) => [charge.name, charge])).values()];
  const indexByName = new Map(windows.map(({ name }, index) => [name, index]));
  const timed = await booker.book({
    windows: windows.map(({ name, shareMax, counter: { limit } }) => (
      { name, max: shareMax ?? limit.max, perMs: limit.perMs, isKeyed: limit.key !== undefined }
    )),
    messages: candidates.map(({ charges, onlyLooks, follows }) => ({
      charges: charges.map(({ name, cost }) => ({ window: indexByName.get(name)!, cost })),
      onlyLooks,
      follows: follows.map((other) => candidates.indexOf(other)).filter((index) => index >= 0),
    })),
  });
  const result = timed?.answer;
  if (result === "declined") return undefined;
  if (timed?.isVoid) {
    return candidates.filter(({ onlyLooks }, index) => !onlyLooks && !result!.refusals[index]);
  }
  for (const [index, { counter, name }] of windows.entries()) {
    if (result) counter.store.remember(name, result.states[index]!);
  }
  for (const [index, candidate] of candidates.entries()) {
    const { charges, follows } = candidate;
    const refusal = result?.refusals[index];
    if (result && !refusal) continue;
    // If the store did not answer, report the first charge as the obstacle.
    const charge = charges.find(({ name }) => indexByName.get(name) === refusal?.window);
    candidate.obstacle = follows.find(({ obstacle }) => obstacle)?.obstacle ??
      { charge: charge ?? charges[0]!, waitMs: () => refusal?.waitMs ?? 0 };
  }
  return [];
}

/** To keep a batch in order, each member follows the previous one of its partition and its key. */
function candidatesOf(deliveries: readonly ActiveDelivery[]): Candidate[] {
  const candidates: Candidate[] = [];
  for (const active of deliveries) {
    const lastWithSame = (groupOf: (active: ActiveDelivery) => unknown): Candidate | undefined =>
      groupOf(active) === undefined
        ? undefined
        : candidates.findLast((other) => groupOf(other.active) === groupOf(active));
    const follows = [
      lastWithSame(({ delivery }) => delivery.orderingUnit),
      lastWithSame(({ placement }) => placement.key),
    ].filter((other) => other !== undefined);
    candidates.push({ active, follows, charges: [], onlyLooks: false });
  }
  return candidates;
}
