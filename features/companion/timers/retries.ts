/**
 * Replaces a message that must wait by a copy in a timer, where the broker would not keep the time.
 *
 * @module
 */

import { SettleWriteError } from "../../../core/errors.ts";
import { projectionOf } from "../../../core/projection.ts";
import { reemit } from "../../../core/splice.ts";
import { asError, isA } from "../../../core/thrown.ts";
import { withTimeout } from "../../../internal/util/time_outs.ts";
import { brokerWaitMs } from "../../../runtime/api/retry.ts";
import { ClaimedError } from "../../../runtime/delivery/claimed_error.ts";
import type { CompanionHost, CompanionLink } from "../../../runtime/delivery/companion_link.ts";
import type { Decision, Outcome, TimedSettlement } from "../../../runtime/delivery/decide.ts";
import { LimitedError } from "../../../runtime/delivery/limited_error.ts";
import type { CompanionSupport } from "../../../transports/kit/companion_support.ts";
import type { SettlementPolicy } from "../../../transports/kit/policy.ts";
import type { Delivery, PublishOutcome, Settlement } from "../../../transports/kit/transport.ts";
import { keepsRetryDelay } from "./own_way.ts";
import type { StoreCalls } from "../store/store_calls.ts";
import { copyOfDelivery, type Timer } from "./timer.ts";
import type { TimerWriter } from "./timer_writer.ts";
import { identityOf } from "./versions.ts";

type Active = Parameters<CompanionLink["decide"]>[0];
type Waiting = Extract<Settlement, { kind: "retry" | "release" }>;

/** Timeout of a copy that is due at once, in milliseconds. The worker waits 30 s for the whole settle. */
const COPY_TIMEOUT_MS = 20_000;

/** Plans the timers of retries and releases, and writes them. */
export class Retries {
  readonly #host: CompanionHost;
  readonly #calls: StoreCalls;
  readonly #writer: TimerWriter;
  readonly #support: CompanionSupport;
  readonly #own: SettlementPolicy;
  /** The broker's policy, with delays of any length. */
  readonly #wide: SettlementPolicy;
  /** The copy that takes the place of each delivery. */
  readonly #planned: WeakMap<Delivery, Timer["message"]> = new WeakMap();
  /** The copies that take a timer even when they are due at once. */
  readonly #cancelable: WeakSet<Timer["message"]> = new WeakSet();
  #warned = false;

