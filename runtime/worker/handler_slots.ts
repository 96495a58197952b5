/**
 * The handler slots of one worker: a delivery from the start of its run to its outcome.
 *
 * @module
 */

import { DeferError, HandlerTimeoutError } from "../../core/errors.ts";
import { asError, codeOf, messageOf } from "../../core/thrown.ts";
import { promiseOf } from "../../internal/util/time_outs.ts";
import type { Subscription } from "../../transports/kit/transport.ts";
import { ActiveDelivery, type FinalFailure, RunAbort } from "../delivery/active_delivery.ts";
import { BatchCall, type BatchOwner } from "../delivery/batch_call.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { ContextParts, HandlerContext } from "../api/context.ts";
import { SKIPPED } from "../delivery/companion_link.ts";
import { type Outcome, thrownOutcome } from "../delivery/decide.ts";
import { type Dispatch, examine } from "../delivery/examine.ts";
import { mayRiskHook } from "../isolation/verdict.ts";
import { callHook, finalFailureOf, HOOK_TIMEOUT_MS } from "../delivery/final_failure.ts";
import type { Gate } from "../flow/gate.ts";
import { forWorker } from "../delivery/outage.ts";
import { runHandler } from "../delivery/handler.ts";
import type { Reporter } from "../settle/reporter.ts";
import { RunWaits, type RunWaitsParts } from "./run_waits.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** A message without an order that has met so many 429 goes to the end of its queue, so that others get a turn. */
const MAX_RETRY_AFTERS = 3;

/** For each slot, so many deliveries may have left it and wait for a last write. */
const MAX_FINISHING = 2;

/** The parts of its worker that the slots use. */
export interface HandlerSlotsParts extends RunWaitsParts {
  leaseLost(active: ActiveDelivery): void;
}

type Failure = Extract<Outcome, { kind: "failed" }>;
type Deferral = Extract<Outcome, { kind: "deferred" }>;

/**
 * A slot is free as soon as its delivery has an outcome. After a `DependencyError`, a `ClaimedError`, a 429 or a failed
 * probe the delivery keeps its place in the worker, and runs again.
 */
export class HandlerSlots implements BatchOwner {
  /** Deliveries at work, and the slots that they use. Those of a batch share one. */
  running = 0;
  busy = 0;
  /** Those of the deliveries at work that have left their slot. */
  finishing = 0;
  /** The number of messages that have started for the first time, probes aside. */
  starts = 0;
  lateResults = 0;
  /** On a `cumulative` subscription: the latest arrival that has started. A stop runs those before it. */
  latestStarted = 0;
  /** The subscription of the transport. A plug-in around it need not pass these members on. */
  source: Pick<Subscription, "lookAhead" | "cumulative" | "ordered" | "fixedWindow"> = {};
  /** The same for each subscription inside the plug-ins, because a suspect may belong to one that has ended. */
  readonly sources: WeakMap<Subscription, Subscription> = new WeakMap();
  readonly #env: DeliveryEnvironment;
  readonly #parts: HandlerSlotsParts;
  readonly #gate: Gate;
  readonly #report: Reporter;
  readonly #waits: RunWaits;

