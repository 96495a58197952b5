/**
 * Rule 1: a message whose handler and middleware have succeeded never runs again, however the
 * stores fail. The only exceptions are a crash, a lost lease, and a shutdown that times out.
 *
 * @module
 */

import type { DeliveryRecord } from "../broker.ts";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/** `consume` and `maxHoldMs` can also cause a repeat, but the simulation has no such case. */
export class Repeats implements Rule {
  readonly #world: World;
  /** Per message, the deliveries whose handler returned, unless the middleware then failed. */
  readonly #successes: Map<Work, Set<DeliveryRecord>> = new Map();
  /** The deliveries that one of the three exceptions applies to. */
  readonly #interruptedDeliveries: Set<DeliveryRecord> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  handlerReturned(taken: DeliveryRecord): void {
    this.#successes.set(
      taken.work,
      (this.#successes.get(taken.work) ?? new Set<DeliveryRecord>()).add(taken),
    );
  }

  commitFailed(taken: DeliveryRecord): void {
    this.#successes.get(taken.work)?.delete(taken);
  }

  cutOff(taken: DeliveryRecord): void {
    this.#interruptedDeliveries.add(taken);
  }

  handlerBegins({ work, item }: DeliveryRecord): void {
    const { stores } = this.#world;
    // Only an idempotency record keeps a duplicate from running. A cancelled job gets no record,
    // so a later message with its id runs.
    const hasRecord = this.#world.has("idempotent") && !stores.hasFailed("claims") &&
      !work.isCancelled;
    for (const success of this.#successes.get(work) ?? []) {
      if (this.#interruptedDeliveries.has(success)) continue;
      if (success.item !== item && work.mayHaveDuplicate && !hasRecord) continue;
      this.#world.reportViolation(
        "1 a success never runs again",
        `${work} had succeeded in ${success.client.name}`,
      );
    }
  }
}
