/**
 * The simulation's record of one delivery: its lease, its handler call and its settles.
 *
 * @module
 */

import type { BabelQueueOptions } from "../../mod.ts";
import type { Delivery, Settlement } from "../../transports/kit/transport.ts";
import { reconcile } from "../../core/attempts.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Stored } from "./broker.ts";
import { LeaseMonitor } from "./lease_monitor.ts";
import type { Host } from "./simulated_broker.ts";
import type { Time } from "./time.ts";
import { attemptsOf, type MessageKind } from "./message.ts";

/** A call of `settle`, and how it was answered. */
export interface SettleCall {
  readonly settlement: Settlement;
  readonly atMs: number;
  /** True if it acknowledges what the handler has done. */
  readonly handled: boolean;
  /**
   * True if the handler returned in the very step in which its time was over: it may count or not.
   */
  readonly unclear: boolean;
  /** True if it follows at once on the end of the work, without a local delay. */
  readonly prompt: boolean;
  answer: "none" | "settled" | "expired" | "write failed" | "failed";
  answeredAtMs: number;
}

/** A call of the handler. */
export interface HandlerCall {
  readonly startedAtMs: number;
  timeoutMs: number;
  state: "running" | "returned" | "threw";
  /** True if its error forbids another attempt. */
  final: boolean;
  /** When it ended, and in which step of the history. */
  endedAtMs: number;
  endedInStep: number;
  /** True if it ended with a `DependencyError`, or with a `DeferError`. */
  held?: boolean;
  deferred?: boolean;
  /** True if it ended with a `RateLimitError`. */
  met429?: boolean;
  /** True if it began as the probe of a circuit, and if that circuit is still open. */
  wasProbe?: boolean;
  probe?: boolean;
  /** Behind a plugin: the call of the handler, which a batch shares. */
  inCall?: object;
  /** True once that call has thrown for several messages, so that this one may be called singly. */
  batchThrew?: boolean;
}

/** Checks whether the options turn dead-letter records off. */
export function recordsOff({ onUnknownUrn, deadLetter }: BabelQueueOptions): boolean {
  return (typeof deadLetter === "object" && deadLetter.queue === null) ||
    (!deadLetter && onUnknownUrn !== "dead_letter");
}

/** A delivery to a worker, as the simulation sees it. */
export class Delivered {
  readonly delivery: Delivery;
  readonly item: Stored;
  /** The kind of the message for this worker. */
  readonly kind: Exclude<MessageKind, "bare">;
  /** Earlier deliveries, as the worker has to count them. */
  readonly reconciled: number;
  /** The last end of its lease that the worker knows, in elapsed time. */
  untilMs: number = Infinity;
  /**
   * The transport has reported the loss. If an answer reported it, this is the step of that answer.
   */
  lost = false;
  lostInStep: number = -1;
  /** It was delivered after its run had ended. */
  late = false;
  /** The worker did not ask for it: it is too many, or came by a receive that was given up. */
  surplus = false;
  /** True if the transport is done with it. */
  done = false;
  /** An extension was answered when the lease had just ended: whether it counts depends on a timer. */
  doubtful = false;
  /** The step of the history in which it was delivered. */
  deliveredInStep: number = -1;
  deliveredAtMs: number = NaN;
  /** Its number among the deliveries of its process. */
  arrival = 0;
  readonly settles: SettleCall[] = [];
  handler: HandlerCall | null = null;
  readonly lease: LeaseMonitor;
  /** The number of its runs that began as a probe or met a 429. */
  turnedAway = 0;
  /** True if it keeps its place when it goes back without having started. */
  readonly mayKeepPlace: boolean;
  readonly #brokerCount: SettlementPolicy["brokerCount"];
  readonly #maxAttempts: number;
  readonly #keepsRecords: boolean;

  constructor(delivery: Delivery, item: Stored, { options, simulated }: Host) {
    this.delivery = delivery;
    this.item = item;
    this.lease = new LeaseMonitor(simulated);
    const { missingAttempts, brokerCount, returnsInPlace, exhaustedOff } = simulated.plan.policy;
    this.mayKeepPlace = returnsInPlace === true;
    this.#maxAttempts = options.maxAttempts ?? 3;
    this.#keepsRecords = !recordsOff(options) || exhaustedOff === "native";
    this.#brokerCount = brokerCount;
    const { kind } = item.message;
    const bareIsPoison = options.strict === true || missingAttempts === "poison";
    if (item.gated) this.kind = "gated";
    else if (kind !== "bare") this.kind = kind;
    else if (attemptsOf(delivery.body) !== null) this.kind = "foreign";
    else this.kind = bareIsPoison ? "poison" : "foreign";
    const readable = this.kind !== "poison" && this.kind !== "gated";
    this.reconciled = reconcile(readable ? attemptsOf(delivery.body) : null, delivery.counting);
  }

