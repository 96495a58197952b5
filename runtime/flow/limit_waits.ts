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
 * `wait_groups.ts` keeps the deliveries that stay, and `return_schedules.ts` spaces the others.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { choicesOf } from "../delivery/choices.ts";
import { LARGE_FRACTION } from "../limits/cost_turns.ts";
import { CostWaits } from "../limits/cost_waits.ts";
import type { Refusal } from "../limits/counters.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { RateLimits } from "../limits/rate_limits.ts";
import { isOrdered } from "./lines.ts";
import { type Outlook, ReturnSchedules } from "./return_schedules.ts";
import { WaitGroups } from "./wait_groups.ts";

/** Maximum size of `#keptAsEvidence`. Further deliveries may wait in timers, to block no key. */
const MAX_KEPT_AS_EVIDENCE = 100;

/** Where a refused delivery waits. */
type Decision =
  | { readonly kind: "stay" }
  /** It stays because a timer would erase a crash: see `#mayHaveCrashed`. */
  | { readonly kind: "stayAsEvidence" }
  /** It has waited here as long as allowed, and the broker cannot delay it. */
  | { readonly kind: "requeue" }
  /** It leaves with a delay. `hidesCrash` is true if it should have stayed as evidence. */
  | { readonly kind: "delay"; readonly outlook: Outlook; readonly hidesCrash: boolean };

const STAY: Decision = { kind: "stay" };

export class LimitWaits {
  readonly costs: CostWaits = new CostWaits();
  /** The latest refusal, and when the last refused message is due. Times are by `Clock.elapsed`. */
  lastRefusal:
    | { readonly refusal: Refusal; readonly atMs: number; readonly untilMs: number }
    | undefined;
  readonly #env: DeliveryEnvironment;
  readonly #lookAhead: number;
  readonly #groups: WaitGroups;
  /** The deliveries that wait here because a timer would erase a crash: see `#mayHaveCrashed`. */
  readonly #keptAsEvidence: Set<ActiveDelivery> = new Set();
  readonly #waitingSinceMs: WeakMap<ActiveDelivery, number> = new WeakMap();
  readonly #returnSchedules: ReturnSchedules;

  /** @param tryAgain Gets a group's deliveries when their wait is over, and must `remove` them. */
  constructor(
    env: DeliveryEnvironment,
    lookAhead: number,
    tryAgain: (deliveries: ActiveDelivery[]) => void,
  ) {
    this.#env = env;
    this.#lookAhead = lookAhead;
    this.#groups = new WaitGroups(env, tryAgain);
    this.#returnSchedules = new ReturnSchedules(env);
  }

  get size(): number {
    return this.#groups.deliveryCount;
  }

  /** Returns the deliveries whose next try is due by `untilMs`, and the time of the next other try. */
  dueBy(untilMs: number): { readonly due: ActiveDelivery[]; readonly nextAtMs: number } {
    return this.#groups.dueBy(untilMs);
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
    return this.#groups.countOf(name) > 0 || this.costs.totalOf(name) > 0;
  }

  /** Returns true if a limit has refused the delivery, and has not admitted it since. */
  wasRefused(active: ActiveDelivery): boolean {
    return active.run === undefined && this.#waitingSinceMs.has(active);
  }

  /** The longest wait that a limit has given a delivery here; Infinity if a key is paused. */
  get longestWaitMs(): number {
    return this.#groups.longestWaitMs;
  }

  /**
   * Returns the delay with which a delivery should leave the worker, or undefined if it should wait
   * here. The caller must act on the answer, because this also books the delivery's return time.
   */
  chooseWait(active: ActiveDelivery, refusal: Refusal, limits?: RateLimits): number | undefined {
    const decision = this.#mustStay(active, refusal, limits) ? STAY : this.#decide(active, refusal);
    const brokerDelayMs = this.#book(decision, active, refusal);
    this.#noteRefusal(refusal, brokerDelayMs ?? refusal.waitMs);
    return brokerDelayMs;
  }

