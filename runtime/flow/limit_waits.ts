/**
 * The deliveries of one worker that a rate limit has refused.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { Deadline } from "../../internal/util/deadlines.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { choicesOf } from "../delivery/choices.ts";
import type { Refusal } from "./rate_limits.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** Most names whose next turn is remembered; the oldest are forgotten. */
const MAX_TURNS = 10_000;

/** The deliveries that wait under one name. */
interface Lot {
  readonly name: string;
  readonly deliveries: Set<ActiveDelivery>;
  readonly waitMs: number;
  readonly deadline: Deadline;
}

/** Keeps refused deliveries for a local delay, and says which ones should wait on the broker instead. */
export class LimitWaits {
  readonly #env: DeliveryEnvironment;
  readonly #tryAgain: (deliveries: ActiveDelivery[]) => void;
  readonly #lots: Map<string, Lot> = new Map();
  readonly #lotOf: Map<ActiveDelivery, Lot> = new Map();
  readonly #sinceMs: WeakMap<ActiveDelivery, number> = new WeakMap();
  /** For each name, the time at which the last message that was requeued has its turn. */
  readonly #turns: Map<string, number> = new BoundedMap(MAX_TURNS);

  /** @param tryAgain Takes the deliveries of a name at the end of their wait. */
  constructor(env: DeliveryEnvironment, tryAgain: (deliveries: ActiveDelivery[]) => void) {
    this.#env = env;
    this.#tryAgain = tryAgain;
  }

  /** The number of deliveries that wait. */
  get size(): number {
    return this.#lotOf.size;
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
    const { name, waitMs, limit: { max, perMs, key } } = refusal;
    const inTimer = key && companion?.link?.waitingPolicyOf(active.delivery);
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
    // The messages of a name come back at the pace of its limit, so that each goes back about once.
    const turnMs = Math.max(
      nowMs + untilTurnMs,
      (this.#turns.get(name) ?? -Infinity) + perMs / max,
    );
    this.#turns.set(name, turnMs);
    return turnMs - nowMs;
  }

  /** Keeps a delivery until its limit may have room. */
  add(active: ActiveDelivery, { name, waitMs, isPause }: Refusal): void {
    const { clock, deadlines, options: { retry: { maxLocalDelayMs } } } = this.#env;
    if (!this.#sinceMs.has(active)) this.#sinceMs.set(active, clock.elapsed());
    const lot: Lot = this.#lots.get(name) ?? {
      name,
      // A stop does not wait for the end of a pause.
      waitMs: isPause ? Infinity : waitMs,
      deliveries: new Set(),
      deadline: deadlines.add(
        Math.min(waitMs, Math.max(maxLocalDelayMs, 1_000)),
        () => this.#tryAgain([...lot.deliveries]),
      ),
    };
    lot.deliveries.add(active);
    this.#lots.set(name, lot);
    this.#lotOf.set(active, lot);
  }

  /** Takes a delivery out. */
  remove(active: ActiveDelivery): void {
    const lot = this.#lotOf.get(active)!;
    this.#lotOf.delete(active);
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
