/**
 * The handler slots of one worker: a delivery from the start of its run to its outcome.
 *
 * @module
 */

import { HandlerTimeoutError } from "../../core/errors.ts";
import { asError, codeOf, messageOf } from "../../core/thrown.ts";
import { promiseOf } from "../../internal/util/time_outs.ts";
import type { Subscription } from "../../transports/kit/transport.ts";
import { ActiveDelivery, type FinalFailure } from "../delivery/active_delivery.ts";
import { BatchCall, type BatchOwner } from "../delivery/batch_call.ts";
import type { BatchRoute } from "../api/batch_handler.ts";
import type { HandlerContext } from "../api/context.ts";
import { SKIPPED } from "../delivery/companion_link.ts";
import { type Outcome, thrownOutcome } from "../delivery/decide.ts";
import { type Dispatch, examine } from "../delivery/examine.ts";
import { mayRiskHook } from "../isolation/verdict.ts";
import { callHook, finalFailureOf, HOOK_TIMEOUT_MS } from "../delivery/final_failure.ts";
import { asPartial, forWorker } from "../delivery/outage.ts";
import { type OwnSlot, runHandler, type RunOwner } from "../delivery/handler.ts";
import { LimitedError } from "../delivery/limited_error.ts";
import type { Payment } from "../delivery/waits.ts";
import { Run } from "../delivery/run.ts";
import { Reruns } from "./reruns.ts";
import type { SlotsParts } from "./slots_parts.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** For each slot, so many deliveries may have left it and wait for a last write. */
const MAX_FINISHING = 2;

/** A slot is free as soon as its delivery has an outcome, or goes to the {@linkcode Reruns}. */
export class HandlerSlots implements BatchOwner, RunOwner {
  /** The slots in use. The deliveries of a batch share one. */
  busy = 0;
  /** The number of messages that have started for the first time, probes aside. */
  starts = 0;
  lateResults = 0;
  readonly reruns: Reruns;
  /** The transport's subscription for each one inside the plug-ins, because a suspect may belong to one that has ended. */
  readonly sources: WeakMap<Subscription, Subscription> = new WeakMap();
  readonly #env: DeliveryEnvironment;
  readonly #parts: SlotsParts;

  constructor(env: DeliveryEnvironment, parts: SlotsParts) {
    this.#env = env;
    this.#parts = parts;
    this.reruns = new Reruns(env, parts, this);
  }