  constructor(env: DeliveryEnvironment, gate: Gate, report: Reporter, parts: HandlerSlotsParts) {
    this.#env = env;
    this.#parts = parts;
    this.#gate = gate;
    this.#report = report;
    this.#waits = new RunWaits(env, gate, report, parts, {
      end: (active) => this.end(active),
      finish: (active, outcome) => this.#finish(active, outcome),
      noteAlone: (active, isAlone) => this.#noteAlone(active, isAlone),
      isOrdered: (active) => this.isOrdered(active),
      retryReorders: (active) => this.retryReorders(active),
    });
  }

  /** Gives a handler slot to one delivery, or to the deliveries of a batch. */
  start(run: ActiveDelivery | readonly ActiveDelivery[], batch: BatchRoute | undefined): void {
    this.busy++;
    if (run instanceof ActiveDelivery) return this.#run(this.#beginRun(run));
    const call = new BatchCall(batch!, run, this.#env.deadlines, this);
    for (const active of run) this.#beginRun(active).call = call;
    for (const active of run) if (active.state === "running") this.#run(active);
  }

  #beginRun(active: ActiveDelivery): ActiveDelivery {
    active.moveTo("running");
    active.call = undefined;
    active.reachedHandler = active.isPrepaid = false;
    this.running++;
    this.#gate.started(active);
    return active;
  }

  #run(active: ActiveDelivery): void {
    // It waited for its slot longer than its lease lasted.
    if (active.lease?.over) return this.#parts.leaseLost(active);
    if (this.source.cumulative) {
      this.latestStarted = Math.max(this.latestStarted, active.arrival);
    }
    if (active.finalFailure) return this.#runHook(active, active.finalFailure);
    active.startedAtMs = this.#env.clock.elapsed();
    const next = this.#examine(active);
    // A listener may have stopped the worker at a warning: then it is returned already.
    if (active.state !== "running") return;
    if (active.runs++ === 0 && this.#gate.paused === undefined) this.starts++;
    if (next.kind !== "dispatch") return this.#finish(active, next, false);
    const { options, runner } = this.#env;
    // It is a suspect, or its batch handler was added while it waited.
    if (next.route.batch) {
      active.call ??= new BatchCall(next.route.batch, [active], this.#env.deadlines, this);
    }
    this.#beginTimeout(
      active,
      active.startedAtMs,
      next.route.timeoutMs ?? options.handlerTimeoutMs,
    );
    // The `meta` of a canonical body has no field of the companion.
    const link = next.body.canonical ? undefined : this.#env.companion?.link;
    const slot = (next.route.around ?? runner.layers[0]?.own) && this.#slotOf(active);
    const handle = (): Promise<void> => runHandler(runner, active, next, this, slot);
    const run: () => Promise<unknown> = link
      ? () => link.run(active, next.body.meta, handle)
      : handle;
    const { runs } = active;
    const isLate = (): boolean => active.state !== "running" || active.runs !== runs;
    const isAlone = active.placement.suspect && this.#parts.isolation.runsAlone;
    (isAlone ? this.#announce(active).then(run) : promiseOf(run)).then(
      (result) => {
        if (isLate()) return this.#lateResult(active);
        active.isSkipped = result === SKIPPED;
        this.#finish(active, { kind: "handled" }, !active.isSkipped);
      },
      (thrown) => {
        if (isLate()) return this.#lateResult(active);
        const error = forWorker(thrown);
        if (!this.#waits.take(active, error)) this.#finish(active, thrownOutcome(error));
      },
    );
  }

  /** Returns the slot of a run, as its context sees it. */
  #slotOf(active: ActiveDelivery): ContextParts["slot"] {
    const { runs } = active;
    const isCurrent = (): boolean => active.state === "running" && active.runs === runs;
    // The next handler must not start in the async context of the caller.
    const { promise, resolve } = Promise.withResolvers<void>();
    void promise.then(() => isCurrent() && this.#leaveSlot(active));
    return {
      leaveSlot: () => resolve(),
      untimed: (work) => isCurrent() ? work.finally(this.#pauseTimeout(active)) : work,
    };
  }

  /** Stops the time-out of a run. The result lets it go on where it was. */
  #pauseTimeout(active: ActiveDelivery): () => void {
    const { clock, deadlines } = this.#env;
    const { timeout } = active;
    const leftMs = (timeout?.atMs ?? 0) - clock.elapsed();
    deadlines.remove(timeout);
    return () => {
      if (timeout && active.timeout === timeout) {
        active.timeout = deadlines.add(leftMs, timeout.run);
      }
    };
  }

  /** A batch shares its slot, a suspect and a probe run alone, and a cumulative subscription settles in order. */
  #leaveSlot(active: ActiveDelivery): void {
    const { clock, flow, mode } = this.#env;
    // A `consume` with a free slot would end at an empty queue, although that write may make a message due.
    const keepsSlot = mode.endsWithQueue || active.call || active.placement.suspect ||
      this.#gate.paused ||
      this.source.cumulative || this.finishing >= MAX_FINISHING * flow.concurrency;
    if (keepsSlot) return;
    active.isFinishing = true;
    this.finishing++;
    this.busy--;
    this.#parts.prefetch.ran(clock.elapsed() - active.startedAtMs);
    this.#env.wake();
  }

  #beginTimeout(active: ActiveDelivery, fromMs: number, timeoutMs: number): void {
    active.timeout = this.#env.deadlines.at(fromMs + timeoutMs, () => {
      const error = new HandlerTimeoutError(active.message.urn, timeoutMs);
      // A cancelled job is acknowledged, even if its handler ignores the signal.
      const isCancelled = codeOf(active.aborted) === "job_cancelled";
      if (isCancelled) return this.cutOff(active, { kind: "handled" }, error);
      this.cutOff(active, { kind: "failed", error }, error);
    });
  }

  together(contexts: readonly HandlerContext[], work: () => Promise<void>): Promise<void> {
    const link = this.#env.companion?.link;
    return link?.asHandlerOf(contexts.map(({ envelope }) => envelope.meta), work) ?? work();
  }

  turnFor(active: ActiveDelivery): Promise<void> | undefined {
    active.reachedHandler = true;
    this.#parts.backOff.handlerStarts(active);
    const turn = this.#env.slice.claim();
    void turn?.then(this.suspendTimeout(active));
    return turn;
  }

  isLastAttempt({ message }: ActiveDelivery): boolean {
    return message.reconciled + 1 >= (message.maxAttempts ?? this.#env.options.maxAttempts);
  }

  suspendTimeout(active: ActiveDelivery): () => void {
    const { timeout, startedAtMs } = active;
    this.#env.deadlines.remove(timeout);
    return () => {
      if (timeout === undefined || active.timeout !== timeout) return;
      active.startedAtMs = this.#env.clock.elapsed();
      this.#beginTimeout(active, active.startedAtMs, Math.round(timeout.atMs - startedAtMs));
    };
  }

  /** Tells the transport that a suspect runs alone. Without its note the message still runs. */
  async #announce(active: ActiveDelivery): Promise<void> {
    const { runAbort } = active;
    await this.#noteAlone(active, true);
    if (runAbort.reason) throw runAbort.reason;
  }

  async #noteAlone(active: ActiveDelivery, isAlone: boolean): Promise<void> {
    const source = this.sources.get(active.subscription);
    await promiseOf(async () => await source?.runsAlone?.(active.delivery, isAlone))
      .catch(() => {});
  }

  /** Examines a delivery, and emits its warnings at its first run. Each run gets fresh data. */
  #examine(active: ActiveDelivery): Dispatch | Outcome {
    try {
      const { message, next, warnings } = active.examined ??
        examine(active.delivery, this.#env);
      active.examined = undefined;
      active.learn(message);
      if (active.runs === 0) this.#report.examined(active, warnings);
      if (active.placement.suspect) this.#report.suspect(active, this.#parts.isolation.ready);
      return next;
    } catch (error) {
      // Nothing in there throws; if it does all the same the message must not be lost with it.
      return { kind: "failed", error };
    }
  }

  /** Abandons a running handler; its abort signal fires last, so that a listener sees a consistent state. */
  cutOff(active: ActiveDelivery, outcome: Outcome, reason: Error): void {
    const { runAbort } = active;
    this.#finish(active, outcome);
    runAbort.abort(reason);
  }

  /** The result of a run that was cut off is only counted. */
  #lateResult(active: ActiveDelivery): void {
    this.lateResults++;
    this.#report.emit(active, { level: "info", type: "lateResult" });
  }

  /** Takes the outcome of a delivery that runs. */
  #finish(active: ActiveDelivery, outcome: Outcome, ran: boolean = true): void {
    // The gate emits events, and a listener may stop the worker.
    active.moveTo("deciding");
    const { clock, companion, queue } = this.#env;
    const nowMs = clock.elapsed();
    const { kind } = outcome;
    if (ran && !active.isFinishing) this.#parts.prefetch.ran(nowMs - active.startedAtMs);
    if (kind === "unknown_urn" || (ran && (kind === "handled" || kind === "failed"))) {
      companion?.link?.ran(active, queue, outcome, nowMs);
    }
    if (outcome.kind === "deferred" && this.#gate.pausesFor(outcome.error)) {
      this.#metRetryAfter(active, outcome);
    } else if (ran && this.#gate.judge(active, outcome)) {
      this.#probeFailed(active, outcome as Failure);
    } else this.#conclude(active, outcome);
    this.#env.wake();
  }

  /** Ends a run. Where its outcome ends the message, the hook of its handler takes the slot first. */
  #conclude(active: ActiveDelivery, outcome: Outcome): void {
    this.end(active);
    const failure = active.finalFailure = finalFailureOf(active, outcome, this.#env);
    if (failure === undefined) return this.#parts.conclude(active, outcome);
    const { delivery, message } = active;
    const { choices: { crashCount }, options } = this.#env;
    const maxAttempts = message.maxAttempts ?? options.maxAttempts;
    if (
      outcome.kind === "neverSettled" &&
      !mayRiskHook(delivery, crashCount, message.reconciled, maxAttempts)
    ) {
      this.#report.hookFailed(active, "it was left out, because it may have crashed a worker too");
      return this.#parts.conclude(active, outcome);
    }
    active.placement = { ...active.placement, batchRoute: undefined };
    active.runAbort = new RunAbort();
    this.busy++;
    this.#runHook(this.#beginRun(active), failure);
  }

  /** After a `DependencyError` the delivery waits as usual, and its next run comes here again. */
  #runHook(active: ActiveDelivery, failure: FinalFailure): void {
    const { runAbort } = active;
    const runs = ++active.runs;
    const ended = (thrown?: { readonly error: unknown }): void => {
      if (active.state !== "running" || active.runs !== runs) return;
      const error = forWorker(thrown?.error);
      active.isPrepaid = true;
      if (codeOf(error) === "dependency") {
        return this.#waits.dependencyFailed(active, asError(error));
      }
      active.moveTo("deciding");
      this.end(active);
      if (thrown) this.#report.hookFailed(active, messageOf(error));
      this.#parts.conclude(active, failure.outcome);
      this.#env.wake();
    };
    active.timeout = this.#env.deadlines.add(HOOK_TIMEOUT_MS, () => {
      const error = new HandlerTimeoutError(active.message.urn, HOOK_TIMEOUT_MS);
      ended({ error });
      runAbort.abort(error);
    });
    // If the hook crashes the worker too, that must count against this message.
    const noted = failure.outcome.kind === "neverSettled" ? this.#announce(active) : undefined;
    Promise.resolve(noted)
      .then(() => runAbort.reason ? undefined : callHook(active, failure, this.#env))
      .then(() => ended(), (error) => ended({ error }));
  }

  #metRetryAfter(active: ActiveDelivery, deferral: Deferral): void {
    const keeps = this.#returnHarms(active) || active.turnedAway + 1 < MAX_RETRY_AFTERS;
    const defers = !keeps && !this.#env.mode.senderRetries &&
      this.#env.choices.turnedAway === "defer";
    this.#turnAway(active, defers ? deferral : { kind: "paused", error: deferral.error }, keeps);
  }

  /**
   * A failed probe uses no attempt. But the head of an ordered queue may be broken itself, and would then keep the
   * circuit open for ever. It is the probe again only when no other message comes.
   */
  #probeFailed(active: ActiveDelivery, failure: Failure): void {
    const maxProbes = Math.max(2, active.message.maxAttempts ?? this.#env.options.maxAttempts);
    if (
      this.isOrdered(active) && active.turnedAway + 1 >= maxProbes && this.#gate.givesUp(active)
    ) {
      return this.#conclude(active, failure);
    }
    const why = `the probe of an open circuit failed: ${messageOf(failure.error)}`;
    const error = new DeferError(0, why, { cause: failure.error });
    this.#turnAway(active, { kind: "deferred", error }, this.#returnHarms(active));
  }

  /** Keeps a delivery until the gate opens, or else requeues it. */
  #turnAway(active: ActiveDelivery, outcome: Outcome & { error: unknown }, keeps: boolean): void {
    active.call?.runsAgain(active, outcome.error);
    active.turnedAway++;
    this.end(active);
    if (!keeps || !this.#env.mode.keepsMessages || active.lost) {
      return this.#parts.conclude(active, outcome);
    }
    this.#parts.backOff.remove(active);
    this.#parts.backlog.addTurnedAway(active);
    this.#report.outcome(active, outcome);
  }

  /** True when a message that has run would lose its place or an attempt on the broker. */
  #returnHarms(active: ActiveDelivery): boolean {
    return this.isOrdered(active) || this.#env.choices.turnedAway === "keep";
  }

  /** True for a message of a partition, a group, a session or a key with `perKey: 1`. */
  isOrdered({ delivery, placement }: ActiveDelivery): boolean {
    return delivery.orderingUnit !== undefined || this.source.ordered === true ||
      (placement.key !== undefined && this.#env.flow.byKey?.perKey === 1);
  }

  /** True when a retry would leave the order of its key. A FIFO group and a session wait for theirs. */
  retryReorders(active: ActiveDelivery): boolean {
    const { delivery, placement } = active;
    const keepsPlace = this.#env.mode.senderRetries ||
      (this.#env.choices.retryKeepsOrder && this.source.ordered);
    return !keepsPlace && (placement.key ?? delivery.key) != null && this.isOrdered(active);
  }

  /** Frees the handler slot, unless others of its batch still use it. */
  end(active: ActiveDelivery): void {
    this.running--;
    if (active.isFinishing) this.finishing--;
    else if (active.call?.leave(active) ?? true) this.busy--;
    active.isFinishing = false;
    this.#gate.ended(active);
    this.#env.deadlines.remove(active.timeout);
    // Its closure would keep the parsed data in memory until the settle is answered.
    active.timeout = undefined;
  }
}
