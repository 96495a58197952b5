/**
 * The deliveries of one worker that a rate limit has refused.
 *
 * @module
 */

import { projectionOf } from "../../core/projection.ts";
import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { Deadline } from "../../internal/util/deadlines.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { choicesOf } from "../delivery/choices.ts";
import type { Refusal } from "./rate_limits.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Most names whose next turn is remembered; the oldest are forgotten. */
const MAX_TURNS = 10_000;

/** Most deliveries that wait here only to keep the broker's count. Further ones take a timer, and so block no key. */
const MAX_KEPT = 100;

/** The deliveries that wait under one name. */
interface Lot {
  readonly name: string;
  readonly deliveries: Set<ActiveDelivery>;
  readonly waitMs: number;
  readonly deadline: Deadline | undefined;
}

/** The messages of one name that wait elsewhere. Times are those of `Clock.elapsed`. */
interface Turns {
  /** The turn of the last one at the pace of the limit. It is earlier than their return while starts are unused. */
  readonly pacedMs: number;
  readonly returnMs: number;
}

/** Keeps refused deliveries for a local delay, and says which ones should wait on the broker instead. */
export class LimitWaits {
  readonly #env: DeliveryEnvironment;
  readonly #tryAgain: (deliveries: ActiveDelivery[]) => void;
  readonly #lots: Map<string, Lot> = new Map();
  readonly #lotOf: Map<ActiveDelivery, Lot> = new Map();
  readonly #kept: Set<ActiveDelivery> = new Set();
  readonly #sinceMs: WeakMap<ActiveDelivery, number> = new WeakMap();
  readonly #turns: Map<string, Turns> = new BoundedMap(MAX_TURNS);

  /** @param tryAgain Takes the deliveries of a name at the end of their wait. */
  constructor(env: DeliveryEnvironment, tryAgain: (deliveries: ActiveDelivery[]) => void) {
    this.#env = env;
    this.#tryAgain = tryAgain;
  }

  /** The number of deliveries that wait. */
  get size(): number {
    return this.#lotOf.size;
  }

  /** The number of those that stay to keep the broker's count. They take no room from other keys. */
  get keptAsEvidence(): number {
    return this.#kept.size;
  }