  constructor(host: CompanionHost, calls: StoreCalls, writer: TimerWriter) {
    this.#host = host;
    this.#calls = calls;
    this.#writer = writer;
    this.#support = host.transport.forCompanion ?? {};
    const own = this.#own = host.consuming.policy;
    this.#wide = {
      ...own,
      // The policy may be an instance of a class.
      deadLetterQueue: (queue, suffix) => own.deadLetterQueue(queue, suffix),
      retry: "possible",
      retryDelay: { kind: "native" },
      returnCounts: false,
    };
  }

  /** As {@linkcode CompanionLink.waitingPolicyOf}. */
  waitingPolicyOf(delivery: Delivery): SettlementPolicy | undefined {
    return !this.#calls.isDown && !delivery.crashes && this.#mayCopy(delivery)
      ? this.#wide
      : undefined;
  }

  /** As {@linkcode CompanionLink.decide}. */
  decide(
    active: Active,
    outcome: Outcome,
    decideBy: (policy: SettlementPolicy) => Decision,
  ): Decision {
    const { kind } = outcome;
    const own = decideBy(this.#own);
    const mayWait = kind === "failed" || kind === "deferred" || kind === "unknown_urn";
    const isEnd = own.settlement.kind === "ack" || own.settlement.kind.startsWith("deadLetter");
    if (!mayWait || isEnd || !this.#mayCopy(active.delivery)) return own;
    const { settlement } = decideBy(this.#wide);
    if (settlement.kind !== "retry" && settlement.kind !== "release") return own;
    const isCancelable = this.#staysCancelable(active.delivery, settlement, own);
    if (!this.#needsCopy(active, outcome, settlement, own, isCancelable)) return own;
    const copy = this.#copyOf(active, settlement);
    const instead = settlement.delayMs > 0 || isCancelable
      ? this.#withoutStore(own, decideBy)
      : own;
    // A copy that is due at once needs no store.
    const decision = settlement.delayMs > 0 && this.#calls.isDown
      ? instead
      : { settlement: { ...settlement, instead } as TimedSettlement, localDelayMs: 0 };
    if (isCancelable) this.#cancelable.add(copy);
    if (decision !== own) this.#planned.set(active.delivery, copy);
    return decision;
  }

  /**
   * Writes the copy that was planned for a delivery.
   *
   * @returns Undefined when none is planned. The promise rejects with a `SettleWriteError`.
   */
  write(delivery: Delivery, settlement: Settlement): Promise<void> | undefined {
    if (settlement.kind !== "retry" && settlement.kind !== "release") return undefined;
    const copy = this.#planned.get(delivery);
    if (copy === undefined) return undefined;
    // Where the broker can retry, a settlement after this one is its own.
    if (this.#own.retry === "possible") this.#planned.delete(delivery);
    return this.#write(delivery.queue, copy, settlement.delayMs);
  }

  async #write(queue: string, copy: Timer["message"], delayMs: number): Promise<void> {
    const isTimer = this.#cancelable.delete(copy) || delayMs > 0;
    const writing = isTimer
      ? this.#writer.write(queue, copy, this.#host.clock.now() + delayMs, { isCopy: true })
      : this.#publish(queue, copy);
    const outcome = await writing;
    if (outcome.status === "confirmed") return;
    const { error } = outcome;
    if (!isTimer && !this.#warned) {
      this.#warned = true;
      const message =
        `the copy of a retry on '${queue}' was not written, so it is retried by the broker: ${error.message}`;
      this.#host.emit({ level: "warn", type: "warning", code: "timerFailed", message });
    }
    throw new SettleWriteError(error.message, { cause: error });
  }

  async #publish(queue: string, copy: Timer["message"]): Promise<PublishOutcome> {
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

  /** A broker that cannot retry would deliver the message again uncounted. So the worker waits, and writes a copy. */
  #withoutStore(own: Decision, decideBy: (policy: SettlementPolicy) => Decision): Decision {
    if (this.#own.retry === "possible") return own;
    const local = decideBy({ ...this.#wide, retryDelay: { kind: "local" } });
    return { ...local, settlement: { ...local.settlement, instead: own } as TimedSettlement };
  }

  /** A copy is routed by its body, so a message with another native route stays with the broker. */
  #mayCopy({ queue, route, body }: Delivery): boolean {
    if (this.#support.staysInPlace?.(queue)) return false;
    return route === undefined || route === projectionOf(body)?.urn;
  }

  #needsCopy(
    { delivery, turnedAway }: Active,
    outcome: Outcome,
    settlement: Waiting,
    own: Decision,
    isCancelable: boolean,
  ): boolean {
    const { returnCounts, brokerCount } = this.#own;
    const { crashes = 0, counting: { floor = 0 } } = delivery;
    const { delayMs } = settlement;
    if (outcome.kind === "deferred") {
      if (delayMs === 0) return false;
      // It has only waited for a limit, which must not use up the broker's deliveries.
      if ((isA(outcome.error, LimitedError) || turnedAway > 0) && returnCounts) {
        return this.waitingPolicyOf(delivery) !== undefined;
      }
      // A `consume` cannot wait for the claim of a dead worker, and a copy would not show that crash.
      const mayBeMarked = crashes > 0 || (floor > 0 && (returnCounts || brokerCount === "beside"));
      if (mayBeMarked && isA(outcome.error, ClaimedError)) return false;
    }
    // The broker counts an earlier copy from 0, so its own retry would not raise the count.
    if (returnCounts && settlement.kind === "retry" && settlement.attempts > floor + 1) return true;
    return isCancelable ||
      !keepsRetryDelay(delayMs, own, this.#own, this.#support.delayStepMs ?? 0);
  }

  /** Returns true where a cancelable message takes a timer. In the broker no newer version or cancel could reach it. */
  #staysCancelable(
    { body }: Delivery,
    { kind, delayMs }: Waiting,
    { settlement: own }: Decision,
  ): boolean {
    // Who has set tiers and no delay wants the waits of the tiers.
    const takesTier = own.kind === "retry" && brokerWaitMs(own, this.#own.retryDelay) > 0;
    if (delayMs === 0 && (kind !== "retry" || takesTier)) return false;
    return this.#calls.swaps && !this.#calls.isDown && identityOf(body) !== undefined;
  }

  #copyOf({ delivery, message: { reconciled } }: Active, settlement: Waiting): Timer["message"] {
    const { queue, body } = delivery;
    // The count beside the body does not come along.
    const counted = (): Uint8Array =>
      projectionOf(body)?.attempts === reconciled ? body : reemit(body, { attempts: reconciled });
    return {
      ...copyOfDelivery(delivery, queue, this.#support),
      body: settlement.kind === "retry" ? settlement.body : counted(),
    };
  }
}
