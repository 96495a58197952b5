/**
 * Decides where a delivery waits after a rate limit has refused it, and keeps those that wait in
 * the worker.
 *
 * `Backlog` asks `chooseWait`. An ordered delivery normally waits here. For any other:
 *
 * - A short wait usually happens here. `add` groups the deliveries by the _name_ of the counter
 *   that refused them (a limit and a key), and each group is tried again together.
 * - A long wait happens outside the worker, where that is possible: as a delay on the broker, or as
 *   a _timer_, a delayed copy in the optional companion store.
 * - Once the worker's look-ahead is full, a short wait for a key's limit also happens outside.
 * - Under a limit with a cost, some deliveries stay however long they wait: see `cost_waits.ts`.
 *
 * If the broker cannot delay and there is no companion, a delivery waits here for up to
 * `retry.maxLocalDelayMs`, and is then requeued. `bq timers now` cannot reach a delay on the
 * broker, as on `memory()`, Artemis, Pulsar's shared subscriptions and the Redis `zset` layout.
 *
 * A name's `ReturnSchedule` starts over when the worker meets a cancelled job. It outlives a backlog
 * whose timers were dropped, because the worker never sees those messages again. A limit
 * without a key has one schedule for each `concurrency.key`.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { Deadline } from "../../internal/util/deadlines.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { choicesOf } from "../delivery/choices.ts";
import { LARGE_FRACTION } from "../limits/cost_turns.ts";
import { CostWaits } from "../limits/cost_waits.ts";
import type { Refusal } from "../limits/counters.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { RateLimits } from "../limits/rate_limits.ts";
import { isOrdered } from "./lines.ts";

/** Maximum number of names whose `ReturnSchedule` is remembered. The oldest are forgotten. */
const MAX_RETURN_SCHEDULES = 10_000;

/** Maximum size of `#keptAsEvidence`. Further deliveries may wait in timers, to block no key. */
const MAX_KEPT_AS_EVIDENCE = 100;

/** The deliveries that wait in the worker under one name. */
interface WaitGroup {
  readonly name: string;
  readonly deliveries: Set<ActiveDelivery>;
  readonly waitMs: number;
  readonly deadline: Deadline | undefined;
}

/** When the last message that left the worker under a name is due back, by `Clock.elapsed`. */
interface ReturnSchedule {
  /** Its due time at the limit's steady pace. Earlier than `returnMs` if the limit has capacity. */
  readonly pacedMs: number;
  readonly returnMs: number;
  /** The Unix time at which `giveUpTurns` last made the schedule start over. */
  readonly resetAtMs: number;
}

export class LimitWaits {
  readonly costs: CostWaits = new CostWaits();
  /** The latest refusal, and when the last refused message is due. Times are by `Clock.elapsed`. */
  lastRefusal:
    | { readonly refusal: Refusal; readonly atMs: number; readonly untilMs: number }
    | undefined;
  readonly #env: DeliveryEnvironment;
  readonly #lookAhead: number;
  readonly #tryAgain: (deliveries: ActiveDelivery[]) => void;
  readonly #groups: Map<string, WaitGroup> = new Map();
  readonly #groupByDelivery: Map<ActiveDelivery, WaitGroup> = new Map();
  /** The deliveries that wait here because a timer would erase a crash: see `#mayHaveCrashed`. */
  readonly #keptAsEvidence: Set<ActiveDelivery> = new Set();
  readonly #waitingSinceMs: WeakMap<ActiveDelivery, number> = new WeakMap();
  readonly #returnSchedules: Map<string, ReturnSchedule> = new BoundedMap(MAX_RETURN_SCHEDULES);

  /** @param tryAgain Gets a group's deliveries when their wait is over, and must `remove` them. */
  constructor(
    env: DeliveryEnvironment,
    lookAhead: number,
    tryAgain: (deliveries: ActiveDelivery[]) => void,
  ) {
    this.#env = env;
    this.#lookAhead = lookAhead;
    this.#tryAgain = tryAgain;
  }

  get size(): number {
    return this.#groupByDelivery.size;
  }