  /** True if it has ended a worker in which it ran alone: then no handler may meet it. */
  get neverSettled(): boolean {
    if (this.kind === "poison" || this.kind === "gated") return false;
    const { crashes = 0 } = this.delivery;
    const isShared = this.#brokerCount === "body" && crashes === 1;
    return (this.#counted > this.#maxAttempts && !isShared) ||
      (this.#keepsRecords && crashes >= Math.max(3, this.#maxAttempts));
  }

  /** True if a worker may have died with it, so that it has to run alone. */
  get isSuspect(): boolean {
    return this.dispatchable && this.isMarked && !this.neverSettled;
  }

  /** True if it bears the mark of a crash. The last worker has a handler for an unknown URN too. */
  get isMarked(): boolean {
    const { crashes = 0, deliveriesLeft = Infinity, counting: { floor = 0 } } = this.delivery;
    const isRetry = floor < (this.#brokerCount === "none" ? this.#maxAttempts : 1);
    return crashes > 0 || this.#counted === this.#maxAttempts || (!isRetry && deliveriesLeft <= 1);
  }

  /** True for a suspect that may run in a group: it has never crashed alone, and the transport was not told that it runs so. */
  get mayJoin(): boolean {
    return this.isSuspect && this.delivery.crashes === 1 && !this.isAnnounced;
  }

  /** True once the worker has called `runsAlone` for it. */
  isAnnounced = false;

  /** True for a suspect that one more crash cannot dead-letter, so that a long job may run beside it. */
  get mayOverlap(): boolean {
    const { crashes = 0 } = this.delivery;
    return this.#counted < this.#maxAttempts &&
      (!this.#keepsRecords || crashes + 1 < Math.max(3, this.#maxAttempts));
  }

  get #counted(): number {
    return {
      none: 0,
      beside: this.delivery.counting.floor ?? 0,
      body: this.reconciled,
    }[this.#brokerCount];
  }

  /** Checks whether its last run met a 429 or failed as a probe, so that it may wait for another one. */
  wasTurnedAway(nowMs: number): boolean {
    const { handler } = this;
    if (!handler?.wasProbe) return handler?.met429 === true;
    return !this.handled && !this.mayBeAtWork(nowMs);
  }

  /** True if a worker has a handler for it. */
  get dispatchable(): boolean {
    return this.kind === "good" || this.kind === "foreign";
  }

  /** Checks whether it is the worker's, and nothing was settled yet, at this time. */
  isActive(nowMs: number): boolean {
    return this.settles.length === 0 && !this.lost && !this.doubtful && nowMs < this.untilMs;
  }

  /** Checks whether it has a handler's slot, at this time. */
  inSlot(nowMs: number): boolean {
    if (!this.dispatchable || !this.isActive(nowMs)) return false;
    // One that is too many waits until the worker knows of it. A suspect waits without a slot.
    if (this.handler === null) return !this.surplus && !this.isSuspect;
    const { state, startedAtMs, timeoutMs } = this.handler;
    return state === "running" && nowMs < startedAtMs + timeoutMs;
  }

  /** True if it waits for its handler: for the first time, or again after a failed dependency. */
  get waits(): boolean {
    const { handler } = this;
    if (handler === null) return this.dispatchable;
    return handler.held === true && handler.endedAtMs < handler.startedAtMs + handler.timeoutMs;
  }

  /** Checks whether its handler certainly runs and counts, at this time. */
  atWork(nowMs: number): boolean {
    return this.handler !== null && this.inSlot(nowMs);
  }

  /** Checks whether the worker may still count its handler as running, by a clock that shows this time. */
  mayBeAtWork(nowMs: number): boolean {
    const { handler } = this;
    return handler?.state === "running" && nowMs < handler.startedAtMs + handler.timeoutMs;
  }

  /** Checks whether a settle at this time follows at once on the end of the work. */
  prompt({ nowMs, steps }: Time): boolean {
    if (this.settles.length > 0) return false;
    if (this.handler === null) return this.deliveredInStep === steps;
    const { state, startedAtMs, timeoutMs, endedInStep } = this.handler;
    return state === "running" ? nowMs < startedAtMs + timeoutMs : endedInStep === steps;
  }

  /** Checks whether the message was settled without its handler, or reported as lost. */
  takenAway({ steps }: Time): boolean {
    return this.settles.length > 0 || (this.lost && this.lostInStep < steps);
  }

  /** Checks whether the handler ended in this step, at or after its timeout. */
  endsLate({ steps }: Time): boolean {
    if (this.handler === null || this.handler.endedInStep !== steps) return false;
    return this.handler.endedAtMs >= this.handler.startedAtMs + this.handler.timeoutMs;
  }

  /** True if the handler returned before its timeout. */
  get handled(): boolean {
    if (this.handler?.state !== "returned") return false;
    return this.handler.endedAtMs < this.handler.startedAtMs + this.handler.timeoutMs;
  }

  /** Returns its name in a trace. */
  toString(): string {
    return `#${this.item.message.serial} (${this.kind}, after ${this.reconciled})`;
  }
}