  /** Gives a handler slot to one delivery, or to the deliveries of a batch. */
  start(one: ActiveDelivery | readonly ActiveDelivery[], batch: BatchRoute | undefined): void {
    this.busy++;
    if (one instanceof ActiveDelivery) return this.#run(one, this.#beginRun(one));
    const call = new BatchCall(batch!, one, this.#env.deadlines, this);
    for (const active of one) this.#beginRun(active).call = call;
    for (const active of one) if (active.isAtWork) this.#run(active, active.run!);
  }

  #beginRun(active: ActiveDelivery): Run {
    active.moveTo("running");
    this.#parts.gate.started(active);
    return active.run = new Run(this.#env, active.run);
  }

  #run(active: ActiveDelivery, run: Run): void {
    // It waited for its slot longer than its lease lasted.
    if (active.lease?.over) return this.#parts.leaseLost(active);
    this.#parts.order.started(active);
    if (active.finalFailure) return this.#runHook(active, run, active.finalFailure);
    const { clock, companion, deadlines, options, runner } = this.#env;
    run.startedAtMs = clock.elapsed();
    const next = this.#examine(active, run);
    // A listener may have stopped the worker at a warning: then it is returned already.
    if (run.hasEnded) return;
    if (run.isFirst && this.#parts.gate.paused === undefined) this.starts++;
    if (next.kind !== "dispatch") return this.finish(active, next, false);
    const { batch, around, timeoutMs = options.handlerTimeoutMs } = next.route;
    run.reruns = active.reruns;
    run.isLimited = this.#parts.gate.limits?.appliesTo(active) === true;
    // It is a suspect, or its batch handler was added while it waited.
    if (batch) run.call ??= new BatchCall(batch, [active], deadlines, this);
    run.beginTimeout(run.startedAtMs, timeoutMs, () => this.#timeOut(active, run, timeoutMs));
    // The `meta` of a canonical body has no field of the companion.
    const link = next.body.canonical ? undefined : companion?.link;
    const slot = (around ?? runner.layers[0]?.own) && this.#slotOf(active, run);
    let isInLink = link !== undefined;
    const handle = (): Promise<void> => {
      isInLink = false;
      return runHandler(runner, active, run, next, this, slot);
    };
    const work: () => Promise<unknown> = link
      ? () => link.run(active, next.body.meta, handle)
      : handle;
    const isAlone = active.placement.suspect && this.#parts.isolation.runsAlone;
    (isAlone ? this.#announce(active, run).then(work) : promiseOf(work)).then(
      (result) => {
        if (run.hasEnded) return this.#lateResult(active);
        run.isSkipped = result === SKIPPED;
        this.finish(active, { kind: "handled" }, !run.isSkipped);
      },
      (thrown) => {
        if (run.hasEnded) return this.#lateResult(active);
        const error = isInLink ? asPartial(thrown) : run.rerun ?? forWorker(thrown);
        if (!this.reruns.take(active, error)) this.finish(active, thrownOutcome(error));
      },
    );
  }

  #timeOut(active: ActiveDelivery, run: Run, afterMs: number): void {
    const error = new HandlerTimeoutError(active.message.urn, afterMs);
    this.cutOff(active, run.isCancelled ? { kind: "handled" } : { kind: "failed", error }, error);
  }

  /** Times out a last attempt that has started by a time of `Clock.elapsed`, unless it only waits for a store. */
  failIfLast(active: ActiveDelivery, startedByMs: number): void {
    const run = active.run!;
    if (active.finalFailure || !run.isTimed || run.startedAtMs > startedByMs) return;
    const ranMs = Math.floor(this.#env.clock.elapsed() - run.startedAtMs);
    if (this.isLastAttempt(active)) this.#timeOut(active, run, ranMs);
  }

  /** Returns the slot of a run, as its context sees it. */
  #slotOf(active: ActiveDelivery, run: Run): OwnSlot {
    // The next handler must not start in the async context of the caller.
    const { promise, resolve } = Promise.withResolvers<void>();
    void promise.then(() => run.hasEnded || this.#leaveSlot(active, run));
    return {
      leave: resolve,
      turn: () => this.#env.slice.claim(),
      untimed: (work) => run.untimed(work),
      lastWrite: (write) => run.untimed(this.reruns.repeat(active, run, write)),
    };
  }

  /** A batch shares its slot, a suspect and a probe run alone, and a cumulative subscription settles in order. */
  #leaveSlot(active: ActiveDelivery, run: Run): void {
    const { clock, flow, mode, tally } = this.#env;
    const { gate, order, prefetch } = this.#parts;
    // A `consume` with a free slot would end at an empty queue, although that write may make a message due.
    const keepsSlot = mode.endsWithQueue || run.call || active.placement.suspect || gate.paused ||
      order.source.cumulative || tally.run.count >= MAX_FINISHING * flow.concurrency;
    if (keepsSlot) return;
    gate.freesSlot(run);
    active.moveTo("finishing");
    run.hasSlot = false;
    this.busy--;
    prefetch.ran(clock.elapsed() - run.startedAtMs);
    this.#env.wake();
  }

  together(contexts: readonly HandlerContext[], work: () => Promise<void>): Promise<void> {
    const link = this.#env.companion?.link;
    return link?.asHandlerOf(contexts.map(({ envelope }) => envelope.meta), work) ?? work();
  }

  pay(active: ActiveDelivery, at: Payment): Promise<void> | undefined {
    const [{ pays }, run] = [active, active.run!];
    run.reachedUserCode = true;
    if (pays === "atHandler" && at !== pays) return undefined;
    const { limits } = this.#parts.gate;
    active.pays = "atStart";
    if (pays === "atStart" || !limits?.asksStore) return this.#paid(active, run, at);
    return run.untimed(this.#env.inWorker(async () => {
      let waitMs: number | undefined;
      await limits.ask([active], (_, refusal) => waitMs = refusal.waitMs);
      if (waitMs !== undefined) throw new LimitedError(waitMs);
      if (!run.hasEnded) this.#paid(active, run, at);
    }));
  }

  /** A batch counts its own members, because its handler may start much later. */
  #paid(active: ActiveDelivery, { call }: Run, at: Payment): undefined {
    const { gate } = this.#parts;
    if (call === undefined) return void gate.count(active);
    const starts = call.starts((member) => gate.holdStart(member));
    if (at === "atUserCode") starts.passed(active);
  }

  turnFor(active: ActiveDelivery, run: Run = active.run!): Promise<void> | undefined {
    run.reachedHandler = true;
    if (!run.hasEnded) this.reruns.backOff.handlerStarts(active);
    const turn = this.#env.slice.claim();
    void turn?.then(run.pauseTimeout(true));
    return turn;
  }

  follows(active: ActiveDelivery, other: ActiveDelivery): boolean {
    return this.#parts.order.follows(active, other);
  }

  isLastAttempt({ message }: ActiveDelivery): boolean {
    return message.reconciled + 1 >= (message.maxAttempts ?? this.#env.options.maxAttempts);
  }

  /** Tells the transport that a suspect runs alone. Without its note the message still runs. */
  async #announce(active: ActiveDelivery, run: Run): Promise<void> {
    await this.noteAlone(active, true);
    if (run.reason) throw run.reason;
  }

  async noteAlone(active: ActiveDelivery, isAlone: boolean): Promise<void> {
    const source = this.sources.get(active.subscription);
    await promiseOf(async () => await source?.runsAlone?.(active.delivery, isAlone))
      .catch(() => {});
  }

  /** Examines a delivery, and emits its warnings at its first run. Each run gets fresh data. */
  #examine(active: ActiveDelivery, run: Run): Dispatch | Outcome {
    const { report, isolation } = this.#parts;
    try {
      const { message, next, warnings } = active.examined ??
        examine(active.delivery, this.#env);
      active.examined = undefined;
      active.learn(message);
      if (run.isFirst) report.examined(active, warnings);
      if (active.placement.suspect) report.suspect(active, isolation.ready);
      return next;
    } catch (error) {
      // Nothing in there throws; if it does all the same the message must not be lost with it.
      return { kind: "failed", error };
    }
  }

  /** Abandons a running handler; its abort signal fires last, so that a listener sees a consistent state. */
  cutOff(active: ActiveDelivery, outcome: Outcome, reason: Error): void {
    const run = active.run!;
    this.finish(active, outcome);
    run.abort(reason);
  }

  /** The result of a run that was cut off is only counted. */
  #lateResult(active: ActiveDelivery): void {
    this.lateResults++;
    this.#parts.report.emit(active, { level: "info", type: "lateResult" });
  }

  /** Takes the outcome of a delivery that runs. */
  finish(active: ActiveDelivery, outcome: Outcome, ran: boolean = true): void {
    // The gate emits events, and a listener may stop the worker.
    active.moveTo("deciding");
    const { clock, companion, queue } = this.#env;
    const { gate, prefetch } = this.#parts;
    const nowMs = clock.elapsed();
    const { kind } = outcome;
    if (ran && active.run!.hasSlot) prefetch.ran(nowMs - active.startedAtMs);
    if (kind === "unknown_urn" || (ran && (kind === "handled" || kind === "failed"))) {
      companion?.link?.ran(active, queue, outcome, nowMs);
    }
    if (outcome.kind === "deferred" && gate.pausesFor(outcome.error)) {
      this.reruns.metRetryAfter(active, outcome);
    } else {
      if (ran && kind === "deferred") companion?.link?.ran(active, queue, outcome, nowMs);
      const isFailedProbe = ran && gate.judge(active, outcome) && outcome.kind === "failed";
      if (!isFailedProbe || !this.reruns.takeProbe(active, outcome.error)) {
        this.#conclude(active, outcome);
      }
    }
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
      const why = "it was left out, because it may have crashed a worker too";
      active.finalFailure = undefined;
      this.#parts.report.hookFailed(active, why);
      return this.#parts.conclude(active, outcome);
    }
    active.placement = { ...active.placement, batchRoute: undefined };
    this.busy++;
    this.#runHook(active, this.#beginRun(active), failure);
  }

  /** After a `DependencyError` the delivery waits as usual, and its next run comes here again. */
  #runHook(active: ActiveDelivery, run: Run, failure: FinalFailure): void {
    const ended = (thrown?: { readonly error: unknown }): void => {
      if (run.hasEnded) return;
      const error = forWorker(thrown?.error);
      if (codeOf(error) === "dependency") {
        return this.reruns.dependencyFailed(active, asError(error));
      }
      active.moveTo("deciding");
      this.end(active);
      if (thrown) this.#parts.report.hookFailed(active, messageOf(error));
      this.#parts.conclude(active, failure.outcome);
      this.#env.wake();
    };
    run.beginTimeout(this.#env.clock.elapsed(), HOOK_TIMEOUT_MS, () => {
      const error = new HandlerTimeoutError(active.message.urn, HOOK_TIMEOUT_MS);
      ended({ error });
      run.abort(error);
    });
    // If the hook crashes the worker too, that must count against this message.
    const noted = failure.outcome.kind === "neverSettled" ? this.#announce(active, run) : undefined;
    Promise.resolve(noted)
      .then(() => run.reason ? undefined : callHook(active, run, failure, this.#env))
      .then(() => ended(), (error) => ended({ error }));
  }

  /** Ends a run, and frees its slot unless others of its batch still use it. */
  end(active: ActiveDelivery): void {
    const run = active.run!;
    if (run.hasSlot && (run.call?.leave(active) ?? true)) this.busy--;
    this.#parts.gate.ended(active);
    run.end();
  }
}
