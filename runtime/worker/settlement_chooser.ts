/**
 * Chooses the _settlement_ for a delivery's outcome, such as an acknowledgement, a retry or a dead
 * letter, and warns if it is not what the user asked for. `decide.ts` has the rules.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { delayCutShortByTier } from "../delivery/decide.ts";
import type { Decision, Outcome } from "../delivery/decision.ts";
import { decideDelivery } from "../settle/decide_delivery.ts";
import type { Order } from "../flow/order.ts";
import { optionsFor } from "../delivery/examine.ts";
import type { Reporter } from "../settle/reporter.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** If choosing a settlement throws, the message waits at least this long before it is requeued. */
const MIN_FALLBACK_REQUEUE_DELAY_MS = 1_000;

export class SettlementChooser {
  readonly #env: DeliveryEnvironment;
  readonly #reporter: Reporter;
  readonly #order: Order;

  constructor(env: DeliveryEnvironment, reporter: Reporter, order: Order) {
    this.#env = env;
    this.#reporter = reporter;
    this.#order = order;
  }

  choose(active: ActiveDelivery, outcome: Outcome): Decision {
    const decision = this.#decideOrRequeue(active, outcome);
    this.#warnIfDelayShortened(active, outcome, decision);
    return decision;
  }

  /** Warns if a retry through the broker lets later messages of the same key overtake this one. */
  warnIfRetryReorders(active: ActiveDelivery, decision: Decision): void {
    const breaksKeyOrder = decision.settlement.kind === "retry" && !decision.isInPlace &&
      this.#order.retryReorders(active);
    if (breaksKeyOrder) this.#reporter.warnOfRetryReordering(active);
  }

  #decideOrRequeue(active: ActiveDelivery, outcome: Outcome): Decision {
    try {
      return this.#decide(active, outcome);
    } catch (error) {
      // This happens if, for example, the dead letter cannot be built. The message is requeued so
      // that it is not lost. A requeue uses no attempt, so the delay prevents a tight loop.
      this.#reporter.writeFailed(active, error);
      const { settlement, localDelayMs } = this.#decide(active, { kind: "writeFailed" });
      return { settlement, localDelayMs: Math.max(localDelayMs, MIN_FALLBACK_REQUEUE_DELAY_MS) };
    }
  }

  /** Warns if a requested delay exceeds the maximum, or the delay of its Kafka retry topic. */
  #warnIfDelayShortened(active: ActiveDelivery, outcome: Outcome, decision: Decision): void {
    const { transport, options } = this.#env;
    const requestedMs = decision.requestedMs ??
      delayCutShortByTier(
        outcome,
        decision,
        transport.policy.retryDelay,
        optionsFor(active.message, options),
      );
    if (requestedMs !== undefined) this.#reporter.delayCutByLimit(requestedMs, active);
  }

  #decide(active: ActiveDelivery, outcome: Outcome): Decision {
    const mayCopy = outcome.kind === "deferred" && this.mayCopy(active);
    return decideDelivery(active, outcome, this.#env, mayCopy);
  }

  /**
   * Returns true if a newly published copy may replace the message. A copy of an ordered message
   * would lose its position, and the sender of a webhook makes its own retries.
   */
  mayCopy(active: ActiveDelivery): boolean {
    return !this.#env.mode.senderRetries && !this.#order.isOrdered(active);
  }
}