  /** The longest time that a limit has told a delivery here to wait, in milliseconds. */
  get longestWaitMs(): number {
    return [...this.#lots.values()].reduce((most, { waitMs }) => Math.max(most, waitMs), 0);
  }

  /**
   * Returns the delay with which a delivery goes back to the broker, or undefined when it should wait here.
   *
   * @param isFull True when the worker has no room for one more that waits.
   */
  delayOf(active: ActiveDelivery, refusal: Refusal, isFull: boolean): number | undefined {
    const { clock, choices, companion, options: { retry: { maxLocalDelayMs } } } = this.#env;
    const { name, waitMs, unused = 0, undecided, limit: { max, perMs, key } } = refusal;
    if (undecided) return undefined;
    const inTimer = key && companion?.link?.waitingPolicyOf(active.delivery);
    const hidesCrash = inTimer && this.#mayHaveCrashed(active);
    if (hidesCrash && this.keptAsEvidence < MAX_KEPT && !this.#env.mode.endsWithQueue) {
      this.#kept.add(active);
      return undefined;
    }
    const { rateLimited } = inTimer ? choicesOf(inTimer) : choices;
    const nowMs = clock.elapsed();
    const waitedMs = nowMs - (this.#sinceMs.get(active) ?? nowMs);
    if (rateLimited === "keep") return undefined;
    if (rateLimited === "delayOnce" && !mayUseDelivery(active.delivery)) return undefined;
    // A broker without delays would deliver it again at once, so it first waits here for as long as it may.
    if (rateLimited === "requeue") return waitedMs >= maxLocalDelayMs ? 0 : undefined;
    const ahead = this.#lots.get(name)?.deliveries.size ?? 0;
    const untilTurnMs = waitMs + Math.floor(ahead / max) * perMs;
    if (waitedMs + untilTurnMs <= maxLocalDelayMs && !(isFull && key)) return undefined;
    if (hidesCrash) this.#warnOfRestart();
    // The messages of a name come back at the pace of its limit, so that each goes back about once. After a pause,
    // as many as the limit has starts left come together.
    const stepMs = perMs / max;
    const firstMs = nowMs + untilTurnMs - Math.max(0, unused - ahead - 1) * stepMs;
    const last = this.#turns.get(name);
    const pacedMs = Math.max(
      firstMs,
      last && last.returnMs > nowMs ? last.pacedMs + stepMs : firstMs,
    );
    const returnMs = Math.max(pacedMs, nowMs + untilTurnMs);
    this.#turns.set(name, { pacedMs, returnMs });
    return returnMs - nowMs;
  }

  /**
   * On SQS and Service Bus, only the broker's count ends a crash loop, and a copy in a timer restarts that count. So a
   * message stays here if retries do not explain its redelivery. They cannot once it is past its attempts, or once its
   * body has a count, because from then on each retry is a copy too.
   */
  #mayHaveCrashed({ delivery: { body, counting: { floor } }, message }: ActiveDelivery): boolean {
    const { choices, options } = this.#env;
    if (!floor || choices.turnedAway !== "keep") return false;
    const isPastAttempts = floor >= (message.maxAttempts ?? options.maxAttempts);
    return isPastAttempts || (projectionOf(body)?.attempts ?? 0) > 0;
  }

  #warnOfRestart(): void {
    const { queue, warned, hub } = this.#env;
    const message = `a redelivered message of '${queue}' waits for its key in a timer, ` +
      "which restarts the broker's count; if it crashes its worker, it may never be dead-lettered";
    if (warned.has(message)) return;
    warned.add(message);
    // A listener may stop the worker, which must not happen while it places a delivery.
    queueMicrotask(() => hub.emit({ level: "warn", type: "warning", code: "suspect", message }));
  }

  /** Keeps a delivery until its limit may have room. */
  add(active: ActiveDelivery, refusal: Refusal): void {
    if (!this.#sinceMs.has(active)) this.#sinceMs.set(active, this.#env.clock.elapsed());
    // No name of a limit begins with a line break.
    const name = refusal.undecided ? `\n${refusal.name}` : refusal.name;
    const lot = this.#lots.get(name) ?? this.#newLot(name, refusal);
    lot.deliveries.add(active);
    this.#lots.set(name, lot);
    this.#lotOf.set(active, lot);
  }

  #newLot(name: string, { waitMs, isPause, undecided }: Refusal): Lot {
    const { deadlines, options: { retry: { maxLocalDelayMs } } } = this.#env;
    const deliveries = new Set<ActiveDelivery>();
    const tryAgain = (): void => this.#tryAgain([...deliveries]);
    void undecided?.then(tryAgain);
    const deadline = undecided
      ? undefined
      : deadlines.add(Math.min(waitMs, Math.max(maxLocalDelayMs, 1_000)), tryAgain);
    // A stop does not wait for the end of a pause.
    return { name, deliveries, deadline, waitMs: isPause ? Infinity : waitMs };
  }

  /** Forgets how long a delivery has waited, because it has had its turn and could not use it. */
  forget(active: ActiveDelivery): void {
    this.#sinceMs.delete(active);
  }

  /** Takes a delivery out. */
  remove(active: ActiveDelivery): void {
    const lot = this.#lotOf.get(active)!;
    this.#lotOf.delete(active);
    this.#kept.delete(active);
    lot.deliveries.delete(active);
    if (lot.deliveries.size > 0) return;
    this.#lots.delete(lot.name);
    this.#env.deadlines.remove(lot.deadline);
  }
}

/**
 * Where each delivery counts, a message goes back once, and only with a delay. Nobody knows its turn among the
 * messages of other workers, so it may come too early. It then waits in the worker.
 */
function mayUseDelivery({ counting, deliveriesLeft = Infinity, isCopy }: Delivery): boolean {
  // The last two deliveries are those of a suspect.
  return !counting.floor && !isCopy && deliveriesLeft > 2;
}
