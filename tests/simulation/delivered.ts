/**
 * The simulation's own record of one delivery: its lease, its handler call and its settles. The
 * rules compare the real worker's behavior with this record.
 *
 * - A _step_ runs the next event in virtual time (or a few simultaneous ones), and the promise jobs
 *   that follow. The worker may not yet have seen what happened in the current step.
 * - A _suspect_ is a message that may have crashed a worker. The crash-related getters mirror
 *   `runtime/isolation/verdict.ts`.
 * - A _probe_ is the trial message that tests an open circuit breaker.
 * - A _settle_ is the call that tells the broker a delivery's outcome, such as an ack or a retry.
 *
 * @module
 */

import type { BabelQueueOptions } from "../../mod.ts";
import type { Delivery, Settlement } from "../../transports/kit/transport.ts";
import { reconcile } from "../../core/attempts.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { DefaultBackoff } from "./backoff_rules.ts";
import type { Stored } from "./broker.ts";
import { LeaseMonitor } from "./lease_monitor.ts";
import type { Host } from "./simulated_broker.ts";
import type { Time } from "./time.ts";
import { attemptsOf, type MessageKind } from "./message.ts";

/** A call to the transport's `settle`, and its result. */
export interface SettleCall {
  readonly settlement: Settlement;
  readonly atMs: number;
  /** True if it is the delayed copy that follows a refused dead letter. */
  readonly replacesDeadLetter: boolean;
  /** True if it acknowledges a message whose handler returned. */
  readonly handled: boolean;
  /**
   * True if the handler finished in the same step as this settle, at or after its timeout. The
   * worker may or may not have used the handler's result.
   */
  readonly unclear: boolean;
  /** True if the worker settled as soon as the work was over, without a delay. */
  readonly prompt: boolean;
  /** The result of the call. While the call is pending, it is `none` and `answeredAtMs` is NaN. */
  answer: "none" | "settled" | "expired" | "write failed" | "failed";
  answeredAtMs: number;
}

/** A call of the handler. */
export interface HandlerCall {
  readonly startedAtMs: number;
  timeoutMs: number;
  state: "running" | "returned" | "threw";
  /** True if it threw a `NonRetriableError`. */
  isNonRetriable: boolean;
  /** The time and the step at which the handler finished. NaN and -1 while it is running. */
  endedAtMs: number;
  endedInStep: number;
  /** True if it threw a `DependencyError`. The message may then wait in the worker to run again. */
  held?: boolean;
  /** True if it threw a `DeferError`. */
  deferred?: boolean;
  /** True if it threw a `RateLimitError`. */
  met429?: boolean;
  /** True if it started as a probe. */
  wasProbe?: boolean;
  /** True if it started as a probe, and the circuit is still open. */
  probe?: boolean;
  /** Identifies the handler call that a plugin passed the message on to. A batch shares one. */
  inCall?: object;
  /** True if that call threw for a batch of several, so this message may be run again alone. */
  batchThrew?: boolean;
  /** True once the worker has begun to retry the message in place, after this call. */
  isRetriedInPlace?: boolean;
}

/** Returns true if the worker writes no dead letters. By default, only on Service Bus. */
export function isDeadLetterOff(
  options: BabelQueueOptions,
  { exhaustedOff }: SettlementPolicy,
): boolean {
  const { onUnknownUrn, deadLetter = exhaustedOff !== "native" } = options;
  return (typeof deadLetter === "object" && deadLetter.queue === null) ||
    (!deadLetter && onUnknownUrn !== "dead_letter");
}

