/**
 * Runs a worker's handlers, each in one of its `concurrency` _slots_.
 *
 * A _run_ is one pass of a received message (a _delivery_) through the plugins and its handler.
 * `start` takes a slot, decodes the message, sets the timeout and calls the plugins and the
 * handler. Then one of these follows:
 *
 * - The run has an _outcome_, such as handled or failed. `#finish` frees the slot, and passes the
 *   outcome on to be settled with the broker. If the message has failed for good, its handler's
 *   `onFinalFailure` _hook_ first gets a run of its own.
 * - The run meets an obstacle that is not the message's fault, such as a database outage. `Reruns`
 *   keeps the delivery for a _rerun_, which unlike a retry stays in the worker and uses no attempt.
 * - A timeout or a shutdown _abandons_ the run. The handler may go on, but its result is ignored.
 *
 * `SlotLedger` takes and frees the slots, and `FailureHooks` runs the hooks. Any event's listener
 * may stop the worker, which ends its runs. So `run.hasEnded` must be checked after an event or a
 * wait.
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
import { createContextGuard } from "../../internal/util/async_context.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import { ActiveDelivery } from "../delivery/active_delivery.ts";
import { BatchCall, type BatchOwner } from "../delivery/batch_call.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { HandlerContext, LastWrite, WaitingJobs } from "../api/context.ts";
import { SKIPPED } from "../delivery/worker_link.ts";
import { thrownOutcome } from "../delivery/decide.ts";
import type { Outcome } from "../delivery/decision.ts";
import { type Dispatch, examine } from "../delivery/examine.ts";
import { toDependencyError, toPartialOutage } from "../delivery/outage.ts";
import { runHandler, type RunOwner, type SlotControls } from "../delivery/handler.ts";
import type { ChargePoint } from "../delivery/waits.ts";
import type { Run } from "../delivery/run.ts";
import { Reruns } from "./reruns.ts";
import type { HandlerSlotsDeps } from "./slots_parts.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { ClaimWaits } from "./claim_waits.ts";
import { FailureHooks } from "./failure_hooks.ts";
import { OutageWaits } from "./outage_waits.ts";
import { RunCharges } from "./run_charges.ts";
import { RunsAlone } from "./runs_alone.ts";
import { SlotLedger } from "./slot_ledger.ts";
import { waitingJobsIn } from "./waiting_jobs.ts";

/** The slots of one worker. The caller of `start` must make sure that a slot is free. */
export class HandlerSlots implements BatchOwner, RunOwner {
  /** The number of handlers that returned or threw after their run was abandoned. */
  lateResults = 0;
  readonly ledger: SlotLedger;
  readonly outages: OutageWaits;
  readonly #reruns: Reruns;
  readonly #hooks: FailureHooks;
  readonly #charges: RunCharges;
  readonly #runsAlone: RunsAlone;
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsDeps;
  readonly #waitingJobs: WaitingJobs;
  /** Created at the first run, because the constructor is still in the trace of `run`'s caller. */
  #guardContext: (<T>(work: () => T) => T) | undefined;

  constructor(env: DeliveryEnvironment, parts: HandlerSlotsDeps) {
    this.#env = env;
    this.#parts = parts;
    const ledger = new SlotLedger(env, parts);
    const runsAlone = new RunsAlone(parts.transportSubscriptions);
    const outages = new OutageWaits(
      env,
      parts,
      ledger,
      (active, outcome) => this.#finish(active, outcome),
    );
    const claims = new ClaimWaits(env, parts, ledger, runsAlone, outages.backOff);
    this.ledger = ledger;
    this.outages = outages;
    this.#runsAlone = runsAlone;
    this.#reruns = new Reruns(env, parts, ledger, outages, claims);
    this.#hooks = new FailureHooks(env, parts, ledger, runsAlone, outages);
    this.#charges = new RunCharges(env, parts.gate);
    this.#waitingJobs = waitingJobsIn(parts.backlog, env);
  }

