/**
 * Delays retries and releases (requeues) that the broker cannot delay accurately. The message is
 * replaced by a _copy_, which waits in the companion's store as a _timer_:
 *
 * 1. `decide` computes the settlement twice: under the broker's policy, and under a policy that
 *    allows any delay. If the first falls short, it returns the second and plans a copy.
 * 2. When the delivery is settled, `write` stores the copy, or publishes it if it has no delay and
 *    need not stay cancelable. Only then does the subscription acknowledge the original.
 * 3. If that write fails, the worker falls back to the decision in the settlement's `instead`.
 *
 * Webhooks and Lambda functions make no copies, because their sender redelivers failed messages.
 *
 * @module
 */

import { SettleWriteError } from "../../../core/errors.ts";
import { projectionOf } from "../../../core/projection.ts";
import { reemit } from "../../../core/splice.ts";
import { asError, isInstanceOf } from "../../../core/thrown.ts";
import { withTimeout } from "../../../internal/util/timeouts.ts";
import { brokerWaitMs } from "../../../runtime/api/retry.ts";
import { ClaimedError } from "../../../runtime/delivery/claimed_error.ts";
import type { ActiveDelivery } from "../../../runtime/delivery/active_delivery.ts";
import type { CompanionHost } from "../../../runtime/delivery/companion_link.ts";
import type { Decision, Outcome, TimedSettlement } from "../../../runtime/delivery/decision.ts";
import { LimitedError } from "../../../runtime/delivery/limited_error.ts";
import type { CompanionSupport } from "../../../transports/kit/companion_support.ts";
import type { SettlementPolicy } from "../../../transports/kit/policy.ts";
import type { Delivery, PublishOutcome, Settlement } from "../../../transports/kit/transport.ts";
import { canBrokerDelayRetry } from "./broker_delays.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { copyOfDelivery, type Timer } from "./timer.ts";
import type { TimerWriter } from "./timer_writer.ts";
import { identityOf } from "./versions.ts";

type DelayedSettlement = Extract<Settlement, { kind: "retry" | "release" }>;

/** Timeout for publishing a copy directly. The worker allows 30 s for the whole settlement. */
const COPY_TIMEOUT_MS = 20_000;

/** Plans and writes the copies of one client. */
export class Retries {
  readonly #host: CompanionHost;
  readonly #calls: StoreCalls;
  readonly #writer: TimerWriter;
  readonly #support: CompanionSupport;
  readonly #brokerPolicy: SettlementPolicy;
  /** The broker's policy, changed to allow retries with any delay. */
  readonly #anyDelayPolicy: SettlementPolicy;
  readonly #plannedCopies: WeakMap<Delivery, Timer["message"]> = new WeakMap();
  /** Copies of cancelable messages, which are stored as timers even without a delay. */
  readonly #cancelableCopies: WeakSet<Timer["message"]> = new WeakSet();
  #hasWarnedOfFailedCopy = false;

