/**
 * Runs a worker's handlers, each in one of its `concurrency` _slots_.
 *
 * A _run_ is one pass of a received message (a _delivery_) through the plugins and its handler.
 * `start` takes a slot, decodes the message, sets the timeout and calls the plugins and the
 * handler. Then one of these follows:
 *
 * - The run has an _outcome_, such as handled or failed. `finish` frees the slot, and passes the
 *   outcome on to be settled with the broker. If the message has failed for good, its handler's
 *   `onFinalFailure` _hook_ first gets a run of its own.
 * - The run meets an obstacle that is not the message's fault, such as a database outage. `Reruns`
 *   keeps the delivery for a _rerun_, which unlike a retry stays in the worker and uses no attempt.
 * - A timeout or a shutdown _abandons_ the run. The handler may go on, but its result is ignored.
 *
 * Three other parts are involved:
 *
 * - The _gate_ holds the queue's pauses, rate limits and circuit breaker. An open breaker lets one
 *   trial message run at a time: the _probe_.
 * - `Isolation` runs _suspects_, the messages that were in a worker when it crashed, apart from
 *   others, so that a further crash is blamed on the right one.
 * - The _companion_ is an optional store alongside the broker, for timers, schedules and worker
 *   status. Its `link` is this client's interface to it.
 *
 * @module
 */

import { HandlerTimeoutError } from "../../core/errors.ts";
import { asError, codeOf, messageOf, orUndefined } from "../../core/thrown.ts";
import { createContextGuard } from "../../internal/util/async_context.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { Subscription } from "../../transports/kit/transport.ts";
import { ActiveDelivery, type FinalFailure } from "../delivery/active_delivery.ts";
import { BatchCall, type BatchOwner } from "../delivery/batch_call.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { HandlerContext, LastWrite, WaitingJob, WaitingJobs } from "../api/context.ts";
import { SKIPPED } from "../delivery/worker_link.ts";
import { thrownOutcome } from "../delivery/decide.ts";
import type { Outcome } from "../delivery/decision.ts";
import { type Dispatch, examine } from "../delivery/examine.ts";
import { mayRiskHook } from "../isolation/verdict.ts";
import { callHook, finalFailureOf, HOOK_TIMEOUT_MS } from "../delivery/final_failure.ts";
import { toDependencyError, toPartialOutage } from "../delivery/outage.ts";
import { runHandler, type RunOwner, type SlotControls } from "../delivery/handler.ts";
import { LimitedError } from "../delivery/limited_error.ts";
import type { ChargePoint } from "../delivery/waits.ts";
import { Run } from "../delivery/run.ts";
import { Reruns } from "./reruns.ts";
import type { HandlerSlotsDeps } from "./slots_parts.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/**
 * After its handler, a run may have a _last write_ to make, such as an idempotency record or a
 * job's result. The run may free its slot meanwhile, and its delivery is then `finishing`. If the
 * write must be repeated, the delivery does not return to the backlog. A worker allows at most this
 * many finishing deliveries for each of its slots, because a crash would repeat their handlers.
 * Jobs get more, because a finished part makes up to four calls in a row.
 */
const MAX_FINISHING_PER_SLOT: Readonly<Record<LastWrite, number>> = { mark: 2, job: 4 };

/** The slots of one worker. The caller of `start` must make sure that a slot is free. */
export class HandlerSlots implements BatchOwner, RunOwner {
  /** The number of handlers that returned or threw after their run was abandoned. */
  lateResults = 0;
  readonly reruns: Reruns;
  /**
   * Maps each subscription as the plugins have wrapped it to the transport's own. There may be
   * several, because a delivery can belong to a subscription that the worker has since replaced.
   */
  readonly transportSubscriptions: WeakMap<Subscription, Subscription> = new WeakMap();
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;
  readonly #waitingJobs: WaitingJobs;
  /** Created at the first run, because the constructor is still in the trace of `run`'s caller. */
  #guardContext: (<T>(work: () => T) => T) | undefined;

