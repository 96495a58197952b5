/**
 * The interfaces between a worker and the _companion_, an optional store alongside the broker. The
 * worker calls a `WorkerLink`, and the companion calls back through a `CompanionWorker`.
 *
 * The companion keeps delayed messages as _timers_, and _releases_ each to the broker when it is
 * due. A schedule's messages are called _ticks_.
 *
 * @module
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Delivery, SubscribeOptions, Subscription } from "../../transports/kit/transport.ts";
import type { QueueHealth } from "../api/health.ts";
import type { ResolvedOptions } from "../api/options.ts";
import type { RateLimitStore } from "../api/rate_limit_store.ts";
import type { ConsumeResult, WorkerOptions } from "../api/run_options.ts";
import type { LineCounts, Waits } from "../api/waits.ts";
import type { ActiveDelivery } from "./active_delivery.ts";
import type { Decision, Outcome } from "./decision.ts";
import type { NamedCaps, PermitHolder } from "./permit_holder.ts";

/** What `run` returns for a skipped tick. A plugin could return any value other than a symbol. */
export const SKIPPED: unique symbol = /* @__PURE__ */ Symbol.for("bq.skipped");

/** The outcomes that count in a worker's status row. */
export type RecordedOutcome = Extract<
  Outcome,
  { kind: "handled" | "failed" | "deferred" | "unknown_urn" }
>;

/** What a worker calls. */
export interface WorkerLink {
  /** Returns true while the broker refuses a queue's due timers. */
  isStuck(queue: string): boolean;
  /** Runs a handler so that its publishes are attributed to the messages with these `meta`s. */
  asHandlerOf<T>(metas: readonly unknown[], work: () => Promise<T>): Promise<T>;
  /** Like `asHandlerOf`, for one message. A tick that overlaps another may wait or be skipped. */
  run(
    active: ActiveDelivery,
    meta: unknown,
    handle: () => Promise<void>,
  ): Promise<void | typeof SKIPPED>;
  /**
   * If this client has released one of these messages but not yet removed its timer, returns a
   * short wait that never rejects. A crash before the removal would release the message again.
   */
  waitForTimerRemoval(
    run: ActiveDelivery | readonly ActiveDelivery[],
  ): Promise<unknown> | undefined;
  /** Records an attempt's outcome for the worker's status row. `nowMs` is by `Clock.elapsed`. */
  recordOutcome(
    active: ActiveDelivery,
    queue: string,
    outcome: RecordedOutcome,
    nowMs: number,
  ): void;
  /**
   * Chooses a settlement by calling `decideBy` with a policy. If the broker cannot provide the
   * requested delay, the policy allows any delay, and the message will wait in a timer.
   */
  decide(
    active: ActiveDelivery,
    outcome: Outcome,
    decideBy: (policy: SettlementPolicy) => Decision,
  ): Decision;
  /** Returns the policy under which a rate-limited delivery can wait in a timer, if it can. */
  waitingPolicyOf(delivery: Delivery): SettlementPolicy | undefined;
  /** Subscribes a worker after its `join`. The subscription stores the timers from `decide`. */
  subscribe(queue: string, options: SubscribeOptions): Promise<Subscription>;
  /**
   * Creates a holder of permits, which calls `onChange` after each answer from the store.
   *
   * @param random A number of at least 0 and below 1, for jitter.
   */
  permits(caps: NamedCaps, onChange: () => void, random: number): PermitHolder;
  /**
   * Returns the store of the rate limits that are `shared`.
   *
   * @throws {BabelQueueError} `invalid_option` if the companion's store has none.
   */
  rateLimits(): RateLimitStore;
  /** Starts releasing the timers of a worker's queue, and reporting the worker's status. */
  join(worker: CompanionWorker): void;
  /** Stops what `join` has started, and waits for `permitsReturned`, within about `leftMs`. */
  leave(worker: CompanionWorker, leftMs: number, permitsReturned?: Promise<void>): Promise<void>;
}

/** A worker, as the companion sees it from `join` until `leave`. */
export interface CompanionWorker {
  readonly options: WorkerOptions;
  readonly client: Pick<
    ResolvedOptions,
    | "stallAfterMs"
    | "hasStallLimit"
    | "onUnknownUrn"
    | "unknownUrnReleaseDelayMs"
    | "deadLetterStack"
  >;
  readonly counts: ConsumeResult;
  /** How many deliveries may wait for a busy key without leaving a handler slot idle. */
  readonly lookAhead: number;
  health(): QueueHealth;
  /** Returns the configured limits that hold back the worker's messages, if any. */
  waits(lineCounts: LineCounts | undefined): Waits | undefined;
  deliveries(): Iterable<ActiveDelivery>;
  /**
   * Returns the concurrency key that a delivery would have. The whole result is undefined if the
   * message is faulty, or is a _suspect_: a message that may have crashed a worker.
   */
  keyOf(delivery: Delivery): { readonly key: string | undefined } | undefined;
  /** Returns true while the worker must hold no other messages, so that a suspect runs alone. */
  isIsolating(): boolean;
  /** Returns true while a rate limit keeps the next message from starting. */
  isLimited(): boolean;
  /** Returns true while other workers hold every permit of the total cap, `shared.max`. */
  awaitsPermits(): boolean;
  /** Tells a fair worker whether the messages of its busy keys can be moved to the companion. */
  setMovesBusyKeys(isMoving: boolean): void;
  /** Returns the remaining time of a pause after a 429. Call it only during such a pause. */
  pauseLeftMs?(): number;
  /** Applies or lifts an operator's pause. */
  hold(isHeld: boolean): void;
}