  constructor(host: CompanionHost, calls: StoreCalls, writer: TimerWriter) {
    this.#host = host;
    this.#calls = calls;
    this.#writer = writer;
    this.#support = host.transport.forCompanion ?? {};
    const policy = host.transport.policy;
    this.#brokerPolicy = policy;
    this.#anyDelayPolicy = {
      ...policy,
      // The policy may be a class instance, whose methods the spread does not copy.
      deadLetterQueue: (queue, suffix) => policy.deadLetterQueue(queue, suffix),
      retry: "possible",
      retryDelay: { kind: "native" },
      defaultBackoff: undefined,
      returnCounts: false,
    };
  }

  /** Returns the policy under which a rate-limited delivery can wait in a timer, or undefined. */
  waitingPolicyOf(delivery: Delivery): SettlementPolicy | undefined {
    return !this.#calls.isDown && !delivery.crashes && this.#mayCopy(delivery)
      ? this.#anyDelayPolicy
      : undefined;
  }

  /** Chooses a settlement, and plans a copy if needed. `decideBy` decides under a given policy. */
  decide(
    active: ActiveDelivery,
    outcome: Outcome,
    decideBy: (policy: SettlementPolicy) => Decision,
  ): Decision {
    const { kind } = outcome;
    const byBroker = decideBy(this.#brokerPolicy);
    const mayWait = kind === "failed" || kind === "deferred" || kind === "unknown_urn";
    const isFinal = byBroker.settlement.kind === "ack" ||
      byBroker.settlement.kind.startsWith("deadLetter");
    if (!mayWait || isFinal || !this.#mayCopy(active.delivery)) return byBroker;
    const { settlement } = decideBy(this.#anyDelayPolicy);
    if (settlement.kind !== "retry" && settlement.kind !== "release") return byBroker;
    const isCancelable = this.#shouldStayCancelable(active.delivery, settlement, byBroker);
    if (!this.#needsCopy(active, outcome, settlement, byBroker, isCancelable)) return byBroker;
    const copy = this.#createCopy(active, settlement);
    // A copy without a delay can be published directly, so it does not depend on the store.
    const decision = settlement.delayMs > 0 && this.#calls.isDown
      ? byBroker
      : { settlement: { ...settlement, instead: byBroker } as TimedSettlement, localDelayMs: 0 };
    if (isCancelable) this.#cancelableCopies.add(copy);
    if (decision !== byBroker) this.#plannedCopies.set(active.delivery, copy);
    return decision;
  }

  /**
   * Writes the copy that was planned for a delivery.
   *
   * @returns Undefined if no copy is planned. A failed write rejects with a `SettleWriteError`.
   */
  write(delivery: Delivery, settlement: Settlement): Promise<void> | undefined {
    if (settlement.kind !== "retry" && settlement.kind !== "release") return undefined;
    const copy = this.#plannedCopies.get(delivery);
    if (copy === undefined) return undefined;
    this.#plannedCopies.delete(delivery);
    return this.#writeCopy(delivery.queue, copy, settlement.delayMs);
  }

  async #writeCopy(queue: string, copy: Timer["message"], delayMs: number): Promise<void> {
    const isCancelable = this.#cancelableCopies.delete(copy);
    const isTimer = isCancelable || delayMs > 0;
    const pendingOutcome = isTimer
      ? this.#writer.write(queue, copy, this.#host.clock.now() + delayMs, { isCopy: true })
      : this.#publishCopy(queue, copy);
    const outcome = await pendingOutcome;
    if (outcome.status === "confirmed") return;
    const { error } = outcome;
    if (!isTimer && !this.#hasWarnedOfFailedCopy) {
      this.#hasWarnedOfFailedCopy = true;
      const message = `a message on '${queue}' could not be republished for its retry, ` +
        `so the broker will retry it instead: ${error.message}`;
      this.#host.emit({ level: "warn", type: "warning", code: "timerFailed", message });
    }
    throw new SettleWriteError(error.message, { cause: error });
  }

  async #publishCopy(queue: string, copy: Timer["message"]): Promise<PublishOutcome> {
    const { clock, transport } = this.#host;
    const message = { ...copy, timer: { ...copy.timer, writeId: this.#writer.nextId() } };
    try {
      const publish = (signal: AbortSignal): Promise<readonly PublishOutcome[]> =>
        transport.publish(queue, [message], { signal });
      return (await withTimeout(COPY_TIMEOUT_MS, clock, undefined, publish))[0]!;
    } catch (error) {
      return { status: "failed", error: asError(error) };
    }
  }

  /** A copy is routed by the URN in its body, so a message routed differently cannot be copied. */
  #mayCopy({ queue, route, body }: Delivery): boolean {
    if (this.#support.staysInPlace?.(queue)) return false;
    return route === undefined || route === projectionOf(body)?.urn;
  }

  #needsCopy(
    { delivery, turnedAway }: ActiveDelivery,
    outcome: Outcome,
    settlement: DelayedSettlement,
    byBroker: Decision,
    isCancelable: boolean,
  ): boolean {
    const { returnCounts, brokerCount } = this.#brokerPolicy;
    const { crashes = 0, counting: { floor = 0 } } = delivery;
    const { delayMs } = settlement;
    if (outcome.kind === "deferred") {
      if (delayMs === 0) return false;
      // The message is only waiting for a rate limit, or was `turnedAway`, as by an HTTP 429. That
      // must not use up its deliveries on a broker that counts every requeue (`returnCounts`).
      if ((isInstanceOf(outcome.error, LimitedError) || turnedAway > 0) && returnCounts) {
        return this.waitingPolicyOf(delivery) !== undefined;
      }
      // A `ClaimedError` means the idempotency claim or lease is taken, maybe by a dead worker.
      // A `consume` cannot wait for it to expire, and a copy would hide the crash, so leave the
      // message with the broker. `floor` is the broker's own count of earlier deliveries.
      const mayHaveCrashed = crashes > 0 ||
        (floor > 0 && (returnCounts || brokerCount === "beside"));
      if (mayHaveCrashed && isInstanceOf(outcome.error, ClaimedError)) return false;
    }
    // If this delivery is itself a copy, the broker's count (`floor`) has restarted from 0. While
    // it is below the body's count, a native retry would not raise the number of attempts.
    if (returnCounts && settlement.kind === "retry" && settlement.attempts > floor + 1) return true;
    if (isCancelable) return true;
    // On Artemis, the default backoff must need no right to send, and pass no queue filter.
    if (byBroker.isDefaultWait && this.#brokerPolicy.defaultBackoff === "local") return false;
    return !canBrokerDelayRetry(
      delayMs,
      byBroker,
      this.#brokerPolicy,
      this.#support.delayStepMs ?? 0,
    );
  }

  /**
   * Returns true if a cancelable message should wait in a timer. In the broker, it could no longer
   * be cancelled or replaced by a newer version.
   */
  #shouldStayCancelable(
    { body }: Delivery,
    { kind, delayMs }: DelayedSettlement,
    { settlement: brokerSettlement }: Decision,
  ): boolean {
    // With Kafka's retry tiers and a delay of 0, the user wants the tiers' fixed delays.
    const brokerDelaysRetry = brokerSettlement.kind === "retry" &&
      brokerWaitMs(brokerSettlement, this.#brokerPolicy.retryDelay) > 0;
    if (delayMs === 0 && (kind !== "retry" || brokerDelaysRetry)) return false;
    return !this.#calls.isDown && identityOf(body) !== undefined;
  }

  #createCopy(
    { delivery, message: { reconciled } }: ActiveDelivery,
    settlement: DelayedSettlement,
  ): Timer["message"] {
    const { queue, body } = delivery;
    // A copy loses the broker's own delivery count, so put the total, `reconciled`, in its body.
    const bodyWithAttempts = (): Uint8Array =>
      projectionOf(body)?.attempts === reconciled ? body : reemit(body, { attempts: reconciled });
    return {
      ...copyOfDelivery(delivery, queue, this.#support),
      body: settlement.kind === "retry" ? settlement.body : bodyWithAttempts(),
    };
  }
}