  constructor(env: DeliveryEnvironment, parts: HandlerSlotsDeps) {
    this.#env = env;
    this.#parts = parts;
    this.reruns = new Reruns(env, parts, this);
    this.#waitingJobs = {
      concurrency: env.flow.concurrency,
      next: (count) => parts.backlog.nextToStart(count).flatMap((active) => this.#jobOf(active)),
    };
  }

  /** Returns a waiting job, or `[]` for any other message. Its run reuses the decoded body. */
  #jobOf(active: ActiveDelivery): WaitingJob | [] {
    const examined = active.examined ?? orUndefined(() => examine(active.delivery, this.#env));
    // A handler for an unknown URN may still be added, so such a result is not kept.
    if (examined?.next.kind !== "dispatch") return [];
    active.examined = examined;
    if (examined.next.route.around === undefined) return [];
    return { id: examined.message.messageId, delivery: active.delivery };
  }

  /** Gives a handler slot to one delivery, or to the deliveries of a batch. */
  start(work: ActiveDelivery | readonly ActiveDelivery[], route: BatchRoute | undefined): void {
    this.#env.tally.busySlots++;
    if (work instanceof ActiveDelivery) return this.#executeRun(work, this.#beginRun(work));
    const batchCall = new BatchCall(route!, work, this.#env.deadlines, this);
    for (const active of work) this.#beginRun(active).call = batchCall;
    // Running one member can end the runs of others, as when a listener stops the worker.
    for (const active of work) if (active.isAtWork) this.#executeRun(active, active.run!);
  }

  #beginRun(active: ActiveDelivery): Run {
    active.moveTo("running");
    this.#parts.gate.started(active);
    active.run = new Run(this.#env, active.run, active.arrivedAtMs);
    active.run.permits = active.permits;
    active.permits = undefined;
    return active.run;
  }

  #executeRun(active: ActiveDelivery, run: Run): void {
    // The delivery waited so long for a slot that its lease (the broker's reservation) has expired.
    if (active.lease?.over) return this.#parts.leaseLost(active);
    this.#parts.order.started(active);
    if (active.finalFailure) return this.#runHook(active, run, active.finalFailure);
    const { clock, deadlines, options } = this.#env;
    run.startedAtMs = clock.elapsed();
    const nextAction = this.#decodeAndRoute(active, run);
    // The listener of a warning may have stopped the worker, which has then requeued the delivery.
    if (run.hasEnded) return;
    if (run.isFirst && this.#parts.gate.paused === undefined) this.#env.tally.starts++;
    // A malformed message, or one without a handler, already has its outcome.
    if (nextAction.kind !== "dispatch") return this.finish(active, nextAction, false);
    const { batch, timeoutMs: routeTimeoutMs = options.handlerTimeoutMs } = nextAction.route;
    const transportSubscription = this.transportSubscriptions.get(active.subscription);
    const timeoutMs = transportSubscription?.handlerTimeoutOf?.(routeTimeoutMs) ?? routeTimeoutMs;
    run.rerunCount = active.rerunCount;
    run.hasRateLimit = this.#parts.gate.limits?.appliesTo(active) === true;
    // A delivery for a batch handler starts singly if it is a suspect, or if that handler was added
    // while it waited. It then makes a batch of one.
    if (batch) run.call ??= new BatchCall(batch, [active], deadlines, this);
    run.beginTimeout(run.startedAtMs, timeoutMs, () => this.#timeOut(active, run, timeoutMs));
    this.#dispatch(active, run, nextAction);
  }

  /** Calls the companion, plugins and handler, nested in that order, and acts on the result. */
  #dispatch(active: ActiveDelivery, run: Run, dispatch: Dispatch): void {
    const { companion, runner } = this.#env;
    const { body, route } = dispatch;
    // The companion acts on extra fields in `meta`, for instance to skip the tick of a schedule.
    // A `canonical` body has only the standard fields, so it bypasses the companion.
    const companionLink = body.canonical ? undefined : companion?.link;
    // Only built-in middleware may control the slot, and only if no user middleware surrounds it.
    const builtInMiddleware = route.around ?? runner.layers[0]?.outerBuiltIn;
    const slotControls = builtInMiddleware && this.#createSlotControls(active, run);
    // An error thrown before the companion calls `handle` comes from the companion itself.
    let isInCompanion = companionLink !== undefined;
    const handle = (): Promise<void> => {
      isInCompanion = false;
      return runHandler(this.#env, active, run, dispatch, this, slotControls);
    };
    const work: () => Promise<unknown> = companionLink
      ? () => companionLink.run(active, body.meta, handle)
      : handle;
    const isAlone = active.placement.suspect && this.#parts.isolation.runsAlone;
    // A job's middleware awaits before any user code, so it needs no guard.
    const guard = route.around ? undefined : this.#guardContext ??= createContextGuard();
    const completion = isAlone
      ? this.#beginRunningAlone(active, run).then(work)
      : guard?.(() => callAsPromise(work)) ?? callAsPromise(work);
    completion.then(
      (result) => {
        if (run.hasEnded) return this.#reportLateResult(active);
        run.isSkipped = result === SKIPPED;
        this.finish(active, { kind: "handled" }, !run.isSkipped);
      },
      (thrown) => {
        if (run.hasEnded) return this.#reportLateResult(active);
        // `toDependencyError` turns the failure of a store into a `DependencyError`. `toPartialOutage` also marks
        // it as affecting only some messages, so that the others go on. `run.rerun` is a request
        // for a rerun, which takes precedence over whatever the user's code has thrown.
        const error = isInCompanion
          ? toPartialOutage(thrown)
          : run.rerun ?? toDependencyError(thrown);
        const isTakenForRerun = this.reruns.tryTakeForRerun(active, error);
        if (!isTakenForRerun) this.finish(active, thrownOutcome(error));
      },
    );
  }

  #timeOut(active: ActiveDelivery, run: Run, afterMs: number): void {
    const error = new HandlerTimeoutError(active.message.urn, afterMs);
    // A message that the user has cancelled must not be retried, so it counts as handled.
    this.abandon(active, run.isCancelled ? { kind: "handled" } : { kind: "failed", error }, error);
  }

  /**
   * Times out the remaining members of a batch. It switches to the worker's async context, so that
   * their `onFinalFailure` hooks do not inherit the handler's.
   */
  async timeOutNow(members: readonly ActiveDelivery[]): Promise<void> {
    const runs = members.map(({ run }) => run!);
    await this.#env.inWorkerContext(() => runs.forEach((run) => run.timeOutNow()));
  }

  /**
   * Called when a webhook or a serverless call runs out of time. A last attempt then fails as timed
   * out, unless it began after `startedByMs` and so had too little time, or only waits for a store.
   */
  failIfLastAttempt(active: ActiveDelivery, startedByMs: number): void {
    const run = active.run!;
    if (active.finalFailure || !run.isTimeoutRunning || run.startedAtMs > startedByMs) return;
    const elapsedMs = Math.floor(this.#env.clock.elapsed() - run.startedAtMs);
    if (this.isLastAttempt(active)) this.#timeOut(active, run, elapsedMs);
  }

  /** Returns the functions by which built-in middleware controls a run's slot and timeout. */
  #createSlotControls(active: ActiveDelivery, run: Run): SlotControls {
    // Leaving the slot may start the next handler, which must not inherit the async context (such
    // as the trace) of this one. A promise's callback runs in the context that registered it.
    const { promise, resolve } = Promise.withResolvers<LastWrite>();
    void promise.then((lastWrite) => run.hasEnded || this.#freeSlotEarly(active, run, lastWrite));
    return {
      leave: resolve,
      waiting: this.#waitingJobs,
      turn: () => this.#env.slice.claim(),
      untimed: (work) => run.untimed(work),
      lastWrite: (write) => run.untimed(this.reruns.writeWithBackOff(active, run, write)),
    };
  }

  /** Frees the slot of a run that has only its last write left, where that is safe. */
  #freeSlotEarly(active: ActiveDelivery, run: Run, lastWrite: LastWrite): void {
    const { clock, flow, mode, tally, transport } = this.#env;
    const { backlog, gate, order, prefetch } = this.#parts;
    if (run.isCancelled && gate.limits) {
      backlog.limitWaits.giveUpTurns(active, gate.limits.counterNamesOf(active));
    }
    // The handler has blocked the event loop past its lease. The lease's timer would now report the
    // loss, and a receive for a free slot would take the message back, before the late
    // acknowledgement that follows the write.
    if (active.lease?.over && transport.policy.acceptsLateAck) return active.lease.stop();
    // With a free slot, `consume()` could find the queue empty and stop before this run is over.
    if (mode.endsWithQueue) return;
    const sharesSlotWithBatch = run.call !== undefined;
    // A suspect runs apart from other messages, and a run during a pause may be the probe.
    const mustRunAlone = active.placement.suspect || gate.paused;
    const mustSettleInOrder = order.source.cumulative;
    if (sharesSlotWithBatch || mustRunAlone || mustSettleInOrder) return;
    if (tally.finishing.count >= MAX_FINISHING_PER_SLOT[lastWrite] * flow.concurrency) return;
    gate.noteSlotFreed(run);
    active.moveTo("finishing");
    run.hasSlot = false;
    run.permits?.end();
    this.#env.tally.busySlots--;
    prefetch.recordRun(clock.elapsed() - run.startedAtMs);
    this.#env.wake();
  }

  /** Runs a batch handler so that the companion knows on behalf of which messages it publishes. */
  runAsBatchHandler(contexts: readonly HandlerContext[], work: () => Promise<void>): Promise<void> {
    const link = this.#env.companion?.link;
    return link?.asHandlerOf(contexts.map(({ envelope }) => envelope.meta), work) ?? work();
  }

  /**
   * Charges a run to the rate limits. It is called at up to two points: before the user's first
   * middleware (`atUserCode`), and before the handler (`atHandler`).
   *
   * A local limit, kept in memory, reserves capacity when the run starts, and is charged here. A
   * shared limit, kept in a store, is usually charged before the run (`atStart`), and gives no
   * refund. So if a run may never reach the user's code, `active.chargePoint` postpones that charge
   * to one of the two later points. A run that was held up unusually long is charged again.
   *
   * @returns A promise if a store must be asked. It rejects with `LimitedError` if that refuses.
   */
  chargeRateLimits(active: ActiveDelivery, point: ChargePoint): Promise<void> | undefined {
    const { limits } = this.#parts.gate;
    if (limits?.endCancelCheck(active)) return Promise.reject(new LimitedError(0));
    const duePoint = active.chargePoint;
    const run = active.run!;
    // The backlog reads this flag and `reachedHandler` to choose when a rerun is charged.
    run.reachedUserCode = true;
    const isDueLater = duePoint === "atHandler" && point !== duePoint;
    if (isDueLater) return undefined;
    // Resetting the point to "atStart" records that no charge is postponed any more.
    // `takeFromSharedLimits` requires that, and it keeps a second call of this method from charging
    // the store again.
    active.chargePoint = "atStart";
    const owesSharedLimit = limits?.asksStore &&
      (duePoint !== "atStart" || limits.openGrants!.close(active) === "lapsed");
    if (!owesSharedLimit) return this.#countInLocalLimits(active, run, point);
    return run.untimed(this.#env.inWorkerContext(async () => {
      let refusedForMs: number | undefined;
      await limits.takeFromSharedLimits([active], (_, refusal) => refusedForMs = refusal.waitMs);
      if (refusedForMs !== undefined) throw new LimitedError(refusedForMs);
      if (!run.hasEnded) this.#countInLocalLimits(active, run, point);
    }));
  }

