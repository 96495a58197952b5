/**
 * Receives from one queue and ends gracefully. `worker_state.ts` has its states, and `next_step.ts` its decisions.
 *
 * @module
 */

import { systemClock, timersAreFake, turn } from "../../core/clock.ts";
import { type Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { ReportedQueueHealth } from "../api/health.ts";
import type { WorkerOptions } from "../api/run_options.ts";
import { type Choices, choicesOf } from "../delivery/choices.ts";
import type { CompanionWorker } from "../delivery/companion_link.ts";
import { keptContext } from "../delivery/kept_context.ts";
import { MAX_DEPENDENCY_WAIT_MS, type Mode, modeOf } from "../delivery/mode.ts";
import { emptyTally } from "../delivery/waits.ts";
import type { Gate } from "../flow/gate.ts";
import { DeliveryManager, type DeliveryManagerOwner } from "./delivery_manager.ts";
import { IdleSlotWatch, type IdleSlotWatchEnvironment } from "./idle_slot_watch.ts";
import type { Receiver } from "./receiver.ts";
import { Receivers, type ReceiversEnvironment } from "./receivers.ts";
import { earlierOf, type ShutdownPlan, type TimeUp } from "./shutdown.ts";
import { StallWatch, type StallWatchEnvironment } from "./stall_watch.ts";
import {
  awaitsReceive,
  hasTakenEnough,
  isSteady,
  nextStep,
  requeueCause,
  type Situation,
  unsubscribesFor,
} from "./next_step.ts";
import { isEnding, rests, stateAfter, type Step, type WorkerState } from "./worker_state.ts";
import type { ClientEnvironment } from "../delivery/environment.ts";
import type { StallReason } from "../api/events.ts";

/**
 * Promise jobs that a tick has for its handlers to end, before their settlements are sent and the next
 * messages are received. Bench line: `zset, 50 handlers`, which gains 20 % on Deno over a settle for each.
 */
const COLLECTING_TURNS = 2;

/** Promise jobs that the handler of a prefetched message has to end, before the settlements leave without its own. */
const QUICK_HANDLER_TURNS = 12;

/** A turn of the event loop that lasts longer has handlers that compute, and no settle waits for its end. In milliseconds. */
const MAX_PUT_OFF_MS = 10;

/** Nothing can be sent while a handler computes. So after a turn this long, no settle waits for a hundred times as long. */
const LONG_TURN_MS = 75;

/** Time-out of the close of a subscription when nothing else bounds it, in milliseconds. */
const CLOSE_TIMEOUT_MS = 1_000;

/** A worker reviews what waits so often, in milliseconds. The timer keeps a paused process alive. */
const REVIEW_INTERVAL_MS = 1_000;

/** Prefetch that has waited so long is excess, in milliseconds. While the worker prefetches or isolates, reviews come as often. */
const SURPLUS_AFTER_MS = 250;

/** The parts that a worker shares with its client. */
export type WorkerEnvironment =
  & ClientEnvironment
  & Pick<ReceiversEnvironment, "connection">
  & Pick<StallWatchEnvironment, "countWaiting">
  & Pick<IdleSlotWatchEnvironment, "mayBeFair">;

/**
 * Receives from one queue what its window has room for, requeues what it cannot start, and stops gracefully. The
 * {@linkcode DeliveryManager} processes the deliveries.
 */
export class Worker implements DeliveryManagerOwner {
  readonly #env: WorkerEnvironment;
  readonly #options: WorkerOptions;
  readonly #choices: Choices;
  readonly #mode: Mode;
  readonly #gate: Gate;
  readonly #deadlines: Deadlines;
  readonly #manager: DeliveryManager;
  readonly #receivers: Receivers;
  readonly #stalls: StallWatch;
  readonly #idleSlots: IdleSlotWatch;
  readonly #ended: PromiseWithResolvers<void> = Promise.withResolvers();
  #gateTimer: Deadline | undefined;
  /** The deadlines of the stop. */
  #planned: Deadline[] = [];
  readonly #now: { -readonly [Field in keyof Situation]: Situation[Field] };
  /** True while the end of this tick is planned. */
  #woken = false;
  /** The time since which the settles wait for the end of the event loop's turn. */
  #putOffAtMs: number | undefined;
  /** The time until which they do not, because a handler has computed for long. */
  #computesUntilMs = -Infinity;
  #onFatal: (() => void) | undefined;

  constructor(env: WorkerEnvironment, options: WorkerOptions, gate: Gate) {
    this.#env = env;
    this.#gate = gate;
    this.#options = options;
    const choices = this.#choices = choicesOf(env.transport.policy);
    const mode = this.#mode = modeOf(options);
    // A fatal error may come before anybody waits.
    this.#ended.promise.catch(() => {});
    const deadlines = this.#deadlines = new Deadlines(env.clock);
    const wake = (): void => this.#wake();
    const [tally, inWorker] = [emptyTally(), keptContext()];
    const shared = { ...env, ...options, deadlines, choices, mode, tally, inWorker, wake };
    this.#manager = new DeliveryManager(shared, gate, this);
    this.#stalls = new StallWatch(shared);
    this.#idleSlots = new IdleSlotWatch(shared);
    this.#receivers = new Receivers(shared, this.#manager, {
      received: (...answer) => this.#take(...answer),
      recall: () => this.#recall(),
      changed: () => this.#pump(),
      fatal: () => this.#onFatal?.(),
    });
    this.#now = {
      state: { is: "starting" },
      taken: 0,
      startedAtMs: env.clock.elapsed(),
      plan: undefined,
      drainsUntilMs: Infinity,
      env: shared,
      gate,
      receivers: this.#receivers,
      load: this.#manager,
    };
  }

  get #state(): WorkerState {
    return this.#now.state;
  }

  /** The queue it works on. */
  get queue(): string {
    return this.#options.queue;
  }

  /** True for a worker of `consume`. */
  get endsWithQueue(): boolean {
    return this.#mode.endsWithQueue;
  }

  /** Counts of the outcomes so far. */
  get counts(): DeliveryManager["counts"] {
    return this.#manager.counts;
  }

  /**
   * Works until stopped, or until the queue is empty where that was asked for.
   *
   * @param onFatal Called as soon as a fatal error ends the work, before what is in flight is settled;
   * stops this worker and those that work with it.
   * @throws {Error} what the transport called fatal.
   */
  async run(onFatal: () => void): Promise<void> {
    this.#onFatal = onFatal;
    this.#env.slice.join();
    const leave = this.#gate.join(this.#options.flow, this.#mode.isGuest, () => this.#wake());
    const { companion, clock } = this.#env;
    const seen: CompanionWorker | undefined = companion && {
      options: this.#options,
      client: this.#env.options,
      counts: this.counts,
      lookAhead: this.#manager.backlog.lookAhead,
      health: () => this.health(),
      deliveries: () => this.#manager.deliveries(),
      keyOf: (delivery) => this.#manager.keyOf(delivery),
      isolates: () => this.#manager.isolation.isNarrow,
      isLimited: () => this.#manager.load().obstacle === "rateLimit",
      pauseLeftMs: () => this.#gate.waitMs,
      hold: (isHeld) => this.#gate.hold(isHeld),
    };
    // Without a link the subscription fails, and reports the cause.
    const joined = companion?.ready.then((link) => link.join(seen!), () => {});
    try {
      if (this.#mode.keepsMessages) this.#planReview();
      this.#pump();
      await this.#ended.promise;
    } finally {
      this.#apply("end");
      leave();
      this.#manager.close();
      await this.#receivers.closeAll(this.#now.plan ? Infinity : CLOSE_TIMEOUT_MS);
      this.#deadlines.close();
      await this.#env.slice.leave();
      if (companion) {
        await joined;
        await companion.link?.leave(
          seen!,
          (this.#now.plan?.endsAtMs ?? Infinity) - clock.elapsed(),
        );
      }
    }
  }

  /**
   * Ends receiving. Handlers that run past their share of the time lose their message back to the queue.
   *
   * @param asked By when; an earlier plan stays where it ends sooner.
   */
  stop(asked: ShutdownPlan, timeUp?: TimeUp): void {
    const nowMs = this.#env.clock.elapsed();
    const plan = this.#now.plan = earlierOf(asked, this.#now.plan);
    for (const deadline of this.#planned) this.#deadlines.remove(deadline);
    const requeue = (): void => this.#manager.requeueAll(timeUp);
    this.#planned = [
      this.#deadlines.at(plan.handlersUntilMs, requeue),
      this.#deadlines.at(plan.endsAtMs, () => this.#overrun()),
    ];
    if (timeUp) this.#planned.push(this.#deadlines.at(timeUp.hooksUntilMs, () => this.stop(plan)));
    this.#apply("stopByPlan");
    if (plan.handlersUntilMs <= nowMs) requeue();
    this.#finishIfDone();
  }

  /** Ends a `consume` that has nothing at work, and waits for a limit, a pause or a back-off. */
  endIfWaiting(): void {
    const manager = this.#manager;
    const { inFlight, settling, delayedLocally } = manager.load().counts;
    const isAtWork = inFlight > manager.waiting || settling > 0 || this.isReceiving ||
      manager.yields;
    const waits = this.#gate.waitMs < Infinity || manager.backlog.limited.size > 0 ||
      manager.isBackingOff ||
      delayedLocally > 0;
    if (this.endsWithQueue && waits && !isAtWork) this.#apply("stopNow");
  }

  /** The reason why it does not receive; undefined when it does, or stops. */
  get trouble(): string | undefined {
    const { trouble, paused } = this.#gate;
    const { failing, current, lastError, lastPollAtMs } = this.#receivers;
    const { isBackingOff, settler: { writeError } } = this.#manager;
    const worker = `the worker of '${this.queue}'`;
    if (isEnding(this.#state)) return undefined;
    if (trouble !== undefined || paused !== undefined) return trouble;
    if (failing || isBackingOff) return `${worker} backs off: ${lastError?.message}`;
    if (writeError) return `${worker} cannot write: ${writeError.message}`;
    // A queue that resumes was ready before, and stays so.
    const isReady = current?.subscription || lastPollAtMs !== null || rests(this.#state);
    return isReady ? undefined : `${worker} has not subscribed yet`;
  }

  /** State of the worker. */
  health(): ReportedQueueHealth {
    const { paused, limits } = this.#gate;
    const { current, lastError, lastPollAtMs } = this.#receivers;
    const { stall } = this.#stalls;
    const backsOff = current?.backOffs || this.#manager.isBackingOff || limits?.failure;
    const works = current?.subscription || rests(this.#state) ? "working" : "subscribing";
    const state = paused ? "paused" : backsOff ? "backingOff" : works;
    return {
      queue: this.queue,
      state: isEnding(this.#state) ? "stopping" : state,
      ...(paused && { paused }),
      ...(stall && { stalled: stall }),
      window: this.#manager.window.size,
      lastPollAtMs,
      lastError: limits?.failure?.error ?? lastError,
      ...this.#manager.load().counts,
    };
  }

  /** As {@linkcode DeliveryManagerOwner.isAboutToRequeue}. */
  get isAboutToRequeue(): boolean {
    if (this.#state.is !== "stopping") return false;
    const nowMs = this.#env.clock.elapsed();
    return requeueCause(this.#now, nowMs) === "shutdown" && awaitsReceive(this.#now, nowMs);
  }

  /** As {@linkcode DeliveryManagerOwner.isReceiving}. */
  get isReceiving(): boolean {
    return this.#receivers.isReceiving;
  }

  /** As {@linkcode DeliveryManagerOwner.watchesSettles}. */
  get watchesSettles(): boolean {
    return isEnding(this.#state) || this.#receivers.hasEnded;
  }

  /** Takes the steps that are due. */
  #steer(): void {
    if (this.#state.is === "stopped") return;
    if (this.#manager.isolation.isActive) this.#isolate(false);
    if (isSteady(this.#now)) return;
    this.#gate.refresh();
    const nowMs = this.#env.clock.elapsed();
    for (let step = nextStep(this.#now, nowMs); step; step = nextStep(this.#now, nowMs, step)) {
      this.#apply(step);
    }
  }

  /** Takes one step. Only here does the state change. */
  #apply(step: Step): void {
    const now = this.#now;
    const nowMs = this.#env.clock.elapsed();
    const wasEnding = isEnding(now.state);
    now.state = stateAfter(now.state, step);
    switch (step) {
      case "subscribe":
        return this.#receivers.begin();
      case "pause":
      case "rest":
        return this.#receivers.end();
      case "closeEnded":
        return this.#receivers.closeEnded();
      case "requeueForPause":
      case "requeueSurplus":
        if (unsubscribesFor(now, now.state.requeue ?? "paused")) this.#apply("rest");
        return;
      case "requeueWaiting": {
        const cause = requeueCause(now, nowMs);
        if (cause && !awaitsReceive(now, nowMs)) now.taken -= this.#manager.requeueWaiting(cause);
        return;
      }
      case "stopNow":
        return this.#stopReceiving(-Infinity, wasEnding);
      case "stopAfterWaiting":
        return this.#stopReceiving(Infinity, wasEnding);
      case "stopByPlan": {
        const drainMs = this.#choices.atStop === "run"
          ? (now.plan!.handlersUntilMs - nowMs) / 2
          : 0;
        return this.#stopReceiving(nowMs + drainMs, wasEnding);
      }
    }
  }

  /** @param isLast True when nothing but suspects is left for a `consume`. */
  #isolate(isLast: boolean): void {
    const { isolation, window: { freeSlots } } = this.#manager;
    const isBusy = freeSlots < this.#options.flow.concurrency;
    const hurries = isLast || !this.#mode.keepsMessages || isEnding(this.#state);
    const nowMs = this.#env.clock.elapsed();
    if (isolation.steer(nowMs, { isBusy, isHeld: !this.#gate.mayStart, hurries })) {
      this.#apply("requeueSurplus");
    }
  }

  /** As `SubscribeOptions.recall`. */
  #recall(): void {
    if (this.#manager.pinsSubscription(SURPLUS_AFTER_MS)) return;
    if (this.#choices.pause === "unsubscribe") this.#apply("requeueSurplus");
    else this.#now.taken -= this.#manager.requeueWaiting("paused");
    this.#wake();
  }

  /**
   * Settles and receives once for all deliveries that end in this tick: the handlers of a batch end one
   * promise job after another.
   */
  #wake(): void {
    if (this.#woken) return;
    this.#woken = true;
    void this.#endTick();
  }

  /** As {@linkcode DeliveryManagerOwner.turned}. */
  turned(): void {
    this.#pump();
  }

  /** As {@linkcode DeliveryManagerOwner.dependencyFailed}. */
  dependencyFailed(error: Error, forMs: number): void {
    this.#receivers.lastError = error;
    if (this.#mode.endsWithQueue && forMs >= MAX_DEPENDENCY_WAIT_MS) this.#apply("stopNow");
    // A late receive can have brought a delivery that waits for the slot.
    this.#wake();
  }

  async #endTick(): Promise<void> {
    for (let job = 0; job < COLLECTING_TURNS; job++) await undefined;
    const manager = this.#manager;
    const { settler } = manager;
    // Quick handlers work off half of the prefetch first, so that one request carries many settlements.
    for (let unsent = 0; settler.unsent > unsent && this.#startsAhead();) {
      this.#steer();
      if (!this.#mayStart()) break;
      unsent = settler.unsent;
      manager.startReady();
      for (let job = 0; job < QUICK_HANDLER_TURNS && settler.unsent === unsent; job++) {
        await undefined;
      }
    }
    this.#woken = false;
    if (!this.#putsOff()) this.#settleAndPump();
  }

  #settleAndPump(): void {
    // A broker must know of a pause before it gets messages back, or it would push them again.
    this.#steer();
    this.#manager.settler.send();
    this.#pump();
  }

  /**
   * Handlers that wait for I/O end one callback after another, so a tick collects only one of them. While prefetched
   * messages keep the slots busy, those start at once, and the settles and the receive wait for the end of the event
   * loop's turn. Bench line: `50 handlers wait 5 ms`.
   *
   * @returns True when they wait.
   */
  #putsOff(): boolean {
    const manager = this.#manager;
    const { clock } = this.#env;
    const mayWait = this.#startsAhead() && manager.window.freeSlots < 0 && isSteady(this.#now) &&
      !manager.yields &&
      !manager.isolation.isActive && clock === systemClock && !timersAreFake();
    if (!mayWait) return false;
    const nowMs = clock.elapsed();
    if (nowMs < this.#computesUntilMs) return false;
    if (this.#putOffAtMs === undefined) {
      this.#putOffAtMs = nowMs;
      void turn().then(() => {
        const endMs = clock.elapsed();
        if (endMs - nowMs >= LONG_TURN_MS) this.#computesUntilMs = endMs + 100 * (endMs - nowMs);
        this.#putOffAtMs = undefined;
        this.#settleAndPump();
      });
    } else if (nowMs - this.#putOffAtMs >= MAX_PUT_OFF_MS) return false;
    manager.startReady();
    return true;
  }

  #startsAhead(): boolean {
    const { settler: { unsent }, waiting, prefetch } = this.#manager;
    return 2 * unsent < prefetch.count && waiting > 0 && this.#state.is !== "stopped";
  }

  #mayStart(): boolean {
    return !this.#manager.yields &&
      (isSteady(this.#now) || !awaitsReceive(this.#now, this.#env.clock.elapsed()));
  }

  /** Starts the ready deliveries, and receives for the room that is left. */
  #pump(): void {
    if (this.#state.is === "stopped") return;
    this.#steer();
    if (this.#mayStart()) this.#manager.startReady();
    if (hasTakenEnough(this.#now)) this.#apply("stopAfterWaiting");
    if (this.#state.requeue === undefined && !this.#manager.yields) {
      this.#receivers.fill(this.#now.taken);
    }
    if (!this.#gate.idle) {
      this.#deadlines.remove(this.#gateTimer);
      this.#gateTimer = this.#deadlines.add(this.#gate.waitMs, () => this.#pump());
    }
    this.#finishIfDone();
  }

  #take(receiver: Receiver, deliveries: readonly Delivery[], ms: number): void {
    const manager = this.#manager;
    const subscription = receiver.subscription!;
    if (this.#state.is === "stopped") {
      for (const delivery of deliveries) manager.requeueLate(delivery, subscription);
      return;
    }
    if (!this.#gate.idle) this.#steer();
    const isCurrent = receiver === this.#receivers.current && this.#state.requeue === undefined;
    const isStale = manager.prefetch.answeredStale();
    if (deliveries.length === 0) {
      return isCurrent && !isStale ? this.#foundEmpty(receiver) : undefined;
    }
    manager.prefetch.received(ms);
    manager.admit(deliveries, subscription, isCurrent);
    this.#now.taken += deliveries.length;
    if (manager.isolation.isActive) this.#isolate(false);
    if (hasTakenEnough(this.#now)) this.#apply("stopAfterWaiting");
  }

  /** Ends a `consume`, unless what is in hand may still bring something onto the queue. */
  #foundEmpty({ receives }: Receiver): void {
    const manager = this.#manager;
    if (manager.backlog.probeAgain() || !this.#mode.endsWithQueue || this.#gate.closed) return;
    if (manager.yields) return;
    if (manager.isolation.ready.length > 0) return this.#isolate(true);
    if (manager.prefetch.foundEmpty(receives) && manager.window.freeSlots > 0) {
      this.#apply("stopAfterWaiting");
    }
  }

  /** @param drainsUntilMs Until when it starts what waits, by `Clock.elapsed`. */
  #stopReceiving(drainsUntilMs: number, wasEnding: boolean): void {
    if (drainsUntilMs >= this.#now.drainsUntilMs && wasEnding) return;
    this.#now.drainsUntilMs = drainsUntilMs;
    if (Number.isFinite(drainsUntilMs)) this.#deadlines.at(drainsUntilMs, () => this.#pump());
    this.#receivers.current?.stop();
    this.#apply("requeueWaiting");
    this.#manager.settler.endLocalDelays();
    this.#stalls.end();
    this.#wake();
    this.#finishIfDone();
  }

  #planReview(): void {
    const { stallAfterMs } = this.#env.options;
    const { prefetch, isolation } = this.#manager;
    const intervalMs = prefetch.wasOpen || isolation.isActive
      ? SURPLUS_AFTER_MS
      : REVIEW_INTERVAL_MS;
    const { atMs } = this.#deadlines.add(Math.min(intervalMs, stallAfterMs), () => {
      if (isEnding(this.#state)) return;
      prefetch.timerFired(this.#env.clock.elapsed() - atMs);
      this.#planReview();
      this.#review();
    });
  }

  /** Looks at what only the passing of time changes: excess prefetch, the broker's time-out, and stalls. */
  #review(): void {
    const [manager, receivers] = [this.#manager, this.#receivers];
    const receiver = receivers.current;
    const nowMs = this.#env.clock.elapsed();
    if (this.isReceiving) receivers.receivedAtMs = nowMs;
    // What the broker has pushed waits unseen while the worker asks for nothing.
    const sinceMs = Math.min(
      manager.load().waitingSinceMs,
      receiver?.resizes ? receivers.receivedAtMs : Infinity,
    );
    const surplus = this.#surplus(nowMs);
    if (nowMs - sinceMs >= this.#choices.maxWaitMs) this.#apply("requeueForPause");
    else if (surplus > 0) {
      manager.prefetch.close(surplus);
      this.#apply("requeueSurplus");
    } else if (receiver?.resizes) receiver.shrink(receivers.windowSize(), nowMs);
    if (this.#state.requeue !== undefined || !this.#gate.idle || manager.isolation.isActive) {
      this.#pump();
    }
    if (isEnding(this.#state)) return;
    const load = manager.load();
    const isStuck = this.#env.companion?.link?.isStuck(this.queue) === true;
    const obstacle = this.#obstacle() ?? load.obstacle ?? (isStuck ? "writeFailed" : undefined);
    this.#idleSlots.look(manager);
    this.#stalls.look(load, obstacle, manager.waiting > 0 || isStuck);
  }

  /** Returns what keeps messages from starting, as far as the gate and the connection tell. */
  #obstacle(): StallReason | undefined {
    const { paused, limits } = this.#gate;
    const { failing, current } = this.#receivers;
    if (paused !== undefined) return paused;
    if (limits?.failure) return "rateLimitStore";
    return failing || current?.subscribing ? "connection" : undefined;
  }

  /** Returns the number of messages that were taken for handlers which have turned slow. */
  #surplus(nowMs: number): number {
    const { prefetch, backlog, waiting, window } = this.#manager;
    const { awaitingSlot } = backlog;
    const isSurplus = awaitingSlot.length > window.maxAwaitingSlot && this.#gate.mayStart &&
      nowMs - awaitingSlot[0]!.arrivedAtMs >= SURPLUS_AFTER_MS;
    if (isSurplus || awaitingSlot.length === 0) prefetch.reviewed();
    const goesBack = this.#choices.excessPrefetch === "requeue" &&
      this.#env.options.prefetch === undefined;
    return isSurplus && goesBack && !this.#manager.pinsSubscription(0) ? waiting : 0;
  }

  /** Ends the run once receiving has ended and no delivery is active. */
  #finishIfDone(): void {
    if (!isEnding(this.#state) || !this.#manager.idle) return;
    if (this.#state.is !== "stopped" && this.isReceiving) return;
    this.#finish();
  }

  #finish(): void {
    this.#receivers.finished.abort();
    const { fatal } = this.#receivers;
    if (fatal) this.#ended.reject(fatal);
    else this.#ended.resolve();
  }

  #overrun(): void {
    this.#receivers.hardEnd.abort();
    if (this.#state.is === "stopped") return;
    const { inFlight, delayedLocally, settling } = this.#manager.load().counts;
    this.#apply("end");
    this.#env.hub.emit({
      level: "error",
      type: "shutdownTimedOut",
      unfinished: inFlight + delayedLocally + settling,
    });
    this.#finish();
  }
}