/** A delivery to a worker, as the simulation sees it. */
export class Delivered {
  readonly delivery: Delivery;
  readonly item: Stored;
  /** The message's kind, except that `bare` (no attempt count) becomes `poison` or `foreign`. */
  readonly kind: Exclude<MessageKind, "bare">;
  /**
   * The number of earlier attempts: those that the worker must compute from the body and metadata,
   * plus those that it has retried in place.
   */
  reconciled: number;
  /** How often the worker has retried or released it in place. See `backoff_rules.ts`. */
  inPlaceRetries = 0;
  /** True while it waits in the worker for an in-place retry. */
  awaitsRetry = false;
  /** True if the worker has put off its first settlement to spend a delay. */
  isInLocalDelay = false;
  /** Set if its latest outcome is a failure to which the default backoff applies. */
  defaultBackoff: DefaultBackoff | undefined;
  /** When the worker believes that the lease expires, in virtual time. Infinity without a lease. */
  leaseEndMs: number = Infinity;
  /** True once the transport has told the worker that the lease is lost. */
  lost = false;
  /** The step in which the reply to a lease extension reported the loss, or else -1. */
  lostInStep: number = -1;
  /** True if it arrived after its `run` or `consume` call had finished. */
  arrivedAfterRun = false;
  /** True if it exceeded the receive's `max`, or came from a receive that may have timed out. */
  surplus = false;
  /** True once it is settled or lost, as far as the transport is concerned. */
  done = false;
  /**
   * True if the reply to a lease extension came at or after `leaseEndMs`. The worker then keeps the
   * lease only if its own expiry timer has not fired yet.
   */
  isLeaseUncertain = false;
  /** The step in which the worker received it, or -1 until then. */
  deliveredInStep: number = -1;
  deliveredAtMs: number = NaN;
  /** Its position in the order in which its process received deliveries. */
  arrival = 0;
  readonly settles: SettleCall[] = [];
  /** The latest handler call, or null if none has started. */
  handler: HandlerCall | null = null;
  readonly lease: LeaseMonitor;
  /** How many of its handler calls started as a probe or threw a `RateLimitError`. */
  turnedAway = 0;
  /** True if it keeps its queue position when it is requeued without having started. */
  readonly mayKeepPlace: boolean;
  readonly #brokerCount: SettlementPolicy["brokerCount"];
  readonly #maxAttempts: number;
  readonly #keepsDeadLetters: boolean;

  constructor(delivery: Delivery, item: Stored, { options, simulated }: Host) {
    this.delivery = delivery;
    this.item = item;
    this.lease = new LeaseMonitor(simulated);
    const { missingAttempts, brokerCount, returnsInPlace, exhaustedOff } = simulated.plan.policy;
    this.mayKeepPlace = returnsInPlace === true;
    this.#maxAttempts = options.maxAttempts ?? 3;
    this.#keepsDeadLetters = !isDeadLetterOff(options, simulated.plan.policy) ||
      exhaustedOff === "native";
    this.#brokerCount = brokerCount;
    const { kind } = item.message;
    const bareIsPoison = options.strict === true || missingAttempts === "poison";
    if (item.gated) this.kind = "gated";
    else if (kind !== "bare") this.kind = kind;
    else if (attemptsOf(delivery.body) !== null) this.kind = "foreign";
    else this.kind = bareIsPoison ? "poison" : "foreign";
    const isReadable = this.kind !== "poison" && this.kind !== "gated";
    this.reconciled = reconcile(isReadable ? attemptsOf(delivery.body) : null, delivery.counting);
  }