  #countInLocalLimits(
    active: ActiveDelivery,
    { call: batchCall }: Run,
    point: ChargePoint,
  ): undefined {
    const { gate } = this.#parts;
    if (batchCall === undefined) {
      gate.chargeReservation(active);
      return;
    }
    // A rate limit regains capacity one period after each charge, so members charged one by one
    // would make later batches small. The batch takes over their reservations, and charges them
    // together: once all have reached the user's middleware, or when its handler is called.
    const reservations = batchCall.reservations((member) => gate.takeReservation(member));
    if (point === "atUserCode") reservations.stopAwaiting(active);
  }

  /**
   * Called just before a handler, and records that the run has got that far. If handlers have kept
   * the event loop busy for too long, it returns a promise for the loop's next turn.
   */
  yieldBeforeHandler(active: ActiveDelivery, run: Run = active.run!): Promise<void> | undefined {
    run.reachedHandler = true;
    if (!run.hasEnded) this.reruns.backOff.noteHandlerStart(active);
    const nextEventLoopTurn = this.#env.slice.claim();
    if (nextEventLoopTurn === undefined) return undefined;
    // The wait is not the handler's fault, so the handler gets its full timeout afterwards.
    const startsOver = true;
    const restartTimeout = run.pauseTimeout(startsOver);
    void nextEventLoopTurn.then(restartTimeout);
    return nextEventLoopTurn;
  }

  /** Returns true if the order of messages forbids `active` to run before `other`. */
  follows(active: ActiveDelivery, other: ActiveDelivery): boolean {
    return this.#parts.order.follows(active, other);
  }

  isLastAttempt({ message }: ActiveDelivery): boolean {
    const earlierAttempts = message.reconciled;
    return earlierAttempts + 1 >= (message.maxAttempts ?? this.#env.options.maxAttempts);
  }

  /** Records that a suspect runs alone, and throws if its run was aborted meanwhile. */
  async #beginRunningAlone(active: ActiveDelivery, run: Run): Promise<void> {
    await this.recordRunsAlone(active, true);
    if (run.reason) throw run.reason;
  }

  /**
   * Lets the transport record whether a suspect is running alone, as evidence in case the worker
   * crashes. A failure to record it is ignored, so that the message still runs.
   */
  async recordRunsAlone(active: ActiveDelivery, isAlone: boolean): Promise<void> {
    const source = this.transportSubscriptions.get(active.subscription);
    await callAsPromise(async () => await source?.runsAlone?.(active.delivery, isAlone))
      .catch(() => {});
  }

  /**
   * Decodes a delivery and finds its handler, or else its outcome. A body that was decoded on
   * arrival is used only once, so that a rerun never sees data that a handler has changed.
   */
  #decodeAndRoute(active: ActiveDelivery, run: Run): Dispatch | Outcome {
    const { report, isolation } = this.#parts;
    try {
      const { message, next, warnings } = active.examined ??
        examine(active.delivery, this.#env);
      active.examined = undefined;
      active.setMessage(message);
      if (run.isFirst) report.emitExaminationWarnings(active, warnings);
      if (active.placement.suspect) report.suspect(active, isolation.ready);
      return next;
    } catch (error) {
      // Nothing above should throw. If it does anyway, the message must not be lost.
      return { kind: "failed", error };
    }
  }

  /**
   * Gives a run its outcome without waiting for the handler. The abort signal fires last, so that
   * its listeners see a consistent state.
   */
  abandon(active: ActiveDelivery, outcome: Outcome, reason: Error): void {
    const run = active.run!;
    this.finish(active, outcome);
    run.abort(reason);
  }

  #reportLateResult(active: ActiveDelivery): void {
    this.lateResults++;
    this.#parts.report.emit(active, { level: "info", type: "lateResult" });
  }

  /**
   * Reports a run's outcome to the prefetch's timing, the companion's statistics and the gate. The
   * delivery is then settled, except that `Reruns` decides after an HTTP 429 or a failed probe.
   *
   * @param hasRun False if the message was skipped, or could not be given to a handler.
   */
  finish(active: ActiveDelivery, outcome: Outcome, hasRun: boolean = true): void {
    // Change the state first. A listener of the gate's events may stop the worker, which would
    // abandon a delivery that still counted as running.
    active.moveTo("deciding");
    const { clock, companion, queue } = this.#env;
    const { gate, prefetch } = this.#parts;
    const nowMs = clock.elapsed();
    const { kind } = outcome;
    if (hasRun && active.run!.hasSlot) prefetch.recordRun(nowMs - active.startedAtMs);
    if (kind === "unknown_urn" || (hasRun && (kind === "handled" || kind === "failed"))) {
      companion?.link?.recordOutcome(active, queue, outcome, nowMs);
    }
    // A handler that gets an HTTP 429 throws `RateLimitError`, which asks to pause the queue.
    const hasPausedQueue = kind === "deferred" && gate.pauseIfAsked(outcome.error);
    if (hasPausedQueue) {
      this.reruns.takeAfterQueuePause(active, outcome);
    } else {
      // The companion's statistics omit deferrals that pause the queue, so record the others here.
      if (hasRun && kind === "deferred") {
        companion?.link?.recordOutcome(active, queue, outcome, nowMs);
      }
      // The breaker returns true if this run was its probe and the error counts as a failure.
      const isFailedProbe = hasRun && gate.reportToBreaker(active, outcome) && kind === "failed";
      // A probe most likely fails because the outage continues, so that normally uses no attempt.
      const isTakenForRerun = isFailedProbe && this.reruns.takeFailedProbe(active, outcome.error);
      if (!isTakenForRerun) this.#settleOrRunHook(active, outcome);
    }
    this.#env.wake();
  }

  /** Releases a run, and has its delivery settled. After a final failure, the hook runs first. */
  #settleOrRunHook(active: ActiveDelivery, outcome: Outcome): void {
    this.release(active);
    const failure = finalFailureOf(active, outcome, this.#env);
    active.finalFailure = failure;
    if (failure === undefined) return this.#parts.conclude(active, outcome);
    const { delivery, message } = active;
    const { choices: { crashCountSource }, options } = this.#env;
    const maxAttempts = message.maxAttempts ?? options.maxAttempts;
    // `neverSettled` is the outcome of a message that keeps crashing its workers. The hook itself
    // may be what crashes them, so it gets one try at most.
    const skipsHook = outcome.kind === "neverSettled" &&
      !mayRiskHook(delivery, crashCountSource, message.reconciled, maxAttempts);
    if (skipsHook) {
      const reason = "the hook was skipped, because it may itself have crashed a worker";
      active.finalFailure = undefined;
      this.#parts.report.hookFailed(active, reason);
      return this.#parts.conclude(active, outcome);
    }
    // If the hook needs a rerun, the backlog must start it singly and not in a batch.
    active.placement = { ...active.placement, batchRoute: undefined };
    this.#env.tally.busySlots++;
    this.#runHook(active, this.#beginRun(active), failure);
  }

  /**
   * Runs `onFinalFailure`, and then has the delivery settled, even if the hook fails. Only after a
   * `DependencyError` does it wait for a rerun, which calls the hook again and not the handler.
   */
  #runHook(active: ActiveDelivery, run: Run, failure: FinalFailure): void {
    const onHookDone = (thrown?: { readonly error: unknown }): void => {
      if (run.hasEnded) return;
      const error = toDependencyError(thrown?.error);
      if (codeOf(error) === "dependency") {
        return this.reruns.dependencyFailed(active, asError(error));
      }
      active.moveTo("deciding");
      this.release(active);
      if (thrown) this.#parts.report.hookFailed(active, messageOf(error));
      this.#parts.conclude(active, failure.outcome);
      this.#env.wake();
    };
    run.beginTimeout(this.#env.clock.elapsed(), HOOK_TIMEOUT_MS, () => {
      const error = new HandlerTimeoutError(active.message.urn, HOOK_TIMEOUT_MS);
      onHookDone({ error });
      run.abort(error);
    });
    // If the hook crashes the worker too, that must count against this message.
    const runsAloneRecorded = failure.outcome.kind === "neverSettled"
      ? this.#beginRunningAlone(active, run)
      : undefined;
    Promise.resolve(runsAloneRecorded)
      .then(() => run.reason ? undefined : callHook(active, run, failure, this.#env))
      .then(() => onHookDone(), (error) => onHookDone({ error }));
  }

  /** Ends a run, and frees its slot unless others of its batch still use it. */
  release(active: ActiveDelivery): void {
    const run = active.run!;
    if (run.hasSlot && (run.call?.leave(active) ?? true)) this.#env.tally.busySlots--;
    this.#parts.gate.ended(active);
    run.end();
  }
}