  /** Records what follows from a decision. Returns the delay, if the delivery leaves. */
  #book(decision: Decision, active: ActiveDelivery, refusal: Refusal): number | undefined {
    switch (decision.kind) {
      case "stay":
        return undefined;
      case "stayAsEvidence":
        this.#keptAsEvidence.add(active);
        return undefined;
      case "requeue":
        return 0;
      case "delay":
        if (decision.hidesCrash) this.#warnOfCountReset();
        return this.#returnSchedules.book(active, refusal, decision.outlook);
    }
  }

  /** Returns true if a delivery waits here on any broker, however long that takes. */
  #mustStay(active: ActiveDelivery, refusal: Refusal, limits: RateLimits | undefined): boolean {
    const { flow, mode } = this.#env;
    // A large cost that waits here for its turn sits out a higher queue's claim too.
    const keepsPromise = refusal.shortage === undefined && !refusal.isPause &&
      flow.strictOrder !== undefined && !mode.endsWithQueue && limits?.awaitsTurn(active) === true;
    // An ordered delivery always waits here, because on the broker it would lose its place.
    if (isOrdered(active, this.#env) || keepsPromise) return true;
    // The length of the wait is not known yet.
    if (refusal.undecided) return true;
    // A worker that stops at an empty queue would not be there for the delivery's turn.
    return this.costs.mustStay(refusal) && !mode.endsWithQueue;
  }

  /** Decides for a delivery that may leave. It changes nothing. */
  #decide(active: ActiveDelivery, refusal: Refusal): Decision {
    const { clock, choices, companion, mode, options: { retry: { maxLocalDelayMs } } } = this.#env;
    const timerPolicy = refusal.limit.key && companion?.link?.waitingPolicyOf(active.delivery);
    const hidesCrash = timerPolicy ? this.#mayHaveCrashed(active) : false;
    if (hidesCrash && this.keptAsEvidence < MAX_KEPT_AS_EVIDENCE && !mode.endsWithQueue) {
      return { kind: "stayAsEvidence" };
    }
    // The broker, or the timer store, determines the strategy: see `Choices.rateLimited`.
    const { rateLimited: waitStrategy } = timerPolicy ? choicesOf(timerPolicy) : choices;
    const nowMs = clock.elapsed();
    const waitedMs = nowMs - (this.#waitingSinceMs.get(active) ?? nowMs);
    if (waitStrategy === "keep") return STAY;
    if (waitStrategy === "delayOnce" && !canSpareDelivery(active.delivery)) return STAY;
    // A broker without delays would redeliver immediately, so first wait here as long as allowed.
    if (waitStrategy === "requeue") return waitedMs >= maxLocalDelayMs ? { kind: "requeue" } : STAY;
    const outlook = this.#outlookOf(refusal, nowMs);
    const isShortWait = waitedMs + outlook.untilStartMs <= maxLocalDelayMs;
    if (isShortWait && !this.#mustMakeRoom(active, refusal, outlook)) return STAY;
    return { kind: "delay", outlook, hidesCrash };
  }

  #outlookOf({ name, waitMs, cost, limit: { max, perMs } }: Refusal, nowMs: number): Outlook {
    const waitingAhead = cost === undefined ? this.#groups.countOf(name) : this.costs.totalOf(name);
    return { nowMs, waitingAhead, untilStartMs: waitMs + Math.floor(waitingAhead / max) * perMs };
  }

  /**
   * Returns true if the worker needs the room for other keys: it is full, or holds enough of this
   * key's costs. A strict `priority` never has enough, because the deliveries that wait here keep
   * their key from the lower queues.
   */
  #mustMakeRoom(active: ActiveDelivery, { limit }: Refusal, { waitingAhead }: Outlook): boolean {
    const { flow, tally } = this.#env;
    const hasEnoughOfKey = active.placement.limitCosts !== undefined && !flow.strictOrder &&
      waitingAhead > LARGE_FRACTION * limit.max;
    const isFull = tally.blocked.count - this.costs.setAsideCount >= this.#lookAhead;
    return limit.key !== undefined && (isFull || hasEnoughOfKey);
  }

  /** Called for a cancelled job. See `ReturnSchedules.startOver`. */
  giveUpTurns(active: ActiveDelivery, counterNames: readonly string[]): void {
    this.#returnSchedules.startOver(active, counterNames);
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
    this.costs.add(active, refusal);
    this.#groups.add(active, refusal);
  }

  /** Resets a delivery's waiting time, because the limit admitted it but it could not run. */
  resetWaitTime(active: ActiveDelivery): void {
    this.#waitingSinceMs.delete(active);
  }

  /** Removes a delivery, which must be waiting here. */
  remove(active: ActiveDelivery): void {
    this.#groups.remove(active);
    this.#keptAsEvidence.delete(active);
    this.costs.remove(active);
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