  /** Returns the deliveries whose next try is due by `untilMs`, and the time of the next other try. */
  dueBy(untilMs: number): { readonly due: ActiveDelivery[]; readonly nextAtMs: number } {
    const due: ActiveDelivery[] = [];
    let nextAtMs = Infinity;
    for (const { deliveries, deadline, waitMs } of this.#groups.values()) {
      if (deadline === undefined || waitMs === Infinity) continue;
      if (deadline.atMs <= untilMs) due.push(...deliveries);
      else nextAtMs = Math.min(nextAtMs, deadline.atMs);
    }
    return { due, nextAtMs };
  }

  /** How many deliveries wait here to preserve the broker's count. `Backlog` adds room for them. */
  get keptAsEvidence(): number {
    return this.#keptAsEvidence.size;
  }

  /** Records a refusal for the worker's status. A key's pause after an HTTP 429 is no limit. */
  #noteRefusal(refusal: Refusal, waitMs: number): void {
    if (refusal.isPause || refusal.undecided || !Number.isFinite(waitMs)) return;
    const atMs = this.#env.clock.elapsed();
    const previous = this.lastRefusal?.refusal.limit === refusal.limit
      ? this.lastRefusal
      : undefined;
    this.lastRefusal = { refusal, atMs, untilMs: Math.max(atMs + waitMs, previous?.untilMs ?? 0) };
  }

  hasWaitingFor(name: string): boolean {
    return this.#groups.has(name) || this.costs.totalOf(name) > 0;
  }

  /** Returns true if a limit has refused the delivery, and has not admitted it since. */
  wasRefused(active: ActiveDelivery): boolean {
    return active.run === undefined && this.#waitingSinceMs.has(active);
  }

  /** The longest wait that a limit has given a delivery here; Infinity if a key is paused. */
  get longestWaitMs(): number {
    return [...this.#groups.values()].reduce(
      (longestMs, { waitMs }) => Math.max(longestMs, waitMs),
      0,
    );
  }

  /**
   * Returns the delay with which a delivery should leave the worker, or undefined if it should wait
   * here. The caller must act on the answer, because this also books the delivery's return time.
   */
  chooseWait(active: ActiveDelivery, refusal: Refusal, limits?: RateLimits): number | undefined {
    const { flow, mode } = this.#env;
    // A large cost that waits here for its turn sits out a higher queue's claim too.
    const keepsPromise = refusal.shortage === undefined && !refusal.isPause &&
      flow.strictOrder !== undefined && !mode.endsWithQueue && limits?.awaitsTurn(active) === true;
    // An ordered delivery always waits here, because on the broker it would lose its place.
    const mustStay = isOrdered(active, this.#env) || keepsPromise;
    const brokerDelayMs = mustStay ? undefined : this.#bookBrokerDelay(active, refusal);
    this.#noteRefusal(refusal, brokerDelayMs ?? refusal.waitMs);
    return brokerDelayMs;
  }

  #bookBrokerDelay(active: ActiveDelivery, refusal: Refusal): number | undefined {
    const { clock, choices, companion, options: { retry: { maxLocalDelayMs } } } = this.#env;
    const { name, waitMs, unused = 0, undecided, cost, limit: { max, perMs, key: keyOf } } =
      refusal;
    // The length of the wait is not known yet.
    if (undecided) return undefined;
    // A worker that stops at an empty queue would not be there for the delivery's turn.
    if (this.costs.mustStay(refusal) && !this.#env.mode.endsWithQueue) return undefined;
    const timerPolicy = keyOf && companion?.link?.waitingPolicyOf(active.delivery);
    const timerWouldHideCrash = timerPolicy && this.#mayHaveCrashed(active);
    if (
      timerWouldHideCrash && this.keptAsEvidence < MAX_KEPT_AS_EVIDENCE &&
      !this.#env.mode.endsWithQueue
    ) {
      this.#keptAsEvidence.add(active);
      return undefined;
    }
    // The broker, or the timer store, determines the strategy: see `Choices.rateLimited`.
    const { rateLimited: waitStrategy } = timerPolicy ? choicesOf(timerPolicy) : choices;
    const nowMs = clock.elapsed();
    const waitedMs = nowMs - (this.#waitingSinceMs.get(active) ?? nowMs);
    if (waitStrategy === "keep") return undefined;
    if (waitStrategy === "delayOnce" && !canSpareDelivery(active.delivery)) return undefined;
    // A broker without delays would redeliver immediately, so first wait here as long as allowed.
    if (waitStrategy === "requeue") return waitedMs >= maxLocalDelayMs ? 0 : undefined;
    const waitingAhead = cost === undefined
      ? this.#groups.get(name)?.deliveries.size ?? 0
      : this.costs.totalOf(name);
    const untilStartMs = waitMs + Math.floor(waitingAhead / max) * perMs;
    // A short wait stays here, unless the worker needs the room for other keys: it is full, or holds
    // enough of this key's costs. A strict `priority` never has enough, because the deliveries that
    // wait here keep their key from the lower queues.
    const hasEnoughOfKey = active.placement.limitCosts !== undefined &&
      !this.#env.flow.strictOrder &&
      waitingAhead > LARGE_FRACTION * max;
    const isFull = this.#env.tally.blocked.count - this.costs.setAsideCount >= this.#lookAhead;
    const makesRoom = keyOf !== undefined && (isFull || hasEnoughOfKey);
    if (waitedMs + untilStartMs <= maxLocalDelayMs && !makesRoom) return undefined;
    if (timerWouldHideCrash) this.#warnOfCountReset();
    // Space the returns at the pace of the limit, so that each message is sent away only about
    // once. After a pause, the limit may have `unused` capacity. Backdating the schedule by that
    // many steps lets as many messages return together.
    const stepMs = perMs / max;
    const starts = cost ?? 1;
    const earliestPacedMs = nowMs + untilStartMs -
      Math.max(0, unused - waitingAhead - starts) * stepMs;
    const scheduleName = keyOf ? name : this.#tenantScheduleOf(active, name);
    const previous = this.#returnSchedules.get(scheduleName);
    const pacedMs = Math.max(
      earliestPacedMs,
      previous && previous.returnMs > nowMs ? previous.pacedMs + starts * stepMs : earliestPacedMs,
    );
    const returnMs = Math.max(pacedMs, nowMs + untilStartMs);
    const resetAtMs = previous?.resetAtMs ?? -Infinity;
    this.#returnSchedules.set(scheduleName, { pacedMs, returnMs, resetAtMs });
    return returnMs - nowMs;
  }

  /**
   * If a queue is fair or caps its keys, each tenant has its own schedule under a limit without a
   * key, so that none returns behind another's backlog. Such a limit stops the worker's receiving,
   * which bounds the extra trips. A limit with a key does not.
   */
  #tenantScheduleOf({ placement: { key = "" } }: ActiveDelivery, counterName: string): string {
    return this.#env.flow.byKey ? `${counterName}\n${key}` : counterName;
  }

  /**
   * Lets the schedules of a cancelled job's counters start over, because the booked turns probably
   * belong to its cancelled siblings. Those keep returning for hours, and must not send a new
   * backlog away again and again. So only a job that was created after the last reset counts.
   */
  giveUpTurns(active: ActiveDelivery, counterNames: readonly string[]): void {
    const { delivery } = active;
    const tenantSchedules = counterNames.map((name) => this.#tenantScheduleOf(active, name));
    for (const name of new Set([...counterNames, ...tenantSchedules])) {
      const schedule = this.#returnSchedules.get(name);
      if (schedule === undefined) continue;
      if ((projectionOf(delivery.body)?.createdAtMs ?? 0) <= schedule.resetAtMs) continue;
      const resetAtMs = this.#env.clock.now();
      this.#returnSchedules.set(name, { pacedMs: -Infinity, returnMs: -Infinity, resetAtMs });
    }
  }

  /**
   * On SQS and Service Bus, only the broker's delivery count ends a crash loop, and a copy in a
   * timer resets that count. So a redelivered message stays here unless retries explain the count.
   * They cannot once the message is past its attempts, or once its body has an `attempts` count,
   * because from then on every retry is a new copy with a new count.
   */
  #mayHaveCrashed({ delivery: { body, counting: { floor } }, message }: ActiveDelivery): boolean {
    const { choices, options } = this.#env;
    // `floor` is the broker's count.
    if (!floor || !choices.countsRequeues) return false;
    const isPastAttempts = floor >= (message.maxAttempts ?? options.maxAttempts);
    return isPastAttempts || (projectionOf(body)?.attempts ?? 0) > 0;
  }

  #warnOfCountReset(): void {
    const { queue, warned: emittedWarnings, hub } = this.#env;
    const message = `a redelivered message from '${queue}' is over its key's rate limit, so ` +
      "it is being moved to the companion store to wait. The move resets the broker's delivery " +
      "count, so a message that keeps crashing its worker may never be dead-lettered";
    if (emittedWarnings.has(message)) return;
    emittedWarnings.add(message);
    // A listener may stop the worker, which must not happen while it places a delivery.
    queueMicrotask(() => hub.emit({ level: "warn", type: "warning", code: "suspect", message }));
  }

  /** Keeps a delivery until its limit may have capacity again. */
  add(active: ActiveDelivery, refusal: Refusal): void {
    if (!this.#waitingSinceMs.has(active)) {
      this.#waitingSinceMs.set(active, this.#env.clock.elapsed());
    }
    const name = this.#groupNameOf(refusal);
    this.costs.add(active, refusal);
    const group = this.#groups.get(name) ?? this.#createGroup(name, refusal);
    group.deliveries.add(active);
    this.#groups.set(name, group);
    this.#groupByDelivery.set(active, group);
  }

  /** Other waits than the counter's own get a prefix that no counter's name has. */
  #groupNameOf({ name, undecided, shortage }: Refusal): string {
    if (undecided) return `\n${name}`;
    // Each cost fits at another time.
    return shortage
      ? `\n${Math.ceil(this.#env.clock.elapsed() + shortage.retryMs)}\n${name}`
      : name;
  }

  #createGroup(name: string, { waitMs, isPause, undecided, shortage }: Refusal): WaitGroup {
    const { deadlines, options: { retry: { maxLocalDelayMs } } } = this.#env;
    const deliveries = new Set<ActiveDelivery>();
    const tryAgain = (): void => this.#tryAgain([...deliveries]);
    void undecided?.then(tryAgain);
    const deadline = undecided ? undefined : deadlines.add(
      Math.min(shortage?.retryMs ?? waitMs, Math.max(maxLocalDelayMs, 1_000)),
      tryAgain,
    );
    // A pause counts as endless, so that a shutdown does not wait for it.
    return { name, deliveries, deadline, waitMs: isPause ? Infinity : waitMs };
  }

  /** Resets a delivery's waiting time, because the limit admitted it but it could not run. */
  resetWaitTime(active: ActiveDelivery): void {
    this.#waitingSinceMs.delete(active);
  }

  /** Removes a delivery, which must be waiting here. */
  remove(active: ActiveDelivery): void {
    const group = this.#groupByDelivery.get(active)!;
    this.#groupByDelivery.delete(active);
    this.#keptAsEvidence.delete(active);
    this.costs.remove(active);
    group.deliveries.delete(active);
    if (group.deliveries.size > 0) return;
    this.#groups.delete(group.name);
    this.#env.deadlines.remove(group.deadline);
  }
}

/**
 * Returns true if a message can afford to return to a broker that counts every delivery (SQS,
 * Service Bus). It goes back only once, and only with a delay. Its position among other workers'
 * messages is unknown, so it may return too early. It then waits in the worker.
 */
function canSpareDelivery({ counting, deliveriesLeft = Infinity, isCopy }: Delivery): boolean {
  // The last two deliveries are reserved for a message that is suspected of a crash.
  return !counting.floor && !isCopy && deliveriesLeft > 2;
}