  /** Gives a handler slot to one delivery, or to the deliveries of a batch. */
  start(work: ActiveDelivery | readonly ActiveDelivery[], route: BatchRoute | undefined): void {
    this.ledger.take();
    if (work instanceof ActiveDelivery) return this.#executeRun(work, this.ledger.beginRun(work));
    const batchCall = new BatchCall(route!, work, this.#env.deadlines, this);
    for (const active of work) this.ledger.beginRun(active).call = batchCall;
    // Running one member can end the runs of others, as when a listener stops the worker.
    for (const active of work) if (active.isAtWork) this.#executeRun(active, active.run!);
  }

  #executeRun(active: ActiveDelivery, run: Run): void {
    // The delivery waited so long for a slot that its lease (the broker's reservation) has expired.
    if (active.lease?.over) return this.#parts.leaseLost(active);
    this.#parts.order.started(active);
    if (active.finalFailure) return this.#hooks.runHook(active, run, active.finalFailure);
    const { clock, deadlines, options } = this.#env;
    run.startedAtMs = clock.elapsed();
    const nextAction = this.#decodeAndRoute(active, run);
    // The listener of a warning may have stopped the worker, which has then requeued the delivery.
    if (run.hasEnded) return;
    if (run.isFirst && this.#parts.gate.paused === undefined) this.#env.tally.starts++;
    // A malformed message, or one without a handler, already has its outcome.
    if (nextAction.kind !== "dispatch") return this.#finish(active, nextAction, false);
    const { batch, timeoutMs: routeTimeoutMs = options.handlerTimeoutMs } = nextAction.route;
    const transportSubscription = this.#parts.transportSubscriptions.get(active.subscription);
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
      ? this.#runsAlone.begin(active, run).then(work)
      : guard?.(() => callAsPromise(work)) ?? callAsPromise(work);
    completion.then(
      (result) => {
        if (run.hasEnded) return this.#reportLateResult(active);
        run.isSkipped = result === SKIPPED;
        this.#finish(active, { kind: "handled" }, !run.isSkipped);
      },
      (thrown) => {
        if (run.hasEnded) return this.#reportLateResult(active);
        // `toDependencyError` turns the failure of a store into a `DependencyError`. `toPartialOutage` also marks
        // it as affecting only some messages, so that the others go on. `run.rerun` is a request
        // for a rerun, which takes precedence over whatever the user's code has thrown.
        const error = isInCompanion
          ? toPartialOutage(thrown)
          : run.rerun ?? toDependencyError(thrown);
        const isTakenForRerun = this.#reruns.tryTakeForRerun(active, error);
        if (!isTakenForRerun) this.#finish(active, thrownOutcome(error));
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
    void promise.then((lastWrite) => run.hasEnded || this.ledger.freeEarly(active, run, lastWrite));
    return {
      leave: resolve,
      waiting: this.#waitingJobs,
      turn: () => this.#env.slice.claim(),
      untimed: (work) => run.untimed(work),
      lastWrite: (write) => run.untimed(this.outages.writeWithBackOff(active, run, write)),
    };
  }

  /** Runs a batch handler so that the companion knows on behalf of which messages it publishes. */
  runAsBatchHandler(contexts: readonly HandlerContext[], work: () => Promise<void>): Promise<void> {
    const link = this.#env.companion?.link;
    return link?.asHandlerOf(contexts.map(({ envelope }) => envelope.meta), work) ?? work();
  }

  chargeRateLimits(active: ActiveDelivery, point: ChargePoint): Promise<void> | undefined {
    return this.#charges.charge(active, point);
  }

  /**
   * Called just before a handler, and records that the run has got that far. If handlers have kept
   * the event loop busy for too long, it returns a promise for the loop's next turn.
   */
  yieldBeforeHandler(active: ActiveDelivery, run: Run = active.run!): Promise<void> | undefined {
    run.reachedHandler = true;
    if (!run.hasEnded) this.outages.backOff.noteHandlerStart(active);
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
    this.#finish(active, outcome);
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
  #finish(active: ActiveDelivery, outcome: Outcome, hasRun: boolean = true): void {
    // Change the state first. A listener of the gate's events may stop the worker, which would
    // abandon a delivery that still counted as running.
    active.moveTo("deciding");
    const { clock, companion, queue } = this.#env;
    const { prefetch } = this.#parts;
    const nowMs = clock.elapsed();
    const { kind } = outcome;
    if (hasRun && active.run!.hasSlot) prefetch.recordRun(nowMs - active.startedAtMs);
    if (kind === "unknown_urn" || (hasRun && (kind === "handled" || kind === "failed"))) {
      companion?.link?.recordOutcome(active, queue, outcome, nowMs);
    }
    if (kind === "deferred") this.#finishDeferred(active, outcome, hasRun, nowMs);
    else if (hasRun) this.#finishThroughBreaker(active, outcome);
    else this.#hooks.settleOrRunHook(active, outcome);
    this.#env.wake();
  }

  #finishDeferred(
    active: ActiveDelivery,
    deferral: Extract<Outcome, { kind: "deferred" }>,
    hasRun: boolean,
    nowMs: number,
  ): void {
    // A handler that gets an HTTP 429 throws `RateLimitError`, which asks to pause the queue.
    const hasPausedQueue = this.#parts.gate.pauseIfAsked(deferral.error);
    if (hasPausedQueue) return this.#reruns.takeAfterQueuePause(active, deferral);
    if (!hasRun) return this.#hooks.settleOrRunHook(active, deferral);
    // The companion's statistics omit deferrals that pause the queue, so record the others here.
    this.#env.companion?.link?.recordOutcome(active, this.#env.queue, deferral, nowMs);
    this.#finishThroughBreaker(active, deferral);
  }

  #finishThroughBreaker(active: ActiveDelivery, outcome: Outcome): void {
    // The breaker returns true if this run was its probe and the error counts as a failure.
    const isFailedProbe = this.#parts.gate.reportToBreaker(active, outcome);
    if (isFailedProbe && outcome.kind === "failed") {
      // A probe most likely fails because the outage continues, so that normally uses no attempt.
      const isTakenForRerun = this.#reruns.takeFailedProbe(active, outcome.error);
      if (isTakenForRerun) return;
    }
    this.#hooks.settleOrRunHook(active, outcome);
  }
}