  /** True if the worker must blame it for crashes, and fail it (`never_settled`) without a run. */
  get neverSettled(): boolean {
    if (this.kind === "poison" || this.kind === "gated") return false;
    const { crashes = 0 } = this.delivery;
    // `crashes` is 1 for all crashes shared with other messages, plus 1 for each crash alone.
    // Shared crashes also raise a count in the body, but must not get the message blamed.
    const hasOnlySharedCrashes = this.#brokerCount === "body" && crashes === 1;
    // On its own, `crashes` must reach at least 3 to get it blamed, even if `maxAttempts` is lower.
    return (this.#crashEvidenceCount > this.#maxAttempts && !hasOnlySharedCrashes) ||
      (this.#keepsDeadLetters && crashes >= Math.max(3, this.#maxAttempts));
  }

  /** True if it may have crashed a worker, so that it must run apart from other messages. */
  get isSuspect(): boolean {
    return this.dispatchable && this.isMarked && !this.neverSettled;
  }

  /**
   * True if its counters suggest a crash. This ignores `kind`, because the worker that empties the
   * queues at the end also has a handler for the unknown URN.
   */
  get isMarked(): boolean {
    const { crashes = 0, deliveriesLeft = Infinity, counting: { floor = 0 } } = this.delivery;
    const isExplainedByRetries = floor < (this.#brokerCount === "none" ? this.#maxAttempts : 1);
    return crashes > 0 || this.#crashEvidenceCount === this.#maxAttempts ||
      (!isExplainedByRetries && deliveriesLeft <= 1);
  }

  /**
   * True for a suspect that may run together with other suspects: it has never crashed a worker
   * while running alone, and the worker has not called `runsAlone` for it.
   */
  get mayJoin(): boolean {
    return this.isSuspect && this.delivery.crashes === 1 && !this.isAnnounced;
  }

  /** True once the worker has told the transport, with `runsAlone`, that it will run it alone. */
  isAnnounced = false;

  /** True if one more crash cannot dead-letter this suspect, so a long job may run alongside it. */
  get mayOverlap(): boolean {
    const { crashes = 0 } = this.delivery;
    return this.#crashEvidenceCount < this.#maxAttempts &&
      (!this.#keepsDeadLetters || crashes + 1 < Math.max(3, this.#maxAttempts));
  }

  /** The broker's count of earlier deliveries, or 0 if that count is no evidence of crashes. */
  get #crashEvidenceCount(): number {
    return {
      none: 0,
      beside: this.delivery.counting.floor ?? 0,
      body: this.reconciled,
    }[this.#brokerCount];
  }

  /** Returns true if its last handler call was rate-limited or a failed probe, so it may rerun. */
  wasTurnedAway(nowMs: number): boolean {
    const { handler } = this;
    if (!handler?.wasProbe) return handler?.met429 === true;
    return !this.handled && !this.mayBeAtWork(nowMs);
  }

  /** True if it is a valid message with a known URN, so that every worker has a handler for it. */
  get dispatchable(): boolean {
    return this.kind === "good" || this.kind === "foreign";
  }

  /** Returns true if the worker can still count on the lease, and has not yet called `settle`. */
  isActive(nowMs: number): boolean {
    return this.settles.length === 0 && !this.lost && !this.isLeaseUncertain &&
      nowMs < this.leaseEndMs;
  }

  /** Returns true if it takes up one of the worker's `concurrency` handler slots. */
  inSlot(nowMs: number): boolean {
    if (!this.dispatchable || !this.isActive(nowMs)) return false;
    // Before its handler starts, a delivery counts unless it is surplus or a suspect. The worker
    // may not know of a surplus delivery yet, and a suspect waits without a slot.
    if (this.handler === null) return !this.surplus && !this.isSuspect;
    const { state, startedAtMs, timeoutMs } = this.handler;
    return state === "running" && nowMs < startedAtMs + timeoutMs;
  }

  /** True if it awaits a handler call: its first, or the next one after a `DependencyError`. */
  get waits(): boolean {
    const { handler } = this;
    if (handler === null) return this.dispatchable;
    return handler.held === true && handler.endedAtMs < handler.startedAtMs + handler.timeoutMs;
  }

  /** Returns true if its handler is running and certainly takes up a slot. */
  atWork(nowMs: number): boolean {
    return this.handler !== null && this.inSlot(nowMs);
  }

  /**
   * Returns true if the worker may still count the handler as running. Unlike `atWork`, this can be
   * true after the delivery has been settled or has lost its lease.
   */
  mayBeAtWork(nowMs: number): boolean {
    const { handler } = this;
    return handler?.state === "running" && nowMs < handler.startedAtMs + handler.timeoutMs;
  }

  /**
   * Returns true if a settle now would be the first, with no delay after the end of the work or
   * before an in-place retry. A delivery leaves the worker's window during either delay.
   */
  prompt({ nowMs, steps }: Time): boolean {
    if (this.settles.length > 0 || this.inPlaceRetries > 0) return false;
    if (this.handler === null) return this.deliveredInStep === steps;
    const { state, startedAtMs, timeoutMs, endedInStep } = this.handler;
    return state === "running" ? nowMs < startedAtMs + timeoutMs : endedInStep === steps;
  }

  /** Returns true if the worker has called `settle`, or has had time to see the lease's loss. */
  takenAway({ steps }: Time): boolean {
    return this.settles.length > 0 || (this.lost && this.lostInStep < steps);
  }

  /** Returns true if the handler finished in the current step, at or after its timeout. */
  endsLate({ steps }: Time): boolean {
    if (this.handler === null || this.handler.endedInStep !== steps) return false;
    return this.handler.endedAtMs >= this.handler.startedAtMs + this.handler.timeoutMs;
  }

  /** True if the handler returned before its timeout. */
  get handled(): boolean {
    if (this.handler?.state !== "returned") return false;
    return this.handler.endedAtMs < this.handler.startedAtMs + this.handler.timeoutMs;
  }

  /** Returns its label for the trace. */
  toString(): string {
    return `#${this.item.message.serial} (${this.kind}, after ${this.reconciled})`;
  }
}
